"""The keys of a node's metadata entries, which are small durable values outside any keyspace.

A node loads all entries at startup (`PersistedState.metadata`) and writes them with the
`PutMetadata` operation. A key consists of a kind and, where needed, a shard group or a peer, joined
by slashes. The subsystem that owns a kind defines the format of its values, which is usually
MessagePack.

There are only a few entries per shard group and per peer, and each is at most a few KiB. Larger or
more numerous data is stored in records or in a table of its own.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec import msgpack

from dynakv.core.topology.layout import Keyspace, Layout, NodeId

# Per group: the leaves of its Merkle tree, saved while the group received no writes.
MERKLE_CHECKPOINT: Final = "merkle_checkpoint"
# Per group: its GC fence and GC watermark.
GC_STATE: Final = "gc_state"
# Per group: it must be repaired from other replicas before it serves reads again.
RECOVERING: Final = "recovering"
# Per system keyspace of hints: the keyspace that the hints were for has been dropped, and the hints
# are being removed. The key contains the number of groups in place of a group.
DROPPED_HINTS: Final = "dropped_hints"
# Per group: this node is no longer a replica, and still has rows to hand off.
FORMER_GROUP: Final = "former_group"
# A value of FORMER_GROUP: the group was recovering when the node left it, so its rows do not
# support a GC watermark.
WAS_RECOVERING: Final = b"was_recovering"
# Per Raft keyspace and peer: the incarnation of the peer whose Raft messages are accepted.
RAFT_PEER: Final = "raft_peer"
# Per peer: its latest run ID, and the highest commit sequence number received from that run.
PEER: Final = "peer"
# This node's recent run IDs, each with the commit sequence number at which the run started.
RUNS: Final = "runs"
# The latest run of this node in which a peer contacted it.
LAST_CONTACTED_RUN: Final = "last_contacted_run"
# Runs of this node whose data was found to be lost, and for which recovery has been started.
LOST_RUNS: Final = "lost_runs"
# The IDs and last epochs of the clusters from which unsafe recovery created this one.
FORMER_CLUSTERS: Final = "former_clusters"

# The current layout, encoded, if it differs from the one with which the directory was created.
LAYOUT: Final = "layout"
# The keyspaces that may have rows in this directory, and the peers that may have hints in it.
STORED_KEYSPACES: Final = "stored_keyspaces"
# The directory was restored from a snapshot, so the node may have applied a newer layout before.
# Until it has heard from all members, it must not assume that an unknown keyspace is new and empty.
RESTORED: Final = "restored"


def entries_for_restore(layout: Layout, node_id: str, reason: str) -> dict[str, bytes]:
    """Return the metadata entries to write into a data directory restored from a backup.

    They mark the directory as restored, and each of the node's shard groups as recovering, so that
    it serves no reads until it is repaired from other replicas. `reason` is stored as the value of
    each entry. Takes O(groups).
    """
    groups = replicated_groups(layout.keyspaces, node_id)
    keys = [RESTORED, *(group_key(RECOVERING, *group_id) for group_id in groups)]
    return dict.fromkeys(keys, reason.encode())


def replicated_groups(keyspaces: Iterable[Keyspace], node_id: str) -> dict[tuple[int, int], None]:
    """Return the (keyspace ID, group) pairs that a node replicates, as an ordered set.

    Takes O(groups).
    """
    return {
        (int(keyspace.keyspace_id), group): None
        for keyspace in keyspaces
        for group, replicas in enumerate(keyspace.placement)
        if node_id in replicas
    }


def group_key(kind: str, keyspace: int, group: int) -> str:
    """Return the key of the metadata entry of this kind for a shard group."""
    return f"{kind}/{keyspace:016x}/{group}"


def peer_key(kind: str, node_id: str) -> str:
    """Return the key of the metadata entry of this kind for a peer."""
    return f"{kind}/{node_id}"


def stored_keyspaces(entries: Mapping[str, bytes]) -> tuple[dict[int, int], list[NodeId]]:
    """Return the keyspaces that may have rows on this node, and the peers that may have hints.

    The keyspaces are a mapping from the keyspace ID to `Keyspace.number`.
    """
    value = entries.get(STORED_KEYSPACES)
    if value is None:
        return {}, []
    return msgpack.decode(value, type=tuple[dict[int, int], list[NodeId]])


def former_clusters(entries: Mapping[str, bytes]) -> dict[int, int]:
    """Return the clusters from which an unsafe recovery (a forced new cluster) made this one.

    The result maps each former cluster ID to the last version (epoch) of its metadata.
    """
    value = entries.get(FORMER_CLUSTERS)
    return {} if value is None else msgpack.decode(value, type=dict[int, int])


def group_entries(entries: Mapping[str, bytes], kind: str) -> Iterator[tuple[int, int, bytes]]:
    """Yield (keyspace ID, group, value) for all per-group metadata entries of one kind."""
    for key, value in entries.items():
        if key.startswith(f"{kind}/"):
            _, keyspace, group = key.split("/")
            yield int(keyspace, 16), int(group), value


def peer_entries(entries: Mapping[str, bytes], kind: str) -> Iterator[tuple[str, bytes]]:
    """Yield (node ID, value) for all per-peer metadata entries of one kind."""
    for key, value in entries.items():
        if key.startswith(f"{kind}/"):
            yield key.split("/", 1)[1], value
