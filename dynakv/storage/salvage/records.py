"""Copy the records of a damaged database, and find the shard groups that have lost some.

The table `records` and its index list the same keys, so each shows what the other has lost. The
table is read in row ID order, and the parts that fail verification are skipped. The index is then
read one group at a time. A group is complete in two cases:

* Its part of the index is readable, and lists exactly the rows that were copied.
* Its part of the index is unreadable, but no part of the table had to be skipped.

The first case fails if a stale page makes the table and the index disagree. A stale page that only
has older versions of the same rows is left to the scrub. The rows below a damaged interior page of
the table cannot be reached, and count as lost.

The comparison uses one sum of hashes per group, so memory does not grow with the number of rows.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import apsw
from msgspec import Struct
from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.record import Record, RowKey
from dynakv.core.store.salvage import GroupId
from dynakv.errors import CorruptionError
from dynakv.storage.salvage.source import DAMAGE_ERRORS
from dynakv.storage.sqlite import flush, rows
from dynakv.storage.sqlite.schema import signed, unsigned

_SELECT_AFTER: Final = (
    f"SELECT id, keyspace, grp, key, value, {rows.INTEGER_COLUMNS_SQL} "  # noqa: S608 - constants
    "FROM records NOT INDEXED WHERE id > ? ORDER BY id"
)
_SELECT_INDEX: Final = (
    "SELECT id, key FROM records INDEXED BY records_by_key WHERE keyspace = ? AND grp = ?"
)
_ROW_ID_MAX: Final = (1 << 63) - 1
# The search for the end of a damaged range advances by this fraction of the distance covered.
_SEARCH_STEP_DIVISOR: Final = 16


class CopiedRecords(Struct, frozen=True):
    """The result of copying the records. Groups are given as they are stored in the rows."""

    rows: int
    present: list[GroupId]  # the groups of which the copy has rows
    damaged: list[GroupId]  # the groups that cannot be shown to be complete


def copy_records(
    source: apsw.Connection,
    target: apsw.Connection,
    groups: Iterable[GroupId],
    on_progress: Callable[[int], None],
) -> CopiedRecords:
    """Copy every record that verifies, and check which groups are complete. O(rows).

    Args:
        source: The damaged database.
        target: A new database without records.
        groups: The (keyspace ID, group) pairs to check.
        on_progress: Called often with the number of rows copied so far. It may raise to abort.

    Raises:
        apsw.Error: The disk failed.
    """
    scan = _TableScan(source)
    copied = 0
    # In one transaction, an index page is written only when the bounded page cache evicts it.
    target.execute("BEGIN")
    for chunk in flush.split_into_transactions(scan.intact_records()):
        rows.store(target, chunk)
        copied += len(chunk)
        on_progress(copied)
    target.execute("COMMIT")
    damaged = []
    for group_id in groups:
        indexed = _sum_index_entries(source, group_id, lambda: on_progress(copied))
        if scan.has_gaps if indexed is None else indexed != scan.sums[group_id]:
            damaged.append(group_id)
    return CopiedRecords(copied, list(scan.sums), damaged)


class _TableScan:
    """One pass over the table `records` that skips everything that fails verification."""

    def __init__(self, source: apsw.Connection) -> None:
        self._source = source
        self.has_gaps = False
        self.sums: Counter[GroupId] = Counter()  # of `_hash_entry` over the intact rows

    def intact_records(self) -> Iterator[tuple[RowKey, Record]]:
        """Yield the records that pass verification, and add them to `sums`."""
        for row_id, keyspace, group, key, value, *stamps in self._readable_rows():
            try:
                record = rows.build_verified_record(key, value, *stamps)
                row_key = (unsigned(keyspace), int(group), record.key)
            except (CorruptionError, TypeError, ValueError):  # A column may have the wrong type.
                self.has_gaps = True
                continue
            self.sums[row_key[:2]] += _hash_entry(row_id, key)
            yield row_key, record

    def _readable_rows(self) -> Iterator[tuple[Any, ...]]:
        after: int | None = 0
        while after is not None:
            try:
                for row in self._source.execute(_SELECT_AFTER, (after,)):
                    if row[0] <= after:  # only a stale page puts rows out of order
                        break
                    after = row[0]
                    yield row
                else:
                    return
            except DAMAGE_ERRORS:
                pass
            self.has_gaps = True
            after = self._skip_damage(after)

    def _skip_damage(self, failed: int) -> int | None:
        """Return a row ID above `failed` after which the scan can continue, or None.

        Row IDs are sparse, so the search takes growing steps and then bisects the last one.
        """
        start = readable = failed
        while True:
            if readable == _ROW_ID_MAX:
                return None
            step = 1 + (readable - start) // _SEARCH_STEP_DIVISOR
            failed, readable = readable, min(readable + step, _ROW_ID_MAX)
            if self._can_read_after(readable):
                break
        while readable - failed > 1:
            middle = (failed + readable) // 2
            if self._can_read_after(middle):
                readable = middle
            else:
                failed = middle
        return readable

    def _can_read_after(self, row_id: int) -> bool:
        try:
            found = self._source.execute(f"{_SELECT_AFTER} LIMIT 1", (row_id,)).fetchall()
        except DAMAGE_ERRORS:
            return False
        return all(isinstance(row[0], int) and row[0] > row_id for row in found)


def _sum_index_entries(
    source: apsw.Connection, group_id: GroupId, on_progress: Callable[[], None]
) -> int | None:
    """Return the sum of the hashes of a group's index entries, or None if some are unreadable."""
    total = 0
    try:
        entries = source.execute(_SELECT_INDEX, (signed(group_id[0]), group_id[1]))
        for number, (row_id, key) in enumerate(entries):
            total += _hash_entry(row_id, key)
            if not number % limits.storage.TRANSACTION_ROWS_MAX:
                on_progress()
    except (*DAMAGE_ERRORS, TypeError):
        return None
    return total


def _hash_entry(row_id: int, key: bytes) -> int:
    return xxh3_64_intdigest(key, row_id)
