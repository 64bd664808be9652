"""The reads and writes that a coordinator sends to the replicas of a leaderless keyspace.

Repair and hinted handoff also use them to transfer records. `node/replica/replica.py` serves them.

In every request, `keyspace` is the keyspace ID and `epoch` is the version of the keyspace's replica
placement that the sender used. Some fields concern tombstone GC. A replica rejects new writes at or
below its *GC fence*, and may have purged tombstones at or below its *GC watermark*. Both are
timestamps, which `node/state/gc_watermarks.py` explains.
"""

from enum import IntEnum

from msgspec import Struct

from dynakv.core.record import Record


class KeyStatus(IntEnum):
    """The result of reading or writing one key on one replica."""

    OK = 0
    # The write was rejected because its timestamp, or one that the key has stored, is ahead by
    # more than the maximum clock offset.
    TIMESTAMP_IN_FUTURE = 1
    CHECKSUM_MISMATCH = 2  # The write was rejected because the record arrived with a bad checksum.
    NOT_REPLICA = 4  # This node does not replicate the key's shard group.
    RETRY = 6  # There is no space in the response or on the disk at the moment.
    # The write was rejected because it has a value or an expiry that this replica does not have
    # and whose timestamp is at or below the group's GC fence.
    GC_FENCED = 7
    RECOVERING = 8  # This node may have lost data of the group, so it does not answer for the key.
    DIGEST = 9  # The value is large, so the response has a digest of the record instead.


class ReplicaWriteRequest(Struct, frozen=True, gc=False):
    """A request to merge records into the replica's rows and make them durable."""

    keyspace: int
    epoch: int
    records: list[Record]
    previous: bool = False  # Also return the previous records, without their values.
    # For repairs: the GC watermark of the replica from which each record was read. It is None for
    # new writes and hints.
    watermarks: list[int] | None = None
    from_former_replica: bool = False  # The records come from a node that has left their groups.


class ReplicaWriteResponse(Struct, frozen=True, gc=False):
    """The result of a `ReplicaWriteRequest`. The lists are parallel to its records."""

    statuses: list[KeyStatus] | None  # None if all are OK.
    previous: list[Record | None] | None  # None unless the request asked for them.


class ReplicaReadRequest(Struct, frozen=True, gc=False):
    """A request for the records that a replica stores under some keys."""

    keyspace: int
    epoch: int
    keys: list[bytes]
    digests: bool = False  # The replica may return a digest instead of a large value.
    for_repair: bool = False  # No client waits for this read, so the replica does not cache it.


class ReplicaReadResponse(Struct, frozen=True, gc=False):
    """The records that a replica stores for the keys of a `ReplicaReadRequest`, in the same order.

    A missing record does not prove that the key was never written. The replica may have had a
    tombstone or an expired record, and purged it because it was at or below the timestamp in
    `watermarks`.
    """

    statuses: list[KeyStatus] | None  # None if all are OK.
    records: list[Record | None]  # None for a key that the replica does not have.
    watermarks: list[int] | None = None  # The GC watermark of each key's group. None if all are 0.


class ReplicaScanRequest(Struct, frozen=True, gc=False):
    """A request to a replica for one page of the records in a key range.

    `groups` selects the shard groups (token ranges) to read. The replica merges their records into
    one list in key order.
    """

    keyspace: int
    epoch: int
    groups: list[int]
    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    keys_only: bool


class ReplicaScanResponse(Struct, frozen=True, gc=False):
    """One page of a replica's records in key order, including tombstones.

    If the request had `keys_only` set, the values are empty and the checksums do not match them.
    """

    records: list[Record]
    next: bytes | None  # The last key that was examined, or None if the groups have no more keys.
    # The GC watermark of each group that was scanned. None if all are 0.
    watermarks: list[int] | None = None
    # The groups of the request that were not scanned, because they may have lost data.
    recovering_groups: list[int] = []


ReplicaRequest = ReplicaWriteRequest | ReplicaReadRequest | ReplicaScanRequest
ReplicaResponse = ReplicaWriteResponse | ReplicaReadResponse | ReplicaScanResponse
