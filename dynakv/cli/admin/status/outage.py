"""`dynakv-admin what-if --down`: show the quorums that an outage of some nodes would cost."""

import json
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.cli.common import fanout
from dynakv.cli.common.tables import align_columns
from dynakv.errors import UsageError
from dynakv.reports.outage import (
    OutageImpact,
    compute_impacts,
    describe_impacts,
    format_percent,
)
from dynakv.v1 import ring_pb2

EXIT_QUORUM_LOST: Final = 3

_HEADINGS: Final = [
    *("KEYSPACE", "N", "R", "W"),
    *("UNDER-REPLICATED", "NO READ QUORUM", "NO WRITE QUORUM", "NO REPLICA UP"),
]


def parse_members(
    text: str, state: ring_pb2.GetRingStateResponse, option: str = "--down"
) -> list[str]:
    """Parse a list of node IDs and drop repetitions. Raise UsageError unless all are members."""
    known = [member.node_id for member in state.members]
    named = list(dict.fromkeys(part.strip() for part in text.split(",") if part.strip()))
    unknown = [name for name in named if name not in known]
    if unknown or not named:
        problem = f"{unknown[0]!r} is not a member" if unknown else f"{text!r} names no node"
        raise UsageError(f"{option}: {problem}; the members are {', '.join(known)}")
    return named


class OutageReport(Struct, frozen=True):
    """The result of `dynakv-admin what-if --down`. `--output json` prints these fields."""

    summary: str
    down: list[str]
    epoch: int
    keyspaces: list[OutageImpact]

    @property
    def loses_a_quorum(self) -> bool:
        """True if some keys in any keyspace would lose their read or write quorum."""
        return any(impact.loses_a_quorum for impact in self.keyspaces)


async def show(endpoints: list[str], down: str, *, json_output: bool) -> int:
    """Print the effect of an outage of the nodes in `--down`, and return the exit code."""
    state = fanout.require_complete(await fanout.first_ring_state(endpoints))
    report = build_report(state, parse_members(down, state))
    print(format_json(report) if json_output else format_table(report))
    return EXIT_QUORUM_LOST if report.loses_a_quorum else 0


def build_report(state: ring_pb2.GetRingStateResponse, down: Sequence[str]) -> OutageReport:
    """Predict which keys would lose a quorum if the nodes in `down` were down."""
    impacts = compute_impacts(state, frozenset(down))
    summary = f"with {', '.join(down)} down, {describe_impacts(impacts)}"
    return OutageReport(summary, list(down), state.epoch, impacts)


def format_json(report: OutageReport) -> str:
    """Format the report as indented JSON."""
    return json.dumps(msgspec.to_builtins(report), indent=2)


def format_table(report: OutageReport) -> str:
    """Format the report as a summary line and a table of keyspaces."""
    rows = [_HEADINGS]
    for k in report.keyspaces:
        shares = [
            format_percent(c, k.groups)
            for c in (k.under_replicated, k.no_read_quorum, k.no_write_quorum, k.no_replica)
        ]
        rows.append([k.keyspace, str(k.n), str(k.read_quorum), str(k.write_quorum), *shares])
    return "\n".join([report.summary, "", *align_columns(rows, right=set(range(1, 8)))])
