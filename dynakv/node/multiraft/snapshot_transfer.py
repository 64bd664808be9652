"""Transfer of Raft snapshots: the leader sends them in chunks, and the follower installs them.

1. Raft on the leader sends a SNAPSHOT message, which holds only metadata
   (`node/multiraft/snapshot.py`).
2. `SnapshotReceiver` on the follower holds that message back from Raft, and requests the rows chunk
   by chunk from the leader's `SnapshotSender`.
3. The follower writes the chunks into the next *generation* of the group's rows, which is a
   separate system keyspace beside its current rows (`core/statemachine/schema.py`).
4. When all chunks are on disk, the receiver passes the message to Raft. The resulting `Ready`
   switches the group to the new generation in one transaction.
5. `GenerationCleanup` deletes the old generation.

A failure before step 4 leaves the member unchanged, with everything that it has acknowledged. The
chunks of an abandoned snapshot are deleted immediately, and those that a crash left behind are
deleted when the group is loaded.
"""

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from dynakv import limits
from dynakv.core.raft.messages import MemberId, Message, Snapshot
from dynakv.core.record import is_intact
from dynakv.core.statemachine.schema import data_keyspace, session_keyspace, session_to_row
from dynakv.core.store.operations import (
    MergeRecords,
    PurgeRecords,
    PurgeRecordsResult,
    RemoveRows,
    ScanRecords,
    ScanRecordsResult,
    scan_for_purge,
)
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import Respond
from dynakv.node.messages.raft import SnapshotChunkRequest, SnapshotChunkResponse
from dynakv.node.multiraft.full_disks import is_disk_full_for
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.snapshot import OutgoingSnapshot
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.runtime import Runtime

_Target = tuple[int, int]  # (system keyspace ID, group)


class GenerationCleanup:
    """Deletes a Raft group's rows from internal keyspaces, page by page.

    For example, it deletes the old copy (generation) of the rows after a snapshot has replaced it.
    A request for rows that are already being deleted waits for the running deletion.
    """

    def __init__(self, ctx: Context) -> None:
        """Start with no deletion in progress."""
        self._ctx = ctx
        self._waiting: dict[_Target, list[Callable[[], None]]] = {}

    def clear(self, keyspaces: list[int], group: int, callback: Callable[[], None]) -> None:
        """Delete a group's rows from these keyspaces, in order, and then call `callback`."""
        if not keyspaces:
            callback()
            return
        clear_rest = partial(self.clear, keyspaces[1:], group, callback)
        target = (keyspaces[0], group)
        waiting = self._waiting.get(target)
        if waiting is not None:
            waiting.append(clear_rest)
            return
        self._waiting[target] = [clear_rest]
        self._scan_page(target, None)

    def _scan_page(self, target: _Target, after: bytes | None) -> None:
        self._ctx.runtime.send_request(
            STORE, scan_for_purge(*target, after), 0, partial(self._on_page, target)
        )

    def _on_page(self, target: _Target, response: object) -> None:
        assert isinstance(response, ScanRecordsResult)
        ctx, (keyspace, group) = self._ctx, target
        if response.keys:
            groups = [group] * len(response.keys)
            checksums = [row.checksum for row in response.rows]

            def on_purged(result: object) -> None:
                assert isinstance(result, PurgeRecordsResult)
                self._continue(target, response.next)

            ctx.runtime.send_request(
                STORE, PurgeRecords(keyspace, groups, response.keys, checksums), 0, on_purged
            )
        else:
            self._continue(target, response.next)

    def _continue(self, target: _Target, next_key: bytes | None) -> None:
        if next_key is not None:
            self._scan_page(target, next_key)
            return
        for callback in self._waiting.pop(target):
            callback()


def _do_nothing() -> None:
    """Do nothing. This is the callback for a cleanup that no caller waits for."""


class _IncomingSnapshot(Struct):
    """The progress of one snapshot that this node is fetching."""

    group: RaftGroup
    sender: str
    message: Message
    snapshot: Snapshot
    next_chunk: int = 0  # The number of the next chunk to fetch.
    fetching: bool = False
    writes_in_flight: int = 0  # The number of chunks that are being written.
    has_last_chunk: bool = False  # The last chunk has arrived.
    failures: int = 0
    finished: bool = False


