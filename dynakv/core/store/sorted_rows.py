"""The read operations of `operations.py`, carried out on rows that are held in memory.

The `memory` engine (`storage/memory.py`), the simulated disk and the disks of the node tests all
use this one implementation. The contract tests compare it with the SQLite engine.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import TypeVar

from sortedcontainers import SortedDict

from dynakv.core.record import Record, Row, RowKey, take_rows
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    CountRecordsResult,
    FindOrphanedRows,
    FindOrphanedRowsResult,
    ReadOperation,
    ReadOperationResult,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
    count_live,
    strip_value,
)

_K = TypeVar("_K")
_V = TypeVar("_V")


def apply_changes(state: dict[_K, _V], changes: Mapping[_K, _V | None]) -> None:
    """Apply changes to a dictionary of rows or metadata entries. None removes an entry."""
    for key, value in changes.items():
        if value is None:
            state.pop(key, None)
        else:
            state[key] = value


def _bounds(
    keyspace: int, group: int, start: bytes, end: bytes | None
) -> tuple[tuple[object, ...], tuple[object, ...]]:
    """Return the inclusive lower and the exclusive upper bound of a key range in one group."""
    upper = (keyspace, group + 1) if end is None else (keyspace, group, end)
    return (keyspace, group, start), upper


class SortedRows:
    """Rows in memory, sorted by keyspace ID, shard group and key.

    Attributes:
        rows: The rows. The owner changes this dictionary in place, and it keeps itself sorted.
        removed: The keys of removed rows that still count towards the row limit of a scan, so that
            a page can be empty and yet have a continuation. The SQLite engine behaves like this
            until its next flush, and the simulator imitates it. Each scan takes O(removed).
    """

    def __init__(self, verify: Callable[[RowKey], None] | None = None) -> None:
        """Start without rows. `verify` may raise CorruptionError for any row that is being read."""
        self.rows: dict[RowKey, Record] = SortedDict()
        self.removed: dict[RowKey, None] = {}
        self._verify = verify

    def get(self, row_key: RowKey) -> Row:
        """Return one row, or None if it is absent."""
        row = self.rows.get(row_key)
        if row is not None and self._verify is not None:
            self._verify(row_key)
        return row

    def fetch(self, row_keys: Iterable[RowKey]) -> dict[RowKey, Row]:
        """Return these rows in the form that `operations.apply` needs."""
        return {row_key: self.get(row_key) for row_key in row_keys}

    def read(self, request: ReadOperation) -> ReadOperationResult:
        """Carry out one read operation."""
        match request:
            case ReadRecords(keyspace):
                pairs = zip(request.groups, request.keys, strict=True)
                rows = (self.get((keyspace, group, key)) for group, key in pairs)
                return ReadRecordsResult(take_rows(rows, request.bytes_max))
            case ScanRecords():
                return self._scan(request)
            case CountRecords(keyspace):
                records = self._records((keyspace,), (keyspace + 1,))
                sizes = [len(record.key) + len(record.value or b"") for record in records]
                return CountRecordsResult(len(sizes), sum(sizes))
            case CountLive(keyspace):
                groups = (
                    self._records(*_bounds(keyspace, group, request.start, request.end))
                    for group in request.groups
                )
                return count_live(groups, request.now_ms)
            case FindOrphanedRows():
                return self._find_orphaned_rows(request.keyspaces, request.rows_max)

    def _keys(self, start: tuple[object, ...], end: tuple[object, ...] | None) -> Iterator[RowKey]:
        """Yield the row keys from `start` up to but excluding `end`. Both may be prefixes."""
        return self.rows.irange(start, end, inclusive=(True, False))  # type: ignore[attr-defined,no-any-return]

    def _records(self, start: tuple[object, ...], end: tuple[object, ...]) -> Iterator[Record]:
        return filter(None, map(self.get, self._keys(start, end)))

    def _find_orphaned_rows(self, known: Collection[int], rows_max: int) -> FindOrphanedRowsResult:
        first = next(self._keys((), None), None)
        while first is not None and first[0] in known:
            first = next(self._keys((first[0] + 1,), None), None)
        if first is None:
            return FindOrphanedRowsResult(0, [], [])
        found = list(islice(self._keys(first, (first[0] + 1,)), rows_max))
        return FindOrphanedRowsResult(
            first[0], [group for _, group, _ in found], [key for _, _, key in found]
        )

    def _scan(self, scan: ScanRecords) -> ScanRecordsResult:
        keys: list[bytes] = []
        rows: list[Record] = []
        size, last_key = 0, None
        for examined, row_key in enumerate(self._keys_in_range(scan)):
            if examined == scan.rows_max:
                return ScanRecordsResult(keys, rows, last_key)
            last_key, record = row_key[2], self.get(row_key)
            if record is None:
                continue
            size += len(last_key)
            if scan.for_purge or not scan.keys_only:
                size += len(record.value or b"")
            if keys and size > scan.bytes_max:
                return ScanRecordsResult(keys, rows, keys[-1])
            keys.append(last_key)
            rows.append(strip_value(record) if scan.keys_only else record)
        return ScanRecordsResult(keys, rows, None)

    def _keys_in_range(self, scan: ScanRecords) -> Iterator[RowKey]:
        """Yield the row keys that a scan examines, in key order across all its groups."""
        keyspace, end, groups = scan.keyspace, scan.end, dict.fromkeys(scan.groups)
        start = scan.first_key
        stored = [self._keys(*_bounds(keyspace, group, start, end)) for group in groups]
        removed = [
            row_key
            for row_key in self.removed
            if row_key[0] == keyspace and row_key[1] in groups and row_key not in self.rows
            if start <= row_key[2] and (end is None or row_key[2] < end)
        ]
        return merge(*stored, sorted(removed, key=itemgetter(2)), key=itemgetter(2))
