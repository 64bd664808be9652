"""Who watches a cluster goes on watching while nobody answers."""

import asyncio
from collections.abc import Iterator

import pytest

from dynakv.cli.common.tables import GREEN, align_columns, colorize, run_repeatedly
from dynakv.errors import DynaKVError, RefusedError, UsageError


def test_columns_are_aligned_and_end_without_spaces() -> None:
    rows = [["A", "BB", "C"], ["aaa", "1", "x"], ["a", "22222", ""]]
    assert list(align_columns(rows, right={1})) == ["A       BB  C", "aaa      1  x", "a    22222"]


def test_a_short_row_runs_on_and_widens_nothing() -> None:
    rows = [["A", "B", "C"], ["a", "b", "c"], ["a", "a long reason"]]
    assert list(align_columns(rows, right={1})) == ["A  B  C", "a  b  c", "a  a long reason"]


def test_paint_is_optional() -> None:
    assert colorize("x", GREEN) == "\x1b[32mx\x1b[0m"
    assert colorize("x", None) == "x"


def looks(*errors: DynaKVError | None, interval_ms: int) -> int:
    """Return the exit code of a command whose looks end like this."""
    left: Iterator[DynaKVError | None] = iter(errors)

    async def look() -> int:
        error = next(left)
        if error is not None:
            raise error
        return 2

    return asyncio.run(run_repeatedly(look, interval_ms))


def test_one_look_has_its_exit_code_or_fails() -> None:
    assert looks(None, interval_ms=0) == 2
    with pytest.raises(RefusedError):
        looks(RefusedError("nobody"), interval_ms=0)


def test_looks_go_on_after_one_that_failed_but_not_after_a_wrong_request(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(UsageError):
        looks(None, RefusedError("nobody answered"), None, UsageError("no such"), interval_ms=1)
    assert capsys.readouterr().err == "dynakv-admin: nobody answered\n"
