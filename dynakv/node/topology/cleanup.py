"""Background deletion of the rows and metadata that dropped keyspaces leave on this node's disk.

A node deletes a keyspace's rows only if its layout records that the keyspace was dropped
(`Layout.has_dropped`). The layout identifies dropped keyspaces by their numbers, so the node stores
the ID and the number of each keyspace that it may have rows of (`metadata.STORED_KEYSPACES`). That
entry is written together with each layout, and a keyspace leaves it when its rows are gone. The
cleanup therefore continues after a restart, and also after a restore or an unsafe recovery has
replaced the layout.

Hints and the rows of Raft groups are stored in internal system keyspaces, which are deleted with
the keyspace that they belong to. The hints for a peer are also deleted once the peer has left the
cluster. Any other rows that the layout does not account for are kept and reported.
"""

from collections.abc import Iterable, Sequence

from msgspec import msgpack

from dynakv import limits
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store import metadata, operations
from dynakv.core.topology.layout import Layout, NodeId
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
        self._numbers, self._peers = metadata.stored_keyspaces(ctx.store.persisted.metadata)
        # The keyspaces and peers whose rows the current scan deletes, and the IDs of those rows.
        self._dropped: dict[int, None] = {}
        self._former_peers: list[NodeId] = []
        self._deletable: dict[int, None] = {}
        self._kept: list[int] = []  # The IDs of rows that the scan has found and must keep.
        entry = self.record_keyspaces(ctx.topology.layout)
        if entry[metadata.STORED_KEYSPACES] != ctx.store.persisted.metadata.get(
            metadata.STORED_KEYSPACES
        ):
            ctx.runtime.send_request(STORE, operations.PutMetadata(entry), 0, _ignore_result)
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._start_scan)
        dropped = self._dropped_keyspaces()
        for kind in _GROUP_METADATA_KINDS:
            entries = metadata.group_entries(ctx.store.persisted.metadata, kind)
            self._delete_metadata([(kind, k, group) for k, group, _ in entries if k in dropped])

    def record_keyspaces(self, layout: Layout) -> dict[str, bytes | None]:
        """Record that the keyspaces and members of a layout may get rows and hints on this node.

        Return the metadata entry that must be durable before the node applies the layout.
        """
        self._numbers |= {int(k.keyspace_id): k.number for k in layout.all_keyspaces}
        self._peers = list(dict.fromkeys((*self._peers, *(m.node_id for m in layout.members))))
        # The members of the newest layout, which may not be applied yet.
        self._members = [member.node_id for member in layout.members]
        return self._encode_entry()

    def _encode_entry(self) -> dict[str, bytes | None]:
        return {metadata.STORED_KEYSPACES: msgpack.encode((self._numbers, self._peers))}

    def _dropped_keyspaces(self) -> dict[int, None]:
        has_dropped = self._ctx.topology.layout.has_dropped
        return {k: None for k, number in self._numbers.items() if has_dropped(k, number)}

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
        self._dropped = self._dropped_keyspaces()
        current = dict.fromkeys((*self._members, *self._ctx.peers.ids))
        self._former_peers = [peer for peer in self._peers if peer not in current]
        self._deletable = dict.fromkeys(
            (
                *_stored_ids(self._dropped, self._peers),
                *(hint_keyspace_id(p, k) for p in self._former_peers for k in self._numbers),
            )
        )
        # Writes that were accepted before the drop may still be queued for the disk. The store
        # works in order, so this empty removal is a barrier, and the search that follows it sees
        # them.
        self._ctx.runtime.send_request(
            STORE, operations.RemoveRows(0, [], []), 0, lambda _: self._find_orphans()
        )

    def _find_orphans(self) -> None:
        request = operations.FindOrphanedRows(
            [*self._live_keyspaces(), *self._kept], limits.topology.CLEANUP_ROWS_MAX
        )
        self._ctx.runtime.send_request(STORE, request, 0, self._on_orphans_found)

    def _live_keyspaces(self) -> list[int]:
        return _stored_ids(self._ctx.topology.by_id, self._ctx.peers.ids)

    def _on_orphans_found(self, response: object) -> None:
        assert isinstance(response, operations.FindOrphanedRowsResult)
        ctx = self._ctx
        # The keyspace was created during the search.
        if response.keyspace in self._live_keyspaces():
            self._find_orphans()
            return
        if response.keys and response.keyspace not in self._deletable:
            self._keep_rows(response.keyspace)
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
        self._remove_from_entry()
        self._dropped, self._deletable, self._kept = {}, {}, []
        if task is not None:
            self._task = None
            ctx.tasks.end(task, ctx.runtime.now.mono_ms)
        if self._rescan_needed:
            self._start_scan()

    def _keep_rows(self, stored_id: int) -> None:
        """Continue the scan past rows that it may not delete, and report them if they are unknown.

        Known rows belong to a keyspace or a peer that was removed during this scan, and a later
        scan deletes them.
        """
        self._kept.append(stored_id)
        if stored_id not in _stored_ids(self._numbers, self._peers):
            self._ctx.runtime.log_event("unknown_rows_kept", keyspace_id=f"{stored_id:016x}")
        self._find_orphans()

    def _remove_from_entry(self) -> None:
        """Remove the keyspaces and peers whose rows the finished scan has deleted."""
        gone = [peer for peer in self._former_peers if peer not in self._members]
        if self._dropped or gone:
            self._numbers = {k: n for k, n in self._numbers.items() if k not in self._dropped}
            self._peers = [peer for peer in self._peers if peer not in gone]
            write = operations.PutMetadata(self._encode_entry())
            self._ctx.runtime.send_request(STORE, write, 0, _ignore_result)


def _stored_ids(keyspaces: Iterable[int], peers: Sequence[NodeId]) -> list[int]:
    """Return all IDs under which the rows, Raft state and hints of these keyspaces are stored."""
    return [
        stored_id
        for keyspace in keyspaces
        for stored_id in (
            keyspace,
            *system_keyspaces(keyspace),
            *(hint_keyspace_id(peer, keyspace) for peer in peers),
        )
    ]


def _ignore_result(_: object) -> None:
    """Ignore a disk write's result. Writes run in order, so nothing has to wait for this one."""
