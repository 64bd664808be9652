"""Move shard groups to new replicas one step at a time, so that quorums always overlap.

A ring change gives every group a target set of replicas (`core/topology/planner.py`). The group
gets there in steps, each of which adds or removes one replica. From its first to its last step the
group is *in transition*, and both reads and writes need a majority of its current replicas.
Majorities of two sets that differ by one member always overlap (Ongaro, "Consensus: Bridging Theory
and Practice", 2014, section 4.1, here applied to Dynamo quorums). Coordinators that are one step
apart can therefore work at the same time, and no joint quorum is needed. A group with an even
number of replicas normally reads from less than a majority, so its first step only raises the read
quorum.

Coordinators that are two steps apart must never both succeed. A replica accepts requests only for
its own epoch (version of the replica placement) and the previous one
(`Keyspace.oldest_accepted_epoch`), and a group takes its next step only when these conditions hold
(`_next_step` and `_is_step_safe`):

* The previous replica set is retired. Enough of its replicas reject the old epoch that no read or
  write can succeed with it.
* Everything that was acknowledged or read will be found by the next quorums. For that, new replicas
  must have *caught up*: they have merged all data from a majority of the group since the step began
  (`node/topology/streaming.py`). After some removals the remaining replicas must catch up as well.
* A step to two replicas needs both to have the current layout and not to be recovering, because
  each depends on the other for recovery.
* A node that is added is up, has the current layout, and has handed off any rows that it kept from
  an earlier time in the group. Otherwise it might treat those stale rows as valid.

Groups of Raft keyspaces take the same steps. There a step is complete when the leader reports that
the Raft membership matches the replicas. No group of a Raft keyspace moves until all its groups
have been seen running. From then on `Keyspace.initial_members` is set, and a node without state for
a group joins it instead of bootstrapping it.

After an unsafe recovery (`core/topology/unsafe_recovery.py`), a group starts with a step that has
no previous replicas. Any survivor may have data that the others lack, so quorum reads need all of
them, and the group continues once each has merged the data of all the others.

All state of a change is in the layout, so a new leader of the metadata Raft group can continue
where the last one stopped. Reverting a change just sets a new target.
"""

from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology.layout import (
    Destination,
    Keyspace,
    KeyspaceId,
    Layout,
    Member,
    Mode,
    NodeId,
    ReplicaTransition,
    RingChange,
    majority,
    meta_replicas,
    quorums_of,
)

Replicas = tuple[NodeId, ...]


class Quorums(Struct, frozen=True):
    """The replica count (n), read quorum (r) and write quorum (w) of a shard group."""

    n: int
    r: int
    w: int

    @property
    def repair_sources(self) -> int:
        """The number of other replicas that a replica must merge to recover all its lost data.

        Every acknowledged write is on at least w - 1 of the other replicas, so any n - w + 1 of
        them include a copy. Every value that a quorum read has returned is on at least n - r of the
        other replicas, so any r of them include a copy. The result is the larger of these two
        numbers.
        """
        return max(self.r, self.n - self.w + 1)


class ClusterObservation(Struct, frozen=True):
    """The members' reports on a rebalance, which show the replica changes that are now safe.

    The mappings are keyed by (keyspace ID, group).
    """

    up: frozenset[NodeId]
    has_layout: frozenset[NodeId]  # the nodes that have applied the current layout
    # The replicas that have caught up. For a Raft group, the nodes that report the step as
    # complete.
    caught_up: Mapping[tuple[int, int], frozenset[NodeId]]
    # The former replicas that still have rows of the group to hand off.
    handoff_pending: Mapping[tuple[int, int], frozenset[NodeId]]


def group_quorums(keyspace: Keyspace, group: int, transition: ReplicaTransition | None) -> Quorums:
    """Return a shard group's current replica count and quorum sizes.

    `transition` is None unless the group's replicas are being changed. During such a change, reads
    need a majority, or all replicas after an unsafe recovery.
    """
    n = len(keyspace.placement[group])
    if transition is not None:
        return Quorums(n, majority(n) if transition.previous_replicas else n, majority(n))
    if n == keyspace.n:
        return Quorums(n, keyspace.read_quorum, keyspace.write_quorum)
    # The replication factor is changing, and this group is ahead of the keyspace or behind it.
    return Quorums(n, *quorums_of(n))


