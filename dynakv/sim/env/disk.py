"""A simulated disk that keeps rows in a dictionary and loses unsynced writes in a crash.

The disk runs the same code as the `memory` engine: `core/store/operations.py` for writes and
`core/store/sorted_rows.py` for reads. At most one transaction is open, and `sync` makes it durable.
A crash before that either loses the transaction or keeps all of it, because a real disk can do
either before it acknowledges a write.

Some transactions need no fsync of their own. Such a transaction becomes visible when it commits,
but a crash undoes it unless a later transaction was synced. Latency and the order of responses are
simulated in `sim/env/store.py`.

A corrupt row keeps its contents, so that the checkers can see what the node has acknowledged. Any
operation that touches it raises `CorruptionError` (`sim/faults/corruption.py`).
"""

from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct, structs

from dynakv.core.record import Record, RowKey
from dynakv.core.store import metadata
from dynakv.core.store.operations import (
    PersistedState,
    PurgeRecords,
    PurgeRecordsResult,
    RaiseClockBound,
    ReadOperation,
    ReadOperationResult,
    WriteOperation,
    WriteOperationResult,
    apply,
    can_defer_sync,
    metadata_changes,
    read_set,
)
from dynakv.core.store.sorted_rows import SortedRows, apply_changes
from dynakv.errors import CorruptionError

_REMOVED_KEYS_MAX = 100  # number of removed rows after which the simulated commit log is flushed


class Transaction:
    """Write operations that have been applied but are not durable yet."""

    __slots__ = ("clock_bound_ms", "defers_sync", "metadata", "purged", "responses", "writes")

    def __init__(
        self,
        writes: dict[RowKey, Record | None],
        metadata_writes: dict[str, bytes | None],
        clock_bound_ms: int,
        responses: list[WriteOperationResult],
    ) -> None:
        """Hold the changes that `sync` makes durable, and the responses to send afterwards."""
        self.writes = writes
        self.metadata = metadata_writes
        self.clock_bound_ms = clock_bound_ms
        self.responses = responses
        self.purged: list[tuple[RowKey, Record]] = []
        self.defers_sync = False


class DiskImage(Struct, frozen=True):
    """A copy of the durable state of a disk at one moment."""

    rows: dict[RowKey, Record]
    metadata: dict[str, bytes]
    commit_sequence: int
    written: bool
    starts: int = 0
    clock_bound_ms: int = 0


