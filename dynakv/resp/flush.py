"""FLUSHDB and FLUSHALL: delete whatever a list shows, page by page, and nothing that is newer.

A large keyspace takes longer than many a client waits. He gives up, others load new data, and the
flush is still under way. So what was written after it began stays, and a key is deleted as it was
listed: in a leaderless keyspace under a stamp that a later write is above, in a Raft keyspace on
the condition that its value is still the same.
"""

from functools import partial
from typing import Final

from dynakv import limits
from dynakv.core.hlc import reading, wall_ms_of
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Delete, IfStamp
from dynakv.core.topology.layout import Level
from dynakv.errors import Failure
from dynakv.errors import Kind as Failed
from dynakv.node.messages import List, Listed, Put
from dynakv.node.messages.raft import Execute
from dynakv.resp import asks, replies
from dynakv.resp.columns import Scope, Slot
from dynakv.resp.command import Command, Kind
from dynakv.resp.connection import Connection
from dynakv.resp.replies import OK, SYNTAX_ERROR, CommandError
from dynakv.resp.requests import Request


def flush(conn: Connection, scope: Scope, request: Request, slot: Slot) -> None:
    """FLUSHDB [ASYNC | SYNC]; FLUSHALL: the same for every keyspace with a number"""
    if len(request) > 2 or (len(request) == 2 and request[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError(SYNTAX_ERROR)
    scopes = [scope]
    if request[0].upper() == b"FLUSHALL":
        scopes = [_scope_at(conn, name, scope.level) for name in conn.door.databases.values()]
    _Flush(conn, slot, scopes).next()


def _scope_at(conn: Connection, keyspace: str, level: Level | None) -> Scope:
    """Return the scope of a keyspace, at that level where it knows any."""
    return conn.door.scope(keyspace, None if conn.door.modes.of(keyspace).raft else level)


class _Flush:
    """Empties one keyspace after the other."""

    def __init__(self, conn: Connection, slot: Slot, scopes: list[Scope]) -> None:
        self._conn = conn
        self._slot = slot
        self._scopes = scopes
        self._tries = 1  # to find room for the next page
        self._deleted = 0
        self._ahead = 0  # keys stamped ahead of all clocks: nobody can tell when they were written
        self._writer = conn.door.random.getrandbits(64)  # of the stamps
        self._apart_ms = 2 * conn.door.clock_bound_ms  # of two clocks that a majority trusts
        # What was acknowledged before now is below it, whosever clock stamped it.
        self._end = reading(conn.door.wall_ms() + self._apart_ms)

    def next(self) -> None:
        """Begin with the next keyspace, or answer."""
        if self._scopes:
            self._page(self._scopes.pop(0), None)
        elif self._ahead:
            left = f"those stamped ahead of the clocks stay ({self._ahead})"
            reason = f"{left}, as after a clock was set back; try again later"
            self._fail(Failure(Failed.UNAVAILABLE, reason))
        else:
            self._conn.fill(self._slot, OK)

    def _page(self, scope: Scope, after: bytes | None) -> None:
        # No later write is stamped below it, whosever clock stamps it.
        time = reading(self._conn.door.wall_ms() - self._apart_ms)

        def listed(page: Listed | Failure) -> None:
            if isinstance(page, Failure):
                self._fail(page)
                return
            end = reading(self._conn.door.wall_ms() + self._apart_ms)
            self._ahead += sum(record.value_time >= end for record in page.records)
            if old := [record for record in page.records if record.value_time < self._end]:
                self._delete(scope, old, time, page.next)
            else:
                self._behind(scope, page.next)

        message = List(scope.keyspace, after=after, limit=limits.PAGE_ROWS_MAX, keys_only=True)
        asks.page(self._conn.turn, message, listed, self._tries)
        self._tries = asks.TRIES

    def _delete(self, scope: Scope, old: list[Record], time: int, after: bytes | None) -> None:
        def deleted(result: list[object] | Failure) -> None:
            if isinstance(result, Failure):
                self._fail(result)
            else:
                self._deleted += len(old)
                self._behind(scope, after)

        raft = self._conn.door.modes.of(scope.keyspace).raft
        message = _if_same(scope, old) if raft else _stamped(scope, old, time, self._writer)
        nothing: list[object] = [None] * len(old)
        send = partial(asks.change, self._conn.turn, message, nothing, deleted, asks.TRIES)
        ahead_ms = 0
        if isinstance(message, Put) and message.times:
            ahead_ms = wall_ms_of(max(message.times)) - self._conn.door.wall_ms()
        if ahead_ms > 0:  # nodes whose clocks are slower refuse such stamps
            self._conn.turn.later(min(ahead_ms, self._apart_ms) / 1000, send)
        else:
            send()

    def _behind(self, scope: Scope, after: bytes | None) -> None:
        if after is None:
            self.next()
        else:
            self._page(scope, after)

    def _fail(self, failure: Failure) -> None:
        reason = f"stopped after {self._deleted} deleted keys: {failure.reason}"
        failure = Failure(failure.kind, reason)
        self._conn.fill(
            self._slot, replies.failure(asks.partly(failure) if self._deleted else failure)
        )


def _if_same(scope: Scope, records: list[Record]) -> Execute:
    """Return what deletes these values, and no others that took their place."""
    conditions = [IfStamp(record.value_time, record.value_writer) for record in records]
    pairs = zip(records, conditions, strict=True)
    return Execute(scope.keyspace, [(Delete(record.key, same),) for record, same in pairs])


def _stamped(scope: Scope, records: list[Record], time: int, writer: int) -> Put:
    """Return what deletes these records as of `time`, newer ones right behind their own stamps."""
    return Put(
        scope.keyspace,
        [record.key for record in records],
        [None] * len(records),
        times=[max(time, record.value_time + 1, record.expiry_time + 1) for record in records],
        writers=[writer] * len(records),
        level=scope.level,
    )


def _flushing(name: str, summary: str) -> Command:
    return Command(name, -1, "generic", summary, Kind.BARRIER, start=flush, writes=True)


COMMANDS: Final = (
    _flushing("FLUSHDB", "deletes every key that was there when it began; not atomic"),
    _flushing("FLUSHALL", "FLUSHDB of every keyspace with a number"),
)
