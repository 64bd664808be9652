"""Queries."""

import sqlite3
import time
from pathlib import Path
from typing import Final

import msgspec

from dynakv import limits
from dynakv.core.store.operations import (
    CHECKSUM_LOW_MASK,
    CountLive,
    CountLiveResult,
    CountRecordsResult,
    FindOrphanedRows,
    FindOrphanedRowsResult,
)
from dynakv.node.status import StoreStats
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
