"""Applies writes on a replica: merges records on disk, then updates the in-memory state.

After each disk transaction, the row cache, the Merkle trees and the list of corrupt rows are
updated to match its result.

Replacing a row requires reading its value, because the checksum cannot be verified without it. A
small request can therefore cause a lot of I/O, for example by deleting a thousand large values. The
store ends a transaction once it has read enough bytes so that other writes can proceed, and this
module submits the remaining records again.
"""

from collections.abc import Callable
from typing import Final, cast

from msgspec.structs import replace

from dynakv.core.gc_watermark import replica_covers
from dynakv.core.record import CORRUPT, Corrupt, Record, Row
from dynakv.core.store.operations import MergeRecords, MergeRecordsResult, strip_values
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteResponse
from dynakv.node.replica.responses import join_write_responses
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.runtime import Runtime


def _all_intact(result: MergeRecordsResult) -> bool:
    """Return True if no row was corrupt before the merge and every row exists after it."""
    before, after = list(map(type, result.before)), list(map(type, result.after))
    return after.count(Record) == len(after) and not before.count(Corrupt)


def split_merge(message: MergeRecords, count: int) -> tuple[MergeRecords, MergeRecords | None]:
    """Split a merge operation into its first `count` records and the rest, which may be None."""
    if count == len(message.records):
        return message, None

    def part(span: slice) -> MergeRecords:
        fences = None if message.fences is None else message.fences[span]
        groups, records = message.groups[span], message.records[span]
        return replace(message, groups=groups, records=records, fences=fences)

    return part(slice(count)), part(slice(count, None))


# All records were stored, and no previous ones were requested.
_ALL_STORED: Final = ReplicaWriteResponse(None, None)


def apply_records(
    runtime: Runtime,
    store: LocalStore,
    metrics: Metrics,
    message: MergeRecords,
    callback: Callable[[ReplicaWriteResponse | PeerFailure], None],
    deadline_ms: int,
    *,
    previous: bool,
) -> None:
    """Merge records on disk, then call `callback` with the status of each.

    The callback gets a `PeerFailure` if the merge could not start before `deadline_ms`. With
    `previous`, the response also contains the previous records. Their values are omitted so that
    the response fits into one message.
    """
    parts: list[tuple[int, ReplicaWriteResponse]] = []
    remaining: MergeRecords | None = message

    def on_merged(result: object) -> MergeRecords | None:
        nonlocal remaining
        if not isinstance(result, MergeRecordsResult):
            callback(cast("PeerFailure", result))
            return None
        assert remaining is not None
        count = len(result.after)
        done, remaining = split_merge(remaining, count)
        parts.append(
            (count, _process_result(runtime, store, metrics, done, result, previous=previous))
        )
        if remaining is None:
            callback(join_write_responses(parts))
        return remaining

    store.pending_writes.submit(message, on_merged, deadline_ms)


def track_corruption(
    runtime: Runtime, store: LocalStore, keyspace: int, group: int, key: bytes, row: Row
) -> None:
    """Record whether a row that was just read or written is corrupt.

    A row stops being corrupt when it has been repaired, or when an earlier read error was
    transient. A Merkle tree excludes the rows that are known to be corrupt, so it is invalidated
    only when that state changes.
    """
    corrupt = row is CORRUPT
    if corrupt:
        # The read that found the corruption may have bypassed the cache.
        store.cache.invalidate(keyspace, key)
    if corrupt != store.corrupt_rows.is_corrupt(keyspace, key):
        store.trees.invalidate(keyspace, group)
        if corrupt:
            store.corrupt_rows.record(keyspace, key, runtime.now.mono_ms)
        else:
            store.corrupt_rows.remove(keyspace, key)


def _process_result(
    runtime: Runtime,
    store: LocalStore,
    metrics: Metrics,
    message: MergeRecords,
    result: MergeRecordsResult,
    *,
    previous: bool,
) -> ReplicaWriteResponse:
    """Update the cache and the Merkle trees after a merge, and return the status of each record."""
    plain = message.fences is None and not previous
    if plain and not len(store.corrupt_rows) and _all_intact(result):
        after = cast("list[Record]", result.after)
        store.cache.apply_writes(message.keyspace, after)
        before = cast("list[Record | None]", result.before)
        store.trees.update_all(message.keyspace, message.groups, before, after)
        return _ALL_STORED
    return _process_each_row(runtime, store, metrics, message, result, previous=previous)


def _process_each_row(
    runtime: Runtime,
    store: LocalStore,
    metrics: Metrics,
    message: MergeRecords,
    result: MergeRecordsResult,
    *,
    previous: bool,
) -> ReplicaWriteResponse:
    """Update the cache and the Merkle trees row by row after a write, and return the statuses.

    This is the slow path of `_process_result`. It is used if rows are corrupt, if records may have
    been rejected as too old for tombstone GC, or if the previous records were requested.
    """
    keyspace, fences = message.keyspace, message.fences
    statuses = [KeyStatus.OK] * len(result.after)
    for i, (group, record, old, new) in enumerate(
        zip(message.groups, message.records, result.before, result.after, strict=True)
    ):
        if new is CORRUPT:
            statuses[i] = KeyStatus.CORRUPT
        elif old is CORRUPT:
            # The repaired row may be older than the version that was cached before the corruption.
            store.cache.invalidate(keyspace, record.key)
        track_corruption(runtime, store, keyspace, group, record.key, new)
        store.cache.apply_write(keyspace, record.key, new)
        if new is not old:
            store.trees.update(keyspace, group, record.key, old, new)
        if fences is not None and fences[i] and new is not CORRUPT:
            watermark = store.gc_watermarks.watermark(keyspace, group)
            if not replica_covers(cast("Record | None", new), watermark, record):
                statuses[i] = KeyStatus.GC_FENCED
    metrics.gc_rejected_writes += statuses.count(KeyStatus.GC_FENCED)
    metrics.corrupt_rows += statuses.count(KeyStatus.CORRUPT)
    all_done = statuses.count(KeyStatus.OK) == len(statuses)
    before = None
    if previous:
        before = [None if isinstance(row, Corrupt) else row for row in strip_values(result.before)]
    return ReplicaWriteResponse(None if all_done else statuses, before)
