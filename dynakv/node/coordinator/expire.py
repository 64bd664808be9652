"""Expire and persist: write only the expiry register of keys that are there.

The stamp is taken first, then the key is read at a quorum. Nothing is written where the key is
absent, or where the stamp is not below the deadline seen: such a write could revive a value that
other readers have already found expired.
"""

from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record, is_live, make_expiry_record, make_record
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.consistency import Wanted, of_a_write, read, write
from dynakv.node.coordinator.write import MissedWriteCallback
from dynakv.node.messages.client import ExpireRequest, ExpireResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.callers import ResponseRouter
from dynakv.node.request.timestamps import TimestampAllocator
from dynakv.node.state.context import Context


class ExpireBatch:
    """One Expire message; rare beside puts and gets, so each is an operation of its own."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        stamper: TimestampAllocator,
        call: int,
        expire: ExpireRequest,
        wanted: Wanted,
        deadline_ms: int,
    ) -> None:
        """Prepare the message that came under `call`; `wanted` is for the write."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._stamper = stamper
        self._expire = expire
        self._placement = ctx.topology.by_name[expire.keyspace]
        self._wanted = wanted
        self._deadline_ms = deadline_ms
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._callers.add(call, len(expire.keys))
        self._first_time = 0

    def start(self) -> None:
        """Stamp, then read."""
        refusal = self._stamper.check_clock()
        if refusal is not None:
            self._callers.fail_all(refusal.kind, refusal.reason)
        else:
            self._stamper.allocate(
                len(self._expire.keys),
                self._deadline_ms,
                self._stamped,
                self._callers.fail_all,
            )

    def _stamped(self, first: int) -> None:
        self._first_time = first
        read(
            self._ctx,
            self._replica,
            self._placement,
            self._expire.keys,
            Wanted(ConsistencyLevel.QUORUM),
            self._deadline_ms,
            self._found,
            of_a_write(self._callers.fail),
        )

    def _found(self, entries: list[int], records: list[Record | None]) -> None:
        """Write the expiry of the live ones among the entries read."""
        now_ms = self._ctx.clock.wall_now_ms()
        written_entries: list[int] = []
        changes: list[Record] = []
        overtaken: list[int] = []
        for i in entries:
            record = records[i]
            wall_ms = wall_ms_of(self._first_time + i)
            if record is None or not is_live(record, max(now_ms, wall_ms)):
                continue
            change = self._change(i, record.key)
            if not _newer(change, record):
                # So that the retry stands above it.
                newest = max(record.value_time, record.expiry_time)
                self._ctx.clock.hlc.observe(newest, self._ctx.clock.wall_now_ms())
                overtaken.append(i)
                continue
            written_entries.append(i)
            changes.append(change)
        if overtaken:
            self._callers.fail(
                overtaken,
                Failure(
                    ErrorKind.UNAVAILABLE,
                    "nothing was written: whoever wrote the key had a clock ahead of this node's;"
                    " retry",
                ),
            )
        chosen = {*written_entries, *overtaken}
        absent = [i for i in entries if i not in chosen]
        if absent:
            self._answer(absent, applied=False)
        if not changes:
            return

        def stored(positions: list[int], _: list[Record | None]) -> None:
            self._answer([written_entries[p] for p in positions], applied=True)

        def failed(positions: list[int], failure: Failure) -> None:
            self._callers.fail([written_entries[p] for p in positions], failure)

        write(
            self._ctx,
            self._replica,
            self._on_missed,
            self._placement,
            changes,
            self._wanted,
            self._deadline_ms,
            stored,
            failed,
        )

    def _change(self, i: int, key: bytes) -> Record:
        time, writer = self._first_time + i, self._ctx.clock.writer
        expiry_ms = self._expire.expiries_ms[i] if self._expire.expiries_ms else 0
        ttl_ms = self._expire.ttls_ms[i] if self._expire.ttls_ms else 0
        if not expiry_ms and ttl_ms:
            expiry_ms = wall_ms_of(time) + ttl_ms
        if 0 < expiry_ms <= wall_ms_of(time):
            return make_record(key, None, 0, time, writer)
        return make_expiry_record(key, expiry_ms, time, writer)

    def _answer(self, entries: list[int], *, applied: bool) -> None:
        self._callers.respond(entries, lambda own, _: ExpireResponse(own, [applied] * len(own)))


def _newer(change: Record, record: Record) -> bool:
    """Say whether each register that the change writes stands above that of the record."""
    expiry = (change.expiry_time, change.expiry_writer) > (
        record.expiry_time,
        record.expiry_writer,
    )
    if not change.value_time:
        return expiry
    value = (change.value_time, change.value_writer) > (record.value_time, record.value_writer)
    return expiry and value
