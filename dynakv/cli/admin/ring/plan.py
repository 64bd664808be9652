"""Prediction of the data that a membership change moves, for `ring plan` and `what-if`.

The prediction runs locally and changes nothing. It fetches the layout (the cluster's members,
keyspaces and replica placement) from a node, and applies the same planner to it that the cluster
would use (`core/topology/planner.py`).
"""

import json
from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from dynakv.cli.common import fanout, formats
from dynakv.cli.common.tables import align_columns
from dynakv.core.topology import planner
from dynakv.core.topology.layout import (
    Join,
    Keyspace,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    MemberChange,
    NodeId,
    Replace,
    SetWeight,
    SetZone,
    new_meta_group,
    quorums_of,
)
from dynakv.errors import UsageError
from dynakv.v1 import ring_pb2

_NEW_NODE_SYNTAX: Final = "NODE[:ZONE[:WEIGHT]]"
# The transfer rates of idle nodes, from the measurements in docs/ring.md.
_GROUPS_PER_S: Final = 25
_BYTES_PER_S: Final = 4 << 20


class ChangeOptions(Struct, frozen=True):
    """The unparsed membership options of `dynakv-admin what-if`. Each option can be repeated."""

    join: Sequence[str] = ()  # NODE[:ZONE[:WEIGHT]]
    leave: Sequence[str] = ()  # NODE,...
    replace: Sequence[str] = ()  # OLD=NODE[:ZONE[:WEIGHT]]
    weight: Sequence[str] = ()  # NODE=WEIGHT
    zone: Sequence[str] = ()  # NODE=ZONE


class KeyspacePlan(Struct, frozen=True):
    """The predicted effect of a membership change on one keyspace's quorums and replicas."""

    keyspace: str
    n: int
    read_quorum: int
    write_quorum: int
    n_after: int
    read_quorum_after: int
    write_quorum_after: int
    copies: int  # The number of shard group replicas that must be copied to another node.
    replicas: int  # The total number of shard group replicas after the change.
    ideal_copies: float  # The number of copies needed just to fill the nodes whose quota grows.


class NodePlan(Struct, frozen=True):
    """The predicted effect of a membership change on one node, summed over all keyspaces."""

    node: str
    zone: str
    weight: int
    groups: int  # 0 for a node that joins.
    groups_after: int  # 0 for a node that leaves.
    ideal_after: float
    groups_to_receive: int  # The number of shard groups that the node must receive.
    bytes: int | None = None  # The estimated size of these groups, or None if it is unknown.


class ChangePlan(Struct, frozen=True):
    """The predicted effect of a membership change. `--output json` prints these fields."""

    summary: str
    epoch: int  # The epoch of the layout that the plan is based on.
    keyspaces: list[KeyspacePlan]
    nodes: list[NodePlan]
    bytes: int | None = None  # The estimated size of all data to copy.
    duration_ms: int | None = None  # The estimated duration on idle nodes.


async def show(endpoints: list[str], options: ChangeOptions, *, json_output: bool) -> int:
    """Print how much data the membership changes of `what-if` would move, and return 0."""
    state = await fanout.first_ring_state(endpoints)
    plan = build_plan(state, parse_changes(options, state))
    print(format_json(plan) if json_output else format_table(plan))
    return 0


def add_estimates(plan: ChangePlan, sizes: Mapping[str, int]) -> ChangePlan:
    """Add size and time estimates to a plan, given each node's current database size in bytes.

    The estimate assumes that all shard groups have the same size. The duration is a fixed time for
    each copied shard group, plus the transfer time of the node that receives the most data. It
    holds only for idle nodes: under client load the transfer is throttled, and its rate cannot be
    predicted.
    """
    total_groups = sum(node.groups for node in plan.nodes if node.node in sizes)
    if not total_groups or not any(node.groups_to_receive for node in plan.nodes):
        return plan
    bytes_per_group = sum(sizes.values()) / total_groups
    nodes = [
        replace(node, bytes=round(node.groups_to_receive * bytes_per_group)) for node in plan.nodes
    ]
    copies = sum(node.groups_to_receive for node in nodes)
    node_bytes_max = max((node.bytes or 0 for node in nodes), default=0)
    duration_ms = round(1000 * (copies / _GROUPS_PER_S + node_bytes_max / _BYTES_PER_S))
    total = round(copies * bytes_per_group)
    summary = (
        f"{plan.summary}; about {formats.format_size(total)}, which takes "
        f"{formats.format_duration(duration_ms)} on idle nodes and several times as long under load"
    )
    return replace(plan, summary=summary, nodes=nodes, bytes=total, duration_ms=duration_ms)


