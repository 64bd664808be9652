"""Drops what nobody needs any more: the end of a collection, on each replica by itself.

A group whose floor rose is swept once: page by page in key order, without values, each row that is
droppable under the floor (`core.record.is_purgeable`) is removed, if it still is what the page
showed. Cache and tree follow the reply, so that they never know less than the disk. One page or
removal is out at a time, with a pause in between. How far a group was swept is durable at its end:
a sweep that a restart ends early begins anew.
"""

from collections.abc import Callable
from functools import partial

from dynakv.core.record import Record, is_purgeable, make_value_record
from dynakv.core.store import metadata
from dynakv.core.store.operations import (
    MergeRecords,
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
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.tasks import Task, TaskKind


class Dropping:
    """Sweeps the groups of one node, one at a time."""

    def __init__(self, ctx: Context) -> None:
        """Go on with what a former life left unfinished."""
        self._ctx = ctx
        self._waiting: dict[tuple[int, int], None] = dict.fromkeys(
            ctx.store.gc_watermarks.groups_to_purge()
        )
        self._busy = False
        self._task: Task | None = None  # for operators; None: no group is being swept
        if self._waiting:
            self._soon(self._next)

    def floor_raised(self, keyspace: int, group: int) -> None:
        """Sweep a group whose floor may have risen."""
        self._waiting[keyspace, group] = None
        if not self._busy:
            self._soon(self._next)

    def _soon(self, what: Callable[[], None]) -> None:
        self._busy = True
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.gc_pause_ms, what)

    def _next(self) -> None:
        """Begin with the group that waited longest; the one before it is done."""
        ctx, task = self._ctx, self._task
        if task is not None:
            task.done += 1
        for where in list(self._waiting):
            del self._waiting[where]
            if where[0] not in ctx.topology.by_id:  # dropped as a whole meanwhile
                continue
            about = "groups whose floor rose"
            self._task = task = task or ctx.tasks.begin(
                TaskKind.CLEANUP, about, 0, ctx.runtime.now.mono_ms
            )
            task.total = task.done + 1 + len(self._waiting)
            self._page(*where, ctx.store.gc_watermarks.watermark(*where), None)
            return
        self._busy = False
        if task is not None:
            ctx.tasks.end(task, ctx.runtime.now.mono_ms)
            self._task = None

    def _page(self, keyspace: int, group: int, floor: int, after: bytes | None) -> None:
        if keyspace not in self._ctx.topology.by_id:  # dropped as a whole meanwhile
            self._next()
            return
        scan = scan_for_purge(keyspace, group, after)
        self._ctx.runtime.send_request(
            STORE, scan, 0, partial(self._looked_at, keyspace, group, floor)
        )

    def _looked_at(self, keyspace: int, group: int, floor: int, page: object) -> None:
        assert isinstance(page, ScanRecordsResult)
        rows = [row for row in page.rows if isinstance(row, Record) and is_purgeable(row, floor)]
        if not rows:
            self._go_on(keyspace, group, floor, page.next)
            return
        drop(
            self._ctx.store,
            self._ctx.metrics,
            keyspace,
            group,
            rows,
            lambda _: self._go_on(keyspace, group, floor, page.next),
        )

    def _go_on(self, keyspace: int, group: int, floor: int, after: bytes | None) -> None:
        if after is not None:
            self._soon(partial(self._page, keyspace, group, floor, after))
            return
        cuts = self._ctx.store.gc_watermarks
        # A group that was given away meanwhile has no floor any more.
        if keyspace in self._ctx.topology.by_id and 0 < floor <= cuts.watermark(keyspace, group):
            name = metadata.group_key(metadata.GC_STATE, keyspace, group)
            fact = cuts.record_purge(keyspace, group, floor)
            self._ctx.runtime.send_request(STORE, PutMetadata({name: fact}), 0, lambda _: None)
        self._soon(self._next)


def without_garbage(
    store: LocalStore, metrics: Metrics, keyspace: int, group: int, records: list[Record]
) -> list[Record]:
    """Return the records without those that are droppable under the group's floor; drop those.

    The sweep has passed, and a heal or a late save has brought such a row all the same: where the
    other replicas have none, the trees would differ for ever.
    """
    floor = store.gc_watermarks.watermark(keyspace, group)
    garbage = [record for record in records if is_purgeable(record, floor)] if floor else []
    if not garbage:
        return records
    drop(store, metrics, keyspace, group, garbage, lambda _: None)
    return [record for record in records if not is_purgeable(record, floor)]


def drop(
    store: LocalStore,
    metrics: Metrics,
    keyspace: int,
    group: int,
    seen: list[Record],
    then: Callable[[list[Record | None]], None],
) -> None:
    """Remove rows of a group that still are what was seen of them (outlines will do).

    `then` gets what was removed, parallel to `seen`, None where the row had changed; cache and tree
    have followed by then.
    """
    found: list[Record | None] = []

    def rest() -> PurgeRecords:
        some = seen[len(found) :]
        keys, checksums = [record.key for record in some], [record.checksum for record in some]
        return PurgeRecords(keyspace, [group] * len(some), keys, checksums)

    def dropped(reply: object) -> PurgeRecords | None:
        assert isinstance(reply, PurgeRecordsResult)
        for row in reply.rows:
            if row is not None:
                metrics.gc_purged_records += 1
                store.cache.invalidate(keyspace, row.key)
                store.trees.update(keyspace, group, row.key, row, None)
        found.extend(reply.rows)
        if len(found) < len(seen):
            return rest()
        then(found)
        return None

    store.pending_writes.submit(rest(), dropped)


def drop_damaged(runtime: Runtime, hidden: int, groups: list[int], keys: list[bytes]) -> None:
    """Remove hints that fail their checksum; such rows can be neither delivered nor dropped as is.

    First they are overwritten with a record that was never written, then that is dropped. A hint
    that is whole keeps its place.
    """
    if keys:
        nothing = [make_value_record(key, None, 0, 0) for key in keys]
        runtime.send_request(
            STORE, MergeRecords(hidden, groups, nothing, overwrite_corrupt=True), 0, _ignored
        )
        checksums = [record.checksum for record in nothing]
        runtime.send_request(STORE, PurgeRecords(hidden, groups, keys, checksums), 0, _ignored)


def _ignored(_: object) -> None:
    """The order of STORE's work is all that matters."""
