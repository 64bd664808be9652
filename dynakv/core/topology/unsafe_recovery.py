"""Quorums lost for good: the layout with which those who are left go on, and what that may cost.

Where a majority of some group's replicas, or of those who decide layouts, will never return, nobody
inside the cluster may go on: the others could be alive behind a broken link. Only an operator can
know that they are gone. His word makes a layout of the survivors, under another cluster id: a lost
node that returns after all belongs to another cluster, and is refused by every one of them.

Every group keeps the replicas that are left of it. Any of them may hold what no other does; so all
of them answer each quorum read until they have merged each other (`core/topology/transition.py`: a step that has
nobody before it), and only then does the group get more replicas, one at a time, like in any change
of the ring. A group of which nobody is left begins anew, empty, where the ring places it.

The groups of Raft keyspaces go on as they are where a majority of more than two members is left;
the leader removes the lost ones. The others are founded again by one or two of those who are left,
on the logs that they have: the newer log is elected, as ever, and since it takes both of them for
that, nothing is lost that one of them holds. With N up to 5 there are no more than these two. A
member that had forgotten has no log, only the rows of before. It leaves the group to another one,
if there is any; alone it goes on with them, since they are all that is left.

What only the lost ones had is lost; `losses` says in how many groups that may be so.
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
    Move,
    NodeId,
    majority,
)
from dynakv.core.topology.planner import Refused, plan
from dynakv.core.topology.transition import quorums

_Replicas = tuple[NodeId, ...]
_FOUNDERS_MAX = 2  # of more a majority could go on without one that holds more than the others


class Fate(Enum):
    """What is left of the acknowledged writes of a shard group."""

    WHOLE = "whole"  # all: every quorum write reached one of the replicas that are left
    PARTIAL = "partial"  # what these replicas hold; others may have been acknowledged without them
    GONE = "gone"  # nothing: no replica is left


class Losses(Struct, frozen=True):
    """How many shard groups of a keyspace meet which fate."""

    keyspace: str
    raft: bool
    fates: dict[Fate, int]


class Recovery(Struct, frozen=True):
    """What all survivors have to put in force alike. Invariant: the layout has none of the lost."""

    cluster_id: int  # that of before
    epoch: int  # the newest one that was known there
    lost: _Replicas
    layout: Layout
    founded: dict[KeyspaceId, tuple[int, ...]]  # Raft groups whose members begin a group anew


def losses(layout: Layout, lost: Collection[NodeId]) -> list[Losses]:
    """Return what may be lost with these members, by keyspace."""
    found = []
    for keyspace in layout.keyspaces:
        moving = {move.group: move for move in keyspace.moves}
        fates = dict.fromkeys(Fate, 0)
        for group in range(len(keyspace.placement)):
            fates[_fate(keyspace, group, moving.get(group), lost)] += 1
        raft = keyspace.settings.mode is Mode.RAFT
        found.append(Losses(keyspace.settings.name, raft, fates))
    return found


def _fate(keyspace: Keyspace, group: int, move: Move | None, lost: Collection[NodeId]) -> Fate:
    replicas = keyspace.placement[group]
    gone = sum(node in lost for node in replicas)
    if gone == len(replicas):
        return Fate.GONE
    whole = gone < quorums(keyspace, group, move).w
    if move is not None and move.before:  # what its former replicas took lies on these at least
        holders = len(move.before) - move.reads_before + 1
        whole = whole and sum(node in lost for node in move.before) < holders
    return Fate.WHOLE if whole else Fate.PARTIAL


def recovery(
    layout: Layout,
    lost: Sequence[NodeId],
    cluster_id: int,
    meta_id: KeyspaceId,
    forgot: Mapping[tuple[int, int], NodeId] | None = None,
) -> Recovery | Refused:
    """Return with what the members that are not lost go on; both ids are new and random.

    `forgot` names a survivor for Raft groups (keyspace id, group) of which it has no log.
    Refused where nothing is left to go on with, or where the others can do without: they remove
    the lost ones while they run. A change of the ring under way is dropped.
    """
    present = replace(layout, change=None, staged=())
    planned = plan(present, [Leave(node) for node in dict.fromkeys(lost)])
    if isinstance(planned, Refused):
        return planned
    if not any(_stuck(keyspace, lost) for keyspace in layout.all_placed):
        return Refused(
            "every shard group keeps a majority of its replicas without them: start the others, and"
            f" take out the lost ones with `dynakv-admin remove {lost[0]}` and `dynakv-admin ring"
            " apply`, which loses nothing"
        )
    target = replace(planned.after, cluster_id=cluster_id)
    target = meta_group.refounded(target, meta_id)
    kept = []
    founded: dict[KeyspaceId, tuple[int, ...]] = {}
    for keyspace, then in zip(layout.keyspaces, target.keyspaces, strict=True):
        if keyspace.settings.mode is Mode.RAFT:
            survivors, groups = _kept_raft(keyspace, then, lost, forgot or {})
            founded[keyspace.keyspace_id] = groups
        else:
            survivors = _kept(keyspace, then, lost, target.epoch)
        kept.append(replace(survivors, epoch=target.epoch, accepts=target.epoch))
    begun = transition.begun(replace(target, keyspaces=tuple(kept)), target)
    return Recovery(layout.cluster_id, layout.epoch, tuple(sorted(set(lost))), begun, founded)


def _stuck(keyspace: Keyspace, lost: Collection[NodeId]) -> bool:
    """Say whether some group can never again do all that it should."""
    if keyspace.settings.mode is Mode.RAFT:
        moving = {move.group: move for move in keyspace.moves}
        pairs = enumerate(keyspace.placement)
        return not all(_elects(replicas, moving.get(group), lost) for group, replicas in pairs)
    return any(
        sum(node not in lost for node in replicas) < majority(len(replicas))
        for replicas in keyspace.placement
    )


def _left(replicas: _Replicas, lost: Collection[NodeId]) -> _Replicas:
    return tuple(node for node in replicas if node not in lost)


def _kept(keyspace: Keyspace, then: Keyspace, lost: Collection[NodeId], epoch: int) -> Keyspace:
    """Return a keyspace whose groups have the replicas that are left, and merge them first."""
    moving = {move.group for move in keyspace.moves}
    placement = [
        _left(replicas, lost) or new
        for replicas, new in zip(keyspace.placement, then.placement, strict=True)
    ]
    merging = tuple(
        Move(group, epoch, (), 0)
        for group, now in enumerate(placement)
        if group in moving or now != keyspace.placement[group]
    )
    return replace(then, placement=tuple(placement), moves=merging)


def _kept_raft(
    keyspace: Keyspace,
    then: Keyspace,
    lost: Collection[NodeId],
    forgot: Mapping[tuple[int, int], NodeId],
) -> tuple[Keyspace, tuple[int, ...]]:
    """Return a Raft keyspace with the replicas that are left, and the groups that they found."""
    moving = {move.group: move for move in keyspace.moves}
    placement, founders = [], []
    founded = []
    began = keyspace.founders or keyspace.placement
    for group, replicas in enumerate(keyspace.placement):
        move = moving.get(group)
        elects = _elects(replicas, move, lost)
        every = replicas if elects or move is None else _and_former(replicas, move)
        now = _left(every, lost)
        # Two have to agree in any case, and one of them may be no voter: it was away or restored.
        if elects and (len(now) > 2 or now == replicas):
            placement.append(now)
            founders.append(began[group])
        else:
            forgetful = forgot.get((int(keyspace.keyspace_id), group))
            knowing = tuple(node for node in now if node != forgetful)
            now = (knowing or now)[:_FOUNDERS_MAX] or then.placement[group]
            placement.append(now)
            founders.append(now)
            founded.append(group)
    made = replace(then, placement=tuple(placement), moves=(), founders=tuple(founders))
    return made, tuple(founded)


def _elects(replicas: _Replicas, move: Move | None, lost: Collection[NodeId]) -> bool:
    """Say whether the members of a group can elect a leader without the lost ones.

    On the move they may still be its former replicas, or those and the new one.
    """
    every = replicas if move is None else _and_former(replicas, move)
    return all(
        sum(node not in lost for node in members) >= majority(len(members))
        for members in (replicas, every)
    )


def _and_former(replicas: _Replicas, move: Move) -> _Replicas:
    """Return the replicas of a group on the move, and those that it had before the last step."""
    return tuple(dict.fromkeys((*replicas, *move.before)))