def replicas_to_catch_up(transition: ReplicaTransition, replicas: Replicas) -> Replicas:
    """Return the replicas that must copy the others' data before a shard group changes again.

    These are the newly added replicas. If the last change removed a replica and left an even
    number, they are all of the replicas.
    """
    new = tuple(node for node in replicas if node not in transition.previous_replicas)
    shrank_to_even = len(replicas) < len(transition.previous_replicas) and len(replicas) % 2 == 0
    return replicas if shrank_to_even else new


# --- Starting and reverting a change ---------------------------------------------------------


def final_layout(layout: Layout) -> Layout:
    """Return the members and replica placement as they will be after the running ring change."""
    change = layout.change
    if change is None:
        return layout
    destinations = {d.keyspace_id: d for d in change.destinations}
    keyspaces = tuple(
        _final_keyspace(k, destinations.get(k.keyspace_id)) for k in layout.all_keyspaces
    )
    return replace(layout.with_all_keyspaces(keyspaces), members=change.target_members, change=None)


def _final_keyspace(keyspace: Keyspace, destination: Destination | None) -> Keyspace:
    if destination is None:
        return keyspace
    placement = list(keyspace.placement)
    for group, replicas in zip(destination.groups, destination.replicas, strict=True):
        placement[group] = replicas
    read_quorum, write_quorum = quorums_of(destination.n)
    return replace(
        keyspace,
        n=destination.n,
        read_quorum=read_quorum,
        write_quorum=write_quorum,
        placement=tuple(placement),
        transitions=(),
    )


def begin_change(layout: Layout, after: Layout, *, forced: bool = False) -> Layout:
    """Return the next cluster metadata, which starts moving data to the placement in `after`.

    `after` must have the same keyspaces as `layout`. If a change is already in progress, it gets a
    new target. A member that was leaving and is part of the new target keeps its `joined_epoch`, so
    its peers continue to treat it as the same member.
    """
    epoch = layout.epoch + 1
    joined_epochs = {member.node_id: member.joined_epoch for member in layout.members}
    ongoing = layout.change
    original_members = layout.members if ongoing is None else ongoing.original_members
    destinations = {} if ongoing is None else {d.keyspace_id: d for d in ongoing.destinations}
    change = RingChange(
        start_epoch=epoch if ongoing is None else ongoing.start_epoch,
        target_members=tuple(
            replace(m, joined_epoch=joined_epochs.get(m.node_id, epoch)) for m in after.members
        ),
        original_members=original_members,
        destinations=tuple(
            _destination(old, new, destinations.get(old.keyspace_id))
            for old, new in zip(layout.all_keyspaces, after.all_keyspaces, strict=True)
        ),
        forced=forced,
    )
    return replace(_with_change(layout, change), epoch=epoch)


def revert_change(layout: Layout) -> Layout:
    """Return the next cluster metadata, which starts moving data back to its original replicas."""
    change = layout.change
    assert change is not None
    reverse = replace(
        change,
        target_members=change.original_members,
        destinations=tuple(
            replace(
                destination,
                n=_replica_count(destination.original_replicas, destination.n),
                replicas=destination.original_replicas,
            )
            for destination in change.destinations
        ),
        reverting=True,
        started_ms=0,  # Groups that never moved count as finished, which would distort the rate.
    )
    return replace(_with_change(layout, reverse), epoch=layout.epoch + 1)


def _replica_count(placement: tuple[Replicas, ...], default: int) -> int:
    return len(placement[0]) if placement else default


