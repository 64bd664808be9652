"""Prediction of the data that a membership change moves.

The prediction changes nothing. It takes the layout (the cluster's members, keyspaces and replica
placement) from a node's response, and applies the same planner to it that the cluster would use
(`core/topology/planner.py`).
"""

from collections.abc import Mapping, Sequence
from fractions import Fraction
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.topology import planner
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Member,
    MemberChange,
    NodeId,
    new_meta_group,
    quorums_of,
)
from dynakv.errors import UsageError
from dynakv.reports.text import format_duration, format_size
from dynakv.v1 import ring_pb2

# The assumed transfer rates of idle nodes. "Duration of a change" in docs/operations/ring.md
# compares the resulting estimate with measured joins.
_GROUPS_PER_S: Final = 25
_BYTES_PER_S: Final = 4 << 20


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
        f"{plan.summary}; about {format_size(total)}, which takes "
        f"{format_duration(duration_ms)} on idle nodes and several times as long under load"
    )
    return replace(plan, summary=summary, nodes=nodes, bytes=total, duration_ms=duration_ms)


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


def decode_members(state: ring_pb2.GetRingStateResponse) -> list[Member]:
    """Return the members in a ring state."""
    return [Member(NodeId(m.node_id), m.address, m.zone, m.region, m.weight) for m in state.members]


def _decode_layout(state: ring_pb2.GetRingStateResponse) -> Layout:
    """Rebuild the layout (members, keyspaces, replica placement) from a node's response.

    A running ring change is treated as finished, because the next change starts from its result.
    """
    names = [NodeId(m.node_id) for m in state.members]
    members = tuple(m for m in decode_members(state) if m.node_id not in state.change.leaving)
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
