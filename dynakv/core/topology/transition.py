"""How shard groups get other replicas: one at a time, so that any two quorums always meet.

A change of the ring has a destination for every group (`core/topology/planner.py`). A group goes
there in steps that each add or remove one replica. Between its first and last step, reads and
writes need a majority of its present replicas, and majorities of two sets that differ by one member
always meet (Ongaro, "Consensus: Bridging Theory and Practice", 2014, section 4.1, for Raft's
groups; here the quorums are Dynamo's). So coordinators that know a step and those that know only
the one before may work side by side, and nobody needs a quorum of two sets at once. An even number
of replicas at rest is read from fewer than a majority; such a group takes a step of its own in
which only that changes.

Two steps never meet. A replica serves asks of its own epoch and of the one before (`accepts`), and
the next step of a group waits for three things (`_is_step_safe`):

* Its present replicas are the rule: so many of the former ones refuse who knows only those that
  neither a read nor a write can succeed by them.
* What was acknowledged or read before is to be found by the quorums to come. For that replicas that
  are new, and others where arithmetic wants it, have merged a majority of the group completely
  since it has these replicas (`node/topology/streaming.py`): they are *settled*.
* Two replicas move only while both take part, and neither has a damaged row: each of them needs the
  other to recover.
* Who is added is up, has the present layout, and has given away whatever it held of the group in
  former times: who does not know yet that it left a group would take its old rows for good.

The groups of Raft keyspaces take the same steps; there a step is over when the members of the group
are its replicas, as its leader says. None of them moves before all have been seen at work: from
then on (`Keyspace.initial_members`) a node that knows nothing of such a group joins it, and founds
none.

Groups that lost replicas for good (`core/topology/unsafe_recovery.py`) begin with a step that has
nobody *before*: any of those who are left may hold what no other does. So all of them answer every
quorum read, and the group goes on when each has merged all others.

Everything is in the layout, so whoever makes the next one goes on where another one stopped. A
change that is reverted is a change with another destination.
"""

from collections.abc import Iterable, Mapping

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
    quorums_of,
)

Replicas = tuple[NodeId, ...]


class Quorums(Struct, frozen=True):
    """Of how many replicas how many answer a quorum read, and take a quorum write."""

    n: int
    r: int
    w: int

    @property
    def repair_sources(self) -> int:
        """How many others of the group together hold all that was acknowledged or read.

        Of the w that confirmed a write w - 1 are others, so at most n - w others lack it; of what a
        read has returned, n - r others hold it.
        """
        return max(self.r, self.n - self.w + 1)


class ClusterObservation(Struct, frozen=True):
    """What is known of the members when the next layout is made."""

    up: frozenset[NodeId]
    has_layout: frozenset[NodeId]  # have the present layout in force
    # (keyspace id, group) -> replicas that are settled; of Raft groups: that say the step is over.
    caught_up: Mapping[tuple[int, int], frozenset[NodeId]]
    # (keyspace id, group) -> nodes that still hold rows of it and are no replicas.
    handoff_pending: Mapping[tuple[int, int], frozenset[NodeId]]
    # (keyspace id, group) -> replicas with rows that the others have to heal.
    corrupt: Mapping[tuple[int, int], frozenset[NodeId]] = {}


def group_quorums(keyspace: Keyspace, group: int, move: ReplicaTransition | None) -> Quorums:
    """Return what a group's quorums are now; `move` is its own, None where it is at rest."""
    n = len(keyspace.placement[group])
    if move is not None:
        return Quorums(n, majority(n) if move.previous_replicas else n, majority(n))
    if n == keyspace.n:
        return Quorums(n, keyspace.read_quorum, keyspace.write_quorum)
    return Quorums(n, *quorums_of(n))  # it has arrived, or not left yet, and others are on the way


def replicas_to_catch_up(move: ReplicaTransition, replicas: Replicas) -> Replicas:
    """Return the replicas that have to merge the others: new ones, else all where one is less."""
    new = tuple(node for node in replicas if node not in move.previous_replicas)
    fewer = len(replicas) < len(move.previous_replicas) and len(replicas) % 2 == 0
    return replicas if fewer else new


