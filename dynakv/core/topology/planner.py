"""Plan a ring change: compute the layout that results when members join, leave or change.

A plan consists of two layouts (members, keyspaces and replica placement), the current one and the
final one. The groups that move, the amount of data to copy and the resulting balance are all
derived from that pair. Carrying out the plan without breaking quorums takes several intermediate
layouts per shard group, and is the job of `core/topology/transition.py`.

The effective replication factor N of a keyspace is the requested one, limited to the number of
members that store data. The quorums R and W follow from N. All three are stored in the layout, so
they never change because nodes are down.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from fractions import Fraction

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology import meta_group, ring
from dynakv.core.topology.layout import (
    Join,
    Keyspace,
    Layout,
    Leave,
    Member,
    MemberChange,
    NodeId,
    Replace,
    SetAddress,
    SetWeight,
    SetZone,
    quorums_of,
)
from dynakv.core.topology.shares import CurrentPlacement, NodeCapacity, shares_of


class PlanRejected(Struct, frozen=True):
    """The result for an invalid list of member changes. `reason` describes the first problem."""

    reason: str


class RingPlan(Struct, frozen=True):
    """The cluster's members and replica placement before and after a membership change.

    Invariants: `after` is one epoch later, and both have the same keyspaces in the same order.
    """

    before: Layout
    after: Layout


class GroupMove(Struct, frozen=True):
    """The replicas that one shard group gains and loses in a ring change."""

    group: int
    gained: tuple[NodeId, ...]  # These nodes must copy the group's data.
    lost: tuple[NodeId, ...]


def plan_ring_change(layout: Layout, changes: Sequence[MemberChange]) -> RingPlan | PlanRejected:
    """Plan the replica placement after these membership changes, moving little data.

    The placement is computed once for all changes, which moves less data than planning them one
    after another. Returns `PlanRejected` if a change is invalid.
    """
    members = {member.node_id: member for member in layout.members}
    replacements: dict[NodeId, NodeId] = {}
    for change in changes:
        reason = _check_is_member(change, members, layout) or _apply_member_change(
            change, members, replacements
        )
        if reason is not None:
            return PlanRejected(reason)
    if len(members) > limits.topology.MEMBERS_MAX:
        return PlanRejected(
            f"the cluster would have {len(members)} members, but the limit is "
            f"{limits.topology.MEMBERS_MAX}"
        )
    if not any(member.weight for member in members.values()):
        return PlanRejected("no member with a positive weight would be left to store data")
    epoch = layout.epoch + 1
    after = tuple(members[node_id] for node_id in sorted(members))
    keyspaces = tuple(
        _replan_keyspace(layout, k, after, replacements, epoch) for k in layout.keyspaces
    )
    meta = meta_group.replan(layout.meta, after, epoch)
    planned = replace(layout, epoch=epoch, members=after, keyspaces=keyspaces, meta=meta)
    return RingPlan(layout, planned)


def list_moves(before: Keyspace, after: Keyspace) -> list[GroupMove]:
    """Return the shard groups whose replicas differ between two placements, in group order."""
    moves = []
    for group, (old, new) in enumerate(zip(before.placement, after.placement, strict=True)):
        gained = tuple(node_id for node_id in new if node_id not in old)
        lost = tuple(node_id for node_id in old if node_id not in new)
        if gained or lost:
            moves.append(GroupMove(group, gained, lost))
    return moves


def count_copies(before: Keyspace, after: Keyspace) -> int:
    """Return the number of group replicas that must be copied to a new node."""
    return sum(len(move.gained) for move in list_moves(before, after))


def groups_per_node(keyspace: Keyspace) -> dict[NodeId, int]:
    """Return the number of shard groups that each node replicates. Nodes with none are omitted."""
    return dict(Counter(node_id for replicas in keyspace.placement for node_id in replicas))


def ideal_loads(members: Sequence[Member], keyspace: Keyspace) -> dict[NodeId, Fraction]:
    """Return each member's fair share of a keyspace, as a fractional number of shard groups."""
    shares = shares_of(_capacities(members), keyspace.n)
    return {NodeId(k): share * len(keyspace.placement) for k, share in shares.items()}


def ideal_copies(plan: RingPlan, name: str) -> Fraction:
    """Return how many shard groups of keyspace `name` a perfectly balanced change would copy.

    This is the sum of the increases in the nodes' fair shares. For a join, it is the share of the
    new node. The actual number can be lower if the gaining nodes had more than their share before.
    """
    before, after = plan.before.keyspace(name), plan.after.keyspace(name)
    assert before is not None
    assert after is not None
    previous = ideal_loads(plan.before.members, before)
    ideal = ideal_loads(plan.after.members, after)
    rises = (share - previous.get(node_id, 0) for node_id, share in ideal.items())
    return sum((rise for rise in rises if rise > 0), Fraction())


