import os
import subprocess
import sys
from pathlib import Path

import pytest
import typer

from dynakv.cli.common import terminal
from dynakv.errors import RefusedError, StorageError, UsageError


def command(error: BaseException | None = None) -> typer.Typer:
    app = terminal.create_app("tool", "A tool.")

    @app.command()
    def act(count: int = 0) -> None:
        if error is not None:
            raise error

    @app.command()
    def other() -> None: ...

    return app


def code_of(arguments: list[str], error: BaseException | None = None) -> int:
    return terminal.exit_code("tool", command(error), {RefusedError: 2}, arguments)


def test_success_is_zero() -> None:
    assert code_of(["act"]) == 0


@pytest.mark.parametrize(
    ("arguments", "line"),
    [
        (["act", "--bogus"], "tool act: No such option: --bogus (see 'tool act --help')\n"),
        (["bogus"], "tool: No such command 'bogus'. (see 'tool --help')\n"),
    ],
)
def test_an_unknown_option_or_command_is_a_one_line_usage_error(
    arguments: list[str], line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert code_of(arguments) == 64
    assert capsys.readouterr() == ("", line)


def test_an_argument_of_the_wrong_type_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert code_of(["act", "--count", "x"]) == 64
    assert capsys.readouterr().err.startswith("tool act: Invalid value for '--count'")


def test_a_bare_command_shows_its_help_as_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert code_of([]) == 64
    output = capsys.readouterr()
    assert output.out == ""
    assert "Usage: tool" in output.err


def test_help_and_version_go_to_stdout(capsys: pytest.CaptureFixture[str]) -> None:
    assert code_of(["--help"]) == 0
    assert code_of(["--version"]) == 0
    output = capsys.readouterr()
    assert "Usage: tool" in output.out
    assert "dynakv 0." in output.out
    assert output.err == ""


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (UsageError("bad"), 64),
        (RefusedError("bad"), 2),
        (StorageError("bad"), 1),
    ],
)
def test_an_error_prints_one_line_and_maps_to_its_exit_code(
    error: Exception, code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert code_of(["act"], error) == code
    assert capsys.readouterr() == ("", "tool: bad\n")


def test_each_unindented_error_line_starts_with_the_program_name(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code_of(["act"], UsageError("one:\n  more\ntwo"))
    assert capsys.readouterr().err == "tool: one:\n  more\ntool: two\n"


def test_an_unexpected_error_is_one_line_without_a_trace(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("DYNAKV_TRACEBACK", raising=False)
    assert code_of(["act"], ZeroDivisionError("oh")) == 70
    line = "tool: internal error: ZeroDivisionError: oh (DYNAKV_TRACEBACK=1 shows where)\n"
    assert capsys.readouterr().err == line


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_full_output_disk_is_not_an_internal_error(unbuffered: str) -> None:
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "dynakv", "--version"],
            env={**os.environ, "PYTHONUNBUFFERED": unbuffered},
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
    assert done.returncode == 1
    assert done.stderr == "dynakv: cannot write: [Errno 28] No space left on device\n"


@pytest.mark.parametrize("words", ["--help", "--version"])
def test_a_broken_pipe_exits_with_141(words: str) -> None:
    read, write = os.pipe()
    os.close(read)
    command = [sys.executable, "-m", "dynakv", words]
    with os.fdopen(write, "w") as pipe:
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr) == (141, "")


@pytest.mark.parametrize(
    ("closed", "code", "out", "err"),
    [
        (">&-", 1, "", "dynakv: cannot write: [Errno 9] Bad file descriptor\n"),
        ("2>&-", 0, "dynakv ", ""),
        (">&- 2>&-", 1, "", ""),
    ],
)
def test_a_closed_stream_is_not_an_internal_error(
    closed: str, code: int, out: str, err: str
) -> None:
    command = ["sh", "-c", f'"$0" -m dynakv --version {closed}', sys.executable]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (code, err)
    assert done.stdout.startswith(out)


def test_an_unexpected_error_shows_its_trace_on_request(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAKV_TRACEBACK", "1")
    assert code_of(["act"], ZeroDivisionError("oh")) == 70
    assert "Traceback" in capsys.readouterr().err


def test_an_interrupt_is_130() -> None:
    assert code_of(["act"], KeyboardInterrupt()) == 130


def test_an_exit_code_of_the_command_is_kept() -> None:
    assert code_of(["act"], typer.Exit(7)) == 7


def test_an_error_does_not_mention_the_pipeline_step() -> None:
    error = UsageError("details of the attempts")
    error.node_message = "steps[0].execute: omit level"
    with pytest.raises(UsageError, match=r"^omit level$"), terminal.concise_errors([]):
        raise error
