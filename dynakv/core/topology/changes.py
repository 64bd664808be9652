"""What operators may change of a layout: keyspaces and the ring; each makes the layout to come.

Changes of the ring are staged first, so that several become one and can be looked at before
anything moves; then they are applied together. While one is under way more may be applied: it gets
another destination (`core/topology/transition.py`). It can be reverted until it has ended.
"""

from collections.abc import Collection

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology import keyspace_changes, transition
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace, KeyspaceChange
from dynakv.core.topology.layout import (
    Join,
    Keyspace,
    KeyspaceId,
    Layout,
    MemberChange,
    Mode,
    NodeId,
    Replace,
    SetAddress,
    majority,
)
from dynakv.core.topology.planner import PlanRejected, plan_ring_change
from dynakv.errors import ErrorKind, Failure

Staged = tuple[MemberChange, ...]


class ChangeRing(Struct, frozen=True, gc=False):
    """Stage changes of members; with `apply` begin with everything that is staged.

    `alone`: apply these changes only, and leave what others have staged as it is.
    """

    changes: tuple[MemberChange, ...] = ()
    apply: bool = False
    alone: bool = False
    force: bool = False  # a replica that is down need not hear of a step
    if_epoch: int = 0  # > 0: only while the layout has this epoch
    timeout_ms: int = 0
    if_staged: Staged | None = None  # only while exactly this is staged; None: whatever is


class RevertRing(Struct, frozen=True, gc=False):
    """Forget what is staged; if nothing is, lead the change under way back to where it began."""

    if_epoch: int = 0
    timeout_ms: int = 0
    if_staged: Staged | None = None


RingRequest = ChangeRing | RevertRing
LayoutChange = KeyspaceChange | ChangeRing | RevertRing


def validate_layout_change(layout: Layout, change: LayoutChange) -> Failure | None:
    """Return why a change cannot be made to this layout, or None."""
    if isinstance(change, RingRequest):
        made = _apply_ring_request(layout, change)
        return made if isinstance(made, Failure) else None
    failure = keyspace_changes.validate_keyspace_change(layout, change)
    if failure is None and isinstance(change, CreateKeyspace) and layout.change is not None:
        return _precondition(
            "the ring is being changed, and a new keyspace would not know where to go: try again"
            " when that is over, or revert it"
        )
    return failure


def apply_layout_change(layout: Layout, change: LayoutChange, keyspace_id: KeyspaceId) -> Layout:
    """Return the layout of the next epoch; `keyspace_id` is for a keyspace that is created.

    The change must be one that `validate_layout_change` lets pass.
    """
    if not isinstance(change, RingRequest):
        return keyspace_changes.apply_keyspace_change(layout, change, keyspace_id)
    made = _apply_ring_request(layout, change)
    assert isinstance(made, Layout)
    return made


def _apply_ring_request(layout: Layout, change: RingRequest) -> Layout | Failure:
    wrong = keyspace_changes.check_epoch(layout, change.if_epoch)
    if wrong is not None:
        return wrong
    if change.if_staged not in (None, layout.staged):
        return _precondition(
            "nothing was done: somebody has staged, applied or forgotten changes meanwhile; look"
            " again ('dynakv-admin ring plan')"
        )
    return _stage_or_apply(layout, change) if isinstance(change, ChangeRing) else _revert(layout)


def _stage_or_apply(layout: Layout, change: ChangeRing) -> Layout | Failure:
    if change.alone and not change.apply:
        return Failure(ErrorKind.INVALID, "alone = true is for changes that are applied at once")
    staged = change.changes if change.alone else (*layout.staged, *change.changes)
    if not staged:
        return _precondition("nothing is staged: say who joins, leaves or changes first")
    if len(staged) > limits.topology.MEMBERS_MAX:
        return _precondition(
            f"{len(staged)} changes are staged: at most {limits.topology.MEMBERS_MAX}"
        )
    planned = plan_ring_change(transition.final_layout(layout), staged)
    if isinstance(planned, PlanRejected):
        return Failure(ErrorKind.INVALID, planned.reason)
    if not change.apply:
        return replace(layout, epoch=layout.epoch + 1, staged=staged)
    begun = transition.begin_change(layout, planned.after, forced=change.force)
    return replace(begun, staged=_remaining_staged(layout.staged, staged) if change.alone else ())


