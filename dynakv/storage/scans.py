"""Pages of rows in key order over shard groups, listed by two statements however many those are.

The index is ordered by group first, so the next keys lie all over it. One statement looks a few
keys ahead in each group and finds how far the densest one gets; the other lists all groups up to
there. What lies in the overlay is put in its place afterwards.
"""

import sqlite3
from collections.abc import Mapping
from typing import Final

import msgspec

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.table import Page, Row, RowKey, ScanRecords, outlines
from dynakv.storage.rows import INTEGERS, STAMPS, fetch
from dynakv.storage.schema import signed, unsigned

_NONE: Final[Mapping[RowKey, Record | None]] = {}
_BEHIND_ALL: Final = b"\xff" * (limits.KEY_BYTES_MAX + 1)
_REACH: Final = (
    "SELECT CAST(min((SELECT key FROM records WHERE keyspace = :keyspace AND grp = groups.value "
    "AND key >= :start AND key < :below ORDER BY key LIMIT 1 OFFSET :rows - 1)) AS BLOB) "
    "FROM json_each(:groups) AS groups"
)
# What the outer query needs of a value is computed inside: a value that leaves the subquery is read
# whole, and a page of 4,096 rows of 64 KB took 340 ms instead of 2. `value IS NULL` would read it
# as well; its length stands in its row's head.
_LIST: Final = (
    f"SELECT json_group_array(json_array(hex(key), grp, size, json_array({INTEGERS}))) FROM ("  # noqa: S608
    f"SELECT key, grp, length(value) AS size, {', '.join(STAMPS)} FROM records "
    "WHERE keyspace = :keyspace AND grp IN (SELECT value FROM json_each(:groups)) "
    "AND key >= :start AND key < :below ORDER BY key LIMIT :rows)"
)
_Stamps = list[int | None]  # None: damage
_decode: Final = msgspec.json.Decoder(list[tuple[str, int, int | None, _Stamps]]).decode
_Listed = tuple[bytes, int, int | None, _Stamps]  # key, group, bytes of the value, stamps


def scan(
    connection: sqlite3.Connection,
    request: ScanRecords,
    fresh: Mapping[RowKey, Record | None] = _NONE,
) -> Page:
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
    return Page([key for key, _ in kept], [row for _, row in kept], end)


def _list(
    connection: sqlite3.Connection, request: ScanRecords
) -> tuple[list[_Listed], bytes | None]:
    """Return the first rows of the database, and up to which key these are all; None: the end."""
    start = request.start if request.after is None else max(request.start, _behind(request.after))
    below = _BEHIND_ALL if request.end is None else request.end
    given = {"keyspace": signed(request.keyspace), "groups": str(request.groups), "start": start}
    most = request.rows_max + 1  # the last one tells that there is more
    end = None
    # Snapshots and repairs read one group, which needs no such bound and is safer without: a key
    # that is damaged in the index may lie beyond it, and would hide the rows that follow.
    if len(request.groups) > 1:
        share = max(limits.GROUP_ROWS_MIN, 2 * most // len(request.groups))  # most pages are full
        (end,) = connection.execute(_REACH, given | {"below": below, "rows": share}).fetchone()
        below = below if end is None else _behind(end)
    (text,) = connection.execute(_LIST, given | {"below": below, "rows": most}).fetchone()
    listed = [(bytes.fromhex(key), group, size, rest) for key, group, size, rest in _decode(text)]
    return listed, max(one[0] for one in listed) if len(listed) == most else end


def _behind(key: bytes) -> bytes:
    """Return the next possible key."""
    return key + b"\0"


def _fitting(listed: list[_Listed], request: ScanRecords) -> int:
    """Return how many of the rows make a page."""
    room, values_count = request.bytes_max, request.drops or not request.keys_only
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
    return dict(zip(rows, outlines(rows.values()), strict=True)) if request.keys_only else rows
