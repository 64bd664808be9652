"""Range scans: pages of rows in key order, across up to 256 shard groups.

The index is sorted by group first, so consecutive keys are spread over all of it. Three statements
list a page. The first reads a few keys per group from the index alone. The second reads the row
headers (everything except the value) of the smallest of these keys. The third checks that no
corrupt index entry hides a row (`index_check.py`). The unflushed rows from the memtables
are then merged into the page.
"""

import sqlite3
from collections.abc import Mapping
from itertools import chain
from typing import Final

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.store.operations import (
    ScanRecords,
    ScanRecordsResult,
    strip_values,
)
from dynakv.storage.sqlite.index_check import (
    ENTRY_SQL,
    CorruptIndexError,
    IndexEntry,
    decode_entries,
    find_suspects,
)
from dynakv.storage.sqlite.rows import INTEGER_COLUMNS_SQL, fetch, verify_entries
from dynakv.storage.sqlite.schema import signed, unsigned

_NO_ROWS: Final[Mapping[RowKey, Record | None]] = {}
_AFTER_ALL_KEYS: Final = b"\xff" * (limits.api.KEY_BYTES_MAX + 1)
_SELECT_KEYS: Final = (
    f"SELECT '[' || group_concat((SELECT json_group_array({ENTRY_SQL}) FROM ("  # noqa: S608
    "SELECT key, grp, id, keyspace FROM records WHERE keyspace = ? AND grp = groups.value "
    "AND key >= ? AND key < ? ORDER BY key LIMIT ?))) || ']' FROM json_each(?) AS groups"
)
# `value IS NULL` would read the whole value, whereas its length is stored in the row header.
_SELECT_HEADERS: Final = (
    f"SELECT json_group_array(json_array({ENTRY_SQL}, length(value), "  # noqa: S608
    f"json_array({INTEGER_COLUMNS_SQL}))) "
    "FROM records WHERE id IN (SELECT value FROM json_each(?))"
)
_IntegerColumns = list[int | None]  # None marks a corrupt column
# The index entry that the row should have, the size of its value, and its integer columns.
_RowHeader = tuple[IndexEntry, int | None, _IntegerColumns]
# The key, the group, the size of the value, and the integer columns.
_ListedRow = tuple[bytes, int, int | None, _IntegerColumns]


def scan_page(
    connection: sqlite3.Connection,
    request: ScanRecords,
    unflushed: Mapping[RowKey, Record | None] = _NO_ROWS,
) -> ScanRecordsResult:
    """Return the first page of a key range, across all groups of the request.

    The page is limited by `rows_max` and by `bytes_max`, which counts keys and values. A single row
    is returned even if it exceeds `bytes_max`. If all rows of a page have been deleted, the page is
    empty but still has a continuation key.

    Args:
        connection: A connection to the database.
        request: The range, the groups and the limits.
        unflushed: The memtable rows in the range, which take precedence over the database. None
            marks a deleted row.

    Raises:
        sqlite3.Error: The database cannot be read, or its index is corrupt.
    """
    keyspace = request.keyspace
    listed, end = _list_rows(connection, request)
    if unflushed:
        listed = [item for item in listed if (keyspace, item[1], item[0]) not in unflushed]
        listed += [
            (key, group, len(record.value or b""), [])
            for (_, group, key), record in unflushed.items()
            if record is not None and (end is None or key <= end)
        ]
    listed.sort(key=lambda item: item[0])
    count = _count_fitting(listed, request)
    if count < len(listed):
        listed, end = listed[:count], listed[count - 1][0]
    rows = _load_rows(connection, request, listed, unflushed)
    # A row that was deleted after it was listed is omitted, as if it had been deleted before.
    present = [(row_key[2], row) for row_key, row in rows.items() if row is not None]
    return ScanRecordsResult([key for key, _ in present], [row for _, row in present], end)


def _list_rows(
    connection: sqlite3.Connection, request: ScanRecords
) -> tuple[list[_ListedRow], bytes | None]:
    """List the first rows of the range in the database, without their values.

    Also returns the key up to which the list is complete, or None if it covers the whole range.
    """
    start = request.start
    if request.after is not None:
        start = max(start, request.after + b"\0")  # the next possible key
    range_end = _AFTER_ALL_KEYS if request.end is None else request.end
    limit = request.rows_max + 1  # the extra row shows whether there is another page
    # Reading this many keys per group is usually enough to fill the page.
    rows_per_group = min(
        limit, max(limits.storage.SCAN_ROWS_PER_GROUP_MIN, 2 * limit // len(request.groups))
    )
    parameters = signed(request.keyspace), start, range_end, rows_per_group, str(request.groups)
    connection.execute("BEGIN")  # row IDs are reused, so all statements need one snapshot
    with connection:
        groups = decode_entries(
            connection.execute(_SELECT_KEYS, parameters).fetchone()[0], list[list[IndexEntry]]
        )
        if any(entries != sorted(entries) for entries in groups):
            raise CorruptIndexError
        first = sorted(chain.from_iterable(groups))[:limit]
        # The last listed key of each group that may have more keys.
        ends = [keys[-1][0] for keys in groups if len(keys) == rows_per_group]
        end = min([*ends, *(item[0] for item in first[limit - 1 :])], default=None)
        listed = _read_headers(
            connection, [item for item in first if end is None or item[0] <= end]
        )
        listed_up_to = {group: key + b"\0" for key, group, _, _ in listed}
        spans = [(group, start, listed_up_to.get(group, start)) for group in request.groups]
        verify_entries(connection, find_suspects(connection, request.keyspace, spans))
    return listed, None if end is None else bytes.fromhex(end)


def _read_headers(connection: sqlite3.Connection, entries: list[IndexEntry]) -> list[_ListedRow]:
    """Return the rows that these index entries point to, without their values."""
    ids = str([row_id for _, _, row_id, _ in entries])
    headers = decode_entries(
        connection.execute(_SELECT_HEADERS, (ids,)).fetchone()[0], list[_RowHeader]
    )
    verify_entries(connection, set(entries) - {entry for entry, _, _ in headers})
    by_id = {entry[2]: (size, stamps) for entry, size, stamps in headers}
    return [(bytes.fromhex(key), group, *by_id[row_id]) for key, group, row_id, _ in entries]


def _count_fitting(listed: list[_ListedRow], request: ScanRecords) -> int:
    """Return the number of listed rows that fit into one page."""
    bytes_left, counts_values = request.bytes_max, request.for_purge or not request.keys_only
    for count, (key, _, size, _) in enumerate(listed):
        bytes_left -= len(key) + (size or 0 if counts_values else 0)
        if count and (count == request.rows_max or bytes_left < 0):
            return count
    return len(listed)


def _load_rows(
    connection: sqlite3.Connection,
    request: ScanRecords,
    listed: list[_ListedRow],
    unflushed: Mapping[RowKey, Record | None],
) -> dict[RowKey, Row]:
    """Return the listed rows in order; with `keys_only`, their values are stripped."""
    rows: dict[RowKey, Row] = {}
    unread: list[RowKey] = []
    for key, group, size, stamps in listed:
        row_key = (request.keyspace, group, key)
        if row_key in unflushed:
            rows[row_key] = unflushed[row_key]
        elif request.keys_only and None not in stamps:
            rows[row_key] = Record(key, None if size is None else b"", *map(unsigned, stamps))  # type: ignore[arg-type]
        else:
            rows[row_key] = None
            unread.append(row_key)
    rows.update(zip(unread, fetch(connection, unread), strict=True))
    return dict(zip(rows, strip_values(rows.values()), strict=True)) if request.keys_only else rows