def _remaining_staged(
    staged: tuple[MemberChange, ...], applied: tuple[MemberChange, ...]
) -> tuple[MemberChange, ...]:
    """Return what is staged of members about whom nothing is applied.

    An address says nothing of what else shall become of its member.
    """
    moved = {change.node_id for change in applied if isinstance(change, SetAddress)}
    others = [change for change in applied if not isinstance(change, SetAddress)]
    about = {node_id for change in others for node_id in _affected_nodes(change)}
    return tuple(
        change
        for change in staged
        if not about.intersection(_affected_nodes(change))
        and not (isinstance(change, SetAddress) and change.node_id in moved)
    )


def _affected_nodes(change: MemberChange) -> tuple[NodeId, ...]:
    match change:
        case Join(member):
            return (member.node_id,)
        case Replace(node_id, member):
            return (node_id, member.node_id)
        case _:
            return (change.node_id,)


def _revert(layout: Layout) -> Layout | Failure:
    if layout.staged:
        return replace(layout, epoch=layout.epoch + 1, staged=())
    if layout.change is None:
        return _precondition("no change of the ring is staged or under way")
    if layout.change.reverting:
        return _precondition("the change under way is being reverted already")
    return transition.revert_change(layout)


def check_replicas_available(
    layout: Layout, change: LayoutChange, away: Collection[NodeId]
) -> Failure | None:
    """Return why the keyspace that this change has put into a layout could not work, or None.

    A group needs most of its replicas from the start. Who is away may come back with an empty disk,
    and then waits for the others to tell what it might have held.
    """
    if not isinstance(change, CreateKeyspace):
        return None
    keyspace = layout.keyspace(change.settings.name)
    assert keyspace is not None
    missing: dict[NodeId, None] = {}
    for replicas in keyspace.placement:
        gone = [node for node in replicas if node in away]
        if len(replicas) - len(gone) < majority(len(replicas)):
            missing.update(dict.fromkeys(gone))
    if not missing:
        return None
    return Failure(
        ErrorKind.UNAVAILABLE,
        "nothing was done: members are down without whom shard groups of "
        f"{describe_subject(change)} would have too few replicas: {', '.join(sorted(missing))}; "
        "start them, or remove them first ('dynakv-admin remove')",
    )


def may_still_be_served(layout: Layout, change: LayoutChange, away: Collection[NodeId]) -> bool:
    """Say whether these members alone could go on answering for a keyspace that a change drops.

    Whoever forces the drop says that they are lost for good, and answer nobody.
    """
    if not isinstance(change, DropKeyspace) or change.force:
        return False
    keyspace = layout.keyspace(change.keyspace)
    return keyspace is not None and any(
        sum(node in away for node in replicas) >= _replicas_needed_to_serve(keyspace, len(replicas))
        for replicas in keyspace.placement
    )


def _replicas_needed_to_serve(keyspace: Keyspace, size: int) -> int:
    """Return how many replicas of a group can answer for it without the others.

    In Raft mode a majority, which may still be one of the members that the group had at rest.
    """
    raft = keyspace.settings.mode is Mode.RAFT
    return min(keyspace.write_quorum, majority(size)) if raft else keyspace.read_quorum


def describe_subject(change: LayoutChange) -> str:
    """Return what a change is about, for people."""
    if isinstance(change, ChangeRing | RevertRing):
        return "the ring"
    return f"keyspace {keyspace_changes.name_of(change)!r}"


def _precondition(why: str) -> Failure:
    return Failure(ErrorKind.PRECONDITION, why)
