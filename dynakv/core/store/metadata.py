"""Names of facts: small durable values that a node keeps in memory as a whole
(`PersistedState.metadata`).

A name is a kind and what it is about, joined by slashes; the value is MessagePack of whatever the
sub-machine that owns the kind says. Facts are few (some per shard group, some per peer) and small
(at most a few kibibytes): what is large or many is a record, or has a table of its own.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec import msgpack

from dynakv.core.topology.layout import Keyspace, Layout

# of a group: its hash tree's leaves, flushed while nothing was written
MERKLE_CHECKPOINT: Final = "clean"
GC_STATE: Final = "cut"  # of a group: its fence and its floor
RECOVERING: Final = "recovering"  # of a group: what it must merge before it answers again
# Of a hidden keyspace of hints whose keyspace was dropped, with how many groups it has in the place
# of a group: its rows are being removed.
DROPPED_HINTS: Final = "dropped_hints"
# of a group: the node is no replica any more, and has rows to give away
FORMER_GROUP: Final = "left"
# a value of LEFT: it was recovering just then, and proves no floor
WAS_RECOVERING: Final = b"forgetful"
LOST_CORRUPT_ROW: Final = b"maimed"  # another one: a row that nobody could read was removed
RAFT_PEER: Final = "raft_peer"  # of a Raft keyspace's node: whose votes count in its name
PEER: Final = "peer"  # of a peer: its last life, and the highest commit heard of it
RUNS: Final = "lives"  # of this node, with the commits at which they began
LAST_CONTACTED_RUN: Final = "heard"  # the last life of this node in which a peer reached it
LOST_RUNS: Final = "forgot"  # lives of this node that its directory had forgotten, and made up for
# ids and last epochs of the clusters that this one was recovered from
FORMER_CLUSTERS: Final = "former"

LAYOUT: Final = "layout"  # core.layout.encode of the one in force, since it is not the first one
# The directory was restored, and perhaps had a newer layout in force before: until all members were
# asked, what it learns of a keyspace that it does not know is not that this one is new.
RESTORED: Final = "restored"


def entries_for_restore(layout: Layout, node_id: str, why: str) -> dict[str, bytes]:
    """Return what a directory that forgot has to remember: all its groups recover. O(groups)."""
    groups = replicated_groups(layout.keyspaces, node_id)
    names = [RESTORED, *(group_key(RECOVERING, *where) for where in groups)]
    return dict.fromkeys(names, why.encode())


def replicated_groups(keyspaces: Iterable[Keyspace], node_id: str) -> dict[tuple[int, int], None]:
    """Return the groups (keyspace id, group) of these keyspaces that a node holds. O(groups)."""
    return {
        (int(keyspace.keyspace_id), group): None
        for keyspace in keyspaces
        for group, replicas in enumerate(keyspace.placement)
        if node_id in replicas
    }


def group_key(kind: str, keyspace: int, group: int) -> str:
    """Return the name of a fact about a shard group."""
    return f"{kind}/{keyspace:016x}/{group}"


def peer_key(kind: str, node_id: str) -> str:
    """Return the name of a fact about a peer."""
    return f"{kind}/{node_id}"


def former_clusters(facts: Mapping[str, bytes]) -> dict[int, int]:
    """Return the last epochs, by cluster id, of the clusters from which this one was recovered."""
    fact = facts.get(FORMER_CLUSTERS)
    return {} if fact is None else msgpack.decode(fact, type=dict[int, int])


def group_entries(facts: Mapping[str, bytes], kind: str) -> Iterator[tuple[int, int, bytes]]:
    """Return (keyspace id, group, fact) of all facts of a kind about groups."""
    for name, fact in facts.items():
        if name.startswith(f"{kind}/"):
            _, keyspace, group = name.split("/")
            yield int(keyspace, 16), int(group), fact


def peer_entries(facts: Mapping[str, bytes], kind: str) -> Iterator[tuple[str, bytes]]:
    """Return (node id, fact) of all facts of a kind about peers."""
    for name, fact in facts.items():
        if name.startswith(f"{kind}/"):
            yield name.split("/", 1)[1], fact
