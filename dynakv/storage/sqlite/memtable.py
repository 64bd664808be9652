"""Memtables: committed rows that are held in memory until shortly after they are flushed.

A store has up to three memtables. The active one receives every commit. The flushing one is being
written into the database by the writer thread. The most recently flushed one is kept as a cache,
because recently written rows are likely to be written again. A reader must check the memtables
first and SQLite second: a row that is in no memtable was already in the database at the time of the
check.

Each memtable may use a third of the memory limit, including the overhead of its Python objects.

The commit thread calls `lookup`, `add_batch` and `freeze`. The writer thread calls `finish_flush`
and `fail`, and the reader threads change no rows. No lock is needed, because shared values are
replaced rather than modified. The exceptions are dicts such as that of the active rows, whose
individual operations are atomic under the GIL.
"""

import threading
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import itemgetter
from typing import Final

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.store.cache import ENTRY_OVERHEAD_BYTES
from dynakv.core.store.memory_budget import DEFAULT_SHARES
from dynakv.core.store.operations import ScanRecords
from dynakv.errors import StorageError
from dynakv.storage.sqlite.commit_log import Batch

RowMap = dict[RowKey, Record | None]  # None marks a deleted row
_key_of: Final = itemgetter(2)

# The memory that a full transaction adds to a memtable.
_TRANSACTION_BYTES = (
    limits.storage.TRANSACTION_BYTES_MAX
    + limits.storage.TRANSACTION_ROWS_MAX * ENTRY_OVERHEAD_BYTES
)


class Memtable:
    """The rows and metadata changes of a run of consecutive transactions."""

    __slots__ = ("last_batch", "log_bytes", "memory_bytes", "metadata", "rows")

    def __init__(self) -> None:
        """Create an empty memtable."""
        self.rows: RowMap = {}
        self.metadata: dict[str, bytes | None] = {}
        self.last_batch: Batch | None = None
        self.log_bytes = 0  # the size of these transactions in the commit log
        self.memory_bytes = 0  # an upper bound on the memory of `rows`

    def add_rows(self, writes: RowMap) -> None:
        """Add or replace rows, and update `memory_bytes`."""
        rows, growth_bytes = self.rows, 0
        for row_key, row in writes.items():
            if row is not None and row.value:
                growth_bytes += len(row.value)
            if row_key not in rows:
                growth_bytes += ENTRY_OVERHEAD_BYTES + len(row_key[2])
            elif (old := rows[row_key]) is not None and old.value:
                growth_bytes -= len(old.value)
        rows.update(writes)
        self.memory_bytes += growth_bytes


class _KeyOrder:
    """The row keys of one keyspace in one memtable, sorted by key across the shard groups.

    Scans maintain the order, so that commits do not pay for it. This relies on two facts: a dict
    keeps its keys in the order of insertion, and no key is ever removed from a memtable.
    """

    __slots__ = ("_rows", "_state")

    def __init__(self, rows: RowMap) -> None:
        self._rows = rows
        # The number of the memtable's rows that have been examined, and the sorted row keys. Both
        # are replaced together, because two reader threads may run at once.
        self._state: tuple[int, list[RowKey]] = 0, []

    def first_keys(self, request: ScanRecords) -> Iterator[RowKey]:
        """Return the first `rows_max + 1` row keys in the range and the groups of a scan."""
        examined, row_keys = self._state
        if examined < len(self._rows):
            added = list(self._rows)[examined:]  # Copying the keys is atomic, unlike a loop.
            if relevant := [row_key for row_key in added if row_key[0] == request.keyspace]:
                row_keys = sorted(row_keys + relevant, key=_key_of)
            self._state = examined + len(added), row_keys
        start = bisect_left(row_keys, request.first_key, key=_key_of)
        end = None if request.end is None else bisect_left(row_keys, request.end, key=_key_of)
        groups = frozenset(request.groups)
        selected = (row_key for row_key in row_keys[start:end] if row_key[1] in groups)
        return islice(selected, request.rows_max + 1)