# --- beginning, ending -----------------------------------------------------------------------


def final_layout(layout: Layout) -> Layout:
    """Return the layout as it will be when the change under way has ended."""
    change = layout.change
    if change is None:
        return layout
    ways = {way.keyspace_id: way for way in change.destinations}
    placed = tuple(_final_keyspace(k, ways.get(k.keyspace_id)) for k in layout.all_keyspaces)
    return replace(layout.with_all_keyspaces(placed), members=change.target_members, change=None)


def _final_keyspace(keyspace: Keyspace, way: Destination | None) -> Keyspace:
    if way is None:
        return keyspace
    placement = list(keyspace.placement)
    for group, replicas in zip(way.groups, way.replicas, strict=True):
        placement[group] = replicas
    rq, wq = quorums_of(way.n)
    return replace(
        keyspace,
        n=way.n,
        read_quorum=rq,
        write_quorum=wq,
        placement=tuple(placement),
        transitions=(),
    )


def begin_change(layout: Layout, after: Layout, *, forced: bool = False) -> Layout:
    """Return the layout of the next epoch, from which on the groups go to where `after` has them.

    `after` has the same keyspaces. A change that is under way gets another destination. Who was to
    leave by it and joins again has never left: what peers know of it still counts.
    """
    epoch = layout.epoch + 1
    since = {member.node_id: member.joined_epoch for member in layout.members}
    under_way = layout.change
    origins = layout.members if under_way is None else under_way.original_members
    known = {} if under_way is None else {w.keyspace_id: w for w in under_way.destinations}
    change = RingChange(
        start_epoch=epoch if under_way is None else under_way.start_epoch,
        target_members=tuple(
            replace(m, joined_epoch=since.get(m.node_id, epoch)) for m in after.members
        ),
        original_members=origins,
        destinations=tuple(
            _destination(old, new, known.get(old.keyspace_id))
            for old, new in zip(layout.all_keyspaces, after.all_keyspaces, strict=True)
        ),
        forced=forced,
    )
    return replace(_with_change(layout, change), epoch=epoch)


def revert_change(layout: Layout) -> Layout:
    """Return the layout of the next epoch, from which on the groups go back to where they were."""
    change = layout.change
    assert change is not None
    back = replace(
        change,
        target_members=change.original_members,
        destinations=tuple(
            replace(
                way, n=_replica_count(way.original_replicas, way.n), replicas=way.original_replicas
            )
            for way in change.destinations
        ),
        reverting=True,
        started_ms=0,  # who had not left yet has arrived: that is no pace
    )
    return replace(_with_change(layout, back), epoch=layout.epoch + 1)


def _replica_count(placement: tuple[Replicas, ...], otherwise: int) -> int:
    return len(placement[0]) if placement else otherwise


def _destination(old: Keyspace, new: Keyspace, known: Destination | None) -> Destination:
    """Return where the groups of a keyspace go, with what a change under way had moved before."""
    origins = {} if known is None else dict(zip(known.groups, known.original_replicas, strict=True))
    for group, (now, then) in enumerate(zip(old.placement, new.placement, strict=True)):
        if set(now) != set(then):
            origins.setdefault(group, now)
    for move in old.transitions:  # it may be where it shall be, and still has to come to rest there
        origins.setdefault(move.group, old.placement[move.group])
    groups = tuple(sorted(origins))
    return Destination(
        old.keyspace_id,
        new.n,
        groups,
        tuple(new.placement[group] for group in groups),
        tuple(origins[group] for group in groups),
    )


def _with_change(layout: Layout, change: RingChange) -> Layout:
    """Return the layout with the change, and with everybody as a member who has a part in it."""
    members: dict[NodeId, Member] = {m.node_id: m for m in layout.members}
    members |= {m.node_id: m for m in change.target_members}
    sorted_members = tuple(members[node_id] for node_id in sorted(members))
    return replace(layout, members=sorted_members, change=change)


# --- going on --------------------------------------------------------------------------------


