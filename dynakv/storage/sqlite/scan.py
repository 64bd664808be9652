"""Range scans: pages of rows in key order, across up to 256 shard groups.

The index is sorted by group first, so consecutive keys are spread over all of it. Two statements
list a page. The first reads a few keys per group from the index alone. The second reads the row
headers (everything except the value) of the smallest of these keys. The unflushed rows from the
memtables are then merged into the page.
"""

from collections.abc import Mapping
from itertools import chain
from typing import Final

import apsw
import msgspec

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.store.operations import (
    ScanRecords,
    ScanRecordsResult,
    strip_value,
)
from dynakv.errors import CorruptionError
from dynakv.storage.sqlite.rows import INTEGER_COLUMNS_SQL, fetch
from dynakv.storage.sqlite.schema import signed, unsigned

_NO_ROWS: Final[Mapping[RowKey, Record | None]] = {}
_AFTER_ALL_KEYS: Final = b"\xff" * (limits.api.KEY_BYTES_MAX + 1)
_SELECT_KEYS: Final = (
    "SELECT '[' || group_concat((SELECT json_group_array(json_array(hex(key), grp, id)) FROM ("
    "SELECT key, grp, id FROM records WHERE keyspace = ? AND grp = groups.value "
    "AND key >= ? AND key < ? ORDER BY key LIMIT ?))) || ']' FROM json_each(?) AS groups"
)
# `value IS NULL` would read the whole value, whereas its length is stored in the row header.
_SELECT_HEADERS: Final = (
    f"SELECT json_group_array(json_array(id, length(value), "  # noqa: S608
    f"json_array({INTEGER_COLUMNS_SQL}))) "
    "FROM records WHERE id IN (SELECT value FROM json_each(?))"
)
_IntegerColumns = list[int]
# The key in hexadecimal, which preserves the key order, the group, and the row ID.
_IndexEntry = tuple[str, int, int]
# The row ID, the size of its value, and its integer columns.
_RowHeader = tuple[int, int | None, _IntegerColumns]
# The key, the group, the size of the value, and the integer columns.
_ListedRow = tuple[bytes, int, int | None, _IntegerColumns]


def scan_page(
    connection: apsw.Connection,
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
        apsw.Error: The database cannot be read.
        CorruptionError: A record fails its checksum, or the index does not match the table.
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
    connection: apsw.Connection, request: ScanRecords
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
    with connection:  # Row IDs are reused, so both statements need one snapshot.
        groups = msgspec.json.decode(
            connection.execute(_SELECT_KEYS, parameters).get, type=list[list[_IndexEntry]]
        )
        first = sorted(chain.from_iterable(groups))[:limit]
        # The last listed key of each group that may have more keys.
        ends = [keys[-1][0] for keys in groups if len(keys) == rows_per_group]
        end = min([*ends, *(item[0] for item in first[limit - 1 :])], default=None)
        listed = _read_headers(
            connection, [item for item in first if end is None or item[0] <= end]
        )
    return listed, None if end is None else bytes.fromhex(end)


def _read_headers(connection: apsw.Connection, entries: list[_IndexEntry]) -> list[_ListedRow]:
    """Return the rows that these index entries point to, without their values."""
    ids = str([row_id for _, _, row_id in entries])
    headers = msgspec.json.decode(
        connection.execute(_SELECT_HEADERS, (ids,)).get, type=list[_RowHeader]
    )
    by_id = {row_id: (size, stamps) for row_id, size, stamps in headers}
    if len(by_id) != len(entries):
        raise CorruptionError("the index of the records does not match their table")
    return [(bytes.fromhex(key), group, *by_id[row_id]) for key, group, row_id in entries]


def _count_fitting(listed: list[_ListedRow], request: ScanRecords) -> int:
    """Return the number of listed rows that fit into one page."""
    bytes_left, counts_values = request.bytes_max, request.for_purge or not request.keys_only
    for count, (key, _, size, _) in enumerate(listed):
        bytes_left -= len(key) + (size or 0 if counts_values else 0)
        if count and (count == request.rows_max or bytes_left < 0):
            return count
    return len(listed)


def _load_rows(
    connection: apsw.Connection,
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
        elif request.keys_only:
            rows[row_key] = Record(key, None if size is None else b"", *map(unsigned, stamps))
        else:
            rows[row_key] = None
            unread.append(row_key)
    rows.update(zip(unread, fetch(connection, unread), strict=True))
    return {k: row and strip_value(row) for k, row in rows.items()} if request.keys_only else rows
