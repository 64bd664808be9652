"""`dynakv-admin ring`: fetch the ring from one node and print it as a table, JSON or SVG."""

from collections.abc import Sequence

from msgspec import Struct

from dynakv.cli.admin.ring.report import format_json, format_table
from dynakv.cli.admin.ring.svg import format_svg
from dynakv.cli.common.connection import AdminConnection
from dynakv.cli.common.fanout import require_complete
from dynakv.cli.common.tables import CLEAR, run_repeatedly, use_color
from dynakv.reports.ring import build_report


class RingOptions(Struct, frozen=True):
    """The options of `dynakv-admin ring`."""

    keyspace: str
    groups: bool
    vnodes: bool
    output: str  # table, json or svg


async def show(
    endpoints: Sequence[str], options: RingOptions, interval_ms: int, *, clear: bool
) -> int:
    """Print the ring once, or repeatedly if `interval_ms` is not 0. Return the exit code."""
    is_svg = options.output == "svg"

    async def print_ring() -> int:
        async with AdminConnection(endpoints) as connection:
            state = require_complete(await connection.ring_state())
        report = build_report(
            state, options.keyspace, groups=options.groups or is_svg, vnodes=options.vnodes
        )
        if is_svg:
            text = format_svg(report)
        elif options.output == "json":
            text = format_json(report, indent=None if interval_ms else 2)
        else:
            text = format_table(report, color=use_color())
            text = CLEAR + text if clear and interval_ms else text
        print(text, flush=True)
        return 0

    return await run_repeatedly(print_ring, interval_ms)
