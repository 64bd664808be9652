"""Handoff of the rows of shard groups that this node no longer replicates to their replicas.

This is ownership handoff after a ring change, in leaderless keyspaces. A shard group is a token
range of one keyspace. For hinted handoff, see `node/hints/`.

A group's quorums never need a former replica (`core/topology/transition.py`). However, that replica
may hold the only copy of a write at consistency level one, or of a write that it accepted while the
other replicas were down. A row is therefore deleted here only after a current replica is known to
*cover* it. That replica either has the same or a newer version, or its *GC watermark* makes the row
obsolete. The watermark is the timestamp up to which all replicas were proven equal, so that
tombstones may have been purged.

Rows that the replica lacks are sent to it first, together with this node's GC watermark. The
watermark is sent as 0 if this node was recovering from data loss when it left the group.

A replica that is still joining is not used, because it has no GC watermark yet and would accept
rows that were deleted long ago. If the group has just shrunk to two replicas, both must cover each
row. Otherwise the row would be left with a single copy, which corruption could destroy.

A marker for each former group is persisted together with the cluster metadata that moves the group
away (`node/topology/sync.py`). Once no rows are left, the marker is deleted along with the group's
tombstone GC state, so a node that returns to the group starts empty. The handoff processes one page
of rows at a time, and pauses between pages so that client requests take priority.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.gc_watermark import replica_covers
from dynakv.core.record import Record
from dynakv.core.store import metadata
from dynakv.core.store.merkle import LEAVES
from dynakv.core.store.operations import (
    PutMetadata,
    ReadRecords,
    ReadRecordsResult,
    ScanRecordsResult,
    scan_for_purge,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.repair import KeyDigestsRequest, KeyDigestsResponse
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from dynakv.node.replica.gc_fence import gc_cutoff_max
from dynakv.node.replica.purge import purge_rows
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.tasks import Task, TaskKind

_GroupId = tuple[int, int]  # (keyspace ID, shard group number)
_ALL_LEAVES = list(range(LEAVES))


class Handoff:
    """Empties the shard groups (token ranges) that this node no longer replicates.

    One page of rows at a time, it makes sure that a current replica has the rows, and then deletes
    them here.
    """

    def __init__(self, ctx: Context) -> None:
        """Create the handoff. It does nothing until `start` is called."""
        self._ctx = ctx
        self._replicated = dict.fromkeys(ctx.topology.leaderless_groups())
        self._running = False
        # The last key that each group's current pass has scanned. A group has no entry until its
        # pass has found a row.
        self._after: dict[_GroupId, bytes] = {}
        self._failures = 0  # Counts failed pages, so that the next attempt goes to another replica.
        self._task: Task | None = None

    def start(self) -> None:
        """Resume the handoffs left unfinished at the last restart, and watch for ring changes."""
        ctx = self._ctx
        for keyspace, group, marker in metadata.group_entries(
            ctx.store.persisted.metadata, metadata.FORMER_GROUP
        ):
            # Raft groups are cleaned up by `node/multiraft/membership/removal.py`.
            if self._is_former_group(keyspace, group) and not ctx.topology.by_id[keyspace].raft:
                ctx.store.former_groups.add((keyspace, group), marker)
        ctx.topology.subscribe(self._on_layout_change)
        self._start_next_page()

    def _on_layout_change(self) -> None:
        """Queue a handoff for each shard group that new cluster metadata moves off this node."""
        ctx = self._ctx
        replicated, former_groups = (
            dict.fromkeys(ctx.topology.leaderless_groups()),
            ctx.store.former_groups.pending,
        )
        for group_id in [
            group_id for group_id in former_groups if not self._is_former_group(*group_id)
        ]:
            ctx.store.former_groups.remove(group_id)
        for group_id in self._replicated:
            if group_id not in replicated and group_id[0] in ctx.topology.by_id:
                ctx.store.former_groups.add(
                    group_id, ctx.store.former_groups.initial_marker(group_id)
                )
        self._replicated = replicated
        if not self._running:
            self._start_next_page()

    def _is_former_group(self, keyspace: int, group: int) -> bool:
        """Return True if the keyspace exists and this node is not a replica of the shard group.

        The handoff marker on disk is not enough to decide this. A data directory that was rolled
        back may have the marker although the node is a replica again.
        """
        placement = self._ctx.topology.by_id.get(keyspace)
        return placement is not None and not placement.is_leaderless_replica[group]

    def _start_next_page(self) -> None:
        """Start to hand off one page of rows. The shard groups that need a handoff take turns."""
        ctx, former_groups = self._ctx, self._ctx.store.former_groups.pending
        group_id = next(iter(former_groups), None)
        self._running = group_id is not None
        if group_id is None:
            if self._task is not None:
                ctx.tasks.end(self._task, ctx.runtime.now.mono_ms)
                self._task = None
            return
        if self._task is None:
            subject = "shard groups that this node no longer replicates"
            self._task = ctx.tasks.begin(TaskKind.HANDOFF, subject, 0, ctx.runtime.now.mono_ms)
        self._task.total = self._task.done + len(former_groups)
        ctx.store.former_groups.postpone(group_id)
        self._work_unit = ctx.runtime.throttle.begin(ctx.runtime.now.mono_ms)
        # Writes that were accepted under the previous layout may still be queued for the disk.
        after = self._after.get(group_id)
        self._ctx.store.pending_writes.after_pending(partial(self._scan_page, group_id, after))

    def schedule_next_page(self, *, failed: bool = False) -> None:
        """Schedule the handoff of the next page of rows, after a longer pause if `failed`."""
        self._failures += failed
        config, now_ms = self._ctx.config, self._ctx.runtime.now.mono_ms
        throttle_ms = self._ctx.runtime.throttle.pause_ms(self._work_unit, now_ms)
        pause_ms = (
            config.heartbeat_interval_ms if failed else max(config.repair_pause_ms, throttle_ms, 1)
        )
        self._ctx.runtime.call_at(now_ms + pause_ms, self._start_next_page)

    def _scan_page(self, group_id: _GroupId, after: bytes | None) -> None:
        """Scan the next page of a group's remaining rows, starting after the key `after`."""
        rows_max = min(self._ctx.config.repair_page_rows, limits.storage.PAGE_ROWS_MAX)
        scan = scan_for_purge(*group_id, after, rows_max)
        self._ctx.runtime.send_request(STORE, scan, 0, partial(self._on_page, group_id))

    def _on_page(self, group_id: _GroupId, page: object) -> None:
        assert isinstance(page, ScanRecordsResult)
        placement, former_groups = (
            self._ctx.topology.by_id.get(group_id[0]),
            self._ctx.store.former_groups.pending,
        )
        if placement is None or group_id not in former_groups:
            self._ctx.store.former_groups.remove(group_id)
            self._after.pop(group_id, None)
            self._start_next_page()
            return
        if not page.keys:
            # After recent deletions, the store can return an empty page that is not the last one.
            if page.next is not None:
                self._scan_page(group_id, page.next)
            elif self._after.pop(group_id, None) is None:
                self._finish_group(group_id)
            else:  # Start another pass, because some rows may not have been accepted.
                self._scan_page(group_id, None)
            return
        page_start, self._after[group_id] = self._after.get(group_id), page.keys[-1]
        replicas = placement.replicas[group_id[1]]
        up = [
            r
            for r in replicas
            if self._ctx.peers.is_up(r) and not placement.is_joining(group_id[1], r)
        ]
        needs_both = placement.has_shrunk_to_two(group_id[1])
        if len(up) < 1 + needs_both:
            self.schedule_next_page(failed=True)
            return
        first = (self._ctx.metrics.groups_handed_off + self._failures) % len(up)
        peers = up if needs_both else [up[first]]
        _PageHandoff(self, self._ctx, placement, group_id[1], peers, page).start(page_start)

    def _finish_group(self, group_id: _GroupId) -> None:
        """Delete the metadata of a shard group whose rows have all been handed off.

        Only after that may the group be assigned to this node again.
        """
        ctx = self._ctx
        ctx.store.gc_watermarks.remove_group(*group_id)
        names = [
            metadata.group_key(kind, *group_id)
            for kind in (metadata.FORMER_GROUP, metadata.GC_STATE)
        ]

        def on_metadata_deleted(_: object) -> None:
            ctx.store.former_groups.remove(group_id)
            ctx.metrics.groups_handed_off += 1
            if self._task is not None:
                self._task.done += 1
            self._start_next_page()

        ctx.runtime.send_request(STORE, PutMetadata(dict.fromkeys(names)), 0, on_metadata_deleted)


