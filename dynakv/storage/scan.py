"""Scan."""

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
from dynakv.storage.index_check import ENTRY, DamagedIndexError, Entry, decoded, suspects
from dynakv.storage.rows import INTEGERS, fetch, verify_entries
from dynakv.storage.schema import signed, unsigned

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
