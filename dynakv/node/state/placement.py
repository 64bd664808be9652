"""One keyspace of the layout in force, in the form that requests need.

Nearly always all its groups have as many replicas and the same quorums. While a change of the ring
is under way (`core/topology/transition.py`) those on the move have others; `split_by_quorums` then
tells the keys of a request apart by their quorums, and hands each kind a placement whose `quorums`
are theirs.

What a node can still say of the groups that it has left.

A group that has just gone down to two replicas may need what this node held to heal one of them
(`node/repair/corruption.py`). As long as rows are left they are shown. When they are gone, that
nothing is here is an answer too: both replicas were seen to cover each row before it was removed
(`node/topology/handoff.py`). It is none where this node had forgotten something of the group when
it left, where it had to remove a row that it could not read, or after a restart, which forgets what
was emptied before: then an operator may have to accept the loss.
"""

from collections.abc import Container, Mapping

from dynakv.core.store import metadata
from dynakv.core.topology.layout import (
    Keyspace,
    Mode,
    NodeId,
    ReplicaTransition,
    group_shift,
    tokens_of,
)
from dynakv.core.topology.transition import Quorums, group_quorums


class Placement:
    """Look-ups for one node; immutable."""

    __slots__ = (
        "_everywhere",
        "_odd",
        "_others",
        "epoch",
        "hash_tags",
        "is_leaderless_replica",
        "is_replica",
        "keyspace",
        "keyspace_id",
        "name",
        "oldest_accepted_epoch",
        "quorums",
        "raft",
        "raft_groups",
        "replicas",
        "shift",
        "transitions",
    )

    def __init__(self, keyspace: Keyspace, node_id: NodeId) -> None:
        """Prepare look-ups for the node `node_id`."""
        self.keyspace = keyspace
        self.keyspace_id = int(keyspace.keyspace_id)
        self.epoch = keyspace.epoch
        self.oldest_accepted_epoch = keyspace.oldest_accepted_epoch
        self.name = keyspace.settings.name
        self.hash_tags = keyspace.settings.hash_tags
        self.shift = group_shift(keyspace.settings.groups)
        # One tuple object per distinct set of replicas, so that equal sets compare by identity.
        distinct: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}
        self.replicas = [distinct.setdefault(r, r) for r in map(_in_order, keyspace.placement)]
        self._everywhere = next(iter(distinct)) if len(distinct) == 1 else None
        self.is_replica = mine = [node_id in replicas for replicas in self.replicas]
        self.raft = keyspace.settings.mode is Mode.RAFT
        # Groups whose replicas merge, compare and collect; those of a Raft keyspace have a log.
        self.is_leaderless_replica = [False] * len(mine) if self.raft else mine
        self.raft_groups = [i for i, here in enumerate(mine) if here] if self.raft else []
        # of the keys asked about
        self.quorums = Quorums(keyspace.n, keyspace.read_quorum, keyspace.write_quorum)
        self.transitions: dict[int, ReplicaTransition] = {
            move.group: move for move in keyspace.transitions
        }
        self._odd = self._differing()  # groups with other quorums
        self._others: dict[Quorums, Placement] = {}  # this one, as it is for the keys of those

    def _differing(self) -> dict[int, Quorums]:
        keyspace, usual = self.keyspace, self.quorums
        if not self.transitions and all(
            len(replicas) == usual.n for replicas in set(self.replicas)
        ):
            return {}
        found = {
            group: group_quorums(keyspace, group, self.transitions.get(group))
            for group in range(len(self.replicas))
        }
        return {group: own for group, own in found.items() if own != usual}

    @property
    def uniform(self) -> bool:
        """Whether all groups have the same quorums."""
        return not self._odd

    def quorums_of(self, group: int) -> Quorums:
        """Return the quorums of a group."""
        return self._odd.get(group, self.quorums)

    def split_by_quorums(self, keys: list[bytes]) -> list[tuple["Placement", list[int]]]:
        """Return the indices of the keys by their quorums, with the placement for each."""
        by_quorums: dict[Quorums, list[int]] = {}
        for i, group in enumerate(self.groups_of(keys)):
            by_quorums.setdefault(self.quorums_of(group), []).append(i)
        return [(self._with(own), entries) for own, entries in by_quorums.items()]

    def _with(self, own: Quorums) -> "Placement":
        if own == self.quorums:
            return self
        other = self._others.get(own)
        if other is None:
            other = self._others[own] = Placement.__new__(Placement)
            for name in self.__slots__:
                setattr(other, name, getattr(self, name))
            other.quorums = own
        return other

    def replicates(self, group: int) -> bool:
        """Say whether there is such a group and this node is a replica of it."""
        return 0 <= group < len(self.is_leaderless_replica) and self.is_leaderless_replica[group]

    def is_replicated_elsewhere(self, group: int) -> bool:
        """Say whether replicas of this group merge and compare, and this node is none of them."""
        return not (self.raft or self.is_leaderless_replica[group])

    def is_joining(self, group: int, node: NodeId) -> bool:
        """Say whether a replica is on its way to a group: it may lack what the others hold."""
        move = self.transitions.get(group)
        return (
            move is not None and bool(move.previous_replicas) and node not in move.previous_replicas
        )

    def is_merging(self, group: int) -> bool:
        """Say whether what is left of a group is being merged: no replica has all of it."""
        move = self.transitions.get(group)
        return move is not None and not move.previous_replicas

    def has_shrunk_to_two(self, group: int) -> bool:
        """Say whether a group has just gone down to two replicas, or comes to rest with them."""
        return group in self.transitions and len(self.replicas[group]) == 2

    def groups_of(self, keys: list[bytes]) -> list[int]:
        """Return the shard group of each key."""
        shift = self.shift
        return [token >> shift for token in tokens_of(keys, hash_tags=self.hash_tags)]

    def split_by_replicas(self, keys: list[bytes]) -> dict[tuple[NodeId, ...], list[int]]:
        """Return for each distinct set of replicas the indices of its keys, ascending."""
        if self._everywhere is not None:  # as many nodes as replicas: no need to look
            return {self._everywhere: list(range(len(keys)))} if keys else {}
        sets: dict[tuple[NodeId, ...], list[int]] = {}
        replicas = self.replicas
        for i, group in enumerate(self.groups_of(keys)):
            where = replicas[group]
            if where in sets:
                sets[where].append(i)
            else:
                sets[where] = [i]
        return sets


