"""Helpers for repair tests: keys of a group, writes to a single replica, and tree checks."""

from dynakv.core.record import Record, is_intact, make_record
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.node.messages.replica import ReplicaWriteRequest, ReplicaWriteResponse
from tests.support.cluster import START, Cluster


def timestamp_at(ms: int, counter: int = 0) -> int:
    """Return the HLC timestamp for `ms` milliseconds after the start of the test."""
    return (START.wall_ms + ms) << 16 | counter


def keyspace_of(cluster: Cluster) -> int:
    return int(cluster.layout.keyspaces[0].keyspace_id)


def keys_of(cluster: Cluster, group: int, count: int) -> list[bytes]:
    """Return `count` keys of a shard group in sorted order."""
    placement = cluster.nodes["n1"].context.topology.by_id[keyspace_of(cluster)]
    keys = (b"%06d" % i for i in range(200 * count + 2_000))
    return [key for key in keys if placement.groups_of([key]) == [group]][:count]


def record(key: bytes, value: bytes | None = b"v", ms: int = 0) -> Record:
    return make_record(key, value, 0, timestamp_at(ms), 1)


def write_to(cluster: Cluster, node: str, *records: Record) -> None:
    """Write records to one replica only."""
    keyspace = cluster.layout.keyspaces[0]
    for each in records:
        save = ReplicaWriteRequest(
            int(keyspace.keyspace_id), keyspace.epoch, [each], watermarks=[0]
        )
        (response,) = cluster.request(save, node)
        assert response == ReplicaWriteResponse(None, None)


def rows(cluster: Cluster, node: str, group: int) -> dict[bytes, object]:
    """Return the rows of a shard group on a node's disk, by key."""
    return {
        key: row
        for (_, row_group, key), row in cluster.data_rows(node).items()
        if row_group == group
    }


def tree_matches_disk(cluster: Cluster, node: str, group: int) -> bool:
    """Return True if a node's Merkle tree of a group is known and matches the rows on its disk."""
    leaves = [0] * LEAVES
    for row in rows(cluster, node, group).values():
        if isinstance(row, Record) and is_intact(row):
            leaves[leaf_of(row.key)] ^= row.checksum
    return cluster.nodes[node].context.store.trees.leaves(keyspace_of(cluster), group) == leaves
