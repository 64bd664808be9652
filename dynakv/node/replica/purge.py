"""Purges tombstones and expired records. This is the last step of tombstone GC.

The GC watermark of a shard group (token range) is the timestamp up to which its tombstones may be
purged. Each replica purges on its own after that watermark has risen. It scans the group once in
key order, page by page and without values. Every row that is purgeable at the watermark
(`core.record.is_purgeable`) is removed, unless it has changed since the page was read. The cache
and the Merkle tree are updated when the disk reports the removal.

Only one scan or removal is in flight at a time, with pauses in between. Progress is persisted only
when a group is complete, so a restart repeats the purge of the current group.
"""

from collections.abc import Callable
from functools import partial

from dynakv.core.record import Record, is_purgeable
from dynakv.core.store import metadata
from dynakv.core.store.operations import (
    PurgeRecords,
    PurgeRecordsResult,
    PutMetadata,
    ScanRecordsResult,
    scan_for_purge,
)
from dynakv.node.messages.effects import STORE
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.tasks import Task, TaskKind


class Purger:
    """Removes old tombstones and expired records from disk, one shard group at a time.

    A group is purged whenever its GC watermark, the timestamp up to which that is safe, has risen.
    """

    def __init__(self, ctx: Context) -> None:
        """Resume the tombstone purges that were unfinished when the node last stopped."""
        self._ctx = ctx
        self._queue: dict[tuple[int, int], None] = dict.fromkeys(
            ctx.store.gc_watermarks.groups_to_purge()
        )
        self._busy = False
        self._task: Task | None = None  # The progress that operators see. None while idle.
        if self._queue:
            self._after_pause(self._next_group)

    def on_watermark_raised(self, keyspace: int, group: int) -> None:
        """Queue a shard group for purging, because more of its tombstones may now be removed."""
        self._queue[keyspace, group] = None
        if not self._busy:
            self._after_pause(self._next_group)

    def _after_pause(self, callback: Callable[[], None]) -> None:
        self._busy = True
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.gc_pause_ms, callback)

    def _next_group(self) -> None:
        """Count the previous group as done, and start the one that has waited longest."""
        ctx, task = self._ctx, self._task
        if task is not None:
            task.done += 1
        for group_id in list(self._queue):
            del self._queue[group_id]
            if group_id[0] not in ctx.topology.by_id:  # The keyspace has been dropped.
                continue
            subject = "purging tombstones"
            self._task = task = task or ctx.tasks.begin(
                TaskKind.CLEANUP, subject, 0, ctx.runtime.now.mono_ms
            )
            task.total = task.done + 1 + len(self._queue)
            self._scan_page(*group_id, ctx.store.gc_watermarks.watermark(*group_id), None)
            return
        self._busy = False
        if task is not None:
            ctx.tasks.end(task, ctx.runtime.now.mono_ms)
            self._task = None

    def _scan_page(self, keyspace: int, group: int, watermark: int, after: bytes | None) -> None:
        if keyspace not in self._ctx.topology.by_id:  # The keyspace has been dropped.
            self._next_group()
            return
        scan = scan_for_purge(keyspace, group, after)
        self._ctx.runtime.send_request(
            STORE, scan, 0, partial(self._on_page, keyspace, group, watermark)
        )

    def _on_page(self, keyspace: int, group: int, watermark: int, page: object) -> None:
        assert isinstance(page, ScanRecordsResult)
        rows = [row for row in page.rows if is_purgeable(row, watermark)]
        if not rows:
            self._continue_group(keyspace, group, watermark, page.next)
            return
        purge_rows(
            self._ctx.store,
            self._ctx.metrics,
            keyspace,
            group,
            rows,
            lambda _: self._continue_group(keyspace, group, watermark, page.next),
        )

    def _continue_group(
        self, keyspace: int, group: int, watermark: int, after: bytes | None
    ) -> None:
        if after is not None:
            self._after_pause(partial(self._scan_page, keyspace, group, watermark, after))
            return
        gc_watermarks = self._ctx.store.gc_watermarks
        # A group that has been handed off in the meantime no longer has a watermark.
        if keyspace in self._ctx.topology.by_id and 0 < watermark <= gc_watermarks.watermark(
            keyspace, group
        ):
            name = metadata.group_key(metadata.GC_STATE, keyspace, group)
            encoded = gc_watermarks.record_purge(keyspace, group, watermark)
            self._ctx.runtime.send_request(STORE, PutMetadata({name: encoded}), 0, lambda _: None)
        self._after_pause(self._next_group)


def purge_and_filter(
    store: LocalStore, metrics: Metrics, keyspace: int, group: int, records: list[Record]
) -> list[Record]:
    """Start removing the records that tombstone GC should already have purged. Return the rest.

    These are tombstones and expired records at or below the shard group's GC watermark. A
    delayed write can store such a row after the group was purged. The other replicas do not have
    it, so the Merkle trees would otherwise differ permanently.
    """
    watermark = store.gc_watermarks.watermark(keyspace, group)
    purgeable = (
        [record for record in records if is_purgeable(record, watermark)] if watermark else []
    )
    if not purgeable:
        return records
    purge_rows(store, metrics, keyspace, group, purgeable, lambda _: None)
    return [record for record in records if not is_purgeable(record, watermark)]


def purge_rows(
    store: LocalStore,
    metrics: Metrics,
    keyspace: int,
    group: int,
    expected: list[Record],
    callback: Callable[[list[Record | None]], None],
) -> None:
    """Remove rows of a group, except those that have changed since they were read.

    `expected` holds the rows as they were read; their values are not needed. `callback` gets a
    parallel list with each removed row, or None where the row had changed. The cache and the Merkle
    tree are up to date by then.
    """
    removed: list[Record | None] = []

    def next_operation() -> PurgeRecords:
        remaining = expected[len(removed) :]
        keys, checksums = (
            [record.key for record in remaining],
            [record.checksum for record in remaining],
        )
        return PurgeRecords(keyspace, [group] * len(remaining), keys, checksums)

    def on_purged(result: object) -> PurgeRecords | None:
        assert isinstance(result, PurgeRecordsResult)
        for row in result.rows:
            if row is not None:
                metrics.gc_purged_records += 1
                store.cache.invalidate(keyspace, row.key)
                store.trees.update(keyspace, group, row.key, row, None)
        removed.extend(result.rows)
        if len(removed) < len(expected):
            return next_operation()
        callback(removed)
        return None

    store.pending_writes.submit(next_operation(), on_purged)
