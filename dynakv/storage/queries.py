"""Counts rows on disk, and live records: what `core/store/operations.py` says, without one leaving
SQLite.

How much lies in a database, read without walking it.

Pages of rows in key order over shard groups, listed by three statements for up to 256 of them.

The index is ordered by group first, so the next keys lie all over it. One statement takes a few
keys of each group from the index alone; the next reads the heads of the rows that come first; the
last looks for damage that hides any (`storage/rows.py`). What lies in the overlay takes its place
then.

Gives pages that hold nothing back to the file system, a little at a time.

What is removed leaves free pages in the database, and later rows use them again. Where they are
many, as after a keyspace was dropped, the end of the database moves into them (`auto_vacuum =
INCREMENTAL`), and the file becomes shorter with the next checkpoint. `full`: the disk is nearly
full, so whatever can be given back is worth the work.

Rows of keyspaces that are gone, found by their index alone.

A row belongs to a keyspace by its id, which is never reused, so what to remove follows from the
layout and the table at any time: nothing else needs to be remembered over a restart.
"""

import sqlite3
import time
from collections.abc import Mapping
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.store.operations import (
    CHECKSUM_LOW_MASK,
    CountLive,
    CountLiveResult,
    CountRecordsResult,
    FindOrphanedRows,
    FindOrphanedRowsResult,
    ScanRecords,
    ScanRecordsResult,
    strip_values,
)
from dynakv.node.status import StoreStats
from dynakv.storage.rows import (
    ENTRY,
    INTEGERS,
    DamagedIndexError,
    Entry,
    decoded,
    fetch,
    suspects,
    verify_entries,
)
from dynakv.storage.schema import signed, unsigned

_STEPS: Final = 1_000  # of SQLite's machine between two looks at the clock
# `core.record.is_live` in SQL; a stamp of the year 6429 is negative here.
_COUNT_LIVE: Final = (
    f"SELECT count(*), ifnull(sum(checksum & {CHECKSUM_LOW_MASK}), 0) FROM records "  # noqa: S608
    "WHERE keyspace = ? AND grp = ? AND length(value) IS NOT NULL AND NOT "
    "(expiry_ms != 0 AND expiry_ms <= ? AND value_time >> 16 & 0xFFFFFFFFFFFF < expiry_ms)"
)
_COUNT: Final = (
    "SELECT count(*), ifnull(sum(length(key) + ifnull(length(value), 0)), 0) "
    "FROM records WHERE keyspace = ?"
)


def count(connection: sqlite3.Connection, keyspace: int) -> CountRecordsResult:
    """Return how many rows a keyspace has, and their bytes. Raises sqlite3.Error."""
    rows, size = connection.execute(_COUNT, (signed(keyspace),)).fetchone()
    return CountRecordsResult(rows, size)


def count_live(connection: sqlite3.Connection, request: CountLive) -> CountLiveResult:
    """Return what `core.counts.counted` says of these groups. Raises sqlite3.Error.

    Of none, if that takes longer than COUNT_MS: requests wait for the reader.
    """
    keyspace = signed(request.keyspace)
    end_s = time.monotonic() + limits.coordinator.COUNT_TIMEOUT_MS / 1_000
    connection.set_progress_handler(lambda: time.monotonic() > end_s, _STEPS)
    try:
        found = [
            connection.execute(_COUNT_LIVE, (keyspace, group, request.now_ms)).fetchone()
            for group in request.groups
        ]
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_INTERRUPT:
            raise
        return CountLiveResult([], [])
    finally:
        connection.set_progress_handler(None, 0)
    return CountLiveResult([count for count, _ in found], [total for _, total in found])


_WRITTEN = "SELECT rows_written FROM node_state"


def measure(connection: sqlite3.Connection, database: Path, disk_free_share: float) -> StoreStats:
    """Return the figures of an open database. Raises sqlite3.Error and OSError."""
    (rows_written,) = connection.execute(_WRITTEN).fetchone()
    (pages,) = connection.execute("PRAGMA page_count").fetchone()
    (page_bytes,) = connection.execute("PRAGMA page_size").fetchone()
    wal = Path(f"{database}-wal")
    wal_bytes = wal.stat().st_size if wal.exists() else 0
    return StoreStats(rows_written, pages * page_bytes, wal_bytes, disk_free_share)