def _destination(old: Keyspace, new: Keyspace, ongoing: Destination | None) -> Destination:
    """Return the shard groups of a keyspace that must move, with their old and new replicas.

    If an earlier change (`ongoing`) is still running, the replicas from before that change stay
    recorded as the original ones, so that a revert returns to them.
    """
    original = (
        {} if ongoing is None else dict(zip(ongoing.groups, ongoing.original_replicas, strict=True))
    )
    for group, (current, target) in enumerate(zip(old.placement, new.placement, strict=True)):
        if set(current) != set(target):
            original.setdefault(group, current)
    # A group may already have its target replicas, but must still finish its transition.
    for transition in old.transitions:
        original.setdefault(transition.group, old.placement[transition.group])
    groups = tuple(sorted(original))
    return Destination(
        old.keyspace_id,
        new.n,
        groups,
        tuple(new.placement[group] for group in groups),
        tuple(original[group] for group in groups),
    )


def _with_change(layout: Layout, change: RingChange) -> Layout:
    """Return the layout with this ring change, and with the joining nodes added as members."""
    members: dict[NodeId, Member] = {m.node_id: m for m in layout.members}
    members |= {m.node_id: m for m in change.target_members}
    sorted_members = tuple(members[node_id] for node_id in sorted(members))
    return replace(layout, members=sorted_members, change=change)


# --- Advancing a change ----------------------------------------------------------------------


def advance_change(layout: Layout, observed: ClusterObservation) -> Layout | None:
    """Return the next cluster metadata of a running ring change, or None if it must wait.

    Each moving shard group gains or loses one replica, if the members' reports show that this is
    safe.

    The change finishes when all groups have their target replicas, and the leaving members that are
    up have handed off their rows.
    """
    change = layout.change
    if change is None:
        return None
    epoch = layout.epoch + 1
    destinations = {d.keyspace_id: d for d in change.destinations}
    keyspaces = tuple(
        _advance_keyspace(k, destinations.get(k.keyspace_id), observed, epoch)
        for k in layout.all_keyspaces
    )
    if keyspaces != layout.all_keyspaces:
        return replace(layout.with_all_keyspaces(keyspaces), epoch=epoch)
    if any(not _is_finished(k, destinations.get(k.keyspace_id)) for k in keyspaces):
        return None
    staying = {member.node_id for member in change.target_members}
    leaving = {m.node_id for m in layout.members if m.node_id not in staying}
    if any(nodes & leaving & observed.up for nodes in observed.handoff_pending.values()):
        return None
    return replace(final_layout(layout), epoch=epoch)


def redirect_meta_group(layout: Layout, down: Collection[NodeId]) -> Layout | None:
    """Return the next cluster metadata, in which the meta group's target avoids the `down` members.

    The planner chooses that target without knowing which members are up. A member that is down
    could then block a change that moves no data to it. Return None unless the meta group is the
    only part of the change that is unfinished, and its target includes such a member.

    A group that should have several replicas is never reduced to one, because the loss of that
    node would then need an unsafe recovery. The change keeps waiting in that case.
    """
    change = layout.change
    if change is None:
        return None
    destinations = {d.keyspace_id: d for d in change.destinations}
    old = destinations.get(layout.meta.keyspace_id)
    up = [m for m in change.target_members if m.weight and m.node_id not in down]
    if old is None or not up or _is_finished(layout.meta, old):
        return None
    if not any(node in down for replicas in old.replicas for node in replicas):
        return None
    if not all(_is_finished(k, destinations.get(k.keyspace_id)) for k in layout.keyspaces):
        return None
    target = meta_replicas(up, layout.meta.placement[0])
    if len(target) == 1 < old.n:
        return None
    destinations[old.keyspace_id] = replace(old, n=len(target), replicas=(target,))
    change = replace(change, destinations=tuple(destinations.values()))
    return replace(layout, epoch=layout.epoch + 1, change=change)


def _is_finished(keyspace: Keyspace, destination: Destination | None) -> bool:
    if keyspace.transitions or keyspace.oldest_accepted_epoch != keyspace.epoch:
        return False
    pairs = (
        () if destination is None else zip(destination.groups, destination.replicas, strict=True)
    )
    return all(set(keyspace.placement[group]) == set(replicas) for group, replicas in pairs)


