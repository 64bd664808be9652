"""Hinted handoff: stores the writes that a replica missed on disk until it has received them.

This follows DeCandia et al., "Dynamo" (2007), section 4.6, but without sloppy quorums. A hint never
counts towards a quorum. It is written after the write's outcome has been decided, and only if some
replica stored the record, so a refused write never appears later.

The coordinator of the write stores the hint, and delivers it when the *target* replica is up again
(`node/hints/delivery.py`). Hints are limited in bytes per target and in age, and none are written
while the disk is almost full. When a limit rejects a hint, its shard group is added to the repair
queue (`node/state/tasks.py`). A hint that has reached the disk is therefore always either delivered
or replaced by anti-entropy.

A hint that is still buffered in memory is lost if the process exits. Anti-entropy covers that case
too, because a node that restarts is compared with all its peers.
"""

from functools import partial

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store.metadata import DROPPED_HINTS, group_entries
from dynakv.core.store.operations import (
    CountRecords,
    CountRecordsResult,
    MergeRecords,
    MergeRecordsResult,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.hints.cleanup import HintCleanup
from dynakv.node.hints.delivery import HintDelivery
from dynakv.node.hints.store import HintBacklog, HintStats, HintTarget, hint_bytes, newest_stamp_ms
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.replica import KeyStatus
from dynakv.node.replica.apply import split_merge
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

_BacklogKey = tuple[NodeId, int]  # The target and the keyspace ID.


class HintService:
    """Stores this node's hints and starts their delivery."""

    def __init__(self, ctx: Context) -> None:
        """Create the service, and start counting the hints that are already on disk."""
        self._ctx = ctx
        self._delivery = HintDelivery(ctx)
        self._cleanup = HintCleanup(ctx.runtime, ctx.config)
        self._targets = {peer: HintTarget(peer) for peer in ctx.peers.ids}
        self._backlogs: dict[_BacklogKey, HintBacklog] = {}
        self._uncounted: dict[_BacklogKey, None] = {}
        self._write_queue: dict[_BacklogKey, None] = {}  # Backlogs with buffered hints.
        self._buffered_bytes = 0
        self._counting = True
        self._writing = False
        for peer in ctx.peers.ids:
            for placement in ctx.topology.by_id.values():
                self._backlog_for(placement, peer)
        ctx.topology.subscribe(self._remove_former_members)
        for system_keyspace, groups_count, _ in group_entries(
            ctx.store.persisted.metadata, DROPPED_HINTS
        ):
            self._cleanup.resume(system_keyspace, groups_count)
        self._count_next_backlog()

    def pending(self) -> list[HintStats]:
        """Return statistics for each peer that has hints on disk, sorted by node ID."""
        targets = [target for _, target in sorted(self._targets.items())]
        return [HintStats(str(t.peer), t.rows, t.bytes, self._age_ms(t)) for t in targets if t.rows]

    def _age_ms(self, target: HintTarget) -> int | None:
        oldest_ms = target.oldest_ms()
        return None if oldest_ms is None else max(0, self._ctx.clock.wall_now_ms() - oldest_ms)

    def record_missed_write(
        self, placement: Placement, peer: NodeId, records: list[Record], status: KeyStatus | None
    ) -> None:
        """Store hints for records that other replicas stored but `peer` may have missed.

        `status` is the status that the peer returned for the records, or None if it did not return
        one. Anti-entropy is queued instead if `peer` is this node, or if the peer rejected the
        records as too old. Nothing is done if the peer no longer replicates them.
        """
        groups = placement.groups_of([record.key for record in records])
        if status is KeyStatus.NOT_REPLICA or placement.keyspace_id not in self._ctx.topology.by_id:
            return  # The peer no longer replicates the group, or the keyspace was dropped.
        if peer != self._ctx.node_id and peer not in self._ctx.peers.ids:
            return  # The peer has left the cluster.
        if peer == self._ctx.node_id:
            self._repair_local_replica(placement, groups)
        elif status is KeyStatus.GC_FENCED:  # The peer would reject a hint for the same reason.
            self._queue_anti_entropy(placement.keyspace_id, groups, peer)
        else:
            self._add_hints(self._backlog_for(placement, peer), groups, records)

    def remove_keyspace(self, keyspace_id: int) -> None:
        """Remove all hints of a dropped keyspace. The removal continues after a restart."""
        self._ctx.tasks.repair_queue.remove_keyspace(keyspace_id)
        self._remove_backlogs([key for key in self._backlogs if key[1] == keyspace_id])

    def _remove_former_members(self) -> None:
        """Remove the hints for nodes that are no longer members."""
        known = dict.fromkeys(self._ctx.peers.ids)
        self._remove_backlogs([key for key in self._backlogs if key[0] not in known])
        self._targets = {peer: t for peer, t in self._targets.items() if peer in known}

    def _remove_backlogs(self, keys: list[_BacklogKey]) -> None:
        for key in keys:
            backlog = self._backlogs.pop(key)
            backlog.reset()
            backlog.removed = True
            self._discard_buffer(key, backlog)
            self._uncounted.pop(key, None)
            del backlog.target.backlogs[backlog.keyspace_id]
            self._cleanup.clear(backlog.system_keyspace, backlog.groups_count)

    # --- storing hints -----------------------------------------------------------------------

    def _repair_local_replica(self, placement: Placement, groups: list[int]) -> None:
        """Queue anti-entropy with the peers, because the local disk did not accept a write."""
        for group in groups:
            for peer in placement.replicas[group]:
                if peer != self._ctx.node_id:
                    self._ctx.tasks.repair_queue.add(placement.keyspace_id, group, peer)

    def _add_hints(self, backlog: HintBacklog, groups: list[int], records: list[Record]) -> None:
        ctx, target = self._ctx, backlog.target
        if self._cleanup.is_clearing(backlog.system_keyspace):
            self._queue_anti_entropy(backlog.keyspace_id, groups, target.peer)
            return
        oldest_ms = ctx.clock.wall_now_ms() - ctx.config.hint_age_ms
        free_bytes = min(
            ctx.config.hint_bytes_max - target.bytes - target.buffered_bytes(),
            limits.repair.HINT_WAITING_BYTES_MAX - self._buffered_bytes,
        )
        if ctx.store.is_low_on_space:
            free_bytes = 0
        rejected_groups: list[int] = []
        for group, record in zip(groups, records, strict=True):
            size = hint_bytes(record)
            if newest_stamp_ms(record) < oldest_ms:
                ctx.metrics.hints_dropped_for_age += 1
                self._queue_anti_entropy(backlog.keyspace_id, [group], target.peer)
            elif size > free_bytes:
                rejected_groups.append(group)
            else:
                free_bytes -= size
                self._buffer(backlog, group, record)
        if rejected_groups:
            self._shed(backlog, rejected_groups)
        self._write_next_page()

    def _buffer(self, backlog: HintBacklog, group: int, record: Record) -> None:
        """Buffer a hint in memory until it can be written to disk."""
        size = hint_bytes(record)
        backlog.buffered.append((group, record))
        backlog.buffered_bytes += size
        self._buffered_bytes += size
        self._write_queue[backlog.target.peer, backlog.keyspace_id] = None

    def _shed(self, backlog: HintBacklog, groups: list[int]) -> None:
        """Drop hints for which there is no space, and queue anti-entropy for their shard groups.

        A warning is logged once per peer, until all hints for that peer have been delivered.
        """
        target = backlog.target
        self._ctx.metrics.hints_dropped_for_space += len(groups)
        self._queue_anti_entropy(backlog.keyspace_id, groups, target.peer)
        if not target.shedding:
            target.shedding = True
            self._ctx.runtime.log_event("hint_store_full", peer=target.peer, bytes=target.bytes)

    def _queue_anti_entropy(self, keyspace_id: int, groups: list[int], peer: NodeId) -> None:
        for group in groups:
            self._ctx.tasks.repair_queue.add(keyspace_id, group, peer)

    def _write_next_page(self) -> None:
        """Write one page of hints from memory to disk, all for the same keyspace and peer.

        Only one such write is in flight at a time, which leaves the disk to foreground writes. If
        the disk is almost full, the hints are dropped instead.
        """
        if self._writing:
            return
        key = next((key for key in self._write_queue if self._backlogs[key].counted), None)
        if key is None:
            return
        backlog = self._backlogs[key]
        if self._ctx.store.is_low_on_space:
            self._shed(backlog, self._discard_buffer(key, backlog))
            self._write_next_page()
            return
        del self._write_queue[key]
        groups, records = self._take_page(backlog)
        if backlog.buffered:
            self._write_queue[key] = None
        self._writing = True
        message = MergeRecords(backlog.system_keyspace, groups, records)
        self._ctx.runtime.send_request(
            STORE, message, 0, partial(self._on_written, backlog, message)
        )

    def _take_page(self, backlog: HintBacklog) -> tuple[list[int], list[Record]]:
        groups: list[int] = []
        records: list[Record] = []
        size = 0
        while (
            backlog.buffered
            and len(records) < limits.storage.PAGE_ROWS_MAX
            and size < limits.storage.PAGE_BYTES_MAX
        ):
            group, record = backlog.buffered.popleft()
            groups.append(group)
            records.append(record)
            size += hint_bytes(record)
        backlog.buffered_bytes -= size
        self._buffered_bytes -= size
        return groups, records

    def _on_written(self, backlog: HintBacklog, message: MergeRecords, result: object) -> None:
        assert isinstance(result, MergeRecordsResult)
        self._writing = False
        done, rest = split_merge(message, len(result.after))
        if rest is not None and not backlog.removed:
            for group, record in zip(rest.groups, rest.records, strict=True):
                self._buffer(backlog, group, record)
        backlog.add_usage(0, -result.omitted_bytes)
        for group, before, after in zip(done.groups, result.before, result.after, strict=True):
            assert after is not None  # Hints are merged without a GC fence.
            backlog.record_write(group, before, after)
            self._ctx.metrics.hints_stored += 1
        if not backlog.removed:
            self._delivery.wake(backlog.target)
        self._write_next_page()

    def _discard_buffer(self, key: _BacklogKey, backlog: HintBacklog) -> list[int]:
        """Discard a peer's unwritten hints for one keyspace, and return their shard groups."""
        self._write_queue.pop(key, None)
        groups = [group for group, _ in backlog.buffered]
        backlog.buffered.clear()
        self._buffered_bytes -= backlog.buffered_bytes
        backlog.buffered_bytes = 0
        return groups

    # --- counting the hints of earlier runs --------------------------------------------------

    def _backlog_for(self, placement: Placement, peer: NodeId) -> HintBacklog:
        key = (peer, placement.keyspace_id)
        backlog = self._backlogs.get(key)
        if backlog is None:
            target = self._targets.setdefault(peer, HintTarget(peer))
            backlog = HintBacklog(target, placement.keyspace_id, len(placement.replicas))
            self._backlogs[key] = target.backlogs[placement.keyspace_id] = backlog
            self._uncounted[key] = None
            if not self._counting:
                self._count_next_backlog()
        return backlog

    def _count_next_backlog(self) -> None:
        """Count the hints that are already on disk for the next pair of peer and keyspace.

        The count is needed to enforce the size limit, so no new hint is written for a pair until it
        has been counted. Pairs for which new hints are waiting in memory are therefore counted
        first.
        """
        key = next((key for key in self._write_queue if key in self._uncounted), None)
        key = key or next(iter(self._uncounted), None)
        self._counting = key is not None
        if key is not None:
            del self._uncounted[key]
            backlog = self._backlogs[key]
            message = CountRecords(backlog.system_keyspace)
            self._ctx.runtime.send_request(STORE, message, 0, partial(self._on_counted, backlog))

    def _on_counted(self, backlog: HintBacklog, result: object) -> None:
        assert isinstance(result, CountRecordsResult)
        ctx = self._ctx
        if not backlog.removed:
            backlog.record_existing(result.rows, result.bytes)
            self._write_next_page()
        if not result.rows:
            self._count_next_backlog()
            return
        if not backlog.removed:
            self._delivery.wake(backlog.target)
        # Counting many rows keeps a disk reader busy, so pause to let other reads through.
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.hint_pause_ms, self._count_next_backlog
        )