class SnapshotReceiver:
    """Fetches Raft snapshots from leaders and installs them, at most one per group at a time."""

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Create the receiver. It does nothing until `start` is called."""
        self._ctx = ctx
        self._host = host
        self._cleanup = GenerationCleanup(ctx)
        self._incoming: dict[GroupId, _IncomingSnapshot] = {}

    def start(self) -> None:
        """Register with the Raft host, which reports snapshot announcements and loaded groups."""
        self._host.on_snapshot = self._on_snapshot_message
        self._host.on_snapshot_installed = self._on_installed
        self._host.on_loaded = self._delete_unused_generation

    def _on_snapshot_message(self, sender: str, group: RaftGroup, message: Message) -> None:
        """Start to fetch an announced snapshot, unless it is obsolete or already being fetched."""
        snapshot = message.snapshot
        assert snapshot is not None
        member = group.raft.member
        obsolete = snapshot.index <= member.log.committed or message.term < member.term
        if obsolete:
            group.raft.step(message)  # Raft rejects it and responds to the sender.
            return
        if member.log.snapshot is not None:
            return  # Another snapshot is being installed, and its rows occupy the next generation.
        existing = self._incoming.get(group.id)
        if existing is not None:
            # A newer leader's snapshot wins even if its index is lower, because the previous leader
            # sends no more chunks.
            if (message.term, snapshot.index) <= (existing.message.term, existing.snapshot.index):
                return
            existing.finished = True
        incoming = _IncomingSnapshot(group, sender, message, snapshot)
        self._incoming[group.id] = incoming
        self._delete_chunks(incoming, partial(self._fetch_chunk, incoming))

    def _delete_chunks(self, incoming: _IncomingSnapshot, callback: Callable[[], None]) -> None:
        """Delete all snapshot chunks that a group has received but not installed, then call back.

        Some chunks may still be queued for the disk. The disk executes writes in order, so an empty
        removal serves as a barrier, and the scan that follows it sees all chunks.
        """

        def on_barrier(_: object) -> None:
            if not self._is_group_unloaded(incoming):
                self._delete_unused_generation(incoming.group, callback)

        self._ctx.runtime.send_request(STORE, RemoveRows(0, [], []), 0, on_barrier)

    def _delete_unused_generation(
        self, group: RaftGroup, callback: Callable[[], None] = _do_nothing
    ) -> None:
        """Delete a Raft group's inactive copy of its rows.

        That copy holds either a partly received snapshot, or the rows that the last snapshot
        replaced.
        """
        self._cleanup.clear(self._next_generation_keyspaces(group), group.id[1], callback)

    def _next_generation_keyspaces(self, group: RaftGroup) -> list[int]:
        keyspace, generation = group.id[0], group.state.generation + 1
        return [data_keyspace(keyspace, generation), session_keyspace(keyspace, generation)]

    def _fetch_chunk(self, incoming: _IncomingSnapshot) -> None:
        if incoming.finished or self._is_group_unloaded(incoming):
            return
        if is_disk_full_for(self._ctx.topology, self._ctx.store, incoming.group.id[0]):
            self._abort(incoming)  # The leader will send another snapshot later.
            return
        incoming.fetching = True
        ctx, (keyspace, group) = self._ctx, incoming.group.id
        request = SnapshotChunkRequest(
            keyspace, group, incoming.snapshot.index, incoming.next_chunk
        )
        until_ms = ctx.runtime.now.mono_ms + ctx.config.repair_timeout_ms
        ctx.runtime.send_request(
            incoming.sender, request, until_ms, partial(self._on_chunk, incoming)
        )

    def _is_group_unloaded(self, incoming: _IncomingSnapshot) -> bool:
        return self._host.groups.get(incoming.group.id) is not incoming.group

    def _on_chunk(self, incoming: _IncomingSnapshot, response: object) -> None:
        if incoming.finished or self._is_group_unloaded(incoming):
            return
        if not isinstance(response, SnapshotChunkResponse) or not all(
            map(is_intact, response.records)
        ):
            incoming.failures += 1
            if incoming.failures > limits.raft.SNAPSHOT_FETCH_ATTEMPTS_MAX:
                self._abort(incoming)
            else:
                retry_at_ms = (
                    self._ctx.runtime.now.mono_ms + limits.raft.RETRY_MS * incoming.failures
                )
                self._ctx.runtime.call_at(retry_at_ms, partial(self._fetch_chunk, incoming))
        elif response.gone:
            self._abort(incoming)
        else:
            incoming.next_chunk += 1
            incoming.failures = 0
            incoming.fetching = False
            incoming.has_last_chunk = response.last
            self._write_chunk(incoming, response)
            self._fetch_or_install(incoming)

    def _write_chunk(self, incoming: _IncomingSnapshot, chunk: SnapshotChunkResponse) -> None:
        """Write a snapshot chunk into the Raft group's inactive copy of its rows."""
        group = incoming.group.id[1]
        data, sessions = self._next_generation_keyspaces(incoming.group)
        rows = [session_to_row(client, session) for client, session in chunk.sessions]
        callback = partial(self._on_chunk_written, incoming)
        writes = [
            MergeRecords(keyspace, [group] * len(records), records)
            for keyspace, records in ((data, chunk.records), (sessions, rows))
            if records
        ]
        for write in writes[:-1]:
            self._ctx.runtime.send_request(STORE, write, 0, _ignore_result)
        if writes:
            incoming.writes_in_flight += 1
            self._ctx.runtime.send_request(STORE, writes[-1], 0, callback)

    def _on_chunk_written(self, incoming: _IncomingSnapshot, response: object) -> None:
        del response
        incoming.writes_in_flight -= 1
        self._fetch_or_install(incoming)

    def _fetch_or_install(self, incoming: _IncomingSnapshot) -> None:
        """Fetch the next chunk while earlier ones are written, or install the finished snapshot."""
        if incoming.finished or self._is_group_unloaded(incoming):
            return
        if not incoming.has_last_chunk:
            if (
                not incoming.fetching
                and incoming.writes_in_flight < limits.raft.SNAPSHOT_CHUNK_WRITES_MAX
            ):
                self._fetch_chunk(incoming)
            return
        if incoming.writes_in_flight:
            return
        group = incoming.group
        group.staged_snapshot = incoming.snapshot
        group.raft.step(incoming.message)
        self._host.schedule(group.id)
        if group.raft.member.log.snapshot is incoming.snapshot:
            self._finish(incoming)
        else:  # The log has caught up by other means, or the leader has changed.
            self._abort(incoming)

    def _abort(self, incoming: _IncomingSnapshot) -> None:
        """Abort a snapshot transfer and delete its chunks, which may have filled the disk."""
        self._finish(incoming)
        self._delete_chunks(incoming, _do_nothing)

    def _finish(self, incoming: _IncomingSnapshot) -> None:
        incoming.finished = True
        if self._incoming.get(incoming.group.id) is incoming:
            del self._incoming[incoming.group.id]

    def _on_installed(self, group: RaftGroup) -> None:
        """After installing a Raft snapshot, delete the replaced rows, and end other transfers.

        A group's rows alternate between two keyspaces with each snapshot. Any cached rows of the
        keyspace that is now in use date from two snapshots ago, so they are dropped.
        """
        self._ctx.store.cache.drop(data_keyspace(group.id[0], group.state.generation))
        group.bypass_cache = False
        existing = self._incoming.get(group.id)
        if existing is not None:
            self._finish(existing)
        self._delete_unused_generation(group)
        self._ctx.runtime.log_event(
            "raft_snapshot_received", group=group.id[1], index=group.state.applied
        )


