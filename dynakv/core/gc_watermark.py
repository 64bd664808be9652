"""Rules for interpreting read results from replicas that may have purged tombstones.

Each replica has a *GC watermark* per shard group, which is an HLC timestamp. A record has two
registers, its value and its expiry, each with its own timestamp. A watermark S guarantees that all
replicas had received every register with a timestamp up to S, or a newer version of it. After
reaching S, the replica may have purged the records for which `is_purgeable(record, S)` is true.
`node/repair/tombstone_gc.py` raises the watermarks. Two rules for reads follow from this.

1. An absent key counts as a purged tombstone. A replica that reports a key as absent with watermark
   S does not need any record of that key that is purgeable at S.

2. Old data is obsolete if a replica with a higher watermark does not have it. Suppose one replica
   returns a register at or below S together with a lower watermark, and a replica with watermark S
   has neither that register nor a newer one. Then the register had been superseded when S was
   established, and the newer record has been purged since. Without this rule, merging a response
   from before a GC run with one from after it would resurrect a deleted value.

Rule 2 can also discard the expiry register of a value that was written after the purge. That expiry
belonged to a tombstone or had already passed, so it does not affect the newer value.
"""

from msgspec import Struct

from dynakv.core.record import Record, covers, is_purgeable, keep_above, merge


class GCState(Struct, frozen=True, array_like=True):
    """The persisted progress of tombstone GC in one shard group, as three HLC timestamps.

    The replica rejects new writes at or below `fence`, may purge tombstones at or below
    `watermark`, and has finished purging up to `purged`. Invariant: purged <= watermark <= fence.
    """

    fence: int
    watermark: int
    purged: int  # All records that are purgeable under this watermark have been purged.


def replica_covers(replica_record: Record | None, watermark: int, record: Record) -> bool:
    """Return True if a replica does not need to be sent `record`.

    Either the replica has the same or a newer version, or `record` is a tombstone or expired record
    that the replica may already have purged.

    Args:
        replica_record: The record that the replica returned for the key, or None if it has none.
        watermark: The timestamp up to which the replica may have purged tombstones. If it is 0, a
            replica without the key needs every record.
        record: The record that the replica should have.
    """
    if replica_record is not None:
        return covers(replica_record, record)
    return watermark > 0 and is_purgeable(record, watermark)


def merge_with_watermarks(
    a: Record | None, a_watermark: int, b: Record | None, b_watermark: int
) -> tuple[Record | None, int]:
    """Merge the read results of two replicas without resurrecting deleted data.

    Each replica reports its GC watermark, the timestamp up to which it may have purged tombstones.
    The replica with the lower watermark may return a value or expiry that is at or below the higher
    watermark. That value or expiry is ignored: if it were still current, the other replica would
    have it too.

    Returns the merged record (None if the key is absent) and the higher of the two watermarks.
    """
    if a_watermark < b_watermark:
        a, a_watermark, b, b_watermark = b, b_watermark, a, a_watermark
    if b is not None and b_watermark < a_watermark:
        b = keep_above(b, a_watermark)
    if a is None or b is None:
        return (b if a is None else a), a_watermark
    return merge(a, b), a_watermark