def advance_change(layout: Layout, seen: ClusterObservation) -> Layout | None:
    """Return the layout of the next epoch if anything of the change can go on, else None."""
    change = layout.change
    if change is None:
        return None
    epoch = layout.epoch + 1
    ways = {way.keyspace_id: way for way in change.destinations}
    placed = tuple(
        _advance_keyspace(k, ways.get(k.keyspace_id), seen, epoch) for k in layout.all_keyspaces
    )
    if placed != layout.all_keyspaces:
        return replace(layout.with_all_keyspaces(placed), epoch=epoch)
    if any(not _is_finished(k, ways.get(k.keyspace_id)) for k in placed):
        return None
    staying = {member.node_id for member in change.target_members}
    leaving = {m.node_id for m in layout.members if m.node_id not in staying}
    if any(nodes & leaving & seen.up for nodes in seen.handoff_pending.values()):
        return None
    return replace(final_layout(layout), epoch=epoch)


def _is_finished(keyspace: Keyspace, way: Destination | None) -> bool:
    if keyspace.transitions or keyspace.oldest_accepted_epoch != keyspace.epoch:
        return False
    pairs = () if way is None else zip(way.groups, way.replicas, strict=True)
    return all(set(keyspace.placement[group]) == set(replicas) for group, replicas in pairs)


def _advance_keyspace(
    keyspace: Keyspace, way: Destination | None, seen: ClusterObservation, epoch: int
) -> Keyspace:
    """Return a keyspace whose groups have each taken the step that they can take now."""
    if keyspace.settings.mode is Mode.RAFT and not keyspace.initial_members and way and way.groups:
        if not _all_groups_running(keyspace, seen):
            return keyspace
        keyspace = replace(keyspace, initial_members=keyspace.placement)
    placement = list(keyspace.placement)
    moves = {move.group: move for move in keyspace.transitions}
    room = limits.GROUPS_MOVING_MAX - len(moves)
    for group, target in () if way is None else zip(way.groups, way.replicas, strict=True):
        move, now = moves.get(group), placement[group]
        if move is None and (set(now) == set(target) or room <= 0):
            continue
        step = _next_step(keyspace, group, target, seen)
        if step is None:
            continue
        room -= move is None
        after, moving = step
        was = group_quorums(keyspace, group, move)
        # Where all had to answer, all have merged all others since.
        reads = min(was.r, was.w)
        if moving:
            moves[group] = ReplicaTransition(group, epoch, now, reads)
        else:
            del moves[group]
        placement[group] = after
    changed = (tuple(placement), tuple(moves[group] for group in sorted(moves)))
    if changed == (keyspace.placement, keyspace.transitions):
        # Who knows only the epoch before is refused from now on, once the others have this one.
        return replace(keyspace, oldest_accepted_epoch=keyspace.epoch)
    return replace(
        keyspace,
        placement=changed[0],
        transitions=changed[1],
        epoch=epoch,
        oldest_accepted_epoch=keyspace.epoch,
    )


def _all_groups_running(keyspace: Keyspace, seen: ClusterObservation) -> bool:
    """Say whether every group of a Raft keyspace has a leader and the members it began with."""
    number = int(keyspace.keyspace_id)
    return all(seen.caught_up.get((number, group)) for group in range(len(keyspace.placement)))


def _next_step(
    keyspace: Keyspace, group: int, target: Replicas, seen: ClusterObservation
) -> tuple[Replicas, bool] | None:
    """Return a group's next replicas, and whether it is moving with them; None: not yet."""
    now, where = keyspace.placement[group], (int(keyspace.keyspace_id), group)
    move = next((move for move in keyspace.transitions if move.group == group), None)
    raft = keyspace.settings.mode is Mode.RAFT
    settled = seen.caught_up.get(where, frozenset())
    if raft and move is not None and not settled and set(now) < set(move.previous_replicas):
        # Who is to go cannot while another one is down. Is that one to go as well, it goes first.
        back = (
            set(now) - seen.up - set(target) and keyspace.oldest_accepted_epoch >= move.since_epoch
        )
        return (move.previous_replicas, True) if back else None
    options = _possible_steps(now, target, move, raft=raft)
    # Of those that may go, who is down goes first.
    for after, moving in sorted(
        options, key=lambda option: len(seen.up.intersection(now) - set(option[0]))
    ):
        added = [node for node in after if node not in now]
        if any(not _can_join(node, where, seen) for node in added):
            continue
        able = seen.has_layout - seen.corrupt.get(where, frozenset())
        if moving and not raft and len(after) == 2 and not able.issuperset(after):
            continue
        if move is None:
            return after, moving
        if keyspace.oldest_accepted_epoch < move.since_epoch:
            return None
        if raft:
            # A newcomer that never became a member can always be taken back.
            may = bool(settled) or (not added and set(after) == set(move.previous_replicas))
        else:
            may = _is_step_safe(move, now, after, moving, settled, seen.has_layout)
        if may:
            return after, moving
    return None


