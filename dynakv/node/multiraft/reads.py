"""Linearizable reads, stale reads and range scans of Raft groups, served from the local disk.

A linearizable read first waits until the leader has confirmed its leadership and has applied
everything that was committed before the read began (`core/raft/read_index.py`). After that, any row
on the local disk is recent enough. The reads of one event loop iteration share one round of
heartbeats and one disk request per keyspace.

Expiry is decided only by *group time*, the greatest command timestamp that the group has applied.
If there were no recent writes, a key may have expired by the leader's clock but not by group time.
The leader cannot just report it as absent, because the next leader's clock may differ. It commits a
no-op command that advances group time past the expiry, and then reads the row again. Rows are
checked against the group time at which the read was requested, and not a later one, because a write
in between may have extended the expiry.

Any replica can serve a stale read if it can bound the age of its state. That state includes
everything that was committed before the leader proposed the newest applied command. The age is
therefore at most the replica's clock minus group time, plus the difference that two clocks may
have.
"""

from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record, Row, is_expired, is_live
from dynakv.core.statemachine.schema import GroupState, data_keyspace
from dynakv.core.store.cache import MISS
from dynakv.core.store.operations import (
    CountLive,
    CountLiveResult,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
)
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.raft import RaftResult, TermAck
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.state.clock import Clock
from dynakv.node.state.context import Context

ReadCallback = Callable[[RaftResult, list[Record | None]], None]
ScanCallback = Callable[[RaftResult, list[Record], bytes | None], None]
CountCallback = Callable[[RaftResult, int | None, int], None]


class ScanRange(Struct, frozen=True, gc=False):
    """One page of a key range. It starts at `start` or after `after`, and excludes `end`."""

    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    keys_only: bool
    is_extension: bool = False  # The page continues one in which all rows had expired.


class _PendingRead(Struct, frozen=True, gc=False):
    """A read that needs no further confirmation from Raft, and is waiting for its rows."""

    group: RaftGroup
    keys: list[bytes]
    callback: ReadCallback
    stale: bool  # A stale read never advances group time.
    allow_partial: bool  # The caller accepts the records of only the first keys.
    time: int  # The group time when the read was queued. The rows are at least this recent.
    rows: list[Row]  # The rows read so far, which belong to the first keys.

    @property
    def unread_keys(self) -> list[bytes]:
        """The keys whose rows have not been read yet."""
        return self.keys[len(self.rows) :]


