"""The output of `dynakv-admin status`, as tables or as JSON."""

import json
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Final

import msgspec

from dynakv.cli.admin.ring.report import colorize_state
from dynakv.cli.admin.status.key_counts import KeyCount
from dynakv.cli.admin.status.keyspaces import format_keyspace_table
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
    *("STATE", "NODE", "ADDRESS", "DB SIZE", "READS/S", "P50/P99 MS", "WRITES/S", "P50/P99 MS"),
    *("PENDING", "CACHE HITS", "CLOCK OFFSET", "UPTIME", "VERSION"),
]
_LEGEND: Final = (
    "READS/S, WRITES/S: client keys that the node coordinated in the last few seconds.",
    "P50/P99 MS: their median and 99th percentile latency. PENDING: keys in progress.",
    "CLOCK OFFSET: lead over the other nodes. KEYS: ~ is an estimate, + a lower bound, ? unknown.",
    "PAIRS REPAIRED: node pairs that finished anti-entropy. TOMBSTONES DUE: ready to be purged.",
)


def format_json(
    status: ClusterStatus, counts: Mapping[str, KeyCount] | None = None, *, indent: int | None = 2
) -> str:
    """Format the status as JSON. If `indent` is None, the result is a single line."""
    content = msgspec.to_builtins(status) | {"key_counts": msgspec.to_builtins(counts or {})}
    return json.dumps(content, indent=indent)


def format_table(
    status: ClusterStatus, counts: Mapping[str, KeyCount] | None = None, *, color: bool
) -> str:
    """Format the status as text. If `color` is set, the health and the node states are colored.

    Below the tables, problems are listed with "!" and notes with "-".
    """
    health, _, rest = status.summary.partition(" ")
    lines = [f"{colorize(health, _COLORS[status.health] if color else None)} {rest}"]
    if status.layout_agreement:
        version = f"; cluster version {status.cluster_version}" if status.cluster_version else ""
        lines.append(f"{status.layout_agreement}; cluster ID {status.cluster_id}{version}")
    lines += _expiry_lines(status.nodes)
    if status.nodes:
        lines += ["", *_node_lines(status.nodes, color=color)]
        lines += ["", *format_keyspace_table(status, counts or {}), "", *_LEGEND]
    remarks = [f"! {problem}" for problem in status.problems]
    remarks += [f"- {note}" for note in status.notes if note not in status.summary]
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
    for line in align_columns(rows, right=set(range(3, 12))):
        yield colorize_state(line) if color else line


def _table_row(node: NodeReport) -> list[str]:
    if node.state == "down":
        return ["DOWN", node.node, node.address or "?", node.error]
    return [
        "UP",
        node.node,
        node.address or "?",
        "?" if node.database_bytes is None else format_size(node.database_bytes),
        *_load_cells(node, "read"),
        *_load_cells(node, "write"),
        "?" if node.pending_client_keys is None else f"{node.pending_client_keys:,}",
        "-" if node.cache_hit_share is None else f"{100 * node.cache_hit_share:.1f} %",
        _format_clock(node),
        "?" if node.uptime_ms is None else format_duration(node.uptime_ms),
        node.version or "?",
    ]


def _load_cells(node: NodeReport, kind: str) -> tuple[str, str]:
    """Return the rate and the latencies of the requests of a kind, "read" or "write"."""
    if node.load is None:
        return "?", "?"
    rate = node.load[f"{kind}s_per_s"]
    p50_ms, p99_ms = (node.load[f"{kind}_{rank}_us"] / 1000 for rank in ("p50", "p99"))
    return (
        f"{rate:.1f}" if 0 < rate < 10 else f"{rate:,.0f}",
        f"{p50_ms:.1f}/{p99_ms:.1f}" if p99_ms else "-",
    )


def _format_clock(node: NodeReport) -> str:
    if node.clock_in_sync is None:
        return "?"
    offset = "-" if node.clock_offset_ms is None else f"{node.clock_offset_ms:+,} ms"
    return offset if node.clock_in_sync else f"{offset} (out of sync)"