def _can_join(node: NodeId, where: tuple[int, int], seen: ClusterObservation) -> bool:
    """Say whether a node can come to a group: it knows, and says, that it holds nothing of it."""
    here = node in seen.up and node in seen.has_layout
    return here and node not in seen.handoff_pending.get(where, frozenset())


def _possible_steps(
    now: Replicas, target: Replicas, move: ReplicaTransition | None, *, raft: bool
) -> Iterable[tuple[Replicas, bool]]:
    """Return the steps that lead on, each good enough; of what size a group is decides which."""
    if move is None and not raft and len(now) % 2 == 0:
        return [(now, True)]
    coming = [node for node in target if node not in now]
    going = [node for node in now if node not in target]
    if not (coming or going):
        return [(target, False)]
    if coming and (len(now) <= len(target) or not going):
        # Who came by this very step and is not wanted any more may have died unsettled.
        back = (
            [] if move is None else [node for node in going if node not in move.previous_replicas]
        )
        return [*(((*now, node), True) for node in coming), *_removal_steps(now, back)]
    return _removal_steps(now, going)


def _removal_steps(now: Replicas, going: Iterable[NodeId]) -> list[tuple[Replicas, bool]]:
    return [(tuple(node for node in now if node != one), True) for one in going]


def _is_step_safe(
    move: ReplicaTransition,
    now: Replicas,
    after: Replicas,
    moving: bool,
    settled: frozenset[NodeId],
    adopted: frozenset[NodeId],
) -> bool:
    """Say whether a group may have the replicas `after` next."""
    if not move.previous_replicas:
        return len(now) == 1 or settled.issuperset(now)
    if (
        sum(node in adopted for node in move.previous_replicas)
        <= len(move.previous_replicas) - move.previous_read_quorum
    ):
        return False  # a read could still succeed by the former replicas
    if any(
        node not in move.previous_replicas and node not in settled for node in now if node in after
    ):
        return False
    # What was acknowledged or read before lies on so many of the former replicas, and on so many of
    # the present ones, as every quorum read had to meet.
    former = len(move.previous_replicas) - move.previous_read_quorum + 1
    present = len(now) - majority(len(now)) + 1
    reads = majority(len(after)) if moving else quorums_of(len(after))[0]
    surely = max(
        _guaranteed_holders(move.previous_replicas, former, after, settled),
        _guaranteed_holders(now, present, after, settled),
    )
    return surely > len(after) - reads


def _guaranteed_holders(
    holders: Replicas, count: int, after: Replicas, settled: frozenset[NodeId]
) -> int:
    """Return how many of `after` hold at least what any `count` of `holders` hold."""
    mine = {node for node in after if node in settled}
    elsewhere = sum(node in mine or node not in after for node in holders)
    return len(mine) + max(0, count - elsewhere)


def change_progress(layout: Layout) -> dict[KeyspaceId, tuple[int, int]]:
    """Return for each keyspace how many groups have arrived, of how many that the change moves."""
    change = layout.change
    found: dict[KeyspaceId, tuple[int, int]] = {}
    ways = {} if change is None else {way.keyspace_id: way for way in change.destinations}
    for keyspace in layout.keyspaces:
        way = ways.get(keyspace.keyspace_id)
        if way is not None and way.groups:
            moving = {move.group for move in keyspace.transitions}
            there = sum(
                group not in moving and set(keyspace.placement[group]) == set(replicas)
                for group, replicas in zip(way.groups, way.replicas, strict=True)
            )
            found[keyspace.keyspace_id] = (there, len(way.groups))
    return found
