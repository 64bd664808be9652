import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

import orjson
import pytest

SCRIPT = """
import logging, structlog
from dynakv.observability.logging import configure_logs
configure_logs()
structlog.get_logger().info("peer_up", peer="n2", odd={1, })
structlog.get_logger().debug("never")
logging.getLogger("grpc").warning("a %s", "warning")
logging.getLogger("grpc").info("never")
"""


def test_logs_are_json_lines_that_start_with_timestamp_level_and_event() -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT], capture_output=True, timeout=30, check=True
    )
    assert done.stdout == b""
    ours, theirs = (orjson.loads(line) for line in done.stderr.splitlines())
    assert list(ours) == ["timestamp", "level", "event", "peer", "odd"]
    assert (ours["level"], ours["event"], ours["odd"]) == ("info", "peer_up", "{1}")
    assert (theirs["level"], theirs["event"]) == ("warning", "a warning")


def test_huge_integers_and_invalid_unicode_can_be_logged() -> None:
    script = SCRIPT.replace("{1, }", r"[1 << 64, '\udc80']")
    done = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, timeout=30, check=True
    )
    assert json.loads(done.stderr.splitlines()[0])["odd"] == [1 << 64, "\udc80"]


TERMINAL_SCRIPT = """
import sys, structlog
from dynakv.observability.logging import configure_logs
sys.stderr.isatty = lambda: True
configure_logs()
def log_in(password):
    raise ValueError("a bug")
try:
    log_in("SECRET".lower())
except ValueError:
    structlog.get_logger().exception("internal_error")
"""


@pytest.mark.slow
def test_a_traceback_on_a_terminal_shows_no_local_variables() -> None:
    done = subprocess.run(
        [sys.executable, "-c", TERMINAL_SCRIPT], capture_output=True, timeout=30, check=True
    )
    assert b"log_in" in done.stderr
    assert b"secret" not in done.stderr


UNWRITABLE_SCRIPT = """
import logging, structlog
from dynakv.observability.logging import configure_logs, dropped_log_lines, flush_logs
configure_logs()
for _ in range(2):
    structlog.get_logger().info("lost")
    logging.getLogger("grpc").warning("lost")
    flush_logs()
print("dropped", dropped_log_lines())
"""


def test_an_unwritable_log_does_not_stop_the_process() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    try:
        command = [sys.executable, "-c", UNWRITABLE_SCRIPT]
        done = subprocess.run(
            command, stdout=subprocess.PIPE, stderr=writer, timeout=30, check=True
        )
    finally:
        os.close(writer)
    assert done.stdout == b"dropped 4\n"


FLOOD_LINES = 3_000
FLOOD_SCRIPT = f"""
import os, sys, warnings, structlog
from dynakv import limits
from dynakv.observability.logging import configure_logs, dropped_log_lines
os.set_blocking(2, sys.argv[1] == "True")
limits.server.LOG_FLUSH_MS = int(sys.argv[2])
configure_logs()
for number in range({FLOOD_LINES}):
    structlog.get_logger().info("line", number=number, padding="x" * 1000)
warnings.warn("x" * 2000)
print(dropped_log_lines(), flush=True)
"""


@contextmanager
def flood(*, blocking: bool, flush_ms: int) -> Iterator[tuple[subprocess.Popen[bytes], BinaryIO]]:
    """Yield a process that logs to a full pipe, and the pipe, which starts with empty lines.

    If the pipe had room, a late start of the writer thread would let some later lines through.
    """
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    command = [sys.executable, "-c", FLOOD_SCRIPT, str(blocking), str(flush_ms)]
    with (
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=writer) as process,
        os.fdopen(reader, "rb") as log,
    ):
        os.close(writer)
        yield process, log


@pytest.mark.slow
@pytest.mark.parametrize("blocking", [True, False])
def test_lines_that_a_stalled_reader_misses_are_counted_and_reported(*, blocking: bool) -> None:
    with flood(blocking=blocking, flush_ms=30_000) as (process, log):
        assert process.stdout is not None
        dropped = int(process.stdout.readline())  # Nothing has read stderr so far.
        *lines, report = (orjson.loads(line) for line in log if line.strip())
    assert 0 < len(lines) < FLOOD_LINES
    assert [line["number"] for line in lines] == list(range(len(lines)))
    assert dropped == FLOOD_LINES - len(lines) + 1  # Python's warning was dropped as well.
    assert (report["event"], report["lines"]) == ("log_lines_dropped", dropped)


@pytest.mark.slow
def test_a_process_exits_although_nothing_reads_its_log() -> None:
    with flood(blocking=True, flush_ms=10) as (process, _):
        assert process.wait(30) == 0
