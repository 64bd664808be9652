"""`dynakv-cli batch` from the command line."""

import io
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dynakv.cli.common import terminal
from dynakv.cli.common.terminal import EXIT_CODES
from dynakv.cli.kv import batch
from dynakv.cli.kv.main import app
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.cli_store import FakeStore, serving


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeStore]:
    monkeypatch.setattr(batch, "PAUSE_MS", 0)
    fake = FakeStore()
    with serving(fake) as endpoint:
        monkeypatch.setenv("DYNAKV_ENDPOINTS", endpoint)
        yield fake


def run(*words: str) -> int:
    return terminal.exit_code("dynakv-cli", app, EXIT_CODES, ["batch", *words])


def jsonl(path: Path, *lines: object) -> str:
    path.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return str(path)


def test_a_file_is_applied_and_summarized_on_stderr(
    store: FakeStore, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = jsonl(tmp_path / "b.jsonl", {"key": "a", "value": "1"}, {"key": "b", "value": "2"})
    assert run(file, "--w", "2", "-k", "ks") == 0
    output = capsys.readouterr()
    assert output.out == ""
    assert output.err.startswith("2 done in ")
    assert store.values == {b"a": b"1", b"b": b"2"}
    assert (store.pipelines()[0].keyspace, store.pipelines()[0].w) == ("ks", 2)


def test_csv_can_be_read_from_stdin(store: FakeStore, monkeypatch: pytest.MonkeyPatch) -> None:
    raw = io.BytesIO(b"\xef\xbb\xbfkey,value\n\xff,x\n")  # A byte order mark and invalid UTF-8.
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(raw))
    assert run("-", "--format", "csv") == 0
    assert store.values == {b"\xff": b"x"}


@pytest.mark.parametrize(
    ("retry", "code"),
    [(pb.RETRY_NEVER, 1), (pb.RETRY_SAFE, 2), (pb.RETRY_SAME_STAMP, 3)],
)
def test_the_exit_code_is_that_of_the_worst_line(
    store: FakeStore, tmp_path: Path, retry: int, code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    store.write_error = lambda key, value: (retry, "injected failure") if key == b"b" else None
    file = jsonl(tmp_path / "b", {"key": "a", "value": ""}, {"key": "b", "value": ""}, ["x"])
    assert run(file) == code
    error = capsys.readouterr().err
    assert "line 2: " in error
    assert "injected failure\n" in error
    assert "line 3: must be an object" in error


def test_consecutive_lines_with_the_same_error_are_reported_together(
    store: FakeStore, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    store.write_error = lambda key, value: (pb.RETRY_SAFE, "too few replicas")
    file = jsonl(tmp_path / "b", *({"key": f"k{i}", "value": ""} for i in range(300)))
    assert run(file) == 2
    lines = capsys.readouterr().err.splitlines()
    assert lines[0] == "lines 1 to 200: refused, nothing was done: too few replicas"
    assert lines[1].startswith("0 done, 200 refused in ")
    assert lines[2].startswith("dynakv-cli: stopped after line 200, ")
    assert len(lines) == 3


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["nowhere.jsonl"], "FILE = 'nowhere.jsonl': cannot be read: No such file or directory"),
        (["."], "FILE = '.': cannot be read: Is a directory"),
        (["-", "--format", "xml"], "'xml' is not one of 'json', 'csv'"),
        ([], "Missing argument 'FILE'"),
    ],
)
def test_invalid_arguments_are_usage_errors(
    words: list[str], text: str, store: FakeStore, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(*words) == 64
    error = capsys.readouterr().err
    assert text in error
    assert error.count("\n") == 1


@pytest.mark.parametrize(
    ("words", "line"),
    [
        (["-k", "x"], "dynakv-cli: keyspace 'x' does not exist; there are: default, ks\n"),
        (["--w", "4"], "--w = 4: must be between 1 and 3, the replicas of keyspace default\n"),
    ],
)
def test_an_invalid_keyspace_or_w_is_rejected_before_any_write(
    words: list[str],
    line: str,
    store: FakeStore,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run(jsonl(tmp_path / "b", {"key": "a", "value": ""}), *words) == 64
    assert line in capsys.readouterr().err
    assert not store.pipelines()


def test_an_interrupted_batch_reports_its_progress(
    store: FakeStore, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    typed = [b'{"key": "k%d", "value": ""}\n' % i for i in range(batch.CHUNK_ENTRIES_MAX + 1)]

    class Keyboard(io.RawIOBase):
        """An input that yields some lines and then raises KeyboardInterrupt."""

        def readable(self) -> bool:
            return True

        def readinto(self, buffer: Any) -> int:
            if not typed:
                raise KeyboardInterrupt
            line = typed.pop(0)
            buffer[: len(line)] = line
            return len(line)

    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BufferedReader(Keyboard())))
    assert run("-") == 130
    lines = capsys.readouterr().err.splitlines()
    assert lines[0].startswith(f"{batch.CHUNK_ENTRIES_MAX} done in ")
    assert lines[1].startswith("dynakv-cli: interrupted; ")
    assert len(store.values) == batch.CHUNK_ENTRIES_MAX
