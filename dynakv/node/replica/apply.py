"""What replies are made of: bounds, and results put back to their places.

What a replica's disk makes of records, and what follows it: cache, hash tree, known damage.

To replace a row its value is read, because only that proves its checksum. So a transaction ends
where it has read enough, other writes have their turn, and the rest is asked for anew: a few bytes
delete a thousand large values.
"""

from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import Final, cast

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.gc_watermark import replica_covers
from dynakv.core.record import CORRUPT, Corrupt, Record, Row, make_digest
from dynakv.core.store.operations import MergeRecords, MergeRecordsResult, strip_values
from dynakv.node.messages.client import ListResponse
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.replica import KeyStatus, ReplicaReadResponse, ReplicaWriteResponse
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.runtime import Runtime


def whole(answer: MergeRecordsResult) -> bool:
    """Say whether every row of the answer is whole and there now."""
    before, after = list(map(type, answer.before)), list(map(type, answer.after))
    return after.count(Record) == len(after) and not before.count(Corrupt)


def fitting(sizes: Iterable[int]) -> int:
    """Return how many of the first values, of these bytes, one message may carry; at least one."""
    return max(
        1, sum(size <= limits.coordinator.READ_RESPONSE_BYTES_MAX for size in accumulate(sizes))
    )


def page_of(records: list[Record], limit: int, end: bytes | None) -> ListResponse:
    """Return the first records as a page: at most `limit`, and no more than one message may carry.

    `end` is where the next page begins if these are all shown.
    """
    count = min(limit, fitting(len(record.value or b"") for record in records))
    if count < len(records):
        end = records[count - 1].key
    return ListResponse([0], records[:count], end)


def bounded(
    loaded: ReplicaReadResponse, whole_max: int = limits.coordinator.READ_RESPONSE_BYTES_MAX
) -> ReplicaReadResponse:
    """Return the reply cut to LOAD_BYTES_MAX bytes of values, the first in any case.

    Below that, `whole_max` says of how large values there are only digests.
    """
    sizes = _sizes(loaded)
    if sum(sizes) <= whole_max:
        return loaded
    if whole_max < limits.coordinator.READ_RESPONSE_BYTES_MAX and max(sizes) > whole_max:
        loaded = _with_digests(loaded, sizes, whole_max)
        sizes = _sizes(loaded)
    if sum(sizes) <= limits.coordinator.READ_RESPONSE_BYTES_MAX:
        return loaded
    records = loaded.records
    outcomes = list(loaded.statuses or [KeyStatus.OK] * len(records))
    room = limits.coordinator.READ_RESPONSE_BYTES_MAX - sizes[0]
    for i in range(1, len(records)):
        room -= sizes[i]
        if room < 0 and outcomes[i] is KeyStatus.OK:
            outcomes[i] = KeyStatus.RETRY
    kept = [r if o is not KeyStatus.RETRY else None for r, o in zip(records, outcomes, strict=True)]
    return ReplicaReadResponse(outcomes, kept, loaded.watermarks)


def without(places: list[int], loaded: ReplicaReadResponse) -> ReplicaReadResponse:
    """Return the reply with some places left for another ask."""
    if not places:
        return loaded
    outcomes = list(loaded.statuses or [KeyStatus.OK] * len(loaded.records))
    for place in places:
        outcomes[place] = KeyStatus.RETRY
    return ReplicaReadResponse(outcomes, loaded.records, loaded.watermarks)


def _with_digests(
    loaded: ReplicaReadResponse, sizes: list[int], whole_max: int
) -> ReplicaReadResponse:
    outcomes = list(loaded.statuses or [KeyStatus.OK] * len(sizes))
    records = list(loaded.records)
    for i, size in enumerate(sizes):
        record = records[i]
        if size > whole_max and record is not None:
            records[i], outcomes[i] = make_digest(record), KeyStatus.DIGEST
    return ReplicaReadResponse(outcomes, records, loaded.watermarks)


def _sizes(loaded: ReplicaReadResponse) -> list[int]:
    return [0 if r is None or r.value is None else len(r.value) for r in loaded.records]


def cut(message: MergeRecords, count: int) -> tuple[MergeRecords, MergeRecords | None]:
    """Return the message for its first records, and that for the others, if there are any."""
    if count == len(message.records):
        return message, None

    def part(of: slice) -> MergeRecords:
        fences = None if message.fences is None else message.fences[of]
        groups, records = message.groups[of], message.records[of]
        return replace(message, groups=groups, records=records, fences=fences)

    return part(slice(count)), part(slice(count, None))


def joined(parts: list[tuple[int, ReplicaWriteResponse]]) -> ReplicaWriteResponse:
    """Return the replies about parts of a Save, each with how many records it had, as one."""
    (_, first), *others = parts
    if not others:
        return first
    outcomes = [o for count, part in parts for o in part.statuses or [KeyStatus.OK] * count]
    before = (
        None if first.previous is None else [r for _, part in parts for r in part.previous or ()]
    )
    return ReplicaWriteResponse(
        None if outcomes.count(KeyStatus.OK) == len(outcomes) else outcomes, before
    )


