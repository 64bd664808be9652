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
from dynakv.storage.sqlite.scan import AFTER_ALL_KEYS
from dynakv.storage.sqlite.schema import signed, unsigned

_PROGRESS_STEPS: Final = 10_000  # SQLite VM instructions between two checks of the time limit
# This is `is_live` from `core/record.py` in SQL. The mask is needed because timestamps from the
# year 6429 on are stored as negative numbers.
_COUNT_LIVE: Final = (
    f"SELECT count(*), ifnull(sum(checksum & {CHECKSUM_LOW_MASK}), 0), "  # noqa: S608
    "ifnull(sum(value_time >> 16 & 0xFFFFFFFFFFFF < expiry_ms), 0) FROM records "
    "WHERE keyspace = ? AND grp = ? AND key >= ? AND key < ? AND length(value) IS NOT NULL AND NOT "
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

    The result equals that of `count_live` in `core/store/operations.py`, but may cover only the
    first groups, because client reads are queued behind it on the same thread. No further group is
    begun after `COUNT_TASK_MS`. The current group, which may be the first one, is interrupted after
    `COUNT_TIMEOUT_MS`.
    """
    keyspace = signed(request.keyspace)
    key_range = request.start, AFTER_ALL_KEYS if request.end is None else request.end
    started_s = time.monotonic()

    def has_taken(limit_ms: int) -> bool:
        return (time.monotonic() - started_s) * 1_000 > limit_ms

    counts: list[tuple[int, int, int]] = []
    timeout_ms = limits.coordinator.COUNT_TIMEOUT_MS
    connection.set_progress_handler(lambda: has_taken(timeout_ms), _PROGRESS_STEPS)
    try:
        for group in request.groups:
            parameters = keyspace, group, *key_range, request.now_ms
            counts.append(connection.execute(_COUNT_LIVE, parameters).get)
            if has_taken(limits.coordinator.COUNT_TASK_MS):
                break
    except apsw.InterruptError:
        pass
    finally:
        connection.set_progress_handler(None, 0)
    return CountLiveResult(*([row[column] for row in counts] for column in range(3)))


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
    """Return the keys of up to `rows_max` rows of one keyspace that the request does not list.

    The caller decides whether the keyspace was dropped (`node/topology/cleanup.py`). Takes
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
