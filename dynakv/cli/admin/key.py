"""`dynakv-admin key`: show the replicas of a key, the record on each, and any differences."""

import json
from typing import Final

import msgspec

from dynakv.cli.common import fanout
from dynakv.cli.common.tables import GREEN, RED, YELLOW, align_columns, colorize, use_color
from dynakv.reports.key import (
    KeyReport,
    build_report,
    locate_key,
)
from dynakv.reports.text import format_time

_COLORS: Final = {
    "newest": GREEN,
    "behind": YELLOW,
    "unreachable": RED,
    "conflict": RED,
    "empty": GREEN,
}


async def show(endpoints: list[str], keyspace: str, key: bytes, *, json_output: bool) -> int:
    """Read the key's record from each of its replicas, print them, and return the exit code."""
    state = await fanout.first_ring_state(endpoints)
    location = locate_key(state, keyspace, key)
    routes = fanout.select_nodes(fanout.routes(state, endpoints), list(location.replicas))
    report = build_report(key, location, await fanout.inspect_key(routes, key, keyspace))
    print(format_json(report) if json_output else format_table(report, color=use_color()))
    return report.exit_code


def format_json(report: KeyReport) -> str:
    """Format the report as indented JSON."""
    return json.dumps(msgspec.to_builtins(report), indent=2)


def format_table(report: KeyReport, *, color: bool) -> str:
    """Format the report as a table. If `color` is set, the replica states are colored."""
    rows = [["NODE", "ADDRESS", "STATE", "RECORD", "VALUE BYTES", "STAMP", "EXPIRES", "CHECKSUM"]]
    for replica in report.replicas:
        if replica.error:
            rows.append([replica.node, replica.address or "?", replica.state, replica.error])
            continue
        expires = format_time(replica.expires_at_ms) if replica.expires_at_ms else "-"
        size = f"{replica.value_bytes:,}" if replica.record in ("value", "expired") else "-"
        cells = [replica.record, size, replica.stamp or "-", expires, replica.checksum or "-"]
        rows.append([replica.node, replica.address, replica.state, *cells])
    heading, *lines = align_columns(rows, right={4})
    if color:
        paired = zip(lines, report.replicas, strict=True)
        lines = [
            line.replace(replica.state, colorize(replica.state, _COLORS[replica.state]), 1)
            for line, replica in paired
        ]
    quorums = f"N={report.n}, R={report.read_quorum}, W={report.write_quorum}"
    location = (
        f"token {report.token}, shard group {report.group} of keyspace {report.keyspace}, {quorums}"
    )
    return "\n".join([f"{report.key}: {report.summary}", location, "", heading, *lines])
