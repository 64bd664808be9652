"""Coordination of a batch of puts and deletes: assign timestamps, then write at quorum.

If the callers want the previous values, the keys are read first. A key is then written only if its
previous value fits into the response, because an overwritten value cannot be fetched later.
"""

from collections.abc import Sequence
from functools import partial
from itertools import repeat

from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record, is_live, make_record, make_value_record, merge
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.consistency import Consistency, as_write_failure, read, write
from dynakv.node.coordinator.write import MissedWriteCallback
from dynakv.node.messages.client import (
    KEEP_EXPIRY,
    RESPONSE_FULL,
    PutRequest,
    PutResponse,
    ResponseBudget,
)
from dynakv.node.replica.replica import Replica
from dynakv.node.request.response_router import ResponseRouter
from dynakv.node.request.timestamps import TimestampAllocator, check_clock
from dynakv.node.state.context import Context


class PutBatch:
    """Puts with the same keyspace, consistency and deadline, served by one quorum write."""

    __slots__ = (
        "_budgets",
        "_callers",
        "_consistency",
        "_ctx",
        "_deadline_ms",
        "_existence_only",
        "_expiries_ms",
        "_keys",
        "_on_missed",
        "_placement",
        "_previous",
        "_replica",
        "_times",
        "_timestamps",
        "_ttls_ms",
        "_values",
        "_writers",
        "value_bytes",
    )

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        timestamps: TimestampAllocator,
        first: PutRequest,
        consistency: Consistency,
        deadline_ms: int,
    ) -> None:
        """Create an empty batch for puts that are compatible with `first`, without adding it."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._timestamps = timestamps
        self._placement = ctx.topology.by_name[first.keyspace]
        self._consistency = consistency
        self._deadline_ms = deadline_ms
        self._previous = first.previous
        self._existence_only = first.existence_only
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._keys: list[bytes] = []
        self._values: list[bytes | None] = []
        self._ttls_ms: list[int] | None = None if first.ttls_ms is None else []
        self._expiries_ms: list[int] | None = None if first.expiries_ms is None else []
        self._times: list[int] | None = None if first.times is None else []
        self._writers: list[int] | None = None if first.times is None else []
        # For each caller, the space for previous values that is left in its response.
        self._budgets: list[ResponseBudget] = []
        self.value_bytes = 0

    @property
    def size(self) -> int:
        """The number of keys in the batch."""
        return len(self._keys)

    def add(self, call_id: int, put: PutRequest) -> None:
        """Append the keys of a request, which must have the same optional fields as the first."""
        self._callers.add(call_id, len(put.keys))
        if self._previous:
            self._budgets.append(put.budget or ResponseBudget())
        self._keys += put.keys
        self._values += put.values
        self.value_bytes += put_bytes(put)
        if self._ttls_ms is not None:
            self._ttls_ms += put.ttls_ms or ()
        if self._expiries_ms is not None:
            self._expiries_ms += put.expiries_ms or ()
        if self._times is not None and self._writers is not None:
            self._times += put.times or ()
            self._writers += put.writers or ()

    def start(self) -> None:
        """Assign timestamps as soon as the clock allows it, and write the batch."""
        refusal = check_clock(self._ctx)
        if refusal is not None:
            self._callers.fail_all(refusal.kind, refusal.reason)
            return
        self._ctx.metrics.puts += len(self._keys)
        if self._times is not None:
            # Advance the clock past client-supplied timestamps, so that later writes are newer.
            self._ctx.clock.hlc.observe(max(self._times), self._ctx.clock.wall_now_ms())
        if self._previous and not self._existence_only:
            read(
                self._ctx,
                self._replica,
                self._placement,
                self._keys,
                self._consistency,
                self._deadline_ms,
                self._on_previous_read,
                as_write_failure(self._callers.fail),
            )
        elif self._times is None:
            self._timestamps.allocate(
                len(self._keys), self._deadline_ms, self._on_timestamps, self._callers.fail_all
            )
        else:
            self._write()

    def _on_timestamps(self, first: int) -> None:
        self._times = list(range(first, first + len(self._keys)))
        self._write()

    def _write(self) -> None:
        records = self._make_records()
        write(
            self._ctx,
            self._replica,
            self._on_missed,
            self._placement,
            records,
            self._consistency,
            self._deadline_ms,
            partial(self._on_stored, records),
            self._callers.fail,
            previous=self._previous,
        )

    # --- writes that return the previous values ----------------------------------------------

    def _on_previous_read(self, entries: list[int], found: list[Record | None]) -> None:
        """Assign timestamps to the keys whose previous records have been read, and write them."""
        before = {i: found[i] for i in entries}
        if self._times is not None:
            self._write_if_previous_fits(before, [self._times[i] for i in entries])
            return

        def on_timestamps(first: int) -> None:
            self._write_if_previous_fits(before, range(first, first + len(entries)))

        def refused(kind: ErrorKind, reason: str) -> None:
            self._callers.fail(entries, Failure(kind, reason))

        self._timestamps.allocate(len(entries), self._deadline_ms, on_timestamps, refused)

    def _write_if_previous_fits(
        self, before: dict[int, Record | None], times: Sequence[int]
    ) -> None:
        """Write each key whose previous value fits into the response, and reject the other keys."""
        latest: dict[bytes, Record] = {}  # The latest record by key, because a key may be repeated.
        records: dict[int, Record] = {}
        refused: list[int] = []
        for i, time in zip(before, times, strict=True):
            record = self._make_record(i, time)
            old = before[i] = latest.get(record.key, before[i])
            budget = self._budgets[self._callers.call_index(i)]
            if old is not None and not budget.reserve(len(old.value or b"")):
                refused.append(i)
                continue
            latest[record.key] = record if old is None else merge(old, record)
            records[i] = record
        if refused:
            self._callers.fail(refused, RESPONSE_FULL)
        entries = list(records)
        write(
            self._ctx,
            self._replica,
            self._on_missed,
            self._placement,
            list(records.values()),
            self._consistency,
            self._deadline_ms,
            lambda positions, _: self._on_stored(records, [entries[p] for p in positions], before),
            lambda positions, failure: self._callers.fail([entries[p] for p in positions], failure),
        )

    def _make_record(self, i: int, time: int) -> Record:
        """Return the record for the batch's key number `i`, with the given HLC timestamp."""
        writer = self._ctx.clock.writer if self._writers is None else self._writers[i]
        expiry_ms = 0 if self._expiries_ms is None else self._expiries_ms[i]
        ttl_ms = 0 if self._ttls_ms is None else self._ttls_ms[i]
        ttl_ms = ttl_ms or self._placement.keyspace.settings.default_ttl_ms
        return record_with_expiry(self._keys[i], self._values[i], time, writer, expiry_ms, ttl_ms)

    # --- records and responses ---------------------------------------------------------------

    def _make_records(self) -> list[Record]:
        """Return the records for all keys of the batch, after timestamps have been assigned."""
        times = self._times
        assert times is not None
        default_ttl_ms = self._placement.keyspace.settings.default_ttl_ms
        if self._ttls_ms is None and self._expiries_ms is None and not default_ttl_ms:
            writers = self._writers or repeat(self._ctx.clock.writer)
            return [  # Fast path for the common case in which nothing expires.
                make_record(key, value, 0, time, writer)
                for key, value, time, writer in zip(
                    self._keys, self._values, times, writers, strict=False
                )
            ]
        return [self._make_record(i, time) for i, time in enumerate(times)]

    def _on_stored(
        self,
        records: list[Record] | dict[int, Record],
        entries: list[int],
        previous_records: list[Record | None] | dict[int, Record | None],
    ) -> None:
        now_ms = self._ctx.clock.wall_now_ms()

        def make_response(caller_entries: list[int], batch_entries: list[int]) -> PutResponse:
            previous = None
            if self._previous:
                previous = [
                    previous_records[i] if is_live(previous_records[i], now_ms) else None
                    for i in batch_entries
                ]
            return PutResponse(
                caller_entries,
                [records[i].value_time for i in batch_entries],
                [records[i].value_writer for i in batch_entries],
                previous,
            )

        self._callers.respond(entries, make_response)


def put_bytes(put: PutRequest) -> int:
    """Return the total size of a put's values in bytes. This is linear in the number of keys."""
    return sum(map(len, filter(None, put.values)))


def record_with_expiry(
    key: bytes, value: bytes | None, time: int, writer: int, expiry_ms: int, ttl_ms: int
) -> Record:
    """Return the record to write for one key. An expiry in the past turns it into a delete."""
    if value is None:
        return make_record(key, None, 0, time, writer)
    if expiry_ms == KEEP_EXPIRY:
        return make_value_record(key, value, time, writer)
    wall_ms = wall_ms_of(time)
    if expiry_ms == 0 and ttl_ms:
        expiry_ms = wall_ms + ttl_ms
    if 0 < expiry_ms <= wall_ms:
        return make_record(key, None, 0, time, writer)
    return make_record(key, value, expiry_ms, time, writer)
