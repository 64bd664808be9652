"""Quorums lost for good: the layout with which those who are left go on, and what that may cost.

Where a majority of some group's replicas, or of those who decide layouts, will never return, nobody
inside the cluster may go on: the others could be alive behind a broken link. Only an operator can
know that they are gone. His word makes a layout of the survivors, under another cluster id: a lost
node that returns after all belongs to another cluster, and is refused by every one of them.

Every group keeps the replicas that are left of it. Any of them may hold what no other does; so all
of them answer each quorum read until they have merged each other (`core/topology/transition.py`: a
step that has nobody before it), and only then does the group get more replicas, one at a time, like
in any change of the ring. A group of which nobody is left begins anew, empty, where the ring places
it.

The groups of Raft keyspaces go on as they are where a majority of more than two members is left;
the leader removes the lost ones. The others are founded again by one or two of those who are left,
on the logs that they have: the newer log is elected, as ever, and since it takes both of them for
that, nothing is lost that one of them holds. With N up to 5 there are no more than these two. A
member that had forgotten has no log, only the rows of before. It leaves the group to another one,
if there is any; alone it goes on with them, since they are all that is left.

What only the lost ones had is lost; `assess_data_loss` says in how many groups that may be so.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from dynakv.core.topology import meta_group, transition
from dynakv.core.topology.layout import (
    Keyspace,
    KeyspaceId,
    Layout,
    Leave,
    Mode,
    NodeId,
    ReplicaTransition,
    majority,
)
from dynakv.core.topology.planner import PlanRejected, plan_ring_change
from dynakv.core.topology.transition import group_quorums

_Replicas = tuple[NodeId, ...]
# of more a majority could go on without one that holds more than the others
_INITIAL_MEMBERS_MAX = 2


class DataLossLevel(Enum):
    """What is left of the acknowledged writes of a shard group."""

    NONE = "whole"  # all: every quorum write reached one of the replicas that are left
    PARTIAL = "partial"  # what these replicas hold; others may have been acknowledged without them
    TOTAL = "gone"  # nothing: no replica is left


class DataLossReport(Struct, frozen=True):
    """How many shard groups of a keyspace meet which fate."""

    keyspace: str
    raft: bool
    group_counts: dict[DataLossLevel, int]


class UnsafeRecovery(Struct, frozen=True):
    """What all survivors have to put in force alike. Invariant: the layout has none of the lost."""

    old_cluster_id: int  # that of before
    old_epoch: int  # the newest one that was known there
    lost: _Replicas
    layout: Layout
    # Raft groups whose members begin a group anew
    rebootstrapped: dict[KeyspaceId, tuple[int, ...]]


def assess_data_loss(layout: Layout, lost: Collection[NodeId]) -> list[DataLossReport]:
    """Return what may be lost with these members, by keyspace."""
    found = []
    for keyspace in layout.keyspaces:
        moving = {move.group: move for move in keyspace.transitions}
        fates = dict.fromkeys(DataLossLevel, 0)
        for group in range(len(keyspace.placement)):
            fates[_loss_level(keyspace, group, moving.get(group), lost)] += 1
        raft = keyspace.settings.mode is Mode.RAFT
        found.append(DataLossReport(keyspace.settings.name, raft, fates))
    return found


def _loss_level(
    keyspace: Keyspace, group: int, move: ReplicaTransition | None, lost: Collection[NodeId]
) -> DataLossLevel:
    replicas = keyspace.placement[group]
    gone = sum(node in lost for node in replicas)
    if gone == len(replicas):
        return DataLossLevel.TOTAL
    whole = gone < group_quorums(keyspace, group, move).w
    # what its former replicas took lies on these at least
    if move is not None and move.previous_replicas:
        holders = len(move.previous_replicas) - move.previous_read_quorum + 1
        whole = whole and sum(node in lost for node in move.previous_replicas) < holders
    return DataLossLevel.NONE if whole else DataLossLevel.PARTIAL


def plan_unsafe_recovery(
    layout: Layout,
    lost: Sequence[NodeId],
    cluster_id: int,
    meta_id: KeyspaceId,
    forgot: Mapping[tuple[int, int], NodeId] | None = None,
) -> UnsafeRecovery | PlanRejected:
    """Return with what the members that are not lost go on; both ids are new and random.

    `forgot` names a survivor for Raft groups (keyspace id, group) of which it has no log.
    Refused where nothing is left to go on with, or where the others can do without: they remove
    the lost ones while they run. A change of the ring under way is dropped.
    """
    present = replace(layout, change=None, staged=())
    planned = plan_ring_change(present, [Leave(node) for node in dict.fromkeys(lost)])
    if isinstance(planned, PlanRejected):
        return planned
    if not any(_has_lost_quorum(keyspace, lost) for keyspace in layout.all_keyspaces):
        return PlanRejected(
            "every shard group keeps a majority of its replicas without them: start the others, and"
            f" take out the lost ones with `dynakv-admin remove {lost[0]}` and `dynakv-admin ring"
            " apply`, which loses nothing"
        )
    target = replace(planned.after, cluster_id=cluster_id)
    target = meta_group.rebootstrap(target, meta_id)
    kept = []
    founded: dict[KeyspaceId, tuple[int, ...]] = {}
    for keyspace, then in zip(layout.keyspaces, target.keyspaces, strict=True):
        if keyspace.settings.mode is Mode.RAFT:
            survivors, groups = _recover_raft(keyspace, then, lost, forgot or {})
            founded[keyspace.keyspace_id] = groups
        else:
            survivors = _recover_leaderless(keyspace, then, lost, target.epoch)
        kept.append(replace(survivors, epoch=target.epoch, oldest_accepted_epoch=target.epoch))
    begun = transition.begin_change(replace(target, keyspaces=tuple(kept)), target)
    return UnsafeRecovery(layout.cluster_id, layout.epoch, tuple(sorted(set(lost))), begun, founded)


def _has_lost_quorum(keyspace: Keyspace, lost: Collection[NodeId]) -> bool:
    """Say whether some group can never again do all that it should."""
    if keyspace.settings.mode is Mode.RAFT:
        moving = {move.group: move for move in keyspace.transitions}
        pairs = enumerate(keyspace.placement)
        return not all(_can_elect(replicas, moving.get(group), lost) for group, replicas in pairs)
    return any(
        sum(node not in lost for node in replicas) < majority(len(replicas))
        for replicas in keyspace.placement
    )


def _survivors(replicas: _Replicas, lost: Collection[NodeId]) -> _Replicas:
    return tuple(node for node in replicas if node not in lost)


def _recover_leaderless(
    keyspace: Keyspace, then: Keyspace, lost: Collection[NodeId], epoch: int
) -> Keyspace:
    """Return a keyspace whose groups have the replicas that are left, and merge them first."""
    moving = {move.group for move in keyspace.transitions}
    placement = [
        _survivors(replicas, lost) or new
        for replicas, new in zip(keyspace.placement, then.placement, strict=True)
    ]
    merging = tuple(
        ReplicaTransition(group, epoch, (), 0)
        for group, now in enumerate(placement)
        if group in moving or now != keyspace.placement[group]
    )
    return replace(then, placement=tuple(placement), transitions=merging)


def _recover_raft(
    keyspace: Keyspace,
    then: Keyspace,
    lost: Collection[NodeId],
    forgot: Mapping[tuple[int, int], NodeId],
) -> tuple[Keyspace, tuple[int, ...]]:
    """Return a Raft keyspace with the replicas that are left, and the groups that they found."""
    moving = {move.group: move for move in keyspace.transitions}
    placement, founders = [], []
    founded = []
    began = keyspace.initial_members or keyspace.placement
    for group, replicas in enumerate(keyspace.placement):
        move = moving.get(group)
        elects = _can_elect(replicas, move, lost)
        every = replicas if elects or move is None else _with_previous(replicas, move)
        now = _survivors(every, lost)
        # Two have to agree in any case, and one of them may be no voter: it was away or restored.
        if elects and (len(now) > 2 or now == replicas):
            placement.append(now)
            founders.append(began[group])
        else:
            forgetful = forgot.get((int(keyspace.keyspace_id), group))
            knowing = tuple(node for node in now if node != forgetful)
            now = (knowing or now)[:_INITIAL_MEMBERS_MAX] or then.placement[group]
            placement.append(now)
            founders.append(now)
            founded.append(group)
    made = replace(
        then, placement=tuple(placement), transitions=(), initial_members=tuple(founders)
    )
    return made, tuple(founded)


def _can_elect(
    replicas: _Replicas, move: ReplicaTransition | None, lost: Collection[NodeId]
) -> bool:
    """Say whether the members of a group can elect a leader without the lost ones.

    On the move they may still be its former replicas, or those and the new one.
    """
    every = replicas if move is None else _with_previous(replicas, move)
    return all(
        sum(node not in lost for node in members) >= majority(len(members))
        for members in (replicas, every)
    )


def _with_previous(replicas: _Replicas, move: ReplicaTransition) -> _Replicas:
    """Return the replicas of a group on the move, and those that it had before the last step."""
    return tuple(dict.fromkeys((*replicas, *move.previous_replicas)))
