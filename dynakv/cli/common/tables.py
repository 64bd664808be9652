"""Terminal output of the admin commands: aligned tables, colors, JSON and `--watch` loops."""

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from dynakv.cli.common import terminal
from dynakv.errors import DynaKVError, UsageError

T = TypeVar("T")

GREEN: Final = "\x1b[32m"
YELLOW: Final = "\x1b[33m"
RED: Final = "\x1b[31m"
_RESET: Final = "\x1b[0m"
CLEAR: Final = "\x1b[H\x1b[J"


def align_columns(rows: Sequence[Sequence[str]], right: set[int]) -> Iterator[str]:
    """Yield the rows as lines with aligned columns. The columns in `right` are right-aligned.

    A row may have fewer cells than the first row. Its last cell then extends over the remaining
    columns and does not affect their widths.
    """
    count = len(rows[0])
    widths = [
        max(
            (len(row[i]) for row in rows if i < len(row) - 1 or i == len(row) - 1 == count - 1),
            default=0,
        )
        for i in range(count)
    ]
    for row in rows:
        cells = (
            text.rjust(width) if i in right and len(row) == count else text.ljust(width)
            for i, (text, width) in enumerate(zip(row, widths, strict=False))
        )
        yield "  ".join(cells).rstrip()


def colorize(text: str, color: str | None) -> str:
    """Wrap text in an ANSI color, or return it unchanged if `color` is None."""
    return f"{color}{text}{_RESET}" if color else text


def use_color() -> bool:
    """Return True if stdout is a terminal and NO_COLOR is not set (see no-color.org)."""
    return sys.stdout.isatty() and not os.environ.get("NO_COLOR")


def nodes_as_json(
    results: Mapping[str, T | str], build_report: Callable[[T], msgspec.Struct]
) -> str:
    """Format one result per node as JSON. A result that is a string is that node's error."""
    nodes = [
        {"node": node, "error": result}
        if isinstance(result, str)
        else msgspec.to_builtins(build_report(result)) | {"node": node}
        for node, result in results.items()
    ]
    return json.dumps({"nodes": nodes})


async def run_repeatedly(show: Callable[[], Awaitable[int]], interval_ms: int) -> int:
    """Run `show` once and return its exit code, or repeat it forever if `interval_ms` is not 0.

    While repeating, a failure is printed and the loop continues, because the user is watching for
    the cluster to recover. A UsageError is always raised, because it would occur every time.
    """
    while True:
        try:
            code = await show()
        except UsageError:
            raise
        except DynaKVError as error:
            if not interval_ms:
                raise
            terminal.report_error("dynakv-admin", error)
        else:
            if not interval_ms:
                return code
        await asyncio.sleep(interval_ms / 1000)
