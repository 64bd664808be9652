"""Rebuilds Merkle trees from the rows on disk, and periodically verifies all rows (scrubbing).

A tree becomes unknown after a crash or a salvage. Its group is then scanned without values, page by
page with pauses. The group takes no part in anti-entropy until the scan is complete, and is then
compared with every peer.

A scrub is a slow pass over all groups that also reads the values, so the storage engine finds
corruption before a client needs the rows. The scrub also compares the rows with the group's tree,
which is computed from the writes that the disk has confirmed. A difference means that the disk has
lost or reverted writes, although every page is intact. The group then has to recover from the other
replicas (`recovery.py`). Concurrent writes cause no difference, because `MerkleTrees` applies each
of them to both the old and the new tree.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store.operations import ScanRecords, ScanRecordsResult
from dynakv.node.messages.effects import STORE
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import Task, TaskKind

_GroupId = tuple[int, int]  # The keyspace ID and the shard group.


class Scrubber:
    """Rebuilds unknown Merkle trees and scrubs shard groups, one group at a time."""

    def __init__(self, ctx: Context, on_lost_writes: Callable[[_GroupId], None]) -> None:
        """Queue the groups whose trees are unknown, and schedule the first scrub.

        `on_lost_writes` is called with each replicated group whose rows do not match its tree.
        """
        self._ctx = ctx
        self._on_lost_writes = on_lost_writes
        self._to_rebuild: dict[_GroupId, None] = {}  # Groups whose tree is unknown.
        # Groups that the current scrub has not finished yet.
        self._to_scrub: dict[_GroupId, None] = {}
        self._rebuild_task: Task | None = None
        self._scrub_task: Task | None = None
        self._busy = False
        for keyspace, placement in ctx.topology.by_id.items():
            for group, is_replica in enumerate(placement.is_leaderless_replica):
                if is_replica and not ctx.store.trees.is_known(keyspace, group):
                    self._to_rebuild[keyspace, group] = None
        # A random start keeps nodes from scrubbing at the same time, and lets a node that restarts
        # often still reach a scrub eventually.
        first_ms = int(ctx.runtime.random.random() * ctx.config.scrub_interval_ms)
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + first_ms, self._start_scrub)
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._poll)

    def pending(self) -> int:
        """Return the number of groups whose tree rebuild is queued or in progress."""
        return len(self._to_rebuild)

    def _poll(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.repair_poll_ms, self._poll)
        for keyspace, group in ctx.store.trees.take_invalidated():
            placement = ctx.topology.by_id.get(keyspace)
            if placement is not None and placement.is_leaderless_replica[group]:
                self._to_rebuild.setdefault((keyspace, group))
                if self._rebuild_task is not None:
                    self._rebuild_task.total += 1
        self._next_group()

    def _start_scrub(self) -> None:
        """Start a scrub of all groups, unless the previous one is still running."""
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.scrub_interval_ms, self._start_scrub
        )
        if self._to_scrub:
            return
        for keyspace, placement in ctx.topology.by_id.items():
            for group, is_replica in enumerate(placement.is_leaderless_replica):
                if is_replica:
                    self._to_scrub[keyspace, group] = None
        total = len(self._to_scrub)
        if total:
            subject = "all groups"
            self._scrub_task = ctx.tasks.begin(
                TaskKind.SCRUB, subject, total, ctx.runtime.now.mono_ms
            )
        self._next_group()

    def _next_group(self) -> None:
        """Start the next group. Rebuilds of unknown trees take priority over the scrub."""
        if self._busy:
            return
        ctx = self._ctx
        if self._to_rebuild:
            if self._rebuild_task is None:
                total, now_ms = len(self._to_rebuild), ctx.runtime.now.mono_ms
                self._rebuild_task = ctx.tasks.begin(
                    TaskKind.MERKLE_REBUILD, "groups without a Merkle tree", total, now_ms
                )
            self._start_group(next(iter(self._to_rebuild)), scrub=False)
            return
        if self._rebuild_task is not None:
            ctx.tasks.end(self._rebuild_task, ctx.runtime.now.mono_ms)
            self._rebuild_task = None
        if self._to_scrub:
            self._start_group(next(iter(self._to_scrub)), scrub=True)
        elif self._scrub_task is not None:
            ctx.tasks.end(self._scrub_task, ctx.runtime.now.mono_ms)
            self._scrub_task = None

    def _start_group(self, group_id: _GroupId, *, scrub: bool) -> None:
        self._busy = True
        if group_id[0] not in self._ctx.topology.by_id:
            # The keyspace was dropped, so its rows are removed without updates to the trees.
            self._to_rebuild.pop(group_id, None)
            self._to_scrub.pop(group_id, None)
            self._count_done(scrub=scrub)
            self._after_pause(self._end_group)
            return
        self._ctx.store.trees.begin_rebuild(*group_id)
        self._read_page(group_id, None, scrub=scrub)

    def _read_page(self, group_id: _GroupId, after: bytes | None, *, scrub: bool) -> None:
        keyspace, group = group_id
        rows_max, bytes_max = self._ctx.config.repair_page_rows, limits.storage.PAGE_BYTES_MAX
        scan = ScanRecords(
            keyspace, [group], b"", after, None, rows_max, bytes_max, keys_only=not scrub
        )
        self._ctx.runtime.send_request(STORE, scan, 0, partial(self._on_page, group_id, scrub))

    def _on_page(self, group_id: _GroupId, scrub: bool, page: object) -> None:
        assert isinstance(page, ScanRecordsResult)
        rows = dict(zip(page.keys, page.rows, strict=True))
        # The page may contain writes that the store has not confirmed yet; see `MerkleTrees`.
        self._ctx.store.pending_writes.after_pending(
            partial(self._add_page, group_id, scrub, rows, page.next)
        )

    def _add_page(
        self, group_id: _GroupId, scrub: bool, rows: dict[bytes, Record], through: bytes | None
    ) -> None:
        ctx = self._ctx
        ctx.metrics.rebuilt_rows += len(rows)
        if not ctx.store.trees.add_page(*group_id, rows, through):
            # Restart the group at the end of the queue, so that a frequently interrupted group does
            # not block the others.
            queue = self._to_scrub if scrub else self._to_rebuild
            queue[group_id] = queue.pop(group_id)
            self._after_pause(self._end_group)
        elif through is not None:
            self._after_pause(partial(self._read_page, group_id, through, scrub=scrub))
        else:
            self._finish(group_id, scrub=scrub)

    def _finish(self, group_id: _GroupId, *, scrub: bool) -> None:
        ctx = self._ctx
        before = ctx.store.trees.leaves(*group_id)
        finished = ctx.store.trees.finish_rebuild(*group_id)
        assert finished
        changed = ctx.store.trees.leaves(*group_id) != before
        if changed:
            if before is not None and ctx.topology.by_id[group_id[0]].replicates(group_id[1]):
                # The mark is written before the checkpoint is deleted. After a crash in between,
                # the node would otherwise have no evidence of the lost writes.
                self._on_lost_writes(group_id)
            # An existing checkpoint may describe the old tree.
            ctx.store.pending_writes.invalidate_checkpoints(group_id[0], [group_id[1]])
        was_unknown = group_id in self._to_rebuild
        self._to_rebuild.pop(group_id, None)
        if scrub:
            self._to_scrub.pop(group_id, None)
            ctx.metrics.scrubbed_groups += 1
        else:
            ctx.metrics.rebuilds += 1
        self._count_done(scrub=scrub)
        if was_unknown or changed:
            self._queue_anti_entropy(group_id)
        self._after_pause(self._end_group)

    def _count_done(self, *, scrub: bool) -> None:
        task = self._scrub_task if scrub else self._rebuild_task
        if task is not None:
            task.done += 1

    def _end_group(self) -> None:
        self._busy = False
        self._next_group()

    def _queue_anti_entropy(self, group_id: _GroupId) -> None:
        """Queue the group for anti-entropy with every peer, because its tree is new or changed."""
        keyspace, group = group_id
        placement = self._ctx.topology.by_id.get(keyspace)
        for peer in placement.replicas[group] if placement is not None else ():
            if peer != self._ctx.node_id:
                self._ctx.tasks.repair_queue.add(keyspace, group, peer)

    def _after_pause(self, callback: Callable[[], None]) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.repair_pause_ms, callback
        )