def scattered(outcomes: list[KeyStatus], saved: ReplicaWriteResponse) -> ReplicaWriteResponse:
    """Put the results of the records that reached the disk, those that are OK, to their places."""
    taken = [i for i, outcome in enumerate(outcomes) if outcome is KeyStatus.OK]
    everything = list(outcomes)
    for i, outcome in zip(taken, saved.statuses or (), strict=False):
        everything[i] = outcome
    if saved.previous is None:
        return ReplicaWriteResponse(everything, None)
    before: list[Record | None] = [None] * len(outcomes)
    for i, record in zip(taken, saved.previous, strict=True):
        before[i] = record
    return ReplicaWriteResponse(everything, before)


_SAVED: Final = ReplicaWriteResponse(None, None)  # all of it, with nothing wanted in return


def merge(
    runtime: Runtime,
    store: LocalStore,
    metrics: Metrics,
    message: MergeRecords,
    then: Callable[[ReplicaWriteResponse | PeerFailure], None],
    deadline_ms: int,
    *,
    previous: bool,
) -> None:
    """Have records merged, and say what became of each; Failed: it was not begun by the deadline.

    With `previous`, also what was there before, values left out: it has to fit one message.
    """
    parts: list[tuple[int, ReplicaWriteResponse]] = []
    asked: MergeRecords | None = message

    def merged(answer: object) -> MergeRecords | None:
        nonlocal asked
        if not isinstance(answer, MergeRecordsResult):
            then(cast("PeerFailure", answer))
            return None
        assert asked is not None
        count = len(answer.after)
        done, asked = cut(asked, count)
        parts.append((count, _follow(runtime, store, metrics, done, answer, previous=previous)))
        if asked is None:
            then(joined(parts))
        return asked

    store.pending_writes.submit(message, merged, deadline_ms)


def saw(
    runtime: Runtime, store: LocalStore, keyspace: int, group: int, key: bytes, row: Row
) -> None:
    """Take note of damage, and of its end: healed, or misread once.

    A tree is without the rows that are known to be damaged, so it is made anew only then.
    """
    damaged = row is CORRUPT
    if damaged:
        store.cache.invalidate(keyspace, key)  # also where the cache was not asked
    if damaged != store.corrupt_rows.is_corrupt(keyspace, key):
        store.trees.invalidate(keyspace, group)
        if damaged:
            store.corrupt_rows.record(keyspace, key, runtime.now.mono_ms)
        else:
            store.corrupt_rows.remove(keyspace, key)


def _follow(
    runtime: Runtime,
    store: LocalStore,
    metrics: Metrics,
    message: MergeRecords,
    answer: MergeRecordsResult,
    *,
    previous: bool,
) -> ReplicaWriteResponse:
    """Bring cache and trees up to the disk, and say what became of each record."""
    plain = message.fences is None and not previous
    if plain and not len(store.corrupt_rows) and whole(answer):
        after = cast("list[Record]", answer.after)
        store.cache.apply_writes(message.keyspace, after)
        before = cast("list[Record | None]", answer.before)
        store.trees.update_all(message.keyspace, message.groups, before, after)
        return _SAVED
    return _follow_one_by_one(runtime, store, metrics, message, answer, previous=previous)


def _follow_one_by_one(
    runtime: Runtime,
    store: LocalStore,
    metrics: Metrics,
    message: MergeRecords,
    answer: MergeRecordsResult,
    *,
    previous: bool,
) -> ReplicaWriteResponse:
    """Do the same where something is damaged, fenced, or wanted in return."""
    keyspace, fences = message.keyspace, message.fences
    outcomes = [KeyStatus.OK] * len(answer.after)
    for i, (group, record, old, new) in enumerate(
        zip(message.groups, message.records, answer.before, answer.after, strict=True)
    ):
        if new is CORRUPT:
            outcomes[i] = KeyStatus.CORRUPT
        elif old is CORRUPT:
            # A healed row may be older than what was cached before the damage.
            store.cache.invalidate(keyspace, record.key)
        saw(runtime, store, keyspace, group, record.key, new)
        store.cache.apply_write(keyspace, record.key, new)
        if new is not old:
            store.trees.update(keyspace, group, record.key, old, new)
        if fences is not None and fences[i] and new is not CORRUPT:
            floor = store.gc_watermarks.watermark(keyspace, group)
            if not replica_covers(cast("Record | None", new), floor, record):
                outcomes[i] = KeyStatus.GC_FENCED
    metrics.gc_rejected_writes += outcomes.count(KeyStatus.GC_FENCED)
    metrics.corrupt_rows += outcomes.count(KeyStatus.CORRUPT)
    all_done = outcomes.count(KeyStatus.OK) == len(outcomes)
    before = None
    if previous:
        before = [None if isinstance(row, Corrupt) else row for row in strip_values(answer.before)]
    return ReplicaWriteResponse(None if all_done else outcomes, before)
