"""Setting or removing the expiry of existing keys, without rewriting their values.

A record's expiry has its own timestamp, so it can be written separately from the value. The
coordinator first allocates timestamps, then reads the keys at quorum, and then writes only their
new expiries. It writes nothing for a key that is absent or has expired by the allocated timestamp.
Such a write could revive a value that other readers have already seen as expired.
"""

from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import Record, is_live, make_expiry_record, make_record
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.consistency import Consistency, as_write_failure, read, write
from dynakv.node.coordinator.write import MissedWriteCallback
from dynakv.node.messages.client import ExpireRequest, ExpireResponse
from dynakv.node.replica.replica import Replica
from dynakv.node.request.response_router import ResponseRouter
from dynakv.node.request.timestamps import TimestampAllocator, check_clock
from dynakv.node.state.context import Context


class ExpireBatch:
    """Coordinates one `ExpireRequest`: it reads the keys, then writes their new expiries.

    These requests are rare, so several of them are never combined into one operation.
    """

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_missed: MissedWriteCallback,
        timestamps: TimestampAllocator,
        call_id: int,
        expire: ExpireRequest,
        consistency: Consistency,
        deadline_ms: int,
    ) -> None:
        """Prepare the request. `consistency` applies to the write; the read uses a quorum."""
        self._ctx = ctx
        self._replica = replica
        self._on_missed = on_missed
        self._timestamps = timestamps
        self._request = expire
        self._placement = ctx.topology.by_name[expire.keyspace]
        self._consistency = consistency
        self._deadline_ms = deadline_ms
        self._callers = ResponseRouter(ctx.runtime, ctx.metrics)
        self._callers.add(call_id, len(expire.keys))
        self._first_timestamp = 0

    def start(self) -> None:
        """Allocate a timestamp for each key, then read the keys."""
        refusal = check_clock(self._ctx)
        if refusal is not None:
            self._callers.fail_all(refusal.kind, refusal.reason)
        else:
            self._timestamps.allocate(
                len(self._request.keys),
                self._deadline_ms,
                self._on_timestamps,
                self._callers.fail_all,
            )

    def _on_timestamps(self, first: int) -> None:
        self._first_timestamp = first
        read(
            self._ctx,
            self._replica,
            self._placement,
            self._request.keys,
            Consistency(ConsistencyLevel.QUORUM),
            self._deadline_ms,
            self._on_read,
            as_write_failure(self._callers.fail),
        )

    def _on_read(self, entries: list[int], records: list[Record | None]) -> None:
        """Write the new expiry for the keys that were read and found live, and answer the rest.

        `entries` are the indices of the keys that were read, and `records` is parallel to all keys.
        """
        now_ms = self._ctx.clock.wall_now_ms()
        written_entries: list[int] = []
        changes: list[Record] = []
        outdated: list[int] = []
        for i in entries:
            record = records[i]
            wall_ms = wall_ms_of(self._first_timestamp + i)
            if record is None or not is_live(record, max(now_ms, wall_ms)):
                continue
            change = self._make_change(i, record.key)
            if not _is_newer(change, record):
                # Advance the clock, so that a retry gets a timestamp above the record's.
                newest = max(record.value_time, record.expiry_time)
                self._ctx.clock.hlc.observe(newest, self._ctx.clock.wall_now_ms())
                outdated.append(i)
                continue
            written_entries.append(i)
            changes.append(change)
        if outdated:
            self._callers.fail(
                outdated,
                Failure(
                    ErrorKind.UNAVAILABLE,
                    "nothing was written: the key's timestamp is ahead of this node's clock. "
                    "Retry the request.",
                ),
            )
        live = {*written_entries, *outdated}
        absent = [i for i in entries if i not in live]
        if absent:
            self._respond(absent, applied=False)
        if not changes:
            return

        def stored(positions: list[int], _: list[Record | None]) -> None:
            self._respond([written_entries[p] for p in positions], applied=True)

        def failed(positions: list[int], failure: Failure) -> None:
            self._callers.fail([written_entries[p] for p in positions], failure)

        write(
            self._ctx,
            self._replica,
            self._on_missed,
            self._placement,
            changes,
            self._consistency,
            self._deadline_ms,
            stored,
            failed,
        )

    def _make_change(self, i: int, key: bytes) -> Record:
        """Return the record that sets the expiry of key `i`, or a tombstone if it has passed."""
        time, writer = self._first_timestamp + i, self._ctx.clock.writer
        expiry_ms = self._request.expiries_ms[i] if self._request.expiries_ms else 0
        ttl_ms = self._request.ttls_ms[i] if self._request.ttls_ms else 0
        if not expiry_ms and ttl_ms:
            expiry_ms = wall_ms_of(time) + ttl_ms
        if 0 < expiry_ms <= wall_ms_of(time):
            return make_record(key, None, 0, time, writer)
        return make_expiry_record(key, expiry_ms, time, writer)

    def _respond(self, entries: list[int], *, applied: bool) -> None:
        self._callers.respond(
            entries,
            lambda caller_entries, _: ExpireResponse(
                caller_entries, [applied] * len(caller_entries)
            ),
        )


def _is_newer(change: Record, record: Record) -> bool:
    """Return True if the expiry in `change`, and its value if any, are newer than in `record`."""
    expiry = (change.expiry_time, change.expiry_writer) > (
        record.expiry_time,
        record.expiry_writer,
    )
    if not change.value_time:
        return expiry
    value = (change.value_time, change.value_writer) > (record.value_time, record.value_writer)
    return expiry and value
