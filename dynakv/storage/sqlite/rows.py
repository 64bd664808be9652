"""Read and write rows by key. These SQL statements are on the hot path.

While the event loop is busy, every return from SQLite into Python waits for the GIL, for up to one
switch interval (the server sets 0.1 ms). Both `executemany` and a cursor return once per row. This
module therefore writes up to 256 rows per statement, and reads up to 256 records per statement as a
single JSON text with hexadecimal values. Next to a busy thread, that reads 154,000 rows per second,
compared with 9,000 for a cursor over the same join; on an idle machine both are equally fast.
(`WHERE (keyspace, grp, key) IN (VALUES ...)` is planned as a table scan and reads 6,000.) Large
values are fetched one at a time, because hexadecimal would double their size.

Every record that is read is verified against its checksum, which also covers the time that it spent
in memory before it was written. A record that fails the check raises CorruptionError.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, TypeVar

import apsw
import msgspec

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey, is_intact
from dynakv.errors import CorruptionError
from dynakv.storage.sqlite.schema import UINT64_MAX, signed

T = TypeVar("T")

_INTEGER_COLUMNS: Final = (
    "value_time",
    "value_writer",
    "expiry_ms",
    "expiry_time",
    "expiry_writer",
    "checksum",
)
# After the cast, a column of the wrong type is a wrong number, which the checksum detects.
INTEGER_COLUMNS_SQL: Final = ", ".join(f"CAST({column} AS INTEGER)" for column in _INTEGER_COLUMNS)
# The fields of a record in the JSON result. A tombstone has a NULL length. A large value has a
# length, but NULL in place of its hexadecimal content.
_RECORD_FIELDS_SQL: Final = (
    f"{INTEGER_COLUMNS_SQL}, length(value), "
    f"CASE WHEN length(value) <= {limits.storage.INLINE_VALUE_BYTES_MAX} THEN hex(value) END"
)
# The position in the request, followed by the fields above.
_RecordFields = tuple[int, int, int, int, int, int, int, int | None, str | None]
_decode_records: Final = msgspec.json.Decoder(list[_RecordFields]).decode


def _fetch_statement(rows: int) -> str:
    wanted = ", ".join(["(?, ?, ?, ?)"] * rows)
    return (
        f"WITH wanted (nth, k, g, w) AS (VALUES {wanted}) "  # noqa: S608 - constants only
        f"SELECT json_group_array(json_array(nth, {_RECORD_FIELDS_SQL})) FROM wanted "
        "CROSS JOIN records ON keyspace = k AND grp = g AND key = w"
    )


def _remove_statement(rows: int) -> str:
    removed = ", ".join(["(?, ?, ?)"] * rows)
    return (
        f"WITH removed (k, g, w) AS (VALUES {removed}) "  # noqa: S608 - constants only
        "DELETE FROM records WHERE id IN (SELECT id FROM removed "
        "CROSS JOIN records ON keyspace = k AND grp = g AND key = w)"
    )


def _store_statement(rows: int) -> str:
    values = ", ".join(["(?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"] * rows)
    changes = ", ".join(f"{c} = excluded.{c}" for c in (*_INTEGER_COLUMNS, "value"))
    return (
        f"INSERT INTO records (keyspace, grp, key, {', '.join(_INTEGER_COLUMNS)}, value) "  # noqa: S608
        f"VALUES {values} ON CONFLICT (keyspace, grp, key) DO UPDATE SET {changes}"
    )


# Statements exist only for row counts that are powers of two. Any batch then needs only a few
# statements, and all of them fit into the cache of prepared statements.
_SIZES: Final = [1 << power for power in range(limits.storage.READ_KEYS_MAX.bit_length())]
_FETCH: Final = {rows: _fetch_statement(rows) for rows in _SIZES}
_STORE: Final = {rows: _store_statement(rows) for rows in _SIZES}
_REMOVE: Final = {rows: _remove_statement(rows) for rows in _SIZES}
_SELECT_BY_KEY: Final = (
    f"SELECT CAST(value AS BLOB), {INTEGER_COLUMNS_SQL} FROM records "  # noqa: S608 - constants only
    "WHERE keyspace = ? AND grp = ? AND key = ?"
)


def fetch(connection: apsw.Connection, row_keys: Sequence[RowKey]) -> list[Row]:
    """Return one row per key, in the same order: a record, or None if it is absent.

    Each row is read by a single statement, so it is consistent even while the writer is running.
    Different rows may be read at different times. Raises CorruptionError or apsw.Error.
    """
    skipped: set[RowKey] = set()
    rows = fetch_small(connection, row_keys, skipped)
    for position, row_key in enumerate(row_keys if skipped else ()):
        if row_key in skipped:
            rows[position] = fetch_one(connection, row_key)
    return rows


def fetch_small(
    connection: apsw.Connection, row_keys: Sequence[RowKey], skipped: set[RowKey]
) -> list[Row]:
    """Read rows like `fetch`, but skip those that must be read individually.

    Rows with large values are returned as None, and their keys are added to `skipped`. The caller
    reads them with `fetch_one`.
    """
    rows: list[Row] = []
    for chunk in _chunks(row_keys):
        rows += _fetch_chunk(connection, chunk, skipped)
    return rows


def store(connection: apsw.Connection, writes: Mapping[RowKey, Record | None]) -> None:
    """Insert, replace or delete rows in the caller's transaction. Raises apsw.Error.

    A value of None deletes the row.
    """
    removed = [row_key for row_key, record in writes.items() if record is None]
    if removed:
        _remove(connection, removed)
    stored = [(row_key, record) for row_key, record in writes.items() if record is not None]
    for chunk in _chunks(stored):
        parameters: list[int | bytes | None] = []
        for (keyspace, group, key), record in chunk:
            parameters += (
                signed(keyspace),
                group,
                key,
                signed(record.value_time),
                signed(record.value_writer),
                record.expiry_ms,
                signed(record.expiry_time),
                signed(record.expiry_writer),
                signed(record.checksum),
                record.value,
            )
        connection.execute(_STORE[len(chunk)], parameters)


def _remove(connection: apsw.Connection, removed: Sequence[RowKey]) -> None:
    for chunk in _chunks(removed):
        parameters: list[int | bytes] = []
        for keyspace, group, key in chunk:
            parameters += (signed(keyspace), group, key)
        connection.execute(_REMOVE[len(chunk)], parameters)


def _fetch_chunk(
    connection: apsw.Connection, row_keys: Sequence[RowKey], skipped: set[RowKey]
) -> list[Row]:
    parameters: list[int | bytes] = []
    for position, (keyspace, group, key) in enumerate(row_keys):
        parameters += (position, signed(keyspace), group, key)
    text = connection.execute(_FETCH[len(row_keys)], parameters).get
    rows: list[Row] = [None] * len(row_keys)
    for (
        position,
        v_time,
        v_writer,
        e_ms,
        e_time,
        e_writer,
        checksum,
        length,
        hexadecimal,
    ) in _decode_records(text):
        if hexadecimal is None and length is not None:
            skipped.add(row_keys[position])
            continue
        rows[position] = build_verified_record(
            row_keys[position][2],
            None if hexadecimal is None else bytes.fromhex(hexadecimal),
            v_time,
            v_writer,
            e_ms,
            e_time,
            e_writer,
            checksum,
        )
    return rows


def fetch_one(connection: apsw.Connection, row_key: RowKey) -> Row:
    """Return one row of any size. Raises CorruptionError or apsw.Error."""
    keyspace, group, key = row_key
    columns = connection.execute(_SELECT_BY_KEY, (signed(keyspace), group, key)).get
    return None if columns is None else build_verified_record(key, *columns)


def build_verified_record(
    key: bytes,
    value: bytes | None,
    value_time: int,
    value_writer: int,
    expiry_ms: int,
    expiry_time: int,
    expiry_writer: int,
    checksum: int,
) -> Record:
    """Build a record from its signed column values. Raise CorruptionError if its checksum fails."""
    record = Record(
        key,
        value,
        value_time & UINT64_MAX,  # `unsigned` is inlined to save six calls per row
        value_writer & UINT64_MAX,
        expiry_ms & UINT64_MAX,
        expiry_time & UINT64_MAX,
        expiry_writer & UINT64_MAX,
        checksum & UINT64_MAX,
    )
    if not is_intact(record):
        raise CorruptionError("a stored record fails its checksum")
    return record


def _chunks(items: Sequence[T]) -> Iterator[Sequence[T]]:
    start, remaining = 0, len(items)
    while remaining:
        size = min(limits.storage.READ_KEYS_MAX, 1 << (remaining.bit_length() - 1))
        yield items[start : start + size]
        start += size
        remaining -= size


assert _SIZES[-1] == limits.storage.READ_KEYS_MAX  # the limit must be a power of two
