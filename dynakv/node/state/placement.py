"""Lookup tables for the replicas of a keyspace, and the shard groups that this node has left.

A keyspace is divided into equal token ranges, called shard groups. `Placement` gives the replicas
and quorums of each group in the form that requests need. Normally all groups of a keyspace have the
same number of replicas and the same quorums. During a ring change (`core/topology/transition.py`),
the groups whose replicas are changing have different ones. `split_by_quorums` then partitions the
keys of a request by their quorums.

`FormerGroups` tracks the groups that this node no longer replicates.
"""

from collections import Counter
from collections.abc import Container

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
    """The replicas and quorums of every shard group (token range) of one keyspace.

    A placement never changes. If a new cluster layout changes the keyspace, the node builds a new
    placement for it.

    Attributes:
        replicas: The sorted replicas of each group.
        replica_sets: The number of groups that each distinct item of `replicas` has.
        is_replica: For each group, True if this node is one of its replicas.
        is_leaderless_replica: The same, but all False in a Raft keyspace. Only the groups marked
            here take part in quorum operations, anti-entropy and tombstone GC.
        raft_groups: In a Raft keyspace, the groups of which this node is a replica.
        quorums: The usual quorums of the keyspace. In a placement that `split_by_quorums` returns,
            they are the quorums of the keys that come with it.
        transitions: The replica transitions in progress, by group.
    """

    __slots__ = (
        "_common_replicas",
        "_unusual_quorums",
        "_variants",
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
        "replica_sets",
        "replicas",
        "shift",
        "transitions",
    )

    def __init__(self, keyspace: Keyspace, node_id: NodeId) -> None:
        """Build the lookup tables of a keyspace for the node `node_id`."""
        self.keyspace = keyspace
        self.keyspace_id = int(keyspace.keyspace_id)
        self.epoch = keyspace.epoch
        self.oldest_accepted_epoch = keyspace.oldest_accepted_epoch
        self.name = keyspace.settings.name
        self.hash_tags = keyspace.settings.hash_tags
        self.shift = group_shift(keyspace.settings.groups)
        # Groups with equal replica sets share one tuple, so that comparing them is an identity
        # check.
        distinct: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}
        self.replicas = [distinct.setdefault(r, r) for r in map(_sort_replicas, keyspace.placement)]
        self.replica_sets = Counter(self.replicas)
        self._common_replicas = next(iter(distinct)) if len(distinct) == 1 else None
        self.is_replica = is_replica = [node_id in replicas for replicas in self.replicas]
        self.raft = keyspace.settings.mode is Mode.RAFT
        self.is_leaderless_replica = [False] * len(is_replica) if self.raft else is_replica
        self.raft_groups = (
            [i for i, is_local in enumerate(is_replica) if is_local] if self.raft else []
        )
        self.quorums = Quorums(keyspace.n, keyspace.read_quorum, keyspace.write_quorum)
        self.transitions: dict[int, ReplicaTransition] = {
            transition.group: transition for transition in keyspace.transitions
        }
        self._unusual_quorums = self._find_unusual_quorums()
        # Copies of this placement with other quorums.
        self._variants: dict[Quorums, Placement] = {}

    def _find_unusual_quorums(self) -> dict[int, Quorums]:
        """Return the quorums of the groups that do not have the keyspace's usual quorums."""
        keyspace, usual = self.keyspace, self.quorums
        if not self.transitions and all(len(replicas) == usual.n for replicas in self.replica_sets):
            return {}
        by_group = {
            group: group_quorums(keyspace, group, self.transitions.get(group))
            for group in range(len(self.replicas))
        }
        return {group: quorums for group, quorums in by_group.items() if quorums != usual}

    @property
    def uniform(self) -> bool:
        """True if all shard groups have the same N, R and W, as is usual outside ring changes."""
        return not self._unusual_quorums

    @property
    def has_one_replica_set(self) -> bool:
        """True if all shard groups are on the same nodes, as in a cluster of only N nodes."""
        return self._common_replicas is not None

    def quorums_of(self, group: int) -> Quorums:
        """Return the quorums that apply to one shard group."""
        return self._unusual_quorums.get(group, self.quorums)

    def split_by_quorums(self, keys: list[bytes]) -> list[tuple["Placement", list[int]]]:
        """Partition keys by their N, R and W, which can differ between keys during a ring change.

        Each item of the result is a copy of this placement with one set of quorums, together with
        the indices of the keys that need those quorums.
        """
        by_quorums: dict[Quorums, list[int]] = {}
        for i, group in enumerate(self.groups_of(keys)):
            by_quorums.setdefault(self.quorums_of(group), []).append(i)
        return [(self._with_quorums(quorums), entries) for quorums, entries in by_quorums.items()]

    def _with_quorums(self, quorums: Quorums) -> "Placement":
        if quorums == self.quorums:
            return self
        other = self._variants.get(quorums)
        if other is None:
            other = self._variants[quorums] = Placement.__new__(Placement)
            for name in self.__slots__:
                setattr(other, name, getattr(self, name))
            other.quorums = quorums
        return other

    def replicates(self, group: int) -> bool:
        """Return whether this node replicates a shard group. It is False in a Raft keyspace."""
        return 0 <= group < len(self.is_leaderless_replica) and self.is_leaderless_replica[group]

    def is_replicated_elsewhere(self, group: int) -> bool:
        """Return whether the keyspace is leaderless and only other nodes replicate this group."""
        return not (self.raft or self.is_leaderless_replica[group])

    def is_joining(self, group: int, node: NodeId) -> bool:
        """Return whether a replica is still joining a group and may lack some of its data."""
        transition = self.transitions.get(group)
        return (
            transition is not None
            and bool(transition.previous_replicas)
            and node not in transition.previous_replicas
        )

    def is_merging(self, group: int) -> bool:
        """Return whether a shard group's replicas are pooling their data after a loss of quorum.

        This happens after an unsafe recovery, when no surviving replica is known to have all data.
        """
        transition = self.transitions.get(group)
        return transition is not None and not transition.previous_replicas

    def has_shrunk_to_two(self, group: int) -> bool:
        """Return whether a shard group's replica set is changing and now has just two nodes."""
        return group in self.transitions and len(self.replicas[group]) == 2

    def groups_of(self, keys: list[bytes]) -> list[int]:
        """Return the shard group that each key belongs to."""
        shift = self.shift
        return [token >> shift for token in tokens_of(keys, hash_tags=self.hash_tags)]

    def split_by_replicas(self, keys: list[bytes]) -> dict[tuple[NodeId, ...], list[int]]:
        """Return the ascending indices of the keys that belong to each distinct replica set."""
        # All groups have the same replicas, so no hashing is needed.
        if self._common_replicas is not None:
            return {self._common_replicas: list(range(len(keys)))} if keys else {}
        sets: dict[tuple[NodeId, ...], list[int]] = {}
        replicas = self.replicas
        for i, group in enumerate(self.groups_of(keys)):
            replica_set = replicas[group]
            if replica_set in sets:
                sets[replica_set].append(i)
            else:
                sets[replica_set] = [i]
        return sets