def _in_order(replicas: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
    return tuple(sorted(replicas))


_Where = tuple[int, int]  # keyspace id, group


class FormerGroups:
    """The groups of one node that are to be emptied, or were in this life."""

    __slots__ = ("_emptied", "_recovering", "pending")

    def __init__(self, recovering: Container[_Where]) -> None:
        """Begin with none; `recovering` are the groups that forgot what they held."""
        self._recovering = recovering
        self.pending: dict[_Where, bytes] = {}  # not yet empty; with the values of LEFT
        self._emptied: dict[_Where, None] = {}  # those of which nothing was lost

    def initial_marker(self, where: _Where) -> bytes:
        """Return what is to be known of a group that this node leaves now: the value of LEFT."""
        return metadata.WAS_RECOVERING if where in self._recovering else b""

    def add(self, group_id: _Where, marker: bytes) -> None:
        """Queue a group for handoff, or replace its marker if it is already queued."""
        self.pending[group_id] = marker

    def postpone(self, group_id: _Where) -> None:
        """Move a queued group to the end of the queue."""
        self.pending[group_id] = self.pending.pop(group_id)

    def remove(self, group_id: _Where) -> None:
        """Remove a group from the queue without handing it off."""
        self.pending.pop(group_id, None)

    def mark_emptied(self, where: _Where) -> None:
        """Take note that nothing is left of a group."""
        if self.pending.pop(where, None) == b"":
            self._emptied[where] = None

    def prune(self, placements: Mapping[int, Placement]) -> None:
        """Forget the groups about which nobody asks any more."""
        for where in list(self._emptied):
            placement = placements.get(where[0])
            if placement is None or not placement.has_shrunk_to_two(where[1]):
                del self._emptied[where]

    def can_serve(self, placement: Placement, group: int) -> bool:
        """Say whether what lies here of a group, or does not, says what this node held of it."""
        where = placement.keyspace_id, group
        return self.pending.get(where) == b"" or (
            where in self._emptied and placement.has_shrunk_to_two(group)
        )
