"""Validate an operator's request to change the members or a keyspace, and compute the result.

The result is the next layout: a new version of the cluster's members, keyspaces and replica
placement.

Member changes are staged first, so that the operator can combine and review them before any data
moves. They are then applied together as one ring change. Applying further changes while a ring
change is in progress gives it a new target (`core/topology/transition.py`). A ring change can be
reverted until it has finished.

Keyspace changes are delegated to `core/topology/keyspace_changes.py`, and changes to users and
roles to `core/auth/changes.py`.
"""

from collections.abc import Collection

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.address import parse_address
from dynakv.core.auth.changes import AuthChange, apply_auth_change, describe_auth_subject
from dynakv.core.topology import keyspace_changes, transition
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace, KeyspaceChange
from dynakv.core.topology.layout import (
    Join,
    Keyspace,
    KeyspaceId,
    LastBackup,
    Layout,
    MemberChange,
    Mode,
    NodeId,
    Replace,
    SetAddress,
    majority,
)
from dynakv.core.topology.planner import PlanRejected, plan_ring_change
from dynakv.core.topology.restore import (
    BeginRestore,
    RestoreChange,
    apply_restore_change,
    implied_keyspace_change,
)
from dynakv.errors import ErrorKind, Failure

Staged = tuple[MemberChange, ...]


class ChangeRing(Struct, frozen=True, gc=False):
    """A request to stage membership changes for review and, with `apply`, to start all staged ones.

    With `skip_staged`, only the changes of this request are applied, and other staged changes stay
    staged.
    """

    changes: tuple[MemberChange, ...] = ()
    apply: bool = False
    skip_staged: bool = False
    force: bool = False  # Do not wait for replicas that are down to apply each step.
    if_epoch: int = 0  # If not 0, the layout must have this epoch.
    timeout_ms: int = 0
    if_staged: Staged | None = None  # If not None, exactly these changes must be staged.


class RevertRing(Struct, frozen=True, gc=False):
    """A request to discard the staged membership changes, or else to revert the running change."""

    if_epoch: int = 0
    timeout_ms: int = 0
    if_staged: Staged | None = None


class RecordBackup(Struct, frozen=True, gc=False):
    """A request to record a complete backup, so that every node can report its age."""

    backup: LastBackup
    timeout_ms: int = 0


RingRequest = ChangeRing | RevertRing
LayoutChange = KeyspaceChange | RestoreChange | RingRequest | AuthChange | RecordBackup


def validate_layout_change(layout: Layout, change: LayoutChange) -> Failure | None:
    """Return a failure if a change is invalid for this cluster, or None."""
    if isinstance(change, RestoreChange):
        restored = apply_restore_change(layout, change, KeyspaceId(0))
        return restored if isinstance(restored, Failure) else None
    if not isinstance(change, KeyspaceChange):
        result = _apply_request(layout, change)
        return result if isinstance(result, Failure) else None
    failure = keyspace_changes.validate_keyspace_change(layout, change)
    if failure is None and isinstance(change, CreateKeyspace) and layout.change is not None:
        return _precondition(
            "cannot create a keyspace while a ring change is in progress. Try again when the "
            "change has finished, or revert it."
        )
    return failure


def apply_layout_change(layout: Layout, change: LayoutChange, keyspace_id: KeyspaceId) -> Layout:
    """Return the cluster metadata after a change that has passed `validate_layout_change`.

    `keyspace_id` is used only if the change creates a keyspace.
    """
    if isinstance(change, KeyspaceChange):
        return keyspace_changes.apply_keyspace_change(layout, change, keyspace_id)
    if isinstance(change, RestoreChange):
        result = apply_restore_change(layout, change, keyspace_id)
    else:
        result = _apply_request(layout, change)
    assert isinstance(result, Layout)
    return result


def _apply_request(
    layout: Layout, change: RingRequest | AuthChange | RecordBackup
) -> Layout | Failure:
    if isinstance(change, RingRequest):
        return _apply_ring_request(layout, change)
    epoch = layout.epoch + 1
    if isinstance(change, RecordBackup):
        return _check_backup(change.backup) or replace(
            layout, epoch=epoch, last_backup=change.backup
        )
    auth = apply_auth_change(layout.auth, change, epoch)
    return auth if isinstance(auth, Failure) else replace(layout, epoch=epoch, auth=auth)


def _check_backup(backup: LastBackup) -> Failure | None:
    size, size_max = len(backup.name.encode()), limits.topology.BACKUP_NAME_BYTES_MAX
    if not 0 < size <= size_max or not backup.name.isprintable():
        reason = f"name is {backup.name!r:.80}: 1 to {size_max} bytes of printable text are allowed"
        return Failure(ErrorKind.INVALID, reason)
    return None


def _apply_ring_request(layout: Layout, change: RingRequest) -> Layout | Failure:
    failure = keyspace_changes.check_epoch(layout, change.if_epoch)
    if failure is not None:
        return failure
    if change.if_staged not in (None, layout.staged):
        return _precondition(
            "nothing was done: the staged changes were modified by another request. Review them "
            "with 'dynakv-admin ring plan' and try again."
        )
    if isinstance(change, RevertRing):
        return _revert(layout)
    for member_change in change.changes:
        if (reason := _check_address(member_change)) is not None:
            return Failure(ErrorKind.INVALID, reason)
    return _stage_or_apply(layout, change)


