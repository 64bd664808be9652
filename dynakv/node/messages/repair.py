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
    """For each shard group of a `MerkleCompareRequest`, whether the Merkle trees differ.

    It also has each group's GC watermark: the timestamp up to which the responder may have purged
    tombstones.
    """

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
    """The first step of tombstone GC: a request that a replica stop accepting old writes.

    The replica durably raises the GC fence of the given shard groups to `cutoff`. From then on, it
    rejects a value or an expiry whose timestamp is at or below the cutoff, unless it already has
    it. The exception is a repair from a replica whose GC watermark (the timestamp up to which
    tombstones may be purged) is at least as high as its own. See `ReplicaWriteRequest.watermarks`.
    """

    keyspace: int
    epoch: int
    groups: list[int]
    cutoff: int  # An HLC timestamp.


class GCFenceResponse(Struct, frozen=True, gc=False):
    """For each shard group of a `GCFenceRequest`, whether the replica now rejects old writes."""

    accepted: list[bool]  # For each group, True if its GC fence has durably reached the cutoff.


class GCWatermarkRequest(Struct, frozen=True, gc=False):
    """The last step of tombstone GC: a request that allows a replica to purge old tombstones.

    The sender has verified that all replicas of the given shard groups have every write at or below
    the timestamp `watermark`. The receiver stores that timestamp durably as the groups' GC
    watermark, and may then purge the tombstones and expired records up to it.
    """

    keyspace: int
    epoch: int
    groups: list[int]
    watermark: int  # An HLC timestamp.


class GCWatermarkResponse(Struct, frozen=True, gc=False):
    """For each shard group of a `GCWatermarkRequest`, whether the replica stored the watermark."""

    accepted: list[bool]  # For each group, True if its GC watermark has durably been raised.


class ReplicaCountRequest(Struct, frozen=True, gc=False):
    """A request to a replica to count the live records in some shard groups (token ranges).

    The response is a `CountLiveResult`.
    """

    keyspace: int
    epoch: int
    groups: list[int]
    now_ms: int  # Records that have expired by this Unix time are not counted.
    start: bytes = b""  # The lowest key to count.
    end: bytes | None = None  # Count only keys below this one.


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