_NONE: Final[Mapping[RowKey, Record | None]] = {}
_BEHIND_ALL: Final = b"\xff" * (limits.api.KEY_BYTES_MAX + 1)
_KEYS: Final = (
    f"SELECT '[' || group_concat((SELECT json_group_array({ENTRY}) FROM ("  # noqa: S608
    "SELECT key, grp, id, keyspace FROM records WHERE keyspace = ? AND grp = groups.value "
    "AND key >= ? AND key < ? ORDER BY key LIMIT ?))) || ']' FROM json_each(?) AS groups"
)
# `value IS NULL` would read the value; its length stands in its row's head.
_HEADS: Final = (
    f"SELECT json_group_array(json_array({ENTRY}, length(value), json_array({INTEGERS}))) "  # noqa: S608
    "FROM records WHERE id IN (SELECT value FROM json_each(?))"
)
_Stamps = list[int | None]  # None: damage
_Head = tuple[Entry, int | None, _Stamps]  # what its entry should be, bytes of the value, stamps
_Listed = tuple[bytes, int, int | None, _Stamps]  # key, group, bytes of the value, stamps


def scan(
    connection: sqlite3.Connection,
    request: ScanRecords,
    fresh: Mapping[RowKey, Record | None] = _NONE,
) -> ScanRecordsResult:
    """Return the first rows of the range over all its groups, up to both bounds.

    `bytes_max` counts keys and values; one row is returned even if it is larger. `fresh` are rows
    of the range that hide those of the database; None: removed. A page whose rows were all removed
    is empty and goes on. Raises sqlite3.Error.
    """
    keyspace = request.keyspace
    listed, end = _list(connection, request)
    if fresh:
        listed = [one for one in listed if (keyspace, one[1], one[0]) not in fresh]
        listed += [
            (key, group, len(record.value or b""), [])
            for (_, group, key), record in fresh.items()
            if record is not None and (end is None or key <= end)
        ]
    listed.sort(key=lambda one: one[0])
    count = _fitting(listed, request)
    if count < len(listed):
        listed, end = listed[:count], listed[count - 1][0]
    rows = _rows(connection, request, listed, fresh)
    # Dropped since it was listed: as good as dropped before.
    kept = [(where[2], row) for where, row in rows.items() if row is not None]
    return ScanRecordsResult([key for key, _ in kept], [row for _, row in kept], end)