def _stage_or_apply(layout: Layout, change: ChangeRing) -> Layout | Failure:
    if change.skip_staged and not change.apply:
        return Failure(ErrorKind.INVALID, "alone = true requires apply = true")
    staged = change.changes if change.skip_staged else (*layout.staged, *change.changes)
    if not staged:
        return _precondition("nothing is staged. First stage a node to join, leave or change.")
    if len(staged) > limits.topology.MEMBERS_MAX:
        return _precondition(
            f"{len(staged)} changes would be staged, but the limit is {limits.topology.MEMBERS_MAX}"
        )
    planned = plan_ring_change(transition.final_layout(layout), staged)
    if isinstance(planned, PlanRejected):
        return Failure(ErrorKind.INVALID, planned.reason)
    if not change.apply:
        return replace(layout, epoch=layout.epoch + 1, staged=staged)
    begun = transition.begin_change(layout, planned.after, forced=change.force)
    return replace(
        begun, staged=_remaining_staged(layout.staged, staged) if change.skip_staged else ()
    )


def _check_address(change: MemberChange) -> str | None:
    """Return an error message if a change has an address that the members could not dial.

    The planner does not check this, because the preview of a join has no address.
    """
    if not isinstance(change, Join | Replace | SetAddress):
        return None
    target = change if isinstance(change, SetAddress) else change.member
    try:
        parse_address(target.address)
    except ValueError as error:
        return f"{target.node_id!r}: the address {target.address!r:.80} {error}"
    return None


def _remaining_staged(
    staged: tuple[MemberChange, ...], applied: tuple[MemberChange, ...]
) -> tuple[MemberChange, ...]:
    """Return the changes that stay staged after `applied` was started on its own.

    A staged change is dropped if it concerns the same member as an applied one.

    An applied address change supersedes only a staged address change of the same member, and leaves
    that member's other staged changes in place.
    """
    readdressed = {change.node_id for change in applied if isinstance(change, SetAddress)}
    others = [change for change in applied if not isinstance(change, SetAddress)]
    affected = {node_id for change in others for node_id in _affected_nodes(change)}
    return tuple(
        change
        for change in staged
        if not affected.intersection(_affected_nodes(change))
        and not (isinstance(change, SetAddress) and change.node_id in readdressed)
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
        return _precondition("there is nothing to revert: no ring change is staged or in progress")
    if layout.change.reverting:
        return _precondition("the ring change is already being reverted")
    return transition.revert_change(layout)


def check_replicas_available(
    layout: Layout, change: LayoutChange, unavailable: Collection[NodeId]
) -> Failure | None:
    """Return a failure if a newly created keyspace has groups without a majority of replicas up.

    `layout` is the layout after `change`. Every group needs a majority from the start, because an
    unavailable node may come back with an empty disk, and must then recover from the other
    replicas. Returns None for other kinds of change.
    """
    create = implied_keyspace_change(layout, change) if isinstance(change, BeginRestore) else change
    if not isinstance(create, CreateKeyspace):
        return None
    keyspace = layout.keyspace(create.settings.name)
    assert keyspace is not None
    missing: dict[NodeId, None] = {}
    for replicas in keyspace.placement:
        down = [node for node in replicas if node in unavailable]
        if len(replicas) - len(down) < majority(len(replicas)):
            missing.update(dict.fromkeys(down))
    if not missing:
        return None
    return Failure(
        ErrorKind.UNAVAILABLE,
        f"nothing was done: some shard groups of {describe_subject(change)} would have too few "
        f"replicas, because these members are down: {', '.join(sorted(missing))}. Start them, or "
        "remove them with 'dynakv-admin remove'.",
    )


def may_still_be_served(
    layout: Layout, change: LayoutChange, unavailable: Collection[NodeId]
) -> bool:
    """Return True if unreachable members could keep serving a keyspace after it is dropped.

    They could be running on the other side of a network partition. By forcing the drop, the
    operator declares them permanently lost, so the result is then False. It is also False for other
    kinds of change.
    """
    drop = implied_keyspace_change(layout, change) if isinstance(change, RestoreChange) else change
    if not isinstance(drop, DropKeyspace) or drop.force:
        return False
    keyspace = layout.keyspace(drop.keyspace)
    return keyspace is not None and any(
        sum(node in unavailable for node in replicas)
        >= _replicas_needed_to_serve(keyspace, len(replicas))
        for replicas in keyspace.placement
    )


def _replicas_needed_to_serve(keyspace: Keyspace, size: int) -> int:
    """Return the smallest number of replicas that can serve a group of `size` replicas.

    For a leaderless keyspace this is the read quorum. For a Raft group it is a majority. While the
    group's replicas are being changed, a majority of the previous replicas may still be enough, so
    the smaller number is used.
    """
    raft = keyspace.settings.mode is Mode.RAFT
    return min(keyspace.write_quorum, majority(size)) if raft else keyspace.read_quorum


def describe_subject(change: LayoutChange) -> str:
    """Return the subject of a change for a message, such as "the ring" or "keyspace 'name'"."""
    if isinstance(change, AuthChange):
        return describe_auth_subject(change)
    if isinstance(change, ChangeRing | RevertRing):
        return "the ring"
    if isinstance(change, RecordBackup):
        return "the record of the last backup"
    if isinstance(change, RestoreChange):
        return "the keyspace to be restored"
    return f"keyspace {keyspace_changes.name_of(change)!r}"


def _precondition(reason: str) -> Failure:
    return Failure(ErrorKind.PRECONDITION, reason)