def _ignore_result(_: object) -> None:
    """Ignore a write's result. Disk writes finish in order, so the caller waits for a later one."""


SNAPSHOT_GONE = SnapshotChunkResponse(True, [], [], last=False)


class SnapshotSender:
    """The leader's side: serves the chunks of outgoing snapshots (`SnapshotChunkRequest`).

    The group is paused (`RaftGroup.paused`) while a chunk is read, so that the chunk matches the
    applied state exactly. Each pause lasts for one disk read of bounded size. The next chunk is
    read while the previous one is in flight.
    """

    def __init__(self, runtime: Runtime, config: NodeConfig, host: RaftHost) -> None:
        """Serve snapshots of the Raft groups that `host` runs."""
        self._runtime = runtime
        self._config = config
        self._host = host

    def serve_chunk(self, sender: str, message: SnapshotChunkRequest, respond: Respond) -> None:
        """Send a follower the requested snapshot chunk, or tell it that the snapshot is gone.

        Only the next chunk and the most recently sent one are available.
        """
        group = self._host.groups.get((message.keyspace, message.group))
        member = None if group is None else _find_recipient(group, sender, message.index)
        outgoing = None if group is None or member is None else group.outgoing_snapshots.get(member)
        if group is None or member is None or outgoing is None or outgoing.index != message.index:
            respond(SNAPSHOT_GONE)
            return
        outgoing.last_used_ms = self._runtime.now.mono_ms
        if message.chunk != outgoing.chunks_sent:
            # Only the last chunk can be repeated, because the rows of earlier ones may have
            # changed.
            repeated = outgoing.last_chunk if message.chunk == outgoing.chunks_sent - 1 else None
            respond(repeated or SNAPSHOT_GONE)
        elif outgoing.prefetched is not None:
            self._send_chunk(group, member, outgoing, outgoing.prefetched, [respond])
        else:
            outgoing.waiting.append(respond)
            self._schedule_read(group, member, outgoing)

    def _send_chunk(
        self,
        group: RaftGroup,
        member: MemberId,
        outgoing: OutgoingSnapshot,
        chunk: SnapshotChunkResponse,
        responders: list[Respond],
    ) -> None:
        """Send a chunk, and start to read the next one."""
        outgoing.mark_sent(chunk)
        # After the last chunk, the follower's Raft response ends the transfer, once it has
        # installed the snapshot.
        if not chunk.last:
            self._schedule_read(group, member, outgoing)
        for respond in responders:
            respond(chunk)

    def _schedule_read(
        self, group: RaftGroup, member: MemberId, outgoing: OutgoingSnapshot
    ) -> None:
        if not outgoing.reading:
            outgoing.reading = True
            group.pause_between_writes(partial(self._read_chunk, group, member, outgoing))
            self._host.schedule(group.id)

    def _read_chunk(self, group: RaftGroup, member: MemberId, outgoing: OutgoingSnapshot) -> None:
        """Scan the rows for the next chunk. The group stays paused until the scan returns."""
        # The snapshot was aborted in the meantime.
        if group.outgoing_snapshots.get(member) is not outgoing:
            group.paused = False
            self._host.schedule(group.id)
            _fail_waiting_requests(outgoing)
            return
        keyspace, number = group.id
        keyspace_of = (
            session_keyspace if outgoing.current_scan is outgoing.sessions else data_keyspace
        )
        scan = ScanRecords(
            keyspace_of(keyspace, outgoing.generation),
            [number],
            b"",
            outgoing.current_scan.read_to,
            None,
            min(outgoing.current_scan.rows_max, self._config.raft_page_rows),
            outgoing.current_scan.free_chunk_bytes,
        )
        self._runtime.send_request(
            STORE, scan, 0, partial(self._on_chunk_read, group, member, outgoing)
        )

    def _on_chunk_read(
        self, group: RaftGroup, member: MemberId, outgoing: OutgoingSnapshot, result: object
    ) -> None:
        assert isinstance(result, ScanRecordsResult)
        group.paused = False
        self._host.schedule(group.id)
        outgoing.reading = False
        chunk = outgoing.build_chunk(result)
        if outgoing.waiting:
            waiting, outgoing.waiting = outgoing.waiting, []
            self._send_chunk(group, member, outgoing, chunk, waiting)
        else:
            outgoing.prefetched = chunk


def _fail_waiting_requests(outgoing: OutgoingSnapshot) -> None:
    """Respond to all waiting requests that the snapshot is no longer available."""
    waiting, outgoing.waiting = outgoing.waiting, []
    for respond in waiting:
        respond(SNAPSHOT_GONE)


def _find_recipient(group: RaftGroup, node: str, index: int) -> MemberId | None:
    """Return the member on a node that the snapshot at `index` is for, or None.

    An earlier member on the same node may still have a snapshot of its own.
    """
    candidates = [m for m, outgoing in group.outgoing_snapshots.items() if outgoing.index == index]
    return next((m for m in reversed(candidates) if group.nodes.get(m) == node), None)