def _sort_replicas(replicas: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
    return tuple(sorted(replicas))


_GroupId = tuple[int, int]  # A keyspace ID and a shard group.


class FormerGroups:
    """The shard groups (token ranges) that this node no longer replicates.

    The node hands their rows off to the current replicas (`node/topology/handoff.py`). This class
    tracks that work.
    """

    __slots__ = ("_recovering", "pending")

    def __init__(self, recovering: Container[_GroupId]) -> None:
        """Start empty. `recovering` is a live view of the groups that may have lost data."""
        self._recovering = recovering
        # The groups that still have rows here. Each maps to the value of its `FORMER_GROUP`
        # metadata entry, which is empty unless data of the group may have been lost.
        self.pending: dict[_GroupId, bytes] = {}

    def initial_marker(self, group_id: _GroupId) -> bytes:
        """Return the value to persist for a shard group that this node is leaving now.

        The value records whether the node may have lost data of the group. It is empty if not.
        """
        return metadata.WAS_RECOVERING if group_id in self._recovering else b""

    def add(self, group_id: _GroupId, marker: bytes) -> None:
        """Queue a shard group whose rows must be handed off to its current replicas.

        `marker` is empty unless this node may have lost data of the group. It replaces any earlier
        marker.
        """
        self.pending[group_id] = marker

    def postpone(self, group_id: _GroupId) -> None:
        """Move a queued group to the end of the queue."""
        self.pending[group_id] = self.pending.pop(group_id)

    def remove(self, group_id: _GroupId) -> None:
        """Remove a group from the queue."""
        self.pending.pop(group_id, None)
