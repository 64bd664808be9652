import json
import os
import subprocess
import sys

import orjson

SCRIPT = """
import logging, structlog
from dynakv.server.logs import configure_logs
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


UNWRITABLE_SCRIPT = """
import logging, sys, structlog
from dynakv.server.logs import configure_logs
configure_logs()
for _ in range(2):
    structlog.get_logger().info("lost")
    logging.getLogger("grpc").warning("lost")
    sys.stderr.close()
print("went on")
"""


def test_an_unwritable_log_does_not_stop_the_process() -> None:
    """Covers both a pipe without a reader and a closed file."""
    reader, writer = os.pipe()
    os.close(reader)
    try:
        command = [sys.executable, "-c", UNWRITABLE_SCRIPT]
        done = subprocess.run(
            command, stdout=subprocess.PIPE, stderr=writer, timeout=30, check=True
        )
    finally:
        os.close(writer)
    assert done.stdout == b"went on\n"
