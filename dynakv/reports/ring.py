"""The ring report: each node's share of a keyspace, and how evenly the data is spread.

The report is computed from the response of one node. A node's share is its fraction of all stored
replicas, so the shares add up to 1 for any replication factor. Its effective ownership is
the fraction of the keys that it stores, as in `nodetool status KEYSPACE`, and adds up to N.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.client.codec import enum_name
from dynakv.codec.layout import decode_member_changes
from dynakv.core.topology import ring
from dynakv.core.topology.shares import NodeCapacity, shares_of
from dynakv.errors import UsageError
from dynakv.reports.progress import ChangeProgress, change_progress, describe_change
from dynakv.reports.stats import MemberStats, newest_stats
from dynakv.v1 import ring_pb2

_STATES: Final = {ring_pb2.MEMBER_STATE_UP: "up", ring_pb2.MEMBER_STATE_DOWN: "down"}
# The names of the gossip states (`core/gossip/swim.py`).
GOSSIP_STATES: Final = {
    ring_pb2.GOSSIP_STATE_ALIVE: "alive",
    ring_pb2.GOSSIP_STATE_SUSPECT: "suspect",
    ring_pb2.GOSSIP_STATE_DEAD: "dead",
    ring_pb2.GOSSIP_STATE_LEFT: "left",
}


class RingNode(Struct, frozen=True):
    """One node of the cluster and its share of the keyspace."""

    state: str  # "up", "down" or "unknown", according to the responding node.
    node: str
    # "alive", "suspect", "dead" or "left", or "?" if the responding node has no gossip state for
    # it.
    gossip: str
    address: str  # The peer address.
    zone: str
    region: str
    weight: int
    vnodes: int
    groups: int  # The number of shard groups that the node replicates.
    # The number that it would have with a perfect balance of weights and zones.
    ideal_groups: float
    share: float  # Its fraction of all replicas, from 0 to 1.
    ownership: float  # The fraction of the token ring of which it stores a replica, from 0 to 1.
    stats: MemberStats | None = None  # None if gossip has brought none to the responding node.


class Balance(Struct, frozen=True):
    """The evenness of a keyspace's placement: actual and ideal numbers of shard groups per node.

    Nodes that should store no data are left out.
    """

    min: int
    max: int
    ideal_min: float  # Differs from ideal_max if weights or zones are uneven.
    ideal_max: float
    worst_ratio: float  # The highest ratio of a node's groups to its ideal. 1 is perfect.


class Group(Struct, frozen=True):
    """One shard group (token range) and the node IDs of its replicas."""

    group: int
    start: str  # The first token of the group's range, as 16 hex digits.
    replicas: list[str]
    moving: bool = False  # Its replicas are changing right now.
    destination: list[str] | None = None  # Its final replicas, if a ring change has yet to move it.


class Vnode(Struct, frozen=True):
    """One virtual node: a token on the ring and the node that owns it."""

    token: str  # 16 hex digits
    node: str


class RingReport(Struct, frozen=True):
    """The result of `dynakv-admin ring` for one keyspace. `--output json` prints these fields."""

    answered_by: str
    cluster_id: str
    epoch: int
    digest: str
    keyspace: str
    n: int
    read_quorum: int
    write_quorum: int
    group_count: int
    nodes: list[RingNode]
    balance: Balance
    groups: list[Group] | None = None
    vnodes: list[Vnode] | None = None
    mode: str = "leaderless"
    change: ChangeProgress | None = None  # The running ring change, if any.
    staged: list[str] = []
    join_requests: list[str] = []  # Nodes that are waiting for approval to join.


def build_report(
    state: ring_pb2.GetRingStateResponse,
    keyspace: str,
    *,
    groups: bool = False,
    vnodes: bool = False,
) -> RingReport:
    """Build the report for one keyspace. Raise UsageError if the keyspace does not exist.

    `groups` and `vnodes` add the lists of all shard groups and of all virtual nodes.
    """
    keyspace_state = next((k for k in state.keyspaces if k.name == keyspace), None)
    if keyspace_state is None:
        known = ", ".join(k.name for k in state.keyspaces)
        raise UsageError(f"keyspace {keyspace!r} does not exist; there are: {known}")
    names = [m.node_id for m in state.members]
    placement = [[names[i] for i in g.replicas] for g in keyspace_state.groups]
    nodes = _build_nodes(state.members, placement, keyspace_state.n)
    return RingReport(
        answered_by=state.answered_by,
        cluster_id=f"{state.cluster_id:016x}",
        epoch=state.epoch,
        digest=f"{state.digest:016x}",
        keyspace=keyspace,
        n=keyspace_state.n,
        read_quorum=keyspace_state.read_quorum,
        write_quorum=keyspace_state.write_quorum,
        group_count=len(placement),
        nodes=nodes,
        balance=_compute_balance(nodes),
        mode=enum_name(ring_pb2.Mode, keyspace_state.mode),
        groups=_list_groups(keyspace_state, names) if groups else None,
        vnodes=_list_vnodes(state.members) if vnodes else None,
        change=change_progress(state),
        staged=[describe_change(change) for change in decode_member_changes(state.staged)],
        join_requests=[f"{c.node_id} at {c.address}" for c in state.join_requests],
    )


def _build_nodes(
    members: Sequence[ring_pb2.Member], placement: Sequence[Sequence[str]], n: int
) -> list[RingNode]:
    group_counts = Counter(node for replicas in placement for node in replicas)
    copies = sum(group_counts.values())
    capacities = [NodeCapacity(m.node_id, m.zone, m.weight) for m in members]
    shares = shares_of(capacities, n) if n else {}
    return [
        RingNode(
            state=_STATES.get(m.state, "unknown"),
            gossip=GOSSIP_STATES.get(m.gossip, "?"),
            node=m.node_id,
            address=m.address,
            zone=m.zone,
            region=m.region,
            weight=m.weight,
            vnodes=m.weight * limits.topology.VNODES_PER_WEIGHT,
            groups=group_counts[m.node_id],
            ideal_groups=round(float(shares.get(m.node_id, 0)) * len(placement), 2),
            share=round(group_counts[m.node_id] / copies, 6) if copies else 0.0,
            ownership=round(group_counts[m.node_id] / len(placement), 6) if placement else 0.0,
            stats=newest_stats([m]),
        )
        for m in members
    ]


def _compute_balance(nodes: Sequence[RingNode]) -> Balance:
    holders = [n for n in nodes if n.ideal_groups > 0]
    if not holders:
        return Balance(0, 0, 0.0, 0.0, 1.0)
    return Balance(
        min=min(n.groups for n in holders),
        max=max(n.groups for n in holders),
        ideal_min=min(n.ideal_groups for n in holders),
        ideal_max=max(n.ideal_groups for n in holders),
        worst_ratio=round(max(n.groups / n.ideal_groups for n in holders), 4),
    )


def _list_groups(keyspace: ring_pb2.Keyspace, names: Sequence[str]) -> list[Group]:
    arc, moving = (1 << 64) // len(keyspace.groups), set(keyspace.groups_in_transition)
    groups = []
    for i, (current, final) in enumerate(
        zip(keyspace.groups, keyspace.destinations or keyspace.groups, strict=True)
    ):
        replicas = [names[index] for index in current.replicas]
        destination = [names[index] for index in final.replicas]
        changes = set(replicas) != set(destination)
        groups.append(
            Group(i, f"{i * arc:016x}", replicas, i in moving, destination if changes else None)
        )
    return groups


def _list_vnodes(members: Sequence[ring_pb2.Member]) -> list[Vnode]:
    points = sorted(
        (token, m.node_id) for m in members for token in ring.vnodes_of(m.node_id, m.weight)
    )
    return [Vnode(f"{token:016x}", node) for token, node in points]
