"""Background removal of expired records and expired client sessions from Raft groups.

Expiry is decided only by *group time*, the greatest command timestamp that the Raft group has
applied. Group time never decreases. A record that has expired by the local replica's group time
therefore counts as absent for every later command, whether or not its row still exists. A client
session, which holds the results that deduplicate retries, has expired when all of its request IDs
are too old to be applied anyway. Each replica can thus remove both kinds of row at any time,
without a Raft log entry. A row that was overwritten after the scan is not removed.

Group time stands still while there are no writes or all disks are full. A leader that finds records
that have expired by its own clock therefore advances group time past their expiry.
"""

from functools import partial

import msgspec

from dynakv import limits
from dynakv.core.hlc import make_timestamp, wall_ms_of
from dynakv.core.record import Record, is_expired
from dynakv.core.statemachine import sessions
from dynakv.core.statemachine.schema import data_keyspace, session_keyspace
from dynakv.core.store.operations import PurgeRecords, ScanRecords, ScanRecordsResult
from dynakv.node.messages.effects import STORE
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.reads import find_overdue_expiries
from dynakv.node.state.context import Context


class ExpiryWorker:
    """Scans this node's Raft groups in rotation, and deletes expired records and client sessions.

    It reads one page of rows at a time, and pauses between pages to leave the disk to client
    requests.
    """

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Create an idle worker. `schedule_scan` starts it."""
        self._ctx = ctx
        self._host = host
        self._after_key: bytes | None = None
        # Each group's records are scanned first, and then its sessions.
        self._scanning_sessions = False
        self._current_group: GroupId | None = None
        self._running = False
        self._pass_complete = False  # All groups have been scanned, so a longer pause is due.
        self._has_backlog = False  # More than a quarter of the last page had expired.

    def schedule_scan(self) -> None:
        """Schedule a scan of the next page of rows for expired ones.

        Do nothing if a scan is already scheduled or running, or if the node has no Raft groups.
        """
        if not self._running and self._host.groups:
            self._running = True
            pause_ms = self._ctx.config.raft_expiry_interval_ms // (10 if self._has_backlog else 1)
            if self._pass_complete and not self._has_backlog:
                pause_ms *= limits.raft.EXPIRY_IDLE_PAUSES
                self._pass_complete = False
            self._ctx.runtime.call_at(self._ctx.runtime.now.mono_ms + pause_ms, self._scan_page)

    def _scan_page(self) -> None:
        self._running = False
        ctx, groups = self._ctx, self._host.groups
        if not groups:
            self.schedule_scan()
            return
        self._running = True
        if self._current_group not in groups:
            self._current_group, self._after_key, self._scanning_sessions = (
                self._next_group(self._current_group),
                None,
                False,
            )
        group = groups[self._current_group]
        keyspace_of = session_keyspace if self._scanning_sessions else data_keyspace
        keyspace = keyspace_of(group.id[0], group.state.generation)
        scan = ScanRecords(
            keyspace,
            [group.id[1]],
            b"",
            self._after_key,
            None,
            limits.storage.PAGE_ROWS_MAX,
            limits.storage.PAGE_BYTES_MAX
            if self._scanning_sessions
            else limits.storage.REPLACED_BYTES_MAX,
            keys_only=not self._scanning_sessions,
            for_purge=True,
        )
        ctx.runtime.send_request(
            STORE, scan, 0, partial(self._on_page, group, keyspace, group.state.generation)
        )

    def _next_group(self, last: GroupId | None) -> GroupId:
        """Return the group that follows `last` in sorted order, wrapping around at the end."""
        group_ids = sorted(self._host.groups)
        later = [group_id for group_id in group_ids if last is None or group_id > last]
        return (later or group_ids)[0]

    def _on_page(self, group: RaftGroup, keyspace: int, generation: int, response: object) -> None:
        assert isinstance(response, ScanRecordsResult)
        ctx = self._ctx
        # An outgoing snapshot still needs the rows that were live at its index, even if they have
        # expired since.
        time = min(
            [group.state.time, *(snapshot.time for snapshot in group.outgoing_snapshots.values())]
        )
        if group.state_hash is not None:  # So does a consistency check.
            time = min(time, group.state_hash.time)
        has_expired = _is_expired_session if self._scanning_sessions else _is_expired_record
        expired = [
            (key, row.checksum)
            for key, row in zip(response.keys, response.rows, strict=True)
            if has_expired(row, time)
        ]
        self._has_backlog = len(expired) > len(response.keys) // 4
        if expired and group.state.generation == generation and not group.failed:
            keys = [key for key, _ in expired]
            checksums = [checksum for _, checksum in expired]
            purge = PurgeRecords(keyspace, [group.id[1]] * len(keys), keys, checksums)
            for key in keys:
                ctx.store.cache.invalidate(keyspace, key)
            ctx.runtime.send_request(STORE, purge, 0, _ignore_result)
        if not self._scanning_sessions and group.is_leader:
            overdue = find_overdue_expiries(ctx.clock, response.rows, group.state.time)
            if overdue:
                group.advance_time(make_timestamp(max(overdue.values())), _ignore_result)
                self._host.schedule(group.id)
        self._after_key = response.next
        if response.next is None:
            self._scanning_sessions = not self._scanning_sessions
            if not self._scanning_sessions:
                last, self._current_group = self._current_group, None
                if self._host.groups:
                    self._current_group = self._next_group(last)
                self._pass_complete = (
                    last is None or self._current_group is None or self._current_group <= last
                )
        self._running = False
        self.schedule_scan()


def _is_expired_record(row: Record, time: int) -> bool:
    return is_expired(row, wall_ms_of(time))


def _is_expired_session(row: Record, time: int) -> bool:
    try:
        session = sessions.decode_session(row.value or b"")
    except msgspec.DecodeError:
        return False
    return sessions.is_session_expired(session, time)


def _ignore_result(_: object) -> None:
    """Ignore a result. If the operation failed, the next scan finds the expired rows again."""
