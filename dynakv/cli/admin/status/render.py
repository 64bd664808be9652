"""The output of `dynakv-admin status`, as tables or as JSON."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

import msgspec

from dynakv.cli.admin.ring.report import colorize_state
from dynakv.cli.admin.status.repairs import format_repair_table
from dynakv.cli.common.tables import GREEN, RED, YELLOW, align_columns, colorize
from dynakv.reports.cluster import ClusterStatus, Health
from dynakv.reports.nodes import NodeReport
from dynakv.reports.text import format_duration, format_size

_COLORS: Final = {
    Health.HEALTHY: GREEN,
    Health.DEGRADED: YELLOW,
    Health.UNAVAILABLE: RED,
    Health.UNKNOWN: RED,
}
_HEADINGS: Final = [
    *("STATE", "NODE", "ADDRESS", "LATENCY", "DB SIZE", "CLOCK OFFSET", "PENDING"),
    *("CACHE HITS", "UPTIME", "STARTS", "VERSION"),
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
        lines.append(f"{status.layout_agreement}; cluster ID {status.cluster_id}")
    lines += _expiry_lines(status.nodes)
    if status.nodes:
        lines += ["", *_node_lines(status.nodes, color=color)]
    repair_table = format_repair_table(status.repairs)
    if repair_table:
        lines += ["", *repair_table]
    remarks = [f"! {problem}" for problem in status.problems]
    remarks += [f"- {node.node} {note}" for node in status.nodes for note in node.notes]
    if remarks:
        lines += ["", *remarks]
    return "\n".join(lines)


def _expiry_lines(nodes: list[NodeReport]) -> Iterator[str]:
    """Yield one line with the first certificate and the first CA to expire, if TLS is on."""
    tls = {node.node: node.tls for node in nodes if node.tls}
    if tls:
        node_ms, node_id = min((t["certificate_expires_ms"], name) for name, t in tls.items())
        ca_ms = min(t["ca_expires_ms"] for t in tls.values())
        node_time, ca_time = (
            datetime.fromtimestamp(unix_ms // 1000, UTC).strftime("%Y-%m-%d %H:%M UTC")
            for unix_ms in (node_ms, ca_ms)
        )
        yield f"first certificate expiry {node_time} ({node_id}); CA expiry {ca_time}"


def _node_lines(nodes: list[NodeReport], *, color: bool) -> Iterator[str]:
    rows = [_HEADINGS, *map(_table_row, nodes)]
    for line in align_columns(rows, right={3, 4, 5, 6, 7, 8, 9}):
        yield colorize_state(line) if color else line


def _table_row(node: NodeReport) -> list[str]:
    if node.state == "down":
        return ["DOWN", node.node, node.address or "?", node.error]
    return [
        "UP",
        node.node,
        node.address or "?",
        "?" if node.latency_ms is None else f"{node.latency_ms:.1f} ms",
        "?" if node.database_bytes is None else format_size(node.database_bytes),
        _format_clock(node),
        "?" if node.pending_client_keys is None else f"{node.pending_client_keys:,}",
        "-" if node.cache_hit_share is None else f"{100 * node.cache_hit_share:.1f} %",
        "?" if node.uptime_ms is None else format_duration(node.uptime_ms),
        "?" if node.starts is None else f"{node.starts:,}",
        node.version or "?",
    ]


def _format_clock(node: NodeReport) -> str:
    if node.clock_in_sync is None:
        return "?"
    offset = "-" if node.clock_offset_ms is None else f"{node.clock_offset_ms:+,} ms"
    return offset if node.clock_in_sync else f"{offset} (out of sync)"