class RaftReads:
    """Reads rows of this node's Raft groups, combining concurrent reads into one disk request."""

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Serve reads for the Raft groups that `host` runs."""
        self._ctx = ctx
        self._host = host
        self._queue: list[_PendingRead] = []

    def read(
        self,
        group: RaftGroup,
        keys: list[bytes],
        callback: ReadCallback,
        term_ack: TermAck | None = None,
        *,
        allow_partial: bool = False,
    ) -> None:
        """Read keys linearizably from a group that this node leads.

        Args:
            group: The group that holds the keys.
            keys: The keys to read.
            callback: Called with the status and, if that is OK, one item per key: its live record,
                or None.
            term_ack: The term acknowledgement of the node that forwarded the read, if it is valid.
            allow_partial: The callback may get only the first records, as many as fit in one
                message.
        """

        def on_confirmed(status: RaftResult) -> None:
            if status is RaftResult.OK:
                self._enqueue(group, keys, callback, allow_partial=allow_partial)
            else:
                callback(status, [])

        group.confirm_read(on_confirmed, term_ack)
        self._host.schedule(group.id)

    def term_ack(self, group_id: GroupId) -> TermAck | None:
        """Return this node's current Raft term in a group, to attach to a read that it forwards.

        The leader counts it like a heartbeat response, which can save a ReadIndex round. The result
        is None if no member of the group is running here.
        """
        return self._host.term_ack(group_id)

    def is_fresh_enough(self, group: RaftGroup, max_age_ms: int) -> bool:
        """Return True if this replica is known to be at most `max_age_ms` behind its Raft group."""
        ctx = self._ctx
        if not ctx.clock.monitor.in_sync or group.failed:
            return False
        age_ms = ctx.clock.wall_now_ms() - wall_ms_of(group.state.time)
        # Two clocks that are both in sync can differ by this much.
        skew_ms = 2 * ctx.config.clock_offset_ms_max
        # If group time is further ahead than that, it came from wrong clocks and does not show the
        # age.
        return -skew_ms <= age_ms <= max_age_ms - skew_ms

    def read_stale(self, group: RaftGroup, keys: list[bytes], callback: ReadCallback) -> None:
        """Read keys from the locally applied state, without contacting the leader.

        The callback may get only the first records, as many as fit in one message.
        """
        self._enqueue(group, keys, callback, stale=True, allow_partial=True)

    def _enqueue(
        self,
        group: RaftGroup,
        keys: list[bytes],
        callback: ReadCallback,
        *,
        stale: bool = False,
        allow_partial: bool = False,
    ) -> None:
        self._queue.append(
            _PendingRead(group, keys, callback, stale, allow_partial, group.state.time, [])
        )

    def flush(self) -> None:
        """Serve all queued reads from the row cache, or request their rows from the disk."""
        while self._queue:  # A read from the cache may find an expired row and queue another read.
            self._read_queued()

    def _read_queued(self) -> None:
        # New reads go first, so that a large read that needs several requests cannot starve them.
        queued = sorted(self._queue, key=lambda pending: bool(pending.rows))
        self._queue = []
        by_keyspace: dict[int, list[_PendingRead]] = {}
        for pending in queued:
            keyspace = data_keyspace(pending.group.id[0], pending.group.state.generation)
            use_cache = not (pending.rows or pending.group.bypass_cache)
            cached = self._read_from_cache(keyspace, pending.keys) if use_cache else None
            if cached is not None:
                self._complete(pending, cached)
            else:
                by_keyspace.setdefault(keyspace, []).append(pending)
        for keyspace, reads in by_keyspace.items():
            keys = [key for pending in reads for key in pending.unread_keys]
            groups = [pending.group.id[1] for pending in reads for _ in pending.unread_keys]
            cache_read_id = self._ctx.store.cache.begin_read()
            on_read = partial(self._on_rows_read, keyspace, reads, cache_read_id)
            self._ctx.runtime.send_request(STORE, ReadRecords(keyspace, groups, keys), 0, on_read)

    def _read_from_cache(self, keyspace: int, keys: list[bytes]) -> list[Row] | None:
        rows: list[Row] = []
        for key in keys:
            row = self._ctx.store.cache.get(keyspace, key)
            if row is MISS:
                return None
            rows.append(row)
        return rows

    def _on_rows_read(
        self, keyspace: int, reads: list[_PendingRead], cache_read_id: int, response: object
    ) -> None:
        assert isinstance(response, ReadRecordsResult)
        cache = self._ctx.store.cache
        start = 0
        for pending in reads:
            keys = pending.unread_keys
            rows = response.rows[start : start + len(keys)]
            start += len(keys)
            if data_keyspace(pending.group.id[0], pending.group.state.generation) != keyspace:
                pending.rows.clear()  # A snapshot was installed during the read.
                self._queue.append(pending)
                continue
            if not pending.group.bypass_cache:
                for key, row in zip(keys, rows, strict=False):
                    cache.fill(cache_read_id, keyspace, key, row)
            pending.rows.extend(rows)
            if not pending.unread_keys or (pending.allow_partial and pending.rows):
                self._complete(pending, pending.rows)
            else:
                # The store's response was full, so read the rest later.
                self._queue.append(pending)
        cache.end_read(cache_read_id)

    def _complete(self, pending: _PendingRead, rows: list[Row]) -> None:
        """Pass a read's records to its callback, with None for each key that is absent or expired.

        Expiry is judged by group time, the greatest command timestamp that the Raft group had
        applied when the read was queued. If some rows have expired by this node's clock only, a
        linearizable read first advances group time past their expiry. It then reads those rows
        again, because a write may have extended their expiry in the meantime.
        """
        if pending.group.failed:  # The group's rows may have been deleted during the read.
            pending.callback(RaftResult.UNKNOWN, [])
            return
        overdue = (
            {} if pending.stale else find_overdue_expiries(self._ctx.clock, rows, pending.time)
        )
        if overdue:
            keys = [pending.keys[position] for position in overdue]

            def on_time_advanced(status: RaftResult) -> None:
                if status is RaftResult.OK:
                    self._enqueue(pending.group, keys, on_reread)
                    self._host.schedule(pending.group.id)
                else:
                    pending.callback(status, [])

            def on_reread(status: RaftResult, records: list[Record | None]) -> None:
                if status is RaftResult.OK:
                    for position, record in zip(overdue, records, strict=True):
                        rows[position] = record
                    self._complete(pending, rows)
                else:
                    pending.callback(status, [])

            pending.group.advance_time(make_timestamp(max(overdue.values())), on_time_advanced)
            self._host.schedule(pending.group.id)
            return
        now_ms = wall_ms_of(pending.time)
        records = [row if is_live(row, now_ms) else None for row in rows]
        pending.callback(RaftResult.OK, records)

    # --- ranges ------------------------------------------------------------------------------

    def scan(self, group: RaftGroup, scan: ScanRange, callback: ScanCallback) -> None:
        """Read one page of live records linearizably from a group that this node leads.

        `callback` gets the status, the records and the key to continue after (None at the end).
        If all rows of the page have expired, it gets one larger page after them instead.
        """

        def on_confirmed(status: RaftResult) -> None:
            if status is RaftResult.OK:
                self._scan(group, scan, callback)
            else:
                callback(status, [], None)

        group.confirm_read(on_confirmed)
        self._host.schedule(group.id)

    def _scan(self, group: RaftGroup, scan: ScanRange, callback: ScanCallback) -> None:
        request = ScanRecords(
            data_keyspace(group.id[0], group.state.generation),
            [group.id[1]],
            scan.start,
            scan.after,
            scan.end,
            max(1, min(scan.rows_max, limits.api.LIST_KEYS_MAX)),
            limits.storage.PAGE_BYTES_MAX,
            scan.keys_only,
        )
        self._ctx.runtime.send_request(
            STORE, request, 0, partial(self._on_page, group, group.state, scan, callback)
        )

    def _on_page(
        self,
        group: RaftGroup,
        before: GroupState,
        scan: ScanRange,
        callback: ScanCallback,
        response: object,
    ) -> None:
        assert isinstance(response, ScanRecordsResult)
        if group.failed:
            callback(RaftResult.UNKNOWN, [], None)
            return
        if group.state.generation != before.generation:
            self._scan(group, scan, callback)  # A snapshot was installed during the read.
            return
        overdue = find_overdue_expiries(self._ctx.clock, response.rows, before.time)
        if overdue:

            def on_time_advanced(status: RaftResult) -> None:
                if status is RaftResult.OK:
                    self._scan(group, scan, callback)
                else:
                    callback(status, [], None)

            group.advance_time(make_timestamp(max(overdue.values())), on_time_advanced)
            self._host.schedule(group.id)
            return
        now_ms = wall_ms_of(before.time)
        records = [row for row in response.rows if is_live(row, now_ms)]
        if records or response.next is None or scan.is_extension:
            callback(RaftResult.OK, records, response.next)
            return
        # Many expired rows are skipped faster in one large read than in many rounds of small ones.
        rows_max = scan.rows_max * limits.raft.EXPIRED_PAGE_GROWTH
        extension = replace(scan, after=response.next, rows_max=rows_max, is_extension=True)
        self._scan(group, extension, callback)

    # --- counts ------------------------------------------------------------------------------

    def count(
        self, group: RaftGroup, start: bytes, end: bytes | None, callback: CountCallback
    ) -> None:
        """Count the live keys of a range linearizably, in a group that this node leads.

        `callback` gets the status, the number of keys, and how many of them have an expiry. The
        number of keys is None if the storage engine ran out of time, or if the member's rows were
        replaced during the count.

        The keys are counted at group time and again at this node's clock. If the results differ,
        some keys may have expired by the clock only, so group time is advanced before a last count.
        """
        clock = self._ctx.clock
        count_at = partial(self._count_at, group, start, end, callback)

        def on_confirmed(status: RaftResult) -> None:
            if status is not RaftResult.OK:
                callback(status, None, 0)
            elif clock.monitor.ever_in_sync and clock.wall_now_ms() > wall_ms_of(group.state.time):
                count_at(wall_ms_of(group.state.time), count_by_clock)
            else:
                count_at(wall_ms_of(group.state.time), finish)

        def count_by_clock(by_group_time: CountLiveResult) -> None:
            clock_ms = clock.wall_now_ms()
            count_at(clock_ms, partial(compare, by_group_time, clock_ms))

        def compare(by_group_time: CountLiveResult, clock_ms: int, result: CountLiveResult) -> None:
            if result == by_group_time:
                finish(result)
            else:
                group.advance_time(make_timestamp(clock_ms), on_time_advanced)
                self._host.schedule(group.id)

        def on_time_advanced(status: RaftResult) -> None:
            if status is RaftResult.OK:
                count_at(wall_ms_of(group.state.time), finish)
            else:
                callback(status, None, 0)

        def finish(result: CountLiveResult) -> None:
            callback(RaftResult.OK, result.counts[0], result.expiring[0])

        group.confirm_read(on_confirmed)
        self._host.schedule(group.id)

    def _count_at(
        self,
        group: RaftGroup,
        start: bytes,
        end: bytes | None,
        on_incomplete: CountCallback,
        now_ms: int,
        on_counted: Callable[[CountLiveResult], None],
    ) -> None:
        generation = group.state.generation

        def on_result(result: object) -> None:
            assert isinstance(result, CountLiveResult)
            if group.failed:
                on_incomplete(RaftResult.UNKNOWN, None, 0)
            elif not result.counts or group.state.generation != generation:
                on_incomplete(RaftResult.OK, None, 0)
            else:
                on_counted(result)

        keyspace = data_keyspace(group.id[0], generation)
        request = CountLive(keyspace, [group.id[1]], now_ms, start, end)
        self._ctx.runtime.send_request(STORE, request, 0, on_result)


def find_overdue_expiries(clock: Clock, rows: Sequence[Row], time: int) -> dict[int, int]:
    """Find the rows that have expired by this node's clock but not yet by the Raft group's time.

    `time` is the greatest command timestamp that the group has applied. It lags behind the clock
    when there are no writes.

    Returns:
        The expiry in milliseconds of each such row, keyed by its position in `rows`.
    """
    if not clock.monitor.ever_in_sync:
        return {}
    clock_ms, group_ms = clock.wall_now_ms(), wall_ms_of(time)
    return {
        position: row.expiry_ms
        for position, row in enumerate(rows)
        if row is not None and is_expired(row, clock_ms) and not is_expired(row, group_ms)
    }
