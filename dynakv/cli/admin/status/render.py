"""The status of a cluster as JSON, and as a table for a terminal.

How `dynakv-admin status` runs: once, again and again, or until the cluster is as wanted.
"""

import asyncio
import json
import re
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Final

import msgspec

from dynakv.cli.admin.status import cluster
from dynakv.cli.admin.status.cluster import State, Status, view
from dynakv.cli.admin.status.nodes import Node
from dynakv.cli.common import formats, terminal
from dynakv.cli.common.fanout import query_cluster
from dynakv.cli.common.tables import GREEN, RED, YELLOW, align_columns, colorize

_COLORS: Final = {
    State.HEALTHY: GREEN,
    State.DEGRADED: YELLOW,
    State.UNAVAILABLE: RED,
    State.UNKNOWN: RED,
}
_HEAD: Final = [
    *("ST", "NODE", "ADDRESS", "PROBE", "SIZE", "CLOCK", "WAITING", "CACHE HITS"),
    *("UPTIME", "STARTS", "VERSION"),
]


def as_json(shown: Status, *, indent: int | None = 2) -> str:
    """Return it as JSON; without `indent` on one line."""
    return json.dumps(msgspec.to_builtins(shown), indent=indent)


def as_table(shown: Status, *, color: bool) -> str:
    """Return it as text for a terminal; `color` marks the verdict and the states."""
    head, _, rest = shown.verdict.partition(" ")
    lines = [f"{colorize(head, _COLORS[shown.state] if color else None)} {rest}"]
    if shown.agreement:
        lines.append(f"{shown.agreement}; cluster {shown.cluster_id}")
    if shown.nodes:
        lines += ["", *_node_lines(shown.nodes, color=color)]
    compared = cluster.lines(shown.repairs)
    if compared:
        lines += ["", *compared]
    remarks = [f"! {problem}" for problem in shown.problems]
    remarks += [f"- {node.node} {note}" for node in shown.nodes for note in node.notes]
    if remarks:
        lines += ["", *remarks]
    return "\n".join(lines)


def _node_lines(nodes: list[Node], *, color: bool) -> Iterator[str]:
    rows = [_HEAD, *map(_row, nodes)]
    for line in align_columns(rows, right={3, 4, 5, 6, 7, 8, 9}):
        paint = {"UN": GREEN, "DN": RED}.get(line[:2]) if color else None
        yield colorize(line[:2], paint) + line[2:]


def _row(node: Node) -> list[str]:
    if node.state == "down":
        return ["DN", node.node, node.address or "?", node.error]
    return [
        "UN",
        node.node,
        node.address or "?",
        "?" if node.probe_ms is None else f"{node.probe_ms:.1f} ms",
        "?" if node.database_bytes is None else formats.format_size(node.database_bytes),
        _clock(node),
        "?" if node.unanswered_keys is None else f"{node.unanswered_keys:,}",
        "-" if node.cache_hit_share is None else f"{100 * node.cache_hit_share:.1f} %",
        "?" if node.uptime_ms is None else formats.format_duration(node.uptime_ms),
        "?" if node.starts is None else f"{node.starts:,}",
        node.version or "?",
    ]


def _clock(node: Node) -> str:
    if node.clock_in_sync is None:
        return "?"
    offset = "-" if node.clock_offset_ms is None else f"{node.clock_offset_ms:+,} ms"
    return offset if node.clock_in_sync else f"{offset} doubted"


WATCH: Final = "2"  # seconds, where --watch names none
WAIT_MS: Final = 30_000
AGAIN_MS: Final = 250  # between two looks of --wait-for
INTERVAL_MS_MAX: Final = 3_600_000
WAIT_MS_MAX: Final = 24 * 3_600_000

_RANK: Final = {state: rank for rank, state in enumerate(State)}
_SECONDS = re.compile(r"[0-9]+(\.[0-9]+)?")
_CLEAR: Final = "\x1b[H\x1b[J"

Look = Callable[[], Awaitable[Status]]


class Plan:
    """What the options ask for. Raises UsageError for times that make no sense."""

    def __init__(
        self, watch: str | None, wanted: State | None, timeout: str | None, *, json: bool
    ) -> None:
        self.interval_ms = 0 if watch is None else interval_ms(watch)
        self.wanted = wanted
        self.json = json
        given = timeout is not None
        self.timeout_ms = (
            formats.parse_duration_ms(timeout or "", "--timeout", WAIT_MS_MAX) if given else WAIT_MS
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


async def run(endpoints: list[str], plan: Plan, *, color: bool, clear: bool) -> int:
    """Look and print as planned; return the exit code of the last look."""

    async def look() -> Status:
        return view(await query_cluster(endpoints))

    return await repeat(look, plan, color=color, clear=clear)


async def repeat(look: Look, plan: Plan, *, color: bool, clear: bool) -> int:
    """Run `look` once, or until what is wanted was seen, or for ever; return the exit code."""
    end = time.monotonic() + plan.timeout_ms / 1000
    said = ""
    looks = 0
    while True:
        shown = await look()
        reached = plan.wanted is not None and _RANK[shown.state] <= _RANK[plan.wanted]
        over = plan.wanted is not None and time.monotonic() >= end
        last = reached or over or (plan.wanted is None and not plan.interval_ms)
        if plan.interval_ms or last:
            _print(shown, plan, color=color, clear=clear, first=not looks)
        elif shown.verdict != said:
            said = shown.verdict
            terminal.print_stderr(said)
        looks += 1
        if over and not reached:
            assert plan.wanted is not None
            terminal.print_stderr(
                f"dynakv-admin: not {plan.wanted.value} within "
                f"{formats.format_duration(plan.timeout_ms)}"
            )
        if last:
            return shown.exit_code
        pause_ms = plan.interval_ms or AGAIN_MS
        if plan.wanted is not None:
            pause_ms = min(pause_ms, max(0, round((end - time.monotonic()) * 1000)))
        await asyncio.sleep(pause_ms / 1000)


def _print(shown: Status, plan: Plan, *, color: bool, clear: bool, first: bool) -> None:
    if plan.json:
        print(as_json(shown, indent=None if plan.interval_ms else 2), flush=True)
        return
    table = as_table(shown, color=color)
    if plan.interval_ms and clear:
        table = _CLEAR + table
    elif plan.interval_ms and not first:
        table = f"\n{table}"
    print(table, flush=True)
