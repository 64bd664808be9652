"""Removes rows of Raft groups that mean nothing any more: expired records, outdated sessions.

Group time alone decides expiry, and it never goes back: a record that is expired by what is applied
here counts as absent for every command to come, whether its row is there or not. A session is
outdated when every id that it knows is too old to be run anyway. So each member may remove both
when it likes, without a word in the log; a row that was written meanwhile stays.

Where nobody writes, group time stands still, and so it does where all disks are full. So a leader
that comes upon records past their deadline by the clock lets group time pass it.
"""

from functools import partial

import msgspec

from dynakv import limits
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record, Row, is_expired
from dynakv.core.statemachine import sessions
from dynakv.core.statemachine.schema import data_keyspace, session_keyspace
from dynakv.core.store.operations import PurgeRecords, ScanRecords, ScanRecordsResult
from dynakv.node.messages.effects import STORE
from dynakv.node.multiraft.group import Group, Where
from dynakv.node.multiraft.host import Consensus
from dynakv.node.multiraft.reads import late_in
from dynakv.node.state.context import Context


class RaftSweep:
    """Looks through one group after the other, a page at a time; requests go first."""

    def __init__(self, ctx: Context, consensus: Consensus) -> None:
        """Begin to look when there are groups."""
        self._ctx = ctx
        self._consensus = consensus
        self._after: bytes | None = None
        self._sessions = False  # of the group whose turn it is; its records come first
        self._turn: Where | None = None
        self._running = False
        self._rests = False  # every group was looked through
        self._hurries = False  # much of the last page had expired

    def begin(self) -> None:
        """Go on, now that there are groups; may be called again."""
        if not self._running and self._consensus.groups:
            self._running = True
            pause_ms = self._ctx.config.raft_expiry_interval_ms // (10 if self._hurries else 1)
            if self._rests and not self._hurries:
                pause_ms *= limits.raft.EXPIRY_IDLE_PAUSES
                self._rests = False
            self._ctx.runtime.call_at(self._ctx.runtime.now.mono_ms + pause_ms, self._look)

    def _look(self) -> None:
        self._running = False
        ctx, groups = self._ctx, self._consensus.groups
        if not groups:
            self.begin()
            return
        self._running = True
        if self._turn not in groups:
            self._turn, self._after, self._sessions = self._next_behind(self._turn), None, False
        group = groups[self._turn]
        place = session_keyspace if self._sessions else data_keyspace
        keyspace = place(group.where[0], group.state.generation)
        scan = ScanRecords(
            keyspace,
            [group.where[1]],
            b"",
            self._after,
            None,
            limits.storage.PAGE_ROWS_MAX,
            limits.storage.PAGE_BYTES_MAX if self._sessions else limits.storage.REPLACED_BYTES_MAX,
            keys_only=not self._sessions,
            for_purge=True,
        )
        ctx.runtime.send_request(
            STORE, scan, 0, partial(self._page, group, keyspace, group.state.generation)
        )

    def _next_behind(self, last: Where | None) -> Where:
        """Return the group behind the one whose turn it was, round and round."""
        wheres = sorted(self._consensus.groups)
        behind = [where for where in wheres if last is None or where > last]
        return (behind or wheres)[0]

    def _page(self, group: Group, keyspace: int, generation: int, reply: object) -> None:
        assert isinstance(reply, ScanRecordsResult)
        ctx = self._ctx
        # A snapshot under way shows a moment at which rows lived that have expired since.
        time = min([group.state.time, *(offer.time for offer in group.offers.values())])
        gone = _outdated if self._sessions else _expired
        dead = [
            (key, row.checksum)
            for key, row in zip(reply.keys, reply.rows, strict=True)
            if isinstance(row, Record) and gone(row, time)
        ]
        self._hurries = len(dead) > len(reply.keys) // 4
        if dead and group.state.generation == generation and not group.broken:
            keys = [key for key, _ in dead]
            checksums = [checksum for _, checksum in dead]
            drop = PurgeRecords(keyspace, [group.where[1]] * len(keys), keys, checksums)
            for key in keys:
                ctx.store.cache.invalidate(keyspace, key)
            ctx.runtime.send_request(STORE, drop, 0, _ignored)
        if not self._sessions and group.leads:
            late = late_in(ctx.clock, reply.rows, group.state.time)
            if late:
                group.pass_time(make_timestamp(max(late.values())), _ignored)
                self._consensus.busy(group.where)
        self._after = reply.next
        if reply.next is None:
            self._sessions = not self._sessions
            if not self._sessions:
                last, self._turn = self._turn, None
                if self._consensus.groups:
                    self._turn = self._next_behind(last)
                self._rests = last is None or self._turn is None or self._turn <= last
        self._running = False
        self.begin()


def _expired(row: Row, time: int) -> bool:
    return isinstance(row, Record) and is_expired(row, wall_ms_of(time))


def _outdated(row: Row, time: int) -> bool:
    assert isinstance(row, Record)
    try:
        session = sessions.decode_session(row.value or b"")
    except msgspec.DecodeError:
        return False
    return sessions.is_session_expired(session, time)


def _ignored(_: object) -> None:
    """What stayed is looked at again in the next round."""
