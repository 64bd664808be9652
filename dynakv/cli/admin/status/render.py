"""The output of `dynakv-admin status`, as tables or as JSON."""

import asyncio
import json
import re
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final

import msgspec

from dynakv.cli.admin.status import cluster
from dynakv.cli.admin.status.cluster import ClusterStatus, Health, build_status
from dynakv.cli.admin.status.nodes import NodeReport
from dynakv.cli.common import formats, terminal
from dynakv.cli.common.fanout import query_cluster
from dynakv.cli.common.tables import GREEN, RED, YELLOW, align_columns, colorize

_COLORS: Final = {
    Health.HEALTHY: GREEN,
    Health.DEGRADED: YELLOW,
    Health.UNAVAILABLE: RED,
    Health.UNKNOWN: RED,
}
_HEADINGS: Final = [
    *("ST", "NODE", "ADDRESS", "PROBE", "SIZE", "CLOCK", "WAITING", "CACHE HITS"),
    *("UPTIME", "STARTS", "VERSION"),
]


def format_json(status: ClusterStatus, *, indent: int | None = 2) -> str:
    """Format the status as JSON. If `indent` is None, the result is a single line."""
    return json.dumps(msgspec.to_builtins(status), indent=indent)


def format_table(status: ClusterStatus, *, color: bool) -> str:
    """Format the status as text. If `color` is set, the health and the node states are colored.

    Below the tables, problems are listed with "!" and notes with "-".
    """
    health, _, rest = status.summary.partition(" ")
    lines = [f"{colorize(health, _COLORS[status.health] if color else None)} {rest}"]
    if status.layout_agreement:
        lines.append(f"{status.layout_agreement}; cluster {status.cluster_id}")
    if status.nodes:
        lines += ["", *_node_lines(status.nodes, color=color)]
    repair_table = cluster.format_repair_table(status.repairs)
    if repair_table:
        lines += ["", *repair_table]
    remarks = [f"! {problem}" for problem in status.problems]
    remarks += [f"- {node.node} {note}" for node in status.nodes for note in node.notes]
    if remarks:
        lines += ["", *remarks]
    return "\n".join(lines)


def _node_lines(nodes: list[NodeReport], *, color: bool) -> Iterator[str]:
    rows = [_HEADINGS, *map(_table_row, nodes)]
    for line in align_columns(rows, right={3, 4, 5, 6, 7, 8, 9}):
        paint = {"UN": GREEN, "DN": RED}.get(line[:2]) if color else None
        yield colorize(line[:2], paint) + line[2:]


def _table_row(node: NodeReport) -> list[str]:
    if node.state == "down":
        return ["DN", node.node, node.address or "?", node.error]
    return [
        "UN",
        node.node,
        node.address or "?",
        "?" if node.latency_ms is None else f"{node.latency_ms:.1f} ms",
        "?" if node.database_bytes is None else formats.format_size(node.database_bytes),
        _format_clock(node),
        "?" if node.pending_client_keys is None else f"{node.pending_client_keys:,}",
        "-" if node.cache_hit_share is None else f"{100 * node.cache_hit_share:.1f} %",
        "?" if node.uptime_ms is None else formats.format_duration(node.uptime_ms),
        "?" if node.starts is None else f"{node.starts:,}",
        node.version or "?",
    ]


def _format_clock(node: NodeReport) -> str:
    if node.clock_in_sync is None:
        return "?"
    offset = "-" if node.clock_offset_ms is None else f"{node.clock_offset_ms:+,} ms"
    return offset if node.clock_in_sync else f"{offset} doubted"


WATCH: Final = "2"  # seconds, where --watch names none
WAIT_MS_DEFAULT: Final = 30_000
POLL_INTERVAL_MS: Final = 250  # Used by --wait-for.
INTERVAL_MS_MAX: Final = 3_600_000
WAIT_MS_MAX: Final = 24 * 3_600_000

_RANK: Final = {state: rank for rank, state in enumerate(Health)}
_SECONDS = re.compile(r"[0-9]+(\.[0-9]+)?")
_CLEAR: Final = "\x1b[H\x1b[J"

FetchStatus = Callable[[], Awaitable[ClusterStatus]]


class StatusOptions:
    """What the options ask for. Raises UsageError for times that make no sense."""

    def __init__(
        self, watch: str | None, wanted: Health | None, timeout: str | None, *, json: bool
    ) -> None:
        self.interval_ms = 0 if watch is None else interval_ms(watch)
        self.wanted = wanted
        self.json = json
        given = timeout is not None
        self.timeout_ms = (
            formats.parse_duration_ms(timeout or "", "--timeout", WAIT_MS_MAX)
            if given
            else WAIT_MS_DEFAULT
        )


def interval_ms(text: str) -> int:
    """Return an interval in milliseconds; a bare number is seconds. Raises UsageError."""
    unit = "s" if _SECONDS.fullmatch(text) else ""
    return formats.parse_duration_ms(f"{text}{unit}", "--watch", INTERVAL_MS_MAX)


def with_interval(words: Sequence[str]) -> list[str]:
    """Return the words with an interval behind a `--watch` that names none."""
    found: list[str] = []
    for i, word in enumerate(words):
        found.append(word)
        following = words[i + 1] if i + 1 < len(words) else ""
        if word == "--watch" and not following[:1].isdigit():
            found.append(WATCH)
    return found


async def run(endpoints: list[str], options: StatusOptions, *, color: bool, clear: bool) -> int:
    """Query the cluster and print its status as `options` specify, and return the exit code."""

    async def fetch_status() -> ClusterStatus:
        return build_status(await query_cluster(endpoints))

    return await poll(fetch_status, options, color=color, clear=clear)


async def poll(
    fetch_status: FetchStatus, options: StatusOptions, *, color: bool, clear: bool
) -> int:
    """Call `fetch_status` once, or until the wanted health or the timeout is reached, or forever.

    With `--watch`, every status is printed. With `--wait-for` alone, only the last one is, and
    changes of the summary line go to stderr. Return the exit code of the last status.
    """
    deadline = time.monotonic() + options.timeout_ms / 1000
    last_summary = ""
    polls = 0
    while True:
        status = await fetch_status()
        reached = options.wanted is not None and _RANK[status.health] <= _RANK[options.wanted]
        timed_out = options.wanted is not None and time.monotonic() >= deadline
        last = reached or timed_out or (options.wanted is None and not options.interval_ms)
        if options.interval_ms or last:
            _print_status(status, options, color=color, clear=clear, first=not polls)
        elif status.summary != last_summary:
            last_summary = status.summary
            terminal.print_stderr(last_summary)
        polls += 1
        if timed_out and not reached:
            assert options.wanted is not None
            terminal.print_stderr(
                f"dynakv-admin: not {options.wanted.value} within "
                f"{formats.format_duration(options.timeout_ms)}"
            )
        if last:
            return status.exit_code
        pause_ms = options.interval_ms or POLL_INTERVAL_MS
        if options.wanted is not None:
            pause_ms = min(pause_ms, max(0, round((deadline - time.monotonic()) * 1000)))
        await asyncio.sleep(pause_ms / 1000)


def _print_status(
    status: ClusterStatus, options: StatusOptions, *, color: bool, clear: bool, first: bool
) -> None:
    if options.json:
        print(format_json(status, indent=None if options.interval_ms else 2), flush=True)
        return
    table = format_table(status, color=color)
    if options.interval_ms and clear:
        table = _CLEAR + table
    elif options.interval_ms and not first:
        table = f"\n{table}"
    print(table, flush=True)
