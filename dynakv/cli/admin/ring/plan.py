"""The options of `dynakv-admin what-if`, and its output and that of `ring plan`."""

import json
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from dynakv.cli.common import fanout
from dynakv.cli.common.tables import align_columns
from dynakv.core.topology.layout import (
    Join,
    Leave,
    Member,
    MemberChange,
    NodeId,
    Replace,
    SetWeight,
    SetZone,
)
from dynakv.errors import UsageError
from dynakv.reports.plan import (
    ChangePlan,
    build_plan,
    decode_members,
)
from dynakv.reports.text import format_size
from dynakv.v1 import ring_pb2

_NEW_NODE_SYNTAX: Final = "NODE[:ZONE[:WEIGHT]]"


class ChangeOptions(Struct, frozen=True):
    """The unparsed membership options of `dynakv-admin what-if`. Each option can be repeated."""

    join: Sequence[str] = ()  # NODE[:ZONE[:WEIGHT]]
    leave: Sequence[str] = ()  # NODE,...
    replace: Sequence[str] = ()  # OLD=NODE[:ZONE[:WEIGHT]]
    weight: Sequence[str] = ()  # NODE=WEIGHT
    zone: Sequence[str] = ()  # NODE=ZONE


async def show(endpoints: list[str], options: ChangeOptions, *, json_output: bool) -> int:
    """Print how much data the membership changes of `what-if` would move, and return 0."""
    state = fanout.require_complete(await fanout.first_ring_state(endpoints))
    plan = build_plan(state, parse_changes(options, state))
    print(format_json(plan) if json_output else format_table(plan))
    return 0


def parse_changes(
    options: ChangeOptions, state: ring_pb2.GetRingStateResponse
) -> list[MemberChange]:
    """Parse the options into changes, in this order: leaves, replacements, joins, weights, zones.

    Raises:
        UsageError: The value of an option is malformed.
    """
    by_name = {m.node_id: m for m in decode_members(state)}
    leaving = [part.strip() for text in options.leave for part in text.split(",")]
    changes: list[MemberChange] = [Leave(NodeId(name)) for name in leaving]
    for text in options.replace:
        old, new = _parse_pair(text, "--replace", f"OLD={_NEW_NODE_SYNTAX}")
        member = _parse_member(new, "--replace", by_name.get(NodeId(old)))
        changes.append(Replace(NodeId(old), member))
    changes += [Join(_parse_member(text, "--join", None)) for text in options.join]
    for text in options.weight:
        name, weight = _parse_pair(text, "--set-weight", "NODE=WEIGHT")
        changes.append(SetWeight(NodeId(name), _parse_weight(weight, "--set-weight", text)))
    for text in options.zone:
        name, zone = _parse_pair(text, "--set-zone", "NODE=ZONE")
        changes.append(SetZone(NodeId(name), zone))
    return changes


def format_json(plan: ChangePlan) -> str:
    """Format the plan as indented JSON."""
    return json.dumps(msgspec.to_builtins(plan), indent=2)


def format_table(plan: ChangePlan) -> str:
    """Format the plan as a summary line, a table of keyspaces and a table of nodes."""
    keyspaces = [["KEYSPACE", "N", "R", "W", "REPLICAS TO COPY", "TOTAL REPLICAS", "MINIMUM"]]
    for k in plan.keyspaces:
        quorums = [
            (k.n, k.n_after),
            (k.read_quorum, k.read_quorum_after),
            (k.write_quorum, k.write_quorum_after),
        ]
        quorum_cells = [str(a) if a == b else f"{a} -> {b}" for a, b in quorums]
        copy_counts = [f"{k.copies:,}", f"{k.replicas:,}", f"{k.ideal_copies:,.1f}"]
        keyspaces.append([k.keyspace, *quorum_cells, *copy_counts])
    has_sizes = any(n.bytes is not None for n in plan.nodes)
    heading = ["NODE", "ZONE", "WEIGHT", "GROUPS NOW", "GROUPS AFTER", "IDEAL", "TO RECEIVE"]
    nodes = [[*heading, "SIZE"] if has_sizes else heading]
    for n in plan.nodes:
        counts = [
            f"{n.groups:,}",
            f"{n.groups_after:,}",
            f"{n.ideal_after:,.1f}",
            f"{n.groups_to_receive:,}",
        ]
        size = [format_size(n.bytes or 0)] if has_sizes else []
        nodes.append([n.node, n.zone or "-", str(n.weight), *counts, *size])
    return "\n".join(
        [
            plan.summary,
            "",
            *align_columns(keyspaces, right=set(range(1, 7))),
            "",
            *align_columns(nodes, right=set(range(2, 8))),
        ]
    )


def _parse_member(text: str, option: str, replaced: Member | None) -> Member:
    """Parse NODE[:ZONE[:WEIGHT]]. A missing zone or weight is taken from `replaced`."""
    parts = text.split(":")
    if not 1 <= len(parts) <= 3 or not parts[0]:
        raise UsageError(f"{option} {text!r}: must be {_NEW_NODE_SYNTAX}")
    zone = parts[1] if len(parts) > 1 else replaced.zone if replaced else ""
    weight = replaced.weight if replaced else 1
    if len(parts) > 2:
        weight = _parse_weight(parts[2], option, text)
    return Member(NodeId(parts[0]), "", zone, weight=weight)


def _parse_pair(text: str, option: str, form: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals or not name:
        raise UsageError(f"{option} {text!r}: must be {form}")
    return name, value


def _parse_weight(text: str, option: str, argument: str) -> int:
    if not text.isascii() or not text.isdigit():
        raise UsageError(f"{option} {argument!r}: the weight {text!r} is not a whole number")
    return int(text)
