import os
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from dynakv.cli.demo import repl
from dynakv.cli.demo.control import Reply


@contextmanager
def piped(data: bytes) -> Iterator[int]:
    """Yield the read end of a closed pipe that contains `data`."""
    reader, writer = os.pipe()
    os.write(writer, data)
    os.close(writer)
    try:
        yield reader
    finally:
        os.close(reader)


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        (b"", []),
        (b"a\nb\n", ["a", "b"]),
        (b"a\r\n\nb", ["a", "", "b"]),
        (b"\xff\xc3\xa4\n", ["\udcffä"]),
    ],
)
def test_piped_input_is_split_into_lines(data: bytes, lines: list[str]) -> None:
    with piped(data) as fd:
        assert list(repl.read_lines(fd)) == lines


def test_piped_lines_are_echoed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with piped(b"status\n") as fd:
        list(repl.read_lines(fd))
    assert capsys.readouterr().err == "dynakv> status\n"


def test_completion_offers_commands_first_and_then_nodes() -> None:
    nodes = ["n1", "n2", "n12"]
    first = repl.make_completer(nodes, lambda: 0)
    assert [first("res", i) for i in range(3)] == ["restart ", "resume ", None]
    later = repl.make_completer(nodes, lambda: 5)
    assert [later("n1", i) for i in range(3)] == ["n1 ", "n12 ", None]


def test_results_go_to_stdout_and_errors_to_stderr_until_quit(
    capsys: pytest.CaptureFixture[str],
) -> None:
    executed: list[str] = []
    replies = {"good": Reply("done"), "bad": Reply("no", ok=False), "quit": Reply("", quits=True)}

    def run(line: str) -> Reply:
        executed.append(line)
        return replies[line]

    assert not repl.run_prompt(run, ["good", "bad", "quit", "good"])
    assert executed == ["good", "bad", "quit"]
    assert capsys.readouterr() == ("done\n", "no\n")


def test_the_prompt_succeeds_only_if_all_commands_do() -> None:
    replies = {"good": Reply("done"), "bad": Reply("no", ok=False), "quit": Reply("", quits=True)}
    assert repl.run_prompt(replies.__getitem__, ["good", "quit"])
    assert repl.run_prompt(replies.__getitem__, [])
    assert not repl.run_prompt(replies.__getitem__, ["bad", "good"])