def _check_is_member(
    change: MemberChange, members: Mapping[NodeId, Member], layout: Layout
) -> str | None:
    """Return an error message if the change refers to a node that is not a member, or None.

    `members` already reflects the earlier changes of the same plan.
    """
    if isinstance(change, Join) or change.node_id in members:
        return None
    known = sorted(member.node_id for member in layout.members)
    if change.node_id in known:
        return f"{change.node_id!r} is already staged to leave or to be replaced"
    return f"{change.node_id!r} is not a member; the members are {', '.join(known)}"


def _apply_member_change(
    change: MemberChange, members: dict[NodeId, Member], replacements: dict[NodeId, NodeId]
) -> str | None:
    """Apply one change to `members` and `replacements`. Return an error message or None."""
    new_member: Member | None
    match change:
        case Join(member) | Replace(_, member):
            if member.node_id in members or member.node_id in replacements:
                return (
                    f"{member.node_id!r} is already a member, or is staged to join or to be "
                    "replaced"
                )
            new_member = member
        case Leave():
            new_member = None
        case _:
            new_member = _alter_member(members[change.node_id], change)
    if not isinstance(change, Join):
        del members[change.node_id]
    if isinstance(change, Replace):
        replacements[change.node_id] = change.member.node_id
    if new_member is None:
        return None
    address_error = (
        _check_address_free(new_member, members) if isinstance(change, Join | Replace) else None
    )
    members[new_member.node_id] = new_member
    return address_error or check_member(new_member)


def _check_address_free(new_member: Member, members: Mapping[NodeId, Member]) -> str | None:
    """Return an error message if a joining node has the address of another member, or None.

    Address changes of existing members are not checked. When several members move at once, the
    previous owner of an address may report its own move later.
    """
    for other in members.values():
        # The address is empty in a preview of a join.
        if new_member.address and other.address == new_member.address:
            return (
                f"{new_member.node_id!r}: {new_member.address} is already the address of "
                f"{other.node_id!r}. Give {new_member.node_id!r} another address, or let it "
                f"replace {other.node_id!r}."
            )
    return None


def _alter_member(member: Member, change: SetWeight | SetZone | SetAddress) -> Member:
    match change:
        case SetWeight():
            return replace(member, weight=change.weight)
        case SetZone():
            return replace(member, zone=change.zone)
        case SetAddress():
            return replace(member, address=change.address)


def check_member(member: Member) -> str | None:
    """Return an error message if a member's ID, zone, region or weight is invalid, or None."""
    if not 0 <= member.weight <= limits.topology.WEIGHT_MAX:
        return (
            f"{member.node_id!r}: the weight must be between 0 and "
            f"{limits.topology.WEIGHT_MAX}, not {member.weight}"
        )
    for field, text, bytes_max in (
        ("node ID", member.node_id, limits.topology.NODE_ID_BYTES_MAX),
        ("zone", member.zone, limits.topology.ZONE_BYTES_MAX),
        ("region", member.region, limits.topology.ZONE_BYTES_MAX),
    ):
        if len(text.encode()) > bytes_max:
            return (
                f"{member.node_id!r}: the {field} has {len(text.encode())} bytes, but the limit "
                f"is {bytes_max}"
            )
    return None if member.node_id else "the node ID must not be empty"


def _replan_keyspace(
    layout: Layout,
    keyspace: Keyspace,
    members: Sequence[Member],
    replacements: dict[NodeId, NodeId],
    epoch: int,
) -> Keyspace:
    """Return the keyspace placed on the new members, or the same object if nothing changes."""
    n = min(keyspace.settings.replicas, sum(member.weight > 0 for member in members))
    # Treat a replacement node as if it already had the groups of the node that it replaces, so that
    # the placement keeps them there.
    previous_nodes = [
        replace(c, node_id=_final_replacement(c.node_id, replacements))
        for c in _capacities(layout.members)
    ]
    replicas = [
        [_final_replacement(r, replacements) for r in replicas] for replicas in keyspace.placement
    ]
    proposed = ring.propose_placement(
        _capacities(members),
        len(keyspace.placement),
        n,
        CurrentPlacement(previous_nodes, keyspace.n, replicas),
    )
    placement = tuple(tuple(NodeId(r) for r in replicas) for replicas in proposed)
    read_quorum, write_quorum = quorums_of(n)
    if (n, read_quorum, write_quorum, placement) == (
        keyspace.n,
        keyspace.read_quorum,
        keyspace.write_quorum,
        keyspace.placement,
    ):
        return keyspace
    return replace(
        keyspace,
        n=n,
        read_quorum=read_quorum,
        write_quorum=write_quorum,
        placement=placement,
        epoch=epoch,
    )


def _final_replacement(node_id: str, replacements: dict[NodeId, NodeId]) -> str:
    """Follow a chain of replacements, and return the node that finally takes this node's place.

    There are no cycles, because a replaced node cannot be a replacement in the same plan.
    """
    while node_id in replacements:
        node_id = replacements[NodeId(node_id)]
    return node_id


def _capacities(members: Sequence[Member]) -> list[NodeCapacity]:
    return [NodeCapacity(m.node_id, m.zone, m.weight) for m in members]
