"""Table layout, colors and the loop behind `--watch`."""

import asyncio
from collections.abc import Iterator

import pytest

from dynakv.cli.common.tables import GREEN, align_columns, colorize, run_repeatedly
from dynakv.errors import DynaKVError, RefusedError, UsageError


def test_columns_are_aligned_and_end_without_spaces() -> None:
    rows = [["A", "BB", "C"], ["aaa", "1", "x"], ["a", "22222", ""]]
    assert list(align_columns(rows, right={1})) == ["A       BB  C", "aaa      1  x", "a    22222"]


def test_a_short_row_does_not_affect_column_widths() -> None:
    rows = [["A", "B", "C"], ["a", "b", "c"], ["a", "a long reason"]]
    assert list(align_columns(rows, right={1})) == ["A  B  C", "a  b  c", "a  a long reason"]


def test_color_is_optional() -> None:
    assert colorize("x", GREEN) == "\x1b[32mx\x1b[0m"
    assert colorize("x", None) == "x"


def run_with_errors(*errors: DynaKVError | None, interval_ms: int) -> int:
    """Run a command whose successive runs raise these errors, and return its exit code."""
    left: Iterator[DynaKVError | None] = iter(errors)

    async def look() -> int:
        error = next(left)
        if error is not None:
            raise error
        return 2

    return asyncio.run(run_repeatedly(look, interval_ms))


def test_a_single_run_returns_its_exit_code_or_raises() -> None:
    assert run_with_errors(None, interval_ms=0) == 2
    with pytest.raises(RefusedError):
        run_with_errors(RefusedError("unavailable"), interval_ms=0)


def test_watching_continues_after_a_failure_but_stops_on_a_usage_error(
    capsys: pytest.CaptureFixture[str],
) -> None:
    with pytest.raises(UsageError):
        run_with_errors(
            None, RefusedError("no node responded"), None, UsageError("no such"), interval_ms=1
        )
    assert capsys.readouterr().err == "dynakv-admin: no node responded\n"
