"""A simulated disk: the storage rule over a dictionary that loses what was not synced.

It runs the very functions of `core/store/operations.py` that the SQLite shell runs inside its
transactions. One transaction is open at a time; it becomes durable in `sync`. A crash in between
loses it, or finds it whole: both happen to real disks before the acknowledgement. One that may wait
for its durability shows at once, and a crash undoes it unless another one was synced behind it.
Latency and the order of replies are the process's business (`sim/env/process.py`).

STORE of one simulated process: the disk, the time it takes, and the errors it reports.

It does what the real driver does with its store: one write transaction is in flight, what waits
forms the next one, reads run beside it. It outlives the process, whose lives it tells apart; the
first error that it reports ends the life that hears of it.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from msgspec import Struct, structs

from dynakv.core import record as records
from dynakv.core.record import CORRUPT, Record, Row, RowKey, take_rows
from dynakv.core.store import metadata
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    CountRecordsResult,
    FindOrphanedRows,
    FindOrphanedRowsResult,
    PersistedState,
    PurgeRecords,
    PurgeRecordsResult,
    RaiseClockBound,
    ReadOperation,
    ReadOperationResult,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
    WriteOperation,
    WriteOperationResult,
    apply,
    can_defer_sync,
    count_live,
    metadata_changes,
    read_set,
    strip_values,
)

_REMOVED_KEYS_MAX = 100  # rows removed before the database has followed the log


class Transaction:
    """Operations that were applied and are not durable yet."""

    __slots__ = ("clock_bound_ms", "defers_sync", "metadata", "purged", "responses", "writes")

    def __init__(
        self,
        writes: dict[RowKey, Record | None],
        metadata_writes: dict[str, bytes | None],
        clock_bound_ms: int,
        responses: list[WriteOperationResult],
    ) -> None:
        """Hold what `sync` makes durable, and the replies that may leave after it."""
        self.writes = writes
        self.metadata = metadata_writes
        self.clock_bound_ms = clock_bound_ms
        self.responses = responses
        self.purged: list[tuple[RowKey, Record]] = []
        self.defers_sync = False


class DiskImage(Struct, frozen=True):
    """What was durable at some moment: a snapshot."""

    rows: dict[RowKey, Record]
    metadata: dict[str, bytes]
    commit_sequence: int
    written: bool
    starts: int = 0
    clock_bound_ms: int = 0


class Disk:
    """The durable state of one node."""

    def __init__(self, node_id: str, incarnation: int, layout: bytes) -> None:
        """Make an empty data directory."""
        self.rows: dict[RowKey, Record] = {}
        self._keys: dict[tuple[int, int], dict[bytes, None]] = {}  # of `rows`, by group
        self.metadata: dict[str, bytes] = {}
        self._written = False  # some row was, though all may have been removed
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
        # By (keyspace, group): removed, but listed by the database until it follows the log. A page
        # counts them with the rows that it may have, so it can be empty and yet go on.
        self._removed_keys: dict[tuple[int, int], dict[bytes, None]] = {}
        self._removed_count = 0
        self._undo: dict[RowKey, Record | None] = {}  # rows as they were when last synced
        self.rollback_count = 0
        self.undetected_data_loss = (
            False  # it has forgotten, and its node has not found that out yet
        )
        self.wipe_count = 0
        self.on_layout: Callable[[bytes], None] = lambda _: None  # one is durable now
        self.on_removed: Callable[[list[tuple[RowKey, Record]]], None] = lambda _: None
        self.on_written: Callable[[Iterable[Record]], None] = lambda _: None  # are durable now
        # Gets the rows that DropRecords removes, when that becomes durable but before it shows.
        self.on_purge: Callable[[list[tuple[RowKey, Record]]], None] = lambda _: None
        # Gets what a transaction writes (None: removes), when it is durable but before it shows.
        self.on_sync: Callable[[dict[RowKey, Record | None]], None] = lambda _: None

    def start(self) -> PersistedState:
        """Count a start durably and return what the directory remembers."""
        assert self._open is None
        self._flush()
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
        """The layout that the directory was made with."""
        return self._initial_state.layout

    @property
    def layout(self) -> bytes:
        """The layout that the directory remembers."""
        return self.metadata.get(metadata.LAYOUT, self._initial_state.layout)

    def begin(self, operations: Sequence[WriteOperation]) -> None:
        """Apply operations in a transaction that `sync` will make durable."""
        assert self._open is None, "one transaction is in flight at a time"
        fetched = {row_key: self._row(row_key) for row_key in read_set(operations)}
        writes, responses = apply(operations, fetched)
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
        """Make the open transaction durable and return its replies, one per operation."""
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
        _update(self.metadata, transaction.metadata)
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
        _update(self.rows, writes)
        for (keyspace, group, key), row in writes.items():
            keys = self._keys.setdefault((keyspace, group), {})
            if row is not None:
                keys[key] = None
            elif keys.pop(key, self) is not self:
                self._removed_keys.setdefault((keyspace, group), {})[key] = None
                self._removed_count += 1
        if self._removed_count > _REMOVED_KEYS_MAX:
            self._flush()

    def _flush(self) -> None:
        self._removed_keys, self._removed_count = {}, 0

    @property
    def incarnation(self) -> int:
        """Return what was drawn when the directory was made, or last restored."""
        return self._initial_state.incarnation

    def image(self) -> DiskImage:
        """Return a snapshot. O(rows)."""
        rows, kept = dict(self.rows), dict(self.metadata)
        sequence, starts = self.commit_sequence, self._starts
        return DiskImage(rows, kept, sequence, self._written, starts, self._clock_bound_ms)

    def restore(self, image: DiskImage, incarnation: int, marks: dict[str, bytes]) -> None:
        """Put a snapshot in place, as `storage/snapshot/restore.py` does; `marks` are facts to add.

        Nothing is open. Starts and the clock's ceiling stay: they are the higher ones.
        """
        self._load_image(image)
        stale = (f"{metadata.MERKLE_CHECKPOINT}/", f"{metadata.PEER}/")
        kept = {name: entry for name, entry in image.metadata.items() if not name.startswith(stale)}
        self.metadata = kept | marks
        self._initial_state = structs.replace(self._initial_state, incarnation=incarnation)

    def _load_image(self, image: DiskImage) -> None:
        assert self._open is None
        self.rows = dict(image.rows)
        self._keys = {}
        for keyspace, group, key in self.rows:
            self._keys.setdefault((keyspace, group), {})[key] = None
        self.commit_sequence = image.commit_sequence
        self._written = image.written
        self.rollback_count += 1

    def roll_back(self, image: DiskImage) -> None:
        """Be what it was once, as when somebody copies an old directory back; nothing is open."""
        self._load_image(image)
        self.metadata = dict(image.metadata)
        self._starts, self._clock_bound_ms = image.starts, image.clock_bound_ms
        self.undetected_data_loss = True

    def wipe(self, incarnation: int, layout: bytes | None = None) -> None:
        """Put a new, empty directory in place; with a layout it is made for who joins with that.

        Nothing is open.
        """
        assert self._open is None
        self.on_sync(dict.fromkeys(self.rows))
        self.rows, self._keys, self.metadata = {}, {}, {}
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
        """Say whether a group is marked as recovering, or will be: its node has to learn of it."""
        marked = metadata.group_key(metadata.RECOVERING, keyspace, group) in self.metadata
        return marked or self.undetected_data_loss

    def open_rows(self) -> list[RowKey]:
        """Return the rows that the open transaction writes, without those that it removes."""
        assert self._open is not None
        return [row_key for row_key, row in self._open.writes.items() if row is not None]

    def crash(self, *, survives: bool) -> None:
        """Lose what is not durable; `survives`: the open transaction had reached the platter."""
        if self._open is not None and survives:
            self.sync()
        self._open = None
        undo, self._undo = self._undo, {}
        if undo:
            self._apply_writes(undo)

    def read(self, message: ReadOperation) -> ReadOperationResult:
        """Return the rows as of the last durable transaction."""
        if isinstance(message, FindOrphanedRows):
            return self._find_orphaned_rows(message)
        keyspace = message.keyspace
        if isinstance(message, CountRecords):
            found = [row for (of, _, _), row in self.rows.items() if of == keyspace]
            return CountRecordsResult(
                len(found), sum(len(r.key) + len(r.value or b"") for r in found)
            )
        if isinstance(message, CountLive):
            groups = [self._keys.get((keyspace, group), ()) for group in message.groups]
            rows = zip(message.groups, groups, strict=True)
            live = [[self.rows[keyspace, group, key] for key in keys] for group, keys in rows]
            return count_live(live, message.now_ms)
        if isinstance(message, ScanRecords):
            return self._scan(message)
        row_keys = zip(message.groups, message.keys, strict=True)
        wanted = (self._row((keyspace, group, key)) for group, key in row_keys)
        return ReadRecordsResult(take_rows(wanted, message.bytes_max))

    def corrupt_row(self, row_key: RowKey, bit: int) -> None:
        """Flip a bit of a stored row: in its value if it has one, else in its value's stamp."""
        row = self.rows[row_key]
        if row.value:
            index = bit % (8 * len(row.value))
            value = bytearray(row.value)
            value[index // 8] ^= 1 << index % 8
            self.rows[row_key] = structs.replace(row, value=bytes(value))
        else:
            self.rows[row_key] = structs.replace(row, value_time=row.value_time ^ 1 << bit % 64)

    def is_corrupt(self, row_key: RowKey) -> bool:
        """Say whether the row is there and fails its checksum."""
        row = self.rows.get(row_key)
        return row is not None and not records.is_intact(row)

    def has_corrupt_rows(self) -> bool:
        """Say whether some row fails its checksum. O(rows)."""
        return any(not records.is_intact(row) for row in self.rows.values())

    def _find_orphaned_rows(self, request: FindOrphanedRows) -> FindOrphanedRowsResult:
        others = [row_key for row_key in self.rows if row_key[0] not in request.keyspaces]
        found = [row_key for row_key in others if row_key[0] == others[0][0]][: request.rows_max]
        keyspace = found[0][0] if found else 0
        return FindOrphanedRowsResult(
            keyspace, [group for _, group, _ in found], [key for _, _, key in found]
        )

    def _scan(self, scan: ScanRecords) -> ScanRecordsResult:
        """Return a page in key order. O(rows of the groups)."""
        begin = scan.start if scan.after is None else max(scan.start, scan.after + b"\0")
        found = sorted(
            (key, group)
            for group in dict.fromkeys(scan.groups)
            for key in {
                **self._keys.get((scan.keyspace, group), {}),
                **self._removed_keys.get((scan.keyspace, group), {}),
            }
            if key >= begin and (scan.end is None or key < scan.end)
        )
        keys: list[bytes] = []
        rows: list[Row] = []
        size = 0
        for index, (key, group) in enumerate(found):
            row_key = (scan.keyspace, group, key)
            if index == scan.rows_max:
                return ScanRecordsResult(keys, rows, found[index - 1][0])
            if row_key not in self.rows:
                continue
            row = strip_values([self.rows[row_key]])[0] if scan.keys_only else self._row(row_key)
            sized_row = self.rows[row_key] if scan.for_purge else row
            size += len(key) + (len(sized_row.value or b"") if isinstance(sized_row, Record) else 0)
            if keys and size > scan.bytes_max:
                return ScanRecordsResult(keys, rows, keys[-1])
            keys.append(key)
            rows.append(row)
        return ScanRecordsResult(keys, rows, None)

    def _row(self, row_key: RowKey) -> Row:
        row = self.rows.get(row_key)
        if row is None or records.is_intact(row):
            return row
        return CORRUPT


_K = TypeVar("_K")
_V = TypeVar("_V")


def _update(state: dict[_K, _V], changes: dict[_K, _V | None]) -> None:
    """Set what changes say; None removes."""
    for name, value in changes.items():
        if value is None:
            state.pop(name, None)
        else:
            state[name] = value