def _advance_keyspace(
    keyspace: Keyspace, destination: Destination | None, observed: ClusterObservation, epoch: int
) -> Keyspace:
    """Return the keyspace with each moving shard group one replica change further, where safe."""
    if (
        keyspace.settings.mode is Mode.RAFT
        and not keyspace.initial_members
        and destination
        and destination.groups
    ):
        if not _all_groups_running(keyspace, observed):
            return keyspace
        keyspace = replace(keyspace, initial_members=keyspace.placement)
    placement = list(keyspace.placement)
    transitions = {transition.group: transition for transition in keyspace.transitions}
    slots = limits.topology.GROUPS_IN_TRANSITION_MAX - len(transitions)
    for group, target in (
        () if destination is None else zip(destination.groups, destination.replicas, strict=True)
    ):
        transition, current = transitions.get(group), placement[group]
        if transition is None and (set(current) == set(target) or slots <= 0):
            continue
        step = _next_step(keyspace, group, target, observed)
        if step is None:
            continue
        slots -= transition is None
        after, in_transition = step
        quorums = group_quorums(keyspace, group, transition)
        # If reads needed all replicas (after an unsafe recovery), they have all been merged by now,
        # so a majority is enough.
        read_quorum = min(quorums.r, quorums.w)
        if in_transition:
            transitions[group] = ReplicaTransition(group, epoch, current, read_quorum)
        else:
            del transitions[group]
        placement[group] = after
    changed = (tuple(placement), tuple(transitions[group] for group in sorted(transitions)))
    if changed == (keyspace.placement, keyspace.transitions):
        # No group has moved, so replicas can now start to reject the keyspace's previous epoch.
        return replace(keyspace, oldest_accepted_epoch=keyspace.epoch)
    return replace(
        keyspace,
        placement=changed[0],
        transitions=changed[1],
        epoch=epoch,
        oldest_accepted_epoch=keyspace.epoch,
    )


def _all_groups_running(keyspace: Keyspace, observed: ClusterObservation) -> bool:
    """Return True if every group of a Raft keyspace has a leader and its initial members."""
    keyspace_id = int(keyspace.keyspace_id)
    return all(
        observed.caught_up.get((keyspace_id, group)) for group in range(len(keyspace.placement))
    )


def _next_step(
    keyspace: Keyspace, group: int, target: Replicas, observed: ClusterObservation
) -> tuple[Replicas, bool] | None:
    """Choose the next safe change that brings a shard group's replicas closer to `target`.

    Return the new replicas and a flag that is False if this ends the group's move. Return None if
    no change is safe yet.
    """
    current, group_id = keyspace.placement[group], (int(keyspace.keyspace_id), group)
    transition = next((t for t in keyspace.transitions if t.group == group), None)
    raft = keyspace.settings.mode is Mode.RAFT
    caught_up = observed.caught_up.get(group_id, frozenset())
    if (
        raft
        and transition is not None
        and not caught_up
        and set(current) < set(transition.previous_replicas)
    ):
        # Raft cannot remove a member while another one is down. If the member that is down has to
        # leave as well, undo this step so that it can be removed first.
        undo = (
            set(current) - observed.up - set(target)
            and keyspace.oldest_accepted_epoch >= transition.since_epoch
        )
        return (transition.previous_replicas, True) if undo else None
    options = _possible_steps(current, target, transition, raft=raft)
    # Prefer to remove a replica that is down.
    for after, in_transition in sorted(
        options, key=lambda option: len(observed.up.intersection(current) - set(option[0]))
    ):
        added = [node for node in after if node not in current]
        if any(not _can_join(node, group_id, observed) for node in added):
            continue
        if (
            in_transition
            and not raft
            and len(after) == 2
            and not observed.has_layout.issuperset(after)
        ):
            continue
        if transition is None:
            return after, in_transition
        if keyspace.oldest_accepted_epoch < transition.since_epoch:
            return None
        if raft:
            # A new replica that never became a Raft member can always be removed again.
            safe = bool(caught_up) or (
                not added and set(after) == set(transition.previous_replicas)
            )
        else:
            safe = _is_step_safe(
                transition, current, after, in_transition, caught_up, observed.has_layout
            )
        if safe:
            return after, in_transition
    return None


