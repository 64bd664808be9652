"""A planned change of the ring: the layout that members who come, go or differ would lead to.

A plan is computed from one layout and a list of changes, applied in order, and is nothing but the
two layouts: which groups move, how much that is and how even the outcome is, follow from them.
Nothing here knows how a change is carried out without breaking a quorum; that takes several epochs
per shard group, of which `after` is the last.

The effective N of a keyspace follows the number of members that hold data, up to the wanted N, and
Rq and Wq follow N. All three are stored: which nodes are up never changes them.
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


class PlanRejected(Struct, frozen=True):
    """The changes make no layout; `reason` names the first that does not fit, its limit and value."""

    reason: str


class RingPlan(Struct, frozen=True):
    """Two layouts, the second one epoch later. Invariant: the same keyspaces in the same order."""

    before: Layout
    after: Layout


class GroupMove(Struct, frozen=True):
    """One shard group of one keyspace whose replicas change."""

    group: int
    gained: tuple[NodeId, ...]  # these have to copy it
    lost: tuple[NodeId, ...]


def plan_ring_change(layout: Layout, changes: Sequence[MemberChange]) -> RingPlan | PlanRejected:
    """Return the layout after all changes, placed near the present one.

    The changes are seen as one: nodes that come and go together move less than one after the other.
    """
    members = {member.node_id: member for member in layout.members}
    heirs: dict[NodeId, NodeId] = {}
    for change in changes:
        why = _check_is_member(change, members, layout) or _apply_member_change(
            change, members, heirs
        )
        if why is not None:
            return PlanRejected(why)
    if len(members) > limits.MEMBERS_MAX:
        return PlanRejected(f"{len(members)} members are more than {limits.MEMBERS_MAX}")
    if not any(member.weight for member in members.values()):
        return PlanRejected("no member with a weight would be left to hold data")
    epoch = layout.epoch + 1
    after = tuple(members[node_id] for node_id in sorted(members))
    keyspaces = tuple(_replan_keyspace(layout, k, after, heirs, epoch) for k in layout.keyspaces)
    deciding = None if layout.meta is None else meta_group.replan(layout.meta, after, epoch)
    planned = replace(layout, epoch=epoch, members=after, keyspaces=keyspaces, meta=deciding)
    return RingPlan(layout, planned)


def list_moves(before: Keyspace, after: Keyspace) -> list[GroupMove]:
    """Return the groups whose replicas change, in order of the groups."""
    found = []
    for group, (old, new) in enumerate(zip(before.placement, after.placement, strict=True)):
        gained = tuple(node_id for node_id in new if node_id not in old)
        lost = tuple(node_id for node_id in old if node_id not in new)
        if gained or lost:
            found.append(GroupMove(group, gained, lost))
    return found


def count_copies(before: Keyspace, after: Keyspace) -> int:
    """Return how many replicas of groups have to be copied to a node that did not hold them."""
    return sum(len(move.gained) for move in list_moves(before, after))


def groups_per_node(keyspace: Keyspace) -> dict[NodeId, int]:
    """Return how many groups each node holds that holds any."""
    return dict(Counter(node_id for replicas in keyspace.placement for node_id in replicas))


def ideal_loads(members: Sequence[Member], keyspace: Keyspace) -> dict[NodeId, Fraction]:
    """Return how many groups each member with a weight should hold, by weights and zones."""
    shares = ring.shares_of(_capacities(members), keyspace.n)
    return {NodeId(k): share * len(keyspace.placement) for k, share in shares.items()}


def ideal_copies(change: RingPlan, name: str) -> Fraction:
    """Return how many groups of a keyspace would be copied if only rising shares moved any.

    For a join that is the share of who comes. What is copied can be less, where the nodes that gain
    held more than their share before.
    """
    before, after = change.before.keyspace(name), change.after.keyspace(name)
    assert before is not None
    assert after is not None
    former = ideal_loads(change.before.members, before)
    ideal = ideal_loads(change.after.members, after)
    rises = (share - former.get(node_id, 0) for node_id, share in ideal.items())
    return sum((rise for rise in rises if rise > 0), Fraction())


def _check_is_member(
    change: MemberChange, members: Mapping[NodeId, Member], layout: Layout
) -> str | None:
    """Return why there is nobody to change, if so; `members` are those after earlier changes."""
    if isinstance(change, Join) or change.node_id in members:
        return None
    known = sorted(member.node_id for member in layout.members)
    if change.node_id in known:
        return f"{change.node_id!r} leaves or is replaced already"
    return f"{change.node_id!r} is no member; members are {', '.join(known)}"


def _apply_member_change(
    change: MemberChange, members: dict[NodeId, Member], heirs: dict[NodeId, NodeId]
) -> str | None:
    """Change the members; return why that is not possible, if so."""
    comes: Member | None
    match change:
        case Join(member) | Replace(_, member):
            if member.node_id in members or member.node_id in heirs:
                return (
                    f"{member.node_id!r} is a member already, or staged to join or to be replaced"
                )
            comes = member
        case Leave():
            comes = None
        case _:
            comes = _alter_member(members[change.node_id], change)
    if not isinstance(change, Join):
        del members[change.node_id]
    if isinstance(change, Replace):
        heirs[change.node_id] = change.member.node_id
    if comes is None:
        return None
    taken = _check_address_free(comes, members) if isinstance(change, Join | Replace) else None
    members[comes.node_id] = comes
    return taken or _check_member(comes)


def _check_address_free(comes: Member, members: Mapping[NodeId, Member]) -> str | None:
    """Return why a new node cannot have its address, if it is that of another one.

    Not for members that move: where many have, the one whose address that was says later that it
    has moved as well.
    """
    for other in members.values():
        if comes.address and other.address == comes.address:  # empty: only asked what would be
            return (
                f"{comes.node_id!r}: {comes.address} is the address of {other.node_id!r}; give"
                f" {comes.node_id!r} its own, or let it replace {other.node_id!r}"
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


def _check_member(member: Member) -> str | None:
    if not 0 <= member.weight <= limits.WEIGHT_MAX:
        return f"{member.node_id!r}: weight {member.weight} is not from 0 to {limits.WEIGHT_MAX}"
    for what, text, most in (
        ("node id", member.node_id, limits.NODE_ID_BYTES_MAX),
        ("zone", member.zone, limits.ZONE_BYTES_MAX),
    ):
        if len(text.encode()) > most:
            return f"{member.node_id!r}: a {what} of {len(text.encode())} bytes exceeds {most}"
    return None if member.node_id else "a node id must not be empty"


def _replan_keyspace(
    layout: Layout,
    keyspace: Keyspace,
    members: Sequence[Member],
    heirs: dict[NodeId, NodeId],
    epoch: int,
) -> Keyspace:
    """Return the keyspace as the new members shall hold it; itself where nothing changes."""
    n = min(keyspace.settings.replicas, sum(member.weight > 0 for member in members))
    # Who is replaced is seen as if its heir held its groups: then those are what the heir keeps.
    # An heir may have been replaced by another one in its turn.
    former = [
        replace(c, node_id=_final_replacement(c.node_id, heirs))
        for c in _capacities(layout.members)
    ]
    replicas = [[_final_replacement(r, heirs) for r in replicas] for replicas in keyspace.placement]
    proposed = ring.propose_placement(
        _capacities(members),
        len(keyspace.placement),
        n,
        ring.CurrentPlacement(former, keyspace.n, replicas),
    )
    placement = tuple(tuple(NodeId(r) for r in replicas) for replicas in proposed)
    rq, wq = quorums_of(n)
    if (n, rq, wq, placement) == (
        keyspace.n,
        keyspace.read_quorum,
        keyspace.write_quorum,
        keyspace.placement,
    ):
        return keyspace
    return replace(keyspace, n=n, read_quorum=rq, write_quorum=wq, placement=placement, epoch=epoch)


def _final_replacement(node_id: str, heirs: dict[NodeId, NodeId]) -> str:
    """Return who stands in a node's place in the end. No circle: nobody replaced is an heir."""
    while node_id in heirs:
        node_id = heirs[NodeId(node_id)]
    return node_id


def _capacities(members: Sequence[Member]) -> list[ring.NodeCapacity]:
    return [ring.NodeCapacity(m.node_id, m.zone, m.weight) for m in members]
