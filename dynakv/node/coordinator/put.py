"""Put and delete: puts of one turn as one operation, stamped and written to their replicas.

Where the caller wants to see what was there before, that is read first, and only what fits an
answer is written: a value that was replaced cannot be asked for again.
"""

from collections.abc import Sequence
from functools import partial
from itertools import repeat
from typing import Final

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record, is_live, make_record, make_value_record, merge
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.consistency import Wanted, of_a_write, read, write
from dynakv.node.coordinator.write import MissedWriteCallback
from dynakv.node.messages.client import KEEP_EXPIRY, PutRequest, PutResponse, ResponseBudget
from dynakv.node.replica.replica import Replica
from dynakv.node.request.callers import ResponseRouter
from dynakv.node.request.timestamps import TimestampAllocator
from dynakv.node.state.context import Context


class PutBatch:
    """Puts of one turn that share keyspace, level and deadline, served as one operation."""

    __slots__ = (
        "_callers",
        "_counts",
        "_ctx",
        "_deadline_ms",
        "_expiries_ms",
        "_keys",
        "_on_missed",
        "_placement",
        "_previous",
        "_replica",
        "_rooms",
        "_stamper",
        "_times",
        "_ttls_ms",
        "_values",
        "_wanted",
        "_writers",
        "value_bytes",
    )

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        stamper: TimestampAllocator,
        first: PutRequest,
        wanted: Wanted,
        deadline_ms: int,
    ) -> None:
        """Begin a batch of puts like `first`, which is not yet added."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._stamper = stamper
        self._placement = ctx.topology.by_name[first.keyspace]
        self._wanted = wanted
        self._deadline_ms = deadline_ms
        self._previous = first.previous
        self._counts = first.existence_only
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._keys: list[bytes] = []
        self._values: list[bytes | None] = []
        self._ttls_ms: list[int] | None = None if first.ttls_ms is None else []
        self._expiries_ms: list[int] | None = None if first.expiries_ms is None else []
        self._times: list[int] | None = None if first.times is None else []
        self._writers: list[int] | None = None if first.times is None else []
        self._rooms: list[ResponseBudget] = []  # by caller, for former values in his answer
        self.value_bytes = 0

    @property
    def size(self) -> int:
        """How many entries the batch has."""
        return len(self._keys)

    def add(self, call: int, put: PutRequest) -> None:
        """Append a message's entries; it has the same columns as the first."""
        self._callers.add(call, len(put.keys))
        if self._previous:
            self._rooms.append(put.budget or ResponseBudget())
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
        """Stamp the entries, now or when the clock allows it, and write them."""
        refusal = self._stamper.check_clock()
        if refusal is not None:
            self._callers.fail_all(refusal.kind, refusal.reason)
            return
        self._ctx.metrics.puts += len(self._keys)
        if self._times is not None:
            # The clock follows what clients stamp, so that later writes stand above theirs.
            self._ctx.clock.hlc.observe(max(self._times), self._ctx.clock.wall_now_ms())
        if self._previous and not self._counts:
            where, how = (self._ctx, self._replica, self._placement), self._wanted
            found, refuse = self._found, of_a_write(self._callers.fail)
            read(*where, self._keys, how, self._deadline_ms, found, refuse)
        elif self._times is None:
            self._stamper.allocate(
                len(self._keys), self._deadline_ms, self._stamped, self._callers.fail_all
            )
        else:
            self._write()

    def _stamped(self, first: int) -> None:
        self._times = list(range(first, first + len(self._keys)))
        self._write()

    def _write(self) -> None:
        records = self._stamp()
        write(
            self._ctx,
            self._replica,
            self._on_missed,
            self._placement,
            records,
            self._wanted,
            self._deadline_ms,
            partial(self._stored, records),
            self._callers.fail,
            previous=self._previous,
        )

    # --- where the former values are shown ---------------------------------------------------

    def _found(self, entries: list[int], found: list[Record | None]) -> None:
        """Stamp entries and write them; `found` says what was there."""
        before = {i: found[i] for i in entries}
        if self._times is not None:
            self._replace(before, [self._times[i] for i in entries])
            return

        def stamped(first: int) -> None:
            self._replace(before, range(first, first + len(entries)))

        def refused(kind: ErrorKind, reason: str) -> None:
            self._callers.fail(entries, Failure(kind, reason))

        self._stamper.allocate(len(entries), self._deadline_ms, stamped, refused)

    def _replace(self, before: dict[int, Record | None], times: Sequence[int]) -> None:
        """Write entries under these times, if the answer has room for what was there before."""
        there: dict[bytes, Record] = {}  # a key may occur more than once
        records: dict[int, Record] = {}
        refused: list[int] = []
        for i, time in zip(before, times, strict=True):
            record = self._record(i, time)
            old = before[i] = there.get(record.key, before[i])
            room = self._rooms[self._callers.call_index(i)]
            if old is not None and not room.reserve(len(old.value or b"")):
                refused.append(i)
                continue
            there[record.key] = record if old is None else merge(old, record)
            records[i] = record
        if refused:
            self._callers.fail(refused, _NO_ROOM)
        entries = list(records)
        write(
            self._ctx,
            self._replica,
            self._on_missed,
            self._placement,
            list(records.values()),
            self._wanted,
            self._deadline_ms,
            lambda places, _: self._stored(records, [entries[p] for p in places], before),
            lambda places, why: self._callers.fail([entries[p] for p in places], why),
        )

    def _record(self, i: int, time: int) -> Record:
        """Return the record of one entry under its stamp."""
        writer = self._ctx.clock.writer if self._writers is None else self._writers[i]
        expiry_ms = 0 if self._expiries_ms is None else self._expiries_ms[i]
        ttl_ms = 0 if self._ttls_ms is None else self._ttls_ms[i]
        ttl_ms = ttl_ms or self._placement.keyspace.settings.default_ttl_ms
        return _expiring(self._keys[i], self._values[i], time, writer, expiry_ms, ttl_ms)

    # --- stamps and answers ------------------------------------------------------------------

    def _stamp(self) -> list[Record]:
        """Return the records of all entries, each under its stamp."""
        times = self._times
        assert times is not None
        default_ttl_ms = self._placement.keyspace.settings.default_ttl_ms
        if self._ttls_ms is None and self._expiries_ms is None and not default_ttl_ms:
            writers = self._writers or repeat(self._ctx.clock.writer)
            return [  # as `_record` does where nothing expires: nearly all puts
                make_record(key, value, 0, time, writer)
                for key, value, time, writer in zip(
                    self._keys, self._values, times, writers, strict=False
                )
            ]
        return [self._record(i, time) for i, time in enumerate(times)]

    def _stored(
        self,
        records: list[Record] | dict[int, Record],
        entries: list[int],
        seen: list[Record | None] | dict[int, Record | None],
    ) -> None:
        now_ms = self._ctx.clock.wall_now_ms()

        def part(own: list[int], mine: list[int]) -> PutResponse:
            previous = None
            if self._previous:
                previous = [seen[i] if is_live(seen[i], now_ms) else None for i in mine]
            return PutResponse(
                own,
                [records[i].value_time for i in mine],
                [records[i].value_writer for i in mine],
                previous,
            )

        self._callers.respond(entries, part)


_NO_ROOM: Final = Failure(
    ErrorKind.EXHAUSTED,
    "nothing was written: the previous values of this request's other keys fill the answer"
    f" ({limits.api.REQUEST_BYTES_MAX} bytes at most); ask for fewer together",
)


def put_bytes(put: PutRequest) -> int:
    """Return the bytes of a put's values. O(entries)."""
    return sum(map(len, filter(None, put.values)))


def _expiring(
    key: bytes, value: bytes | None, time: int, writer: int, expiry_ms: int, ttl_ms: int
) -> Record:
    """Return the record of one entry with its expiry; one that is over already is a delete."""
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
