"""The output of `dynakv-admin ring`, as a table or as JSON. Both have the same content."""

import json
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from dynakv.cli.common.tables import GREEN, RED, align_columns, colorize
from dynakv.reports.ring import (
    RingNode,
    RingReport,
)
from dynakv.reports.stats import STATS_HEADINGS, format_stats_cells

BAR_CHARACTERS: Final = 20  # The length of the bar for an ownership of 100 %.

_HEADINGS: Final = [
    *("STATE", "NODE", "GOSSIP", "ZONE", "PEER ADDRESS"),
    *STATS_HEADINGS,
    *("VNODES", "GROUPS", "IDEAL", "OWNS", ""),
]
_LEGEND: Final = (
    "N: replicas of each key. R, W: read and write quorums. EPOCH: the node's layout version.",
    "AGE: the age of the gossiped EPOCH, REQ/S (requests per second), DATA and FREE (disk space).",
    "VNODES: tokens on the ring. GROUPS: shard groups stored. IDEAL: the same if perfectly even.",
    "OWNS: effective ownership, the part of the keys that the node stores. The sum is N x 100 %.",
)
_STATE_COLORS: Final = {"UP": GREEN, "DOWN": RED}


def format_json(report: RingReport, *, indent: int | None = 2) -> str:
    """Format the report as JSON, without the fields that are None."""
    content = {k: v for k, v in msgspec.to_builtins(report).items() if v is not None}
    return json.dumps(content, indent=indent)


def format_table(report: RingReport, *, color: bool) -> str:
    """Format the report as text with tables. If `color` is set, the node states are colored."""
    balance = report.balance
    ideal = f"{balance.ideal_min:.1f}"
    if balance.ideal_max > balance.ideal_min:
        ideal += f" to {balance.ideal_max:.1f}"
    quorums = f"N={report.n}, R={report.read_quorum}, W={report.write_quorum}"
    groups = "1 shard group" if report.group_count == 1 else f"{report.group_count} shard groups"
    spread = f"min {balance.min}, max {balance.max}, ideal {ideal} shard groups per node"
    lines = [
        f"keyspace {report.keyspace}: {report.mode}, {groups}, {quorums}",
        f"layout epoch {report.epoch}, digest {report.digest}, reported by {report.answered_by}",
        *([report.change.summary] if report.change is not None else []),
        *(f"staged: {change}" for change in report.staged),
        *(
            f"waiting to join: {node} (approve it with 'dynakv-admin join')"
            for node in report.join_requests
        ),
        "",
        *_node_lines(report.nodes, color=color),
        "",
        f"balance: {spread}; the fullest node has {balance.worst_ratio:.2f} x its ideal",
        "",
        *_LEGEND,
    ]
    if report.groups is not None:
        rows = [[str(g.group), g.start, " ".join(g.replicas)] for g in report.groups]
        lines += ["", *align_columns([["GROUP", "FIRST TOKEN", "REPLICAS"], *rows], right={0})]
    if report.vnodes is not None:
        points = [[v.token, v.node] for v in report.vnodes]
        lines += ["", *align_columns([["TOKEN", "NODE"], *points], right=set())]
    return "\n".join(lines)


def _node_lines(nodes: Sequence[RingNode], *, color: bool) -> Iterator[str]:
    rows = [_HEADINGS]
    for n in nodes:
        bar = "#" * round(BAR_CHARACTERS * n.ownership)
        owns = f"{100 * n.ownership:.1f} %"
        counts = [str(n.vnodes), str(n.groups), f"{n.ideal_groups:.1f}"]
        identity = [n.state.upper(), n.node, n.gossip, n.zone or "-", n.address]
        rows.append([*identity, *format_stats_cells(n.stats), *counts, owns, bar])
    numbers = range(_HEADINGS.index("EPOCH"), _HEADINGS.index("OWNS") + 1)
    for line in align_columns(rows, right=set(numbers)):
        yield colorize_state(line) if color else line


def colorize_state(line: str) -> str:
    """Color the UP or DOWN with which a table row starts."""
    state, space, rest = line.partition(" ")
    return colorize(state, _STATE_COLORS.get(state)) + space + rest
