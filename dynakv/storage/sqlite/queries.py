"""Aggregate queries: row counts and the search for dropped keyspaces' rows.

These queries read only the database and not the memtables, so `Store` flushes the memtables before
it runs them.
"""

import time
from typing import Final

import apsw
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
from dynakv.storage.sqlite.schema import signed, unsigned

_PROGRESS_STEPS: Final = 1_000  # SQLite VM instructions between two checks of the time limit
# This is `is_live` from `core/record.py` in SQL. The mask is needed because timestamps from the
# year 6429 on are stored as negative numbers.
_COUNT_LIVE: Final = (
    f"SELECT count(*), ifnull(sum(checksum & {CHECKSUM_LOW_MASK}), 0) FROM records "  # noqa: S608
    "WHERE keyspace = ? AND grp = ? AND length(value) IS NOT NULL AND NOT "
    "(expiry_ms != 0 AND expiry_ms <= ? AND value_time >> 16 & 0xFFFFFFFFFFFF < expiry_ms)"
)
_COUNT_ROWS: Final = (
    "SELECT count(*), ifnull(sum(length(key) + ifnull(length(value), 0)), 0) "
    "FROM records WHERE keyspace = ?"
)


def count_rows(connection: apsw.Connection, keyspace: int) -> CountRecordsResult:
    """Return the number of rows in a keyspace and their size in bytes. Raises apsw.Error."""
    rows, size = connection.execute(_COUNT_ROWS, (signed(keyspace),)).get
    return CountRecordsResult(rows, size)


def count_live(connection: apsw.Connection, request: CountLive) -> CountLiveResult:
    """Count the live records of each group inside SQLite. Raises apsw.Error.

    The result equals that of `count_live` in `core/store/operations.py`. If counting takes longer
    than `COUNT_TIMEOUT_MS`, it is interrupted and the result is empty, because client reads are
    queued behind it on the same thread.
    """
    keyspace = signed(request.keyspace)
    deadline_s = time.monotonic() + limits.coordinator.COUNT_TIMEOUT_MS / 1_000
    connection.set_progress_handler(lambda: time.monotonic() > deadline_s, _PROGRESS_STEPS)
    try:
        counts = [
            connection.execute(_COUNT_LIVE, (keyspace, group, request.now_ms)).get
            for group in request.groups
        ]
    except apsw.InterruptError:
        return CountLiveResult([], [])
    finally:
        connection.set_progress_handler(None, 0)
    return CountLiveResult([count for count, _ in counts], [total for _, total in counts])


# The index is sorted by keyspace, so one lookup skips all rows of a keyspace.
_NEXT_KEYSPACE: Final = "SELECT keyspace FROM records WHERE keyspace > ? ORDER BY keyspace LIMIT 1"
_FIRST_KEYSPACE: Final = "SELECT keyspace FROM records ORDER BY keyspace LIMIT 1"
_LIST_ROWS: Final = (
    "SELECT json_group_array(json_array(grp, hex(key))) FROM ("
    "SELECT grp, key FROM records WHERE keyspace = ? LIMIT ?)"
)
_decode_rows: Final = msgspec.json.Decoder(list[tuple[int, str]]).decode


def find_orphaned_rows(
    connection: apsw.Connection, request: FindOrphanedRows
) -> FindOrphanedRowsResult:
    """Return the keys of up to `rows_max` rows that a dropped keyspace has left in the database.

    A keyspace counts as dropped if it is not in `request.keyspaces`. Keyspace IDs are never reused,
    so such rows can be identified at any time, and the cleanup needs no durable state. Takes
    O(keyspaces + rows). Raises apsw.Error.
    """
    existing = {signed(keyspace) for keyspace in request.keyspaces}
    candidate = connection.execute(_FIRST_KEYSPACE).get
    while candidate is not None and candidate in existing:
        candidate = connection.execute(_NEXT_KEYSPACE, (candidate,)).get
    if candidate is None:
        return FindOrphanedRowsResult(0, [], [])
    text = connection.execute(_LIST_ROWS, (candidate, request.rows_max)).get
    rows = _decode_rows(text)
    groups = [group for group, _ in rows]
    keys = [bytes.fromhex(key) for _, key in rows]
    return FindOrphanedRowsResult(unsigned(candidate), groups, keys)