def _can_join(node: NodeId, group_id: tuple[int, int], observed: ClusterObservation) -> bool:
    """Return True if a node is up, has the current layout, and has no old rows of the group."""
    available = node in observed.up and node in observed.has_layout
    return available and node not in observed.handoff_pending.get(group_id, frozenset())


def _possible_steps(
    current: Replicas, target: Replicas, transition: ReplicaTransition | None, *, raft: bool
) -> Iterable[tuple[Replicas, bool]]:
    """Return the single-replica changes that bring a shard group closer to `target`.

    Each is a pair of the new replicas and a flag that is False if this ends the group's move. The
    size of the group determines whether a replica is added or removed. A leaderless group of even
    size first keeps its replicas and only raises its read quorum.
    """
    if transition is None and not raft and len(current) % 2 == 0:
        return [(current, True)]
    to_add = [node for node in target if node not in current]
    to_remove = [node for node in current if node not in target]
    if not (to_add or to_remove):
        return [(target, False)]
    if to_add and (len(current) <= len(target) or not to_remove):
        # A replica that was just added and is no longer wanted may have died before catching up, so
        # it can be removed right away.
        just_added = (
            []
            if transition is None
            else [node for node in to_remove if node not in transition.previous_replicas]
        )
        return [
            *(((*current, node), True) for node in to_add),
            *_removal_steps(current, just_added),
        ]
    return _removal_steps(current, to_remove)


def _removal_steps(current: Replicas, to_remove: Iterable[NodeId]) -> list[tuple[Replicas, bool]]:
    return [(tuple(node for node in current if node != removed), True) for removed in to_remove]


def _is_step_safe(
    transition: ReplicaTransition,
    current: Replicas,
    after: Replicas,
    in_transition: bool,
    caught_up: frozenset[NodeId],
    has_layout: frozenset[NodeId],
) -> bool:
    """Return True if the group can change to the replicas `after` without losing a write."""
    previous = transition.previous_replicas
    if not previous:
        return len(current) == 1 or caught_up.issuperset(current)
    if sum(node not in has_layout for node in previous) >= transition.previous_read_quorum:
        return False  # A read could still reach a quorum of the previous replicas.
    if any(node not in previous and node not in caught_up for node in current if node in after):
        return False
    # Every value that was acknowledged or read is on enough of the previous replicas, and on enough
    # of the current ones, to overlap each of their read quorums.
    previous_copies = len(previous) - transition.previous_read_quorum + 1
    current_copies = len(current) - majority(len(current)) + 1
    read_quorum = majority(len(after)) if in_transition else quorums_of(len(after))[0]
    guaranteed = max(
        _guaranteed_holders(previous, previous_copies, after, caught_up),
        _guaranteed_holders(current, current_copies, after, caught_up),
    )
    return guaranteed > len(after) - read_quorum


def _guaranteed_holders(
    holders: Replicas, count: int, after: Replicas, caught_up: frozenset[NodeId]
) -> int:
    """Return how many of the replicas `after` are certain to have an acknowledged value.

    The value is known to be on `count` of the nodes `holders`. The replicas in `caught_up` have
    copied all data, so they have it too. In the worst case, the `count` copies are on those same
    replicas and on nodes outside `after`. Only the copies that remain add to the result.
    """
    synced = {node for node in after if node in caught_up}
    not_adding = sum(node in synced or node not in after for node in holders)
    return len(synced) + max(0, count - not_adding)


def change_progress(layout: Layout) -> dict[KeyspaceId, tuple[int, int]]:
    """Return, per keyspace, how many shard groups have finished moving and how many must move."""
    change = layout.change
    progress: dict[KeyspaceId, tuple[int, int]] = {}
    destinations = {} if change is None else {d.keyspace_id: d for d in change.destinations}
    for keyspace in layout.keyspaces:
        destination = destinations.get(keyspace.keyspace_id)
        if destination is not None and destination.groups:
            in_transition = {transition.group for transition in keyspace.transitions}
            finished = sum(
                group not in in_transition and set(keyspace.placement[group]) == set(replicas)
                for group, replicas in zip(destination.groups, destination.replicas, strict=True)
            )
            progress[keyspace.keyspace_id] = (finished, len(destination.groups))
    return progress
