"""Applies writes on a replica: merges records on disk, then updates the in-memory state.

After each disk transaction, the row cache and the Merkle trees are updated to match its result.

Replacing a row requires reading its value, because the checksum cannot be verified without it. A
small request can therefore cause a lot of I/O, for example by deleting a thousand large values. The
store ends a transaction once it has read enough bytes so that other writes can proceed, and this
module submits the remaining records again.
"""

from collections.abc import Callable
from typing import Final, cast

from msgspec.structs import replace

from dynakv.core.gc_watermark import replica_covers
from dynakv.core.record import Record
from dynakv.core.store.operations import MergeRecords, MergeRecordsResult, strip_value
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteResponse
from dynakv.node.replica.responses import join_write_responses
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.metrics import Metrics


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
    ctx: Context,
    message: MergeRecords,
    callback: Callable[[ReplicaWriteResponse | PeerFailure], None],
    deadline_ms: int,
    *,
    previous: bool,
    is_repair: bool,
) -> None:
    """Merge records on disk, then call `callback` with the status of each.

    The callback gets a `PeerFailure` if the merge could not start before `deadline_ms`. With
    `previous`, the response also contains the previous records. Their values are omitted so that
    the response fits into one message.

    Unless `is_repair` is set, a record is rejected if its row has a timestamp from the future. Such
    a row was written while the clocks of the cluster were ahead. It wins against every write until
    that time, so an acknowledgement would confirm a write that has no effect.
    """

    def with_current_limit(operation: MergeRecords) -> MergeRecords:
        if is_repair:
            return operation
        timestamp_max = ctx.clock.hlc.latest_accepted(ctx.clock.wall_now_ms())
        return replace(operation, timestamp_max=timestamp_max)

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
        response = _process_result(ctx.store, ctx.metrics, done, result, previous=previous)
        parts.append((count, response))
        if remaining is not None:
            return with_current_limit(remaining)
        callback(join_write_responses(parts))
        return None

    ctx.store.pending_writes.submit(with_current_limit(message), on_merged, deadline_ms)


def _process_result(
    store: LocalStore,
    metrics: Metrics,
    message: MergeRecords,
    result: MergeRecordsResult,
    *,
    previous: bool,
) -> ReplicaWriteResponse:
    """Update the cache and the Merkle trees after a merge, and return the status of each record."""
    keyspace, statuses = message.keyspace, None
    if message.fences is None:
        after = cast("list[Record]", result.after)  # Only a GC fence can leave a key absent.
        store.cache.apply_writes(keyspace, after)
        store.trees.update_all(keyspace, message.groups, result.before, after)
    else:
        statuses = _process_fenced_rows(store, message, message.fences, result)
        metrics.gc_rejected_writes += statuses.count(KeyStatus.GC_FENCED)
        statuses = statuses if KeyStatus.GC_FENCED in statuses else None
    if result.rejected:
        metrics.rejected_timestamps += len(result.rejected)
        statuses = statuses or [KeyStatus.OK] * len(result.after)
        for i in result.rejected:
            statuses[i] = KeyStatus.TIMESTAMP_IN_FUTURE
    if previous:
        return ReplicaWriteResponse(statuses, [row and strip_value(row) for row in result.before])
    return _ALL_STORED if statuses is None else ReplicaWriteResponse(statuses, None)


def _process_fenced_rows(
    store: LocalStore, message: MergeRecords, fences: list[int], result: MergeRecordsResult
) -> list[KeyStatus]:
    """Update the cache and the trees after a merge whose GC fences may have rejected records."""
    keyspace = message.keyspace
    statuses: list[KeyStatus] = []
    for group, record, fence, old, new in zip(
        message.groups, message.records, fences, result.before, result.after, strict=True
    ):
        store.cache.apply_write(keyspace, record.key, new)
        if new is not old:
            store.trees.update(keyspace, group, record.key, old, new)
        watermark = store.gc_watermarks.watermark(keyspace, group)
        rejected = fence and not replica_covers(new, watermark, record)
        statuses.append(KeyStatus.GC_FENCED if rejected else KeyStatus.OK)
    return statuses
