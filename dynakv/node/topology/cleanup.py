"""Background deletion of the rows and metadata that dropped keyspaces leave on this node's disk.

These *orphaned* rows are found by comparing the keyspace IDs on disk with those that the cluster
currently has. The cleanup therefore needs no state of its own, and continues after a restart. The
rows are never read or written again, because a keyspace ID is never reused. Hints and the rows of
Raft groups are stored in internal system keyspaces, which are kept as long as the keyspace that
they belong to exists.
"""

from collections.abc import Sequence

from dynakv import limits
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store import metadata, operations
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.node.messages.effects import STORE
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import Task, TaskKind

# The kinds of metadata entry that exist per shard group.
_GROUP_METADATA_KINDS = (
    metadata.MERKLE_CHECKPOINT,
    metadata.GC_STATE,
    metadata.RECOVERING,
    metadata.FORMER_GROUP,
)


class KeyspaceCleanup:
    """Deletes the rows of dropped keyspaces in small batches, at startup and after each drop."""

    def __init__(self, ctx: Context) -> None:
        """Schedule a search for rows of dropped keyspaces, and delete those keyspaces' metadata."""
        self._ctx = ctx
        self._running = False
        self._rescan_needed = False
        # The task that operators see. It is None until orphaned rows are found.
        self._task: Task | None = None
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._start_scan)
        for kind in _GROUP_METADATA_KINDS:
            entries = metadata.group_entries(ctx.store.persisted.metadata, kind)
            self._delete_metadata(
                [(kind, k, group) for k, group, _ in entries if k not in ctx.topology.by_id]
            )

    def remove_keyspace(self, keyspace: int, groups: int) -> None:
        """Delete a dropped keyspace's metadata now, and its rows in the background.

        `groups` is the number of shard groups that the keyspace had.
        """
        self._ctx.store.gc_watermarks.remove_keyspace(keyspace)
        self._delete_metadata(
            [(kind, keyspace, group) for group in range(groups) for kind in _GROUP_METADATA_KINDS]
        )
        self._start_scan()

    def _delete_metadata(self, entries: Sequence[tuple[str, int, int]]) -> None:
        batch_size = limits.storage.TRANSACTION_ROWS_MAX
        for start in range(0, len(entries), batch_size):
            names = [metadata.group_key(*entry) for entry in entries[start : start + batch_size]]
            self._ctx.runtime.send_request(
                STORE, operations.PutMetadata(dict.fromkeys(names)), 0, _ignore_result
            )

    def _start_scan(self) -> None:
        """Start to search the disk for rows of keyspaces that no longer exist."""
        if self._running:
            self._rescan_needed = True
            return
        self._running = True
        self._rescan_needed = False
        # Writes that were accepted before the drop may still be queued for the disk. The store
        # works in order, so this empty removal is a barrier, and the search that follows it sees
        # them.
        self._ctx.runtime.send_request(
            STORE, operations.RemoveRows(0, [], []), 0, lambda _: self._find_orphans()
        )

    def _find_orphans(self) -> None:
        request = operations.FindOrphanedRows(
            self._live_keyspaces(), limits.topology.CLEANUP_ROWS_MAX
        )
        self._ctx.runtime.send_request(STORE, request, 0, self._on_orphans_found)

    def _live_keyspaces(self) -> list[int]:
        ctx = self._ctx
        hints = [
            hint_keyspace_id(peer, keyspace)
            for keyspace in ctx.topology.by_id
            for peer in ctx.peers.ids
        ]
        raft_keyspaces = [
            keyspace for keyspace, placement in ctx.topology.by_id.items() if placement.raft
        ]
        groups = [
            system_keyspace
            for keyspace in raft_keyspaces
            for system_keyspace in system_keyspaces(keyspace)
        ]
        return [*ctx.topology.by_id, *hints, *groups]

    def _on_orphans_found(self, response: object) -> None:
        assert isinstance(response, operations.FindOrphanedRowsResult)
        ctx = self._ctx
        # The keyspace was created during the search.
        if response.keyspace in self._live_keyspaces():
            self._find_orphans()
            return
        task = self._task
        if response.keys:
            subject, now_ms = "rows of dropped keyspaces", ctx.runtime.now.mono_ms
            self._task = task = task or ctx.tasks.begin(TaskKind.CLEANUP, subject, 0, now_ms)
            task.done += len(response.keys)
            task.total = task.done
            removal = operations.RemoveRows(response.keyspace, response.groups, response.keys)
            pause_ms = limits.topology.CLEANUP_PAUSE_MS
            ctx.runtime.send_request(
                STORE,
                removal,
                0,
                lambda _: ctx.runtime.call_at(
                    ctx.runtime.now.mono_ms + pause_ms, self._find_orphans
                ),
            )
            return
        self._running = False
        if task is not None:
            self._task = None
            ctx.tasks.end(task, ctx.runtime.now.mono_ms)
        if self._rescan_needed:
            self._start_scan()


def _ignore_result(_: object) -> None:
    """Ignore a disk write's result. Writes run in order, so nothing has to wait for this one."""