class Memtables:
    """A node's three memtables: the active one, the one being flushed, and the last flushed one.

    `row_maps` holds their rows in that order. The last one serves as a cache.
    """

    __slots__ = (
        "_active",
        "_each_bytes_max",
        "_failed",
        "_flushed_bytes",
        "_flushing_bytes",
        "_idle",
        "_key_orders",
        "flushed_sequence",
        "row_maps",
    )

    def __init__(self, bytes_max: int = DEFAULT_SHARES.memtables_bytes) -> None:
        """Create empty memtables that may use `bytes_max` of memory together."""
        self._active = Memtable()
        self.row_maps: tuple[RowMap, RowMap, RowMap] = (self._active.rows, {}, {})
        self.flushed_sequence = 0  # the last commit of the newest flush; 0 before the first
        self._idle = threading.Event()  # set while no flush is running
        self._idle.set()
        self._failed = False
        self._each_bytes_max = bytes_max // 3
        self._flushing_bytes = self._flushed_bytes = 0
        # By the `id` of an unflushed memtable's rows and by keyspace. The reader threads add items.
        self._key_orders: dict[tuple[int, int], _KeyOrder] = {}

    @property
    def active(self) -> Memtable:
        """The memtable that receives new commits."""
        return self._active

    @property
    def memory_bytes(self) -> int:
        """The memory that all three memtables use."""
        return self._active.memory_bytes + self._flushing_bytes + self._flushed_bytes

    @property
    def is_idle(self) -> bool:
        """True if no flush is running."""
        return self._idle.is_set()

    def is_full(self, log_bytes_max: int) -> bool:
        """Return True if the active memtable is at its limit of rows, memory or logged bytes."""
        active = self._active
        return (
            len(active.rows) >= limits.storage.MEMTABLE_ROWS_MAX
            or active.memory_bytes + _TRANSACTION_BYTES > self._each_bytes_max
            or active.log_bytes >= log_bytes_max
        )

    def lookup(self, row_keys: Iterable[RowKey]) -> tuple[dict[RowKey, Row], list[RowKey]]:
        """Look up rows in the memtables, newest first.

        Returns:
            The rows that were found, with None for a deleted row, and the keys that were not found.
        """
        found: dict[RowKey, Row] = {}
        missing: list[RowKey] = []
        active, flushing, flushed = self.row_maps
        for row_key in row_keys:
            if row_key in active:
                found[row_key] = active[row_key]
            elif row_key in flushing:
                found[row_key] = flushing[row_key]
            elif row_key in flushed:
                found[row_key] = flushed[row_key]
            else:
                missing.append(row_key)
        return found, missing

    def add_batch(self, batch: Batch, log_bytes: int) -> None:
        """Add a transaction that takes `log_bytes` in the commit log to the active memtable."""
        active = self._active
        active.add_rows(batch.writes)
        active.metadata.update(batch.metadata)
        active.last_batch = batch
        active.log_bytes += log_bytes

    def wait_for_flush(self) -> None:
        """Block until no flush is running. Raises StorageError if a flush has failed."""
        self._idle.wait()
        if self._failed:
            raise StorageError("flushing the memtable into the database failed")

    def freeze(self) -> Memtable:
        """Start a new active memtable, and return the previous one for flushing."""
        frozen = self._active
        self._idle.clear()
        self._flushing_bytes = frozen.memory_bytes
        self._active = Memtable()
        self.row_maps = (self._active.rows, frozen.rows, self.row_maps[2])
        return frozen

    def finish_flush(self, sequence: int) -> None:
        """Record that the flushing memtable, which ends at commit `sequence`, is now durable."""
        self.flushed_sequence = sequence
        active, flushing, _ = self.row_maps
        size_bytes, self._flushing_bytes = self._flushing_bytes, 0
        if size_bytes > self._each_bytes_max:  # an oversized transaction is not kept as a cache
            flushing, size_bytes = {}, 0
        self.row_maps, self._flushed_bytes = (active, {}, flushing), size_bytes
        self._key_orders = {}
        self._idle.set()

    def fail(self) -> None:
        """Record that a flush has failed, and wake the thread that is waiting for it."""
        self._failed = True
        self._idle.set()

    def unflushed_rows(self, request: ScanRecords) -> RowMap:
        """Return the unflushed rows in the key range and groups of a scan.

        The result has at least the first `rows_max + 1` of them, and may omit the others.
        """
        key_orders = self._key_orders
        active, flushing, _ = self.row_maps
        found: RowMap = {}
        for rows in (flushing, active):  # Newer rows overwrite older ones.
            if rows:
                order = key_orders.setdefault((id(rows), request.keyspace), _KeyOrder(rows))
                found.update({row_key: rows[row_key] for row_key in order.first_keys(request)})
        return found