class _PageHandoff:
    """Ensures that each of the given replicas has one page of rows, then deletes the rows here."""

    def __init__(
        self,
        handoff: Handoff,
        ctx: Context,
        placement: Placement,
        group: int,
        peers: list[NodeId],
        page: ScanRecordsResult,
    ) -> None:
        self._handoff = handoff
        self._ctx = ctx
        self._placement = placement
        self._group = group
        self._peers = peers
        self._key_count = len(page.keys)
        self._last_key = page.keys[-1]
        self._local_records = {r.key: r for r in page.rows}
        # The keys that were not handed off and must be kept.
        self._keys_to_keep: dict[bytes, None] = {}

    def start(self, after: bytes | None) -> None:
        """Ask the next replica for its versions of the page's keys, to find the rows that it lacks.

        The page starts after the key `after`, or at the first key if that is None.
        """
        self._after = after
        self._peer, *self._peers = self._peers
        self._peer_records: dict[bytes, Record] = {}
        self._peer_watermark = 0
        self._request_digests(after)

    def _request_digests(self, after: bytes | None) -> None:
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        # The replica has about the same rows. Keys that it lists beyond this page would be listed
        # again for the next one, so request only slightly more than the page has.
        rows_max = min(self._ctx.config.repair_page_rows, self._key_count * 5 // 4 + 1)
        request = KeyDigestsRequest(keyspace, epoch, self._group, _ALL_LEAVES, after, rows_max)
        self._send(request, self._on_digests)

    def _send(self, message: object, callback: Callable[[object], None]) -> None:
        ctx = self._ctx
        deadline_ms = ctx.runtime.deadline(ctx.config.repair_timeout_ms)
        ctx.runtime.send_request(self._peer, message, deadline_ms, callback, timed=False)

    def _on_digests(self, response: object) -> None:
        if isinstance(response, PeerFailure):
            self._handoff.schedule_next_page(failed=True)
            return
        assert isinstance(response, KeyDigestsResponse)
        self._peer_watermark = response.watermark
        self._peer_records.update((record.key, record) for record in response.records)
        if response.next is not None and response.next < self._last_key:
            self._request_digests(response.next)
            return
        lacking = [
            key
            for key, record in self._local_records.items()
            if not replica_covers(self._peer_records.get(key), self._peer_watermark, record)
        ]
        if lacking:
            keyspace, groups = self._placement.keyspace_id, [self._group] * len(lacking)
            read = ReadRecords(keyspace, groups, lacking)
            self._ctx.runtime.send_request(
                STORE, read, 0, partial(self._send_missing_rows, lacking)
            )
        else:
            self._finish_replica()

    def _send_missing_rows(self, lacking: list[bytes], response: object) -> None:
        assert isinstance(response, ReadRecordsResult)
        for key in lacking[len(response.rows) :]:
            # The row did not fit in the response, and is retried later.
            self._keys_to_keep[key] = None
        records = [row for row in response.rows if row is not None]
        if not records:
            self._finish_replica()
            return
        keyspace, epoch = self._placement.keyspace_id, self._placement.epoch
        was_recovering = (
            self._ctx.store.former_groups.pending.get((keyspace, self._group))
            == metadata.WAS_RECOVERING
        )
        watermark = (
            0 if was_recovering else self._ctx.store.gc_watermarks.watermark(keyspace, self._group)
        )
        request = ReplicaWriteRequest(
            keyspace,
            epoch,
            records,
            watermarks=[watermark] * len(records),
            from_former_replica=True,
        )
        self._send(request, partial(self._on_write_response, records))

    def _on_write_response(self, records: list[Record], response: object) -> None:
        """Mark the rows that the replica did not accept, so that they are not deleted here.

        A row that it rejected as too old for tombstone GC (`GC_FENCED`) is obsolete, and is
        deleted. If the row is too recent for any GC, the fence is wrong and the row stays.
        """
        if isinstance(response, PeerFailure):
            self._handoff.schedule_next_page(failed=True)
            return
        assert isinstance(response, ReplicaWriteResponse)
        outcomes = response.statuses or [KeyStatus.OK] * len(records)
        cutoff_max = gc_cutoff_max(self._ctx)
        for record, outcome in zip(records, outcomes, strict=True):
            is_old = 0 < record.value_time <= cutoff_max or 0 < record.expiry_time <= cutoff_max
            if outcome is not KeyStatus.OK and not (outcome is KeyStatus.GC_FENCED and is_old):
                self._keys_to_keep[record.key] = None
        self._finish_replica()

    def _finish_replica(self) -> None:
        """Continue with the next replica, or after the last one, delete the handed-off rows."""
        if self._peers:
            self.start(self._after)
            return
        if (self._placement.keyspace_id, self._group) not in self._ctx.store.former_groups.pending:
            self._handoff.schedule_next_page()  # The group has moved back to this node.
            return
        handed_off = [
            record for key, record in self._local_records.items() if key not in self._keys_to_keep
        ]
        if not handed_off and self._keys_to_keep:
            self._handoff.schedule_next_page(failed=True)
            return
        purge_rows(
            self._ctx.store,
            self._ctx.metrics,
            self._placement.keyspace_id,
            self._group,
            handed_off,
            # A row that has changed is handled when the shard group is scanned again.
            lambda _: self._handoff.schedule_next_page(),
        )