def parse_changes(
    options: ChangeOptions, state: ring_pb2.GetRingStateResponse
) -> list[MemberChange]:
    """Parse the options into changes, in this order: leaves, replacements, joins, weights, zones.

    Raises:
        UsageError: The value of an option is malformed.
    """
    by_name = {m.node_id: m for m in _decode_members(state)}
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


def build_plan(state: ring_pb2.GetRingStateResponse, changes: Sequence[MemberChange]) -> ChangePlan:
    """Predict the data movement of membership changes. Raise UsageError if they are invalid."""
    layout = _decode_layout(state)
    planned = planner.plan_ring_change(layout, changes)
    if isinstance(planned, planner.PlanRejected):
        raise UsageError(planned.reason)
    after = planned.after
    pairs = list(zip(layout.keyspaces, after.keyspaces, strict=True))
    keyspaces = [
        KeyspacePlan(
            old.settings.name,
            old.n,
            old.read_quorum,
            old.write_quorum,
            new.n,
            new.read_quorum,
            new.write_quorum,
            planner.count_copies(old, new),
            sum(map(len, new.placement)),
            round(float(planner.ideal_copies(planned, old.settings.name)), 2),
        )
        for old, new in pairs
    ]
    copies, replicas = sum(m.copies for m in keyspaces), sum(m.replicas for m in keyspaces)
    summary = f"this change copies {copies:,} of {replicas:,} shard group replicas"
    if ideal := sum(m.ideal_copies for m in keyspaces):
        summary += f" ({copies / ideal:.2f} x the minimum)"
    return ChangePlan(summary, state.epoch, keyspaces, _build_node_plans(layout, after, pairs))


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
        size = [formats.format_size(n.bytes or 0)] if has_sizes else []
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


def _build_node_plans(
    before: Layout, after: Layout, pairs: Sequence[tuple[Keyspace, Keyspace]]
) -> list[NodePlan]:
    members = {m.node_id: m for m in (*before.members, *after.members)}
    groups_before = dict.fromkeys(members, 0)
    groups_after, gains = dict(groups_before), dict(groups_before)
    ideal = dict.fromkeys(members, Fraction())
    for old, new in pairs:
        for node_id, count in planner.groups_per_node(old).items():
            groups_before[node_id] += count
        for node_id, count in planner.groups_per_node(new).items():
            groups_after[node_id] += count
        for node_id, share in planner.ideal_loads(after.members, new).items():
            ideal[node_id] += share
        for move in planner.list_moves(old, new):
            for node_id in move.gained:
                gains[node_id] += 1
    return [
        NodePlan(
            node_id,
            members[node_id].zone,
            members[node_id].weight,
            groups_before[node_id],
            groups_after[node_id],
            round(float(ideal[node_id]), 2),
            gains[node_id],
        )
        for node_id in sorted(members)
    ]


def _decode_members(state: ring_pb2.GetRingStateResponse) -> list[Member]:
    return [Member(NodeId(m.node_id), m.address, m.zone, m.region, m.weight) for m in state.members]


def _decode_layout(state: ring_pb2.GetRingStateResponse) -> Layout:
    """Rebuild the layout (members, keyspaces, replica placement) from a node's response.

    A running ring change is treated as finished, because the next change starts from its result.
    """
    names = [NodeId(m.node_id) for m in state.members]
    members = tuple(m for m in _decode_members(state) if m.node_id not in state.change.leaving)
    keyspaces = tuple(_decode_keyspace(k, names) for k in state.keyspaces)
    # The ring state does not describe the meta group and a plan does not show it, so any will do.
    meta = new_meta_group(members, KeyspaceId(0), state.epoch)
    return Layout(state.epoch, state.cluster_id, members, keyspaces, meta)


def _decode_keyspace(keyspace: ring_pb2.Keyspace, names: Sequence[NodeId]) -> Keyspace:
    groups = keyspace.destinations or keyspace.groups
    n = len(keyspace.destinations[0].replicas) if keyspace.destinations else keyspace.n
    read_quorum, write_quorum = (
        quorums_of(n) if keyspace.destinations else (keyspace.read_quorum, keyspace.write_quorum)
    )
    return Keyspace(
        KeyspaceId(keyspace.keyspace_id),
        KeyspaceSettings(
            keyspace.name, replicas=keyspace.replicas_wanted or keyspace.n, groups=len(groups)
        ),
        n,
        read_quorum,
        write_quorum,
        tuple(tuple(names[i] for i in group.replicas) for group in groups),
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