class Disk:
    """The simulated data directory of one node: its rows, metadata and counters."""

    def __init__(self, node_id: str, incarnation: int, layout: bytes) -> None:
        """Create an empty data directory with the random ID `incarnation` and an initial layout."""
        self._store = SortedRows(self._verify)
        self.rows = self._store.rows
        self.metadata: dict[str, bytes] = {}
        self._written = False  # true once any row has been written, even if it was removed later
        self._initial_state = PersistedState(
            node_id=node_id,
            incarnation=incarnation,
            starts=0,
            hlc_upper_bound_ms=0,
            commit_sequence=0,
            layout=layout,
            empty=True,
        )
        self._starts = 0
        self._clock_bound_ms = 0
        self.commit_sequence = 0
        self._open: Transaction | None = None
        # the last synced state of rows whose sync was deferred
        self._undo: dict[RowKey, Record | None] = {}
        self.rollback_count = 0
        # The disk lost data, and the node has not detected that yet.
        self.undetected_data_loss = False
        self.wipe_count = 0
        self.corrupt_rows: dict[RowKey, None] = {}
        # If the commit log is corrupt too, a salvage loses all commits after this image.
        self.last_intact_image: DiskImage | None = None
        # Called when a layout has become durable.
        self.on_layout: Callable[[bytes], None] = lambda _: None
        self.on_removed: Callable[[list[tuple[RowKey, Record]]], None] = lambda _: None
        # Called with the records that have become durable.
        self.on_written: Callable[[Iterable[Record]], None] = lambda _: None
        # Called with the rows that `PurgeRecords` removes, just before the removal becomes visible.
        self.on_purge: Callable[[list[tuple[RowKey, Record]]], None] = lambda _: None
        # Called with the writes of a transaction (None removes a row), just before they become
        # visible.
        self.on_sync: Callable[[dict[RowKey, Record | None]], None] = lambda _: None

    def start(self) -> PersistedState:
        """Increment the durable start counter and return the state from which a node starts."""
        assert self._open is None
        self._store.removed.clear()
        self._starts += 1
        return structs.replace(
            self._initial_state,
            starts=self._starts,
            hlc_upper_bound_ms=self._clock_bound_ms,
            layout=self.layout,
            commit_sequence=self.commit_sequence,
            empty=not self._written,
            metadata={
                name: entry for name, entry in self.metadata.items() if name != metadata.LAYOUT
            },
        )

    @property
    def first_layout(self) -> bytes:
        """The encoded layout (members, keyspaces, placement) that the directory started with."""
        return self._initial_state.layout

    @property
    def layout(self) -> bytes:
        """The encoded layout (members, keyspaces, placement) that this disk stores now."""
        return self.metadata.get(metadata.LAYOUT, self._initial_state.layout)

    def begin(self, operations: Sequence[WriteOperation]) -> None:
        """Apply operations in a transaction that `sync` will make durable.

        Raises CorruptionError, and opens no transaction, if they read or write a corrupt row.
        """
        assert self._open is None, "one transaction is in flight at a time"
        writes, responses = apply(operations, self._store.fetch(read_set(operations)))
        for row_key in writes:
            self._verify(row_key)
        clock_bounds = [o.upper_bound_ms for o in operations if isinstance(o, RaiseClockBound)]
        clock_bound_ms = max(clock_bounds, default=0)
        self._open = Transaction(writes, metadata_changes(operations), clock_bound_ms, responses)
        self._open.defers_sync = can_defer_sync(operations)
        for operation, response in zip(operations, responses, strict=True):
            if isinstance(operation, PurgeRecords) and isinstance(response, PurgeRecordsResult):
                row_keys = zip(operation.groups, operation.keys, response.rows, strict=False)
                self._open.purged += [
                    ((operation.keyspace, group, key), row)
                    for group, key, row in row_keys
                    if row is not None
                ]

    def sync(self) -> list[WriteOperationResult]:
        """Commit the open transaction and return one response per operation.

        The transaction is durable afterwards, unless all of its operations may defer their fsync.
        """
        transaction = self._open
        assert transaction is not None
        self._open = None
        removed = [
            (row_key, self.rows[row_key])
            for row_key, row in transaction.writes.items()
            if row is None and row_key in self.rows
        ]
        if transaction.purged:
            self.on_purge(transaction.purged)
        if transaction.defers_sync:
            self._undo = {
                row_key: self.rows.get(row_key) for row_key in transaction.writes
            } | self._undo
        else:
            self._undo = {}
            self.commit_sequence += 1
        self._apply_writes(transaction.writes)
        apply_changes(self.metadata, transaction.metadata)
        if metadata.LAYOUT in transaction.metadata:
            self.on_layout(self.layout)
        if any(name.startswith(metadata.RECOVERING) for name in transaction.metadata):
            self.undetected_data_loss = False
        self._written = self._written or bool(self.rows)
        self._clock_bound_ms = max(self._clock_bound_ms, transaction.clock_bound_ms)
        self.on_written(row for row in transaction.writes.values() if row is not None)
        if removed:
            self.on_removed(removed)
        return transaction.responses

    def _apply_writes(self, writes: dict[RowKey, Record | None]) -> None:
        self.on_sync(writes)
        removed = self._store.removed
        removed.update({key: None for key, row in writes.items() if not row and key in self.rows})
        if len(removed) > _REMOVED_KEYS_MAX:
            removed.clear()
        apply_changes(self.rows, writes)

    @property
    def incarnation(self) -> int:
        """The random ID that the data directory got when it was created or last restored."""
        return self._initial_state.incarnation

    def image(self) -> DiskImage:
        """Return a copy of the rows, the metadata and the counters on this disk."""
        rows, kept = dict(self.rows), dict(self.metadata)
        sequence, starts = self.commit_sequence, self._starts
        return DiskImage(rows, kept, sequence, self._written, starts, self._clock_bound_ms)

    def restore(self, image: DiskImage, incarnation: int, changes: dict[str, bytes | None]) -> None:
        """Restore the disk from an image, as `dynakv restore` does from a snapshot.

        `changes` holds the metadata changes that mark the shard groups as recovering, and
        `incarnation` is the directory's new random ID. No transaction may be open. The start
        counter and the clock's upper bound keep their current values, which are higher than those
        in the image.
        """
        self._load_image(image)
        self.metadata = dict(image.metadata)
        self.change_metadata(changes)
        self._initial_state = structs.replace(self._initial_state, incarnation=incarnation)

    def _load_image(self, image: DiskImage) -> None:
        assert self._open is None
        self.rows.clear()
        self.rows.update(image.rows)
        self.corrupt_rows, self.last_intact_image = {}, None
        self.commit_sequence = image.commit_sequence
        self._written = image.written
        self.rollback_count += 1

    def roll_back(self, image: DiskImage) -> None:
        """Silently return the disk to an image, as if an old data directory were copied back.

        Nothing on the disk tells the node that it has lost data. No transaction may be open.
        """
        self._load_image(image)
        self.metadata = dict(image.metadata)
        self._starts, self._clock_bound_ms = image.starts, image.clock_bound_ms
        self.undetected_data_loss = True

    def wipe(self, incarnation: int, layout: bytes | None = None) -> None:
        """Replace the data directory with an empty one whose random ID is `incarnation`.

        If `layout` is given, the directory belongs to a new cluster member that joins with that
        layout. Otherwise the node has lost its data and must detect that itself. No transaction may
        be open.
        """
        assert self._open is None
        self.on_sync(dict.fromkeys(self.rows))
        self.rows.clear()
        self.metadata = {}
        self.corrupt_rows, self.last_intact_image = {}, None
        self._written = False
        first = layout or self._initial_state.layout
        self._initial_state = structs.replace(
            self._initial_state, incarnation=incarnation, layout=first
        )
        self._starts = self._clock_bound_ms = self.commit_sequence = 0
        self.rollback_count += 1
        self.undetected_data_loss = layout is None
        self.wipe_count += 1

    def is_recovering(self, keyspace: int, group: int) -> bool:
        """Return true if the node must repair a shard group before it serves reads from it.

        This includes the case that the disk has lost data and the node has not detected that yet.
        """
        return self.is_marked(keyspace, group) or self.undetected_data_loss

    def is_marked(self, keyspace: int, group: int) -> bool:
        """Return true if a shard group is marked as recovering on this disk."""
        return metadata.group_key(metadata.RECOVERING, keyspace, group) in self.metadata

    def open_rows(self) -> list[RowKey]:
        """Return the keys of the rows that the open transaction writes, excluding removals."""
        assert self._open is not None
        return [row_key for row_key, row in self._open.writes.items() if row is not None]

    def crash(self, *, survives: bool) -> None:
        """Discard all unsynced writes. If `survives` is true, sync the open transaction first."""
        if self._open is not None and survives:
            self.sync()
        self._open = None
        undo, self._undo = self._undo, {}
        if undo:
            self._apply_writes(undo)

    def read(self, message: ReadOperation) -> ReadOperationResult:
        """Run a read operation against the last committed state. Raises CorruptionError."""
        return self._store.read(message)

    def lose_commits(self, incarnation: int) -> None:
        """Return to `last_intact_image`, and give the directory a new random ID.

        The layout and the counters are kept, because the node records them before it stops. No
        transaction may be open.
        """
        image, self.last_intact_image = self.last_intact_image, None
        assert image is not None
        self._apply_writes(dict.fromkeys(self.rows) | image.rows)
        self.metadata = image.metadata | {metadata.LAYOUT: self.layout}
        self._initial_state = structs.replace(self._initial_state, incarnation=incarnation)
        self.rollback_count += 1

    def drop_corrupt_rows(self, others: Iterable[RowKey]) -> None:
        """Remove the corrupt rows and some `others`, as a salvage does that cannot copy them."""
        self._apply_writes(dict.fromkeys([*self.corrupt_rows, *others]))
        self.corrupt_rows = {}

    def change_metadata(self, changes: dict[str, bytes | None]) -> None:
        """Change the metadata entries of a stopped node. None deletes an entry."""
        apply_changes(self.metadata, changes)

    def _verify(self, row_key: RowKey) -> None:
        if row_key in self.corrupt_rows:
            raise CorruptionError("a simulated page fails authentication")