def _list(
    connection: sqlite3.Connection, request: ScanRecords
) -> tuple[list[_Listed], bytes | None]:
    """Return the first rows of the database, and up to which key these are all; None: the end."""
    start = request.start
    if request.after is not None:
        start = max(start, request.after + b"\0")  # the next possible key
    below = _BEHIND_ALL if request.end is None else request.end
    most = request.rows_max + 1  # the last one tells that there is more
    # So many of each group make most pages full.
    share = min(most, max(limits.storage.SCAN_ROWS_PER_GROUP_MIN, 2 * most // len(request.groups)))
    given = signed(request.keyspace), start, below, share, str(request.groups)
    connection.execute("BEGIN")  # ids are used again: all statements must see the same moment
    with connection:
        groups = decoded(connection.execute(_KEYS, given).fetchone()[0], list[list[Entry]])
        if any(entries != sorted(entries) for entries in groups):
            raise DamagedIndexError
        first = sorted(chain.from_iterable(groups))[:most]
        ends = [keys[-1][0] for keys in groups if len(keys) == share]  # of groups that may go on
        end = min([*ends, *(one[0] for one in first[most - 1 :])], default=None)
        listed = _heads(connection, [one for one in first if end is None or one[0] <= end])
        behind = {group: key + b"\0" for key, group, _, _ in listed}
        spans = [(group, start, behind.get(group, start)) for group in request.groups]
        verify_entries(connection, suspects(connection, request.keyspace, spans))
    return listed, None if end is None else bytes.fromhex(end)


def _heads(connection: sqlite3.Connection, entries: list[Entry]) -> list[_Listed]:
    """Return the rows of these entries without their values."""
    ids = str([row_id for _, _, row_id, _ in entries])
    heads = decoded(connection.execute(_HEADS, (ids,)).fetchone()[0], list[_Head])
    verify_entries(connection, set(entries) - {entry for entry, _, _ in heads})
    by_id = {entry[2]: (size, stamps) for entry, size, stamps in heads}
    return [(bytes.fromhex(key), group, *by_id[row_id]) for key, group, row_id, _ in entries]


def _fitting(listed: list[_Listed], request: ScanRecords) -> int:
    """Return how many of the rows make a page."""
    room, values_count = request.bytes_max, request.for_purge or not request.keys_only
    for count, (key, _, size, _) in enumerate(listed):
        room -= len(key) + (size or 0 if values_count else 0)
        if count and (count == request.rows_max or room < 0):
            return count
    return len(listed)


def _rows(
    connection: sqlite3.Connection,
    request: ScanRecords,
    listed: list[_Listed],
    fresh: Mapping[RowKey, Record | None],
) -> dict[RowKey, Row]:
    """Return the listed rows in their order, whole or as `outlines`."""
    rows: dict[RowKey, Row] = {}
    unread: list[RowKey] = []
    for key, group, size, stamps in listed:
        where = (request.keyspace, group, key)
        if where in fresh:
            rows[where] = fresh[where]
        elif request.keys_only and None not in stamps:
            rows[where] = Record(key, None if size is None else b"", *map(unsigned, stamps))  # type: ignore[arg-type]
        else:
            rows[where] = None
            unread.append(where)
    rows.update(zip(unread, fetch(connection, unread), strict=True))
    return dict(zip(rows, strip_values(rows.values()), strict=True)) if request.keys_only else rows


def wanted(connection: sqlite3.Connection, *, full: bool) -> bool:
    """Say whether so much is free that it is worth the work. Raises sqlite3.Error."""
    free, pages = _free(connection)
    return free > max(limits.storage.FREE_PAGES_MAX, 0 if full else pages // 4)


def step(connection: sqlite3.Connection, *, full: bool) -> bool:
    """Give some pages back; say whether more should go. O(pages given back). Raises sqlite3.Error.

    Half of what makes it worth the work stays, for rows to come.
    """
    free, pages = _free(connection)
    spare = free - max(limits.storage.FREE_PAGES_MAX // 2, 0 if full else pages // 8)
    if spare <= 0:
        return False
    count = min(spare, limits.storage.VACUUM_PAGES_MAX)
    # Each step of the statement does one page, and `execute` makes only the first: no columns come.
    connection.executescript(f"PRAGMA incremental_vacuum({count})")
    return spare > count


def _free(connection: sqlite3.Connection) -> tuple[int, int]:
    (free,) = connection.execute("PRAGMA freelist_count").fetchone()
    (pages,) = connection.execute("PRAGMA page_count").fetchone()
    return int(free), int(pages)


# One step over all rows of a keyspace: the index is sorted by it.
_NEXT: Final = "SELECT keyspace FROM records WHERE keyspace > ? ORDER BY keyspace LIMIT 1"
_FIRST: Final = "SELECT keyspace FROM records ORDER BY keyspace LIMIT 1"
_ROWS: Final = (
    "SELECT json_group_array(json_array(grp, hex(key))) FROM ("
    "SELECT grp, key FROM records WHERE keyspace = ? LIMIT ?)"
)
_decode: Final = msgspec.json.Decoder(list[tuple[int, str]]).decode


def find(connection: sqlite3.Connection, request: FindOrphanedRows) -> FindOrphanedRowsResult:
    """Return some rows of the first other keyspace. O(keyspaces + rows). Raises sqlite3.Error."""
    kept = {signed(keyspace) for keyspace in request.keyspaces}
    found = connection.execute(_FIRST).fetchone()
    while found is not None and found[0] in kept:
        found = connection.execute(_NEXT, found).fetchone()
    if found is None:
        return FindOrphanedRowsResult(0, [], [])
    (text,) = connection.execute(_ROWS, (found[0], request.rows_max)).fetchone()
    rows = _decode(text)
    groups = [group for group, _ in rows]
    keys = [bytes.fromhex(key) for _, key in rows]
    return FindOrphanedRowsResult(unsigned(found[0]), groups, keys)
