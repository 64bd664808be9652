"""Reads of Raft groups from the own disk, once the group has said that they may be served.

A linearizable read waits until the leader knows that it still leads and that what was committed
before is applied (`core/raft/read_index.py`); then any row that STORE shows will do. The reads of a
turn are one round of heartbeats and one ask of STORE.

Group time alone decides expiry. A key whose deadline has passed by the clock but not by group time
(nothing was written since) is not judged by the clock, which another leader may not share: a
command that does nothing carries group time past the deadline, and the row is read again. Rows are
judged by the group time at which they were asked for: one that expired since may have been given
longer in time.

A stale read is served by any replica that can tell how old its state is at most: everything that
was committed before the leader proposed the newest command applied here is in it. Group time runs
at most the clock bound ahead of a trusted clock.
"""

from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from dynakv import limits
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record, Row, is_expired
from dynakv.core.statemachine.schema import GroupState, data_keyspace
from dynakv.core.store.cache import MISS
from dynakv.core.store.operations import (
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

Found = Callable[[RaftResult, list[Record | None]], None]
Listed = Callable[[RaftResult, list[Record], bytes | None], None]


class ScanRange(Struct, frozen=True, gc=False):
    """From `start` or behind `after`, below `end`."""

    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    keys_only: bool


class _Wanted(Struct, frozen=True, gc=False):
    group: RaftGroup
    keys: list[bytes]
    found: Found
    lags: bool  # a stale read: group time is not moved for it
    part: bool  # the first records that fit one message will do
    time: int  # of the group when it was asked: the rows are of then or later
    rows: list[Row]  # read so far, of the first keys

    @property
    def unread(self) -> list[bytes]:
        """The other keys."""
        return self.keys[len(self.rows) :]


class RaftReads:
    """Reads rows for groups of this node; gathers those of a turn."""

    def __init__(self, ctx: Context, consensus: RaftHost) -> None:
        """Read for the node of this context."""
        self._ctx = ctx
        self._consensus = consensus
        self._wanted: list[_Wanted] = []

    def read(
        self,
        group: RaftGroup,
        keys: list[bytes],
        found: Found,
        vouch: TermAck | None = None,
        *,
        part: bool = False,
    ) -> None:
        """Read keys as the leader of their group; live records only, None where there is none.

        `vouch`: of the node that passed the read on, if its word counts. `part`: the first records
        will do, as many as fit one message.
        """

        def confirmed(verdict: RaftResult) -> None:
            if verdict is RaftResult.OK:
                self._want(group, keys, found, part=part)
            else:
                found(verdict, [])

        group.confirm_read(confirmed, vouch)
        self._consensus.schedule(group.id)

    def vouch(self, where: GroupId) -> TermAck | None:
        """Return what this node can say of the term of a group that another one leads."""
        return self._consensus.term_ack(where)

    def fresh_enough(self, group: RaftGroup, max_age_ms: int) -> bool:
        """Say whether what is applied here is at most so old; False where this node cannot tell."""
        ctx = self._ctx
        if not ctx.clock.monitor.in_sync or group.failed:
            return False
        age_ms = ctx.clock.wall_now_ms() - wall_ms_of(group.state.time)
        apart_ms = 2 * ctx.config.clock_offset_ms_max  # of two clocks that a majority trusts
        # Group time ahead of that was given by clocks that were wrong, and says nothing.
        return -apart_ms <= age_ms <= max_age_ms - apart_ms

    def read_stale(self, group: RaftGroup, keys: list[bytes], found: Found) -> None:
        """Read keys as they are applied here."""
        self._want(group, keys, found, lags=True)

    def _want(
        self,
        group: RaftGroup,
        keys: list[bytes],
        found: Found,
        *,
        lags: bool = False,
        part: bool = False,
    ) -> None:
        self._wanted.append(_Wanted(group, keys, found, lags, part, group.state.time, []))

    def flush(self) -> None:
        """Ask STORE for what the turn gathered."""
        while self._wanted:  # what is answered from memory may be late, and read once more
            self._ask()

    def _ask(self) -> None:
        # What is read in parts must not keep others from their first rows.
        wanted = sorted(self._wanted, key=lambda one: bool(one.rows))
        self._wanted = []
        by_place: dict[int, list[_Wanted]] = {}
        for one in wanted:
            place = data_keyspace(one.group.id[0], one.group.state.generation)
            anew = not (one.rows or one.group.bypass_cache)
            cached = self._cached(place, one.keys) if anew else None
            if cached is not None:
                self._judge(one, cached)
            else:
                by_place.setdefault(place, []).append(one)
        for place, many in by_place.items():
            keys = [key for one in many for key in one.unread]
            groups = [one.group.id[1] for one in many for _ in one.unread]
            ticket = self._ctx.store.cache.begin_read()
            then = partial(self._read, place, many, ticket)
            self._ctx.runtime.send_request(STORE, ReadRecords(place, groups, keys), 0, then)

    def _cached(self, place: int, keys: list[bytes]) -> list[Row] | None:
        rows: list[Row] = []
        for key in keys:
            row = self._ctx.store.cache.get(place, key)
            if row is MISS:
                return None
            rows.append(row)
        return rows

    def _read(self, place: int, many: list[_Wanted], ticket: int, reply: object) -> None:
        assert isinstance(reply, ReadRecordsResult)
        cache = self._ctx.store.cache
        start = 0
        for one in many:
            keys = one.unread
            rows = reply.rows[start : start + len(keys)]
            start += len(keys)
            if data_keyspace(one.group.id[0], one.group.state.generation) != place:
                one.rows.clear()  # a snapshot has replaced the rows meanwhile
                self._wanted.append(one)
                continue
            if not one.group.bypass_cache:
                for key, row in zip(keys, rows, strict=False):
                    cache.fill(ticket, place, key, row)
            one.rows.extend(rows)
            if not one.unread or (one.part and one.rows):
                self._judge(one, one.rows)
            else:
                self._wanted.append(one)  # the others of this turn took all the room
        cache.end_read(ticket)

    def _judge(self, one: _Wanted, rows: list[Row]) -> None:
        """Answer with what is live by group time, or let that pass deadlines first.

        What is past them by then is read again: it may have been given longer meanwhile.
        """
        if one.group.failed:  # its rows may have been removed before the last were read
            one.found(RaftResult.UNKNOWN, [])
            return
        late = {} if one.lags else late_in(self._ctx.clock, rows, one.time)
        if late:
            keys = [one.keys[place] for place in late]

            def passed(verdict: RaftResult) -> None:
                if verdict is RaftResult.OK:
                    self._want(one.group, keys, found)
                    self._consensus.schedule(one.group.id)
                else:
                    one.found(verdict, [])

            def found(verdict: RaftResult, records: list[Record | None]) -> None:
                if verdict is RaftResult.OK:
                    for place, record in zip(late, records, strict=True):
                        rows[place] = record
                    self._judge(one, rows)
                else:
                    one.found(verdict, [])

            one.group.advance_time(make_timestamp(max(late.values())), passed)
            self._consensus.schedule(one.group.id)
            return
        now_ms = wall_ms_of(one.time)
        records: list[Record | None] = []
        for row in rows:
            if row is None or isinstance(row, Record):
                records.append(None if row is None or is_expired(row, now_ms) else row)
            else:
                one.found(RaftResult.CORRUPT, [])
                return
        one.found(RaftResult.OK, records)

    # --- ranges ------------------------------------------------------------------------------

    def scan(self, group: RaftGroup, scan: ScanRange, listed: Listed) -> None:
        """Read a page as the leader of a group; live records only."""

        def confirmed(verdict: RaftResult) -> None:
            if verdict is RaftResult.OK:
                self._scan(group, scan, listed)
            else:
                listed(verdict, [], None)

        group.confirm_read(confirmed)
        self._consensus.schedule(group.id)

    def _scan(self, group: RaftGroup, scan: ScanRange, listed: Listed) -> None:
        request = ScanRecords(
            data_keyspace(group.id[0], group.state.generation),
            [group.id[1]],
            scan.start,
            scan.after,
            scan.end,
            max(1, min(scan.rows_max, limits.storage.PAGE_ROWS_MAX)),
            limits.storage.PAGE_BYTES_MAX,
            scan.keys_only,
        )
        self._ctx.runtime.send_request(
            STORE, request, 0, partial(self._page, group, group.state, scan, listed)
        )

    def _page(
        self, group: RaftGroup, before: GroupState, scan: ScanRange, listed: Listed, reply: object
    ) -> None:
        assert isinstance(reply, ScanRecordsResult)
        if group.failed:
            listed(RaftResult.UNKNOWN, [], None)
            return
        if group.state.generation != before.generation:
            self._scan(group, scan, listed)  # a snapshot has replaced the rows meanwhile
            return
        late = late_in(self._ctx.clock, reply.rows, before.time)
        if late:

            def passed(verdict: RaftResult) -> None:
                if verdict is RaftResult.OK:
                    self._scan(group, scan, listed)
                else:
                    listed(verdict, [], None)

            group.advance_time(make_timestamp(max(late.values())), passed)
            self._consensus.schedule(group.id)
            return
        now_ms = wall_ms_of(before.time)
        records = [row for row in reply.rows if isinstance(row, Record)]
        if len(records) < len(reply.rows):
            listed(RaftResult.CORRUPT, [], None)
            return
        listed(RaftResult.OK, [row for row in records if not is_expired(row, now_ms)], reply.next)


def late_in(clock: Clock, rows: Sequence[Row], time: int) -> dict[int, int]:
    """Return by place the deadlines that the clock has passed and the group time `time` has not."""
    if not clock.monitor.ever_in_sync:
        return {}
    clock_ms, group_ms = clock.wall_now_ms(), wall_ms_of(time)
    return {
        place: row.expiry_ms
        for place, row in enumerate(rows)
        if isinstance(row, Record) and is_expired(row, clock_ms) and not is_expired(row, group_ms)
    }
