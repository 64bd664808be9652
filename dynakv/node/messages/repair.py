"""The messages of anti-entropy, tombstone GC and key counts.

    MerkleCompareRequest  finds the shard groups and the Merkle leaves in which two replicas differ
    KeyDigestsRequest     lists the keys in those leaves, without their values
    GCFenceRequest        starts a tombstone GC: the replica stops accepting old writes
    GCWatermarkRequest    ends a tombstone GC: the replica may purge old tombstones
    ReplicaCountRequest   counts the live keys of some groups

`node/repair/handler.py` serves these requests. The records themselves are transferred with the
messages in `node/messages/replica.py`.
"""

from enum import IntEnum

from msgspec import Struct

from dynakv.core.record import Record
from dynakv.core.store.operations import CountLiveResult


class MerkleCompareRequest(Struct, frozen=True, gc=False):
    """A request to compare the sender's Merkle roots of some shard groups with the receiver's."""

    keyspace: int
    epoch: int
    groups: list[int]
    roots: list[int]  # Parallel to `groups`.


class TreeComparison(IntEnum):
    """The result of comparing the Merkle roots of one shard group."""

    EQUAL = 0
    DIFFERS = 1  # The response contains the group's leaves.
    UNKNOWN = 2  # The tree is being rebuilt or the group is recovering. Try again later.
    RETRY = 3  # The roots differ, but the leaves did not fit in the response. Ask again.


class MerkleCompareResponse(Struct, frozen=True, gc=False):
    """The comparison result and the GC watermark of each group of a `MerkleCompareRequest`."""

    comparisons: list[TreeComparison]
    watermarks: list[int]
    # The leaf hashes of all groups that differ, concatenated. Each group has `LEAVES` of them (see
    # `core/store/merkle.py`).
    leaves: list[int]


class KeyDigestsRequest(Struct, frozen=True, gc=False):
    """A request for one page of the keys in some leaves of a group's Merkle tree, in key order."""

    keyspace: int
    epoch: int
    group: int
    leaves: list[int]  # Leaf indices in ascending order.
    after: bytes | None  # Continue after this key.
    rows_max: int  # The maximum number of rows to examine, including those in other leaves.


class KeyDigestsResponse(Struct, frozen=True, gc=False):
    """One page of records with their checksums but without their values, including tombstones."""

    records: list[Record]
    next: bytes | None  # The last key that was examined, or None if the group has no more keys.
    watermark: int  # The group's GC watermark.


class GCFenceRequest(Struct, frozen=True, gc=False):
    """A request to durably raise the GC fence of some shard groups to `cutoff`.

    From then on, the replica rejects a value or an expiry that it does not already have if its
    timestamp is at or below the cutoff. The exception is a repair from a replica whose GC watermark
    is at least as high (see `ReplicaWriteRequest.watermarks`).
    """

    keyspace: int
    epoch: int
    groups: list[int]
    cutoff: int  # An HLC timestamp.


class GCFenceResponse(Struct, frozen=True, gc=False):
    """The result of a `GCFenceRequest`."""

    accepted: list[bool]  # For each group, True if its GC fence has durably reached the cutoff.


class GCWatermarkRequest(Struct, frozen=True, gc=False):
    """A request to durably raise the GC watermark of some shard groups.

    The sender has verified that all replicas have every write at or below the watermark. The
    receiver may therefore purge the tombstones and expired records up to it.
    """

    keyspace: int
    epoch: int
    groups: list[int]
    watermark: int  # An HLC timestamp.


class GCWatermarkResponse(Struct, frozen=True, gc=False):
    """The result of a `GCWatermarkRequest`."""

    accepted: list[bool]  # For each group, True if its GC watermark has durably been raised.


class ReplicaCountRequest(Struct, frozen=True, gc=False):
    """A request to count the live records in some groups. The response is a `CountLiveResult`."""

    keyspace: int
    epoch: int
    groups: list[int]
    now_ms: int  # Records that have expired by this Unix time are not counted.


RepairRequest = (
    MerkleCompareRequest
    | KeyDigestsRequest
    | GCFenceRequest
    | GCWatermarkRequest
    | ReplicaCountRequest
)
RepairResponse = (
    MerkleCompareResponse
    | KeyDigestsResponse
    | GCFenceResponse
    | GCWatermarkResponse
    | CountLiveResult
)
