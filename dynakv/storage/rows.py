"""Rows."""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, TypeVar

import msgspec

from dynakv import limits
from dynakv.core.record import CORRUPT, Record, Row, RowKey, is_intact
from dynakv.storage import index_check
from dynakv.storage.schema import UINT64_MAX, signed

T = TypeVar("T")

_STAMPS: Final = (
    "value_time",
    "value_writer",
    "expiry_ms",
    "expiry_time",
    "expiry_writer",
    "checksum",
)
# Damage can turn a column into another type, which JSON might not hold, or Python not decode. Cast,
# it is a wrong number like any other, or still NULL.
INTEGERS: Final = ", ".join(f"CAST({column} AS INTEGER)" for column in _STAMPS)
# A record inside JSON text. Value NULL: a tombstone; `hexadecimal` alone NULL: a large value.
_GATHERED: Final = (
    f"{INTEGERS}, length(value), "
    f"CASE WHEN length(value) <= {limits.storage.INLINE_VALUE_BYTES_MAX} THEN hex(value) END"
)
_Gathered = tuple[int, int, int, int, int, int, int, int | None, str | None]  # nth, then as above
_decode_gathered: Final = msgspec.json.Decoder(list[_Gathered]).decode
_Whole = tuple[int, int, int, int, int, int, bytes | None]


def _gather_statement(rows: int) -> str:
    wanted = ", ".join(["(?, ?, ?, ?)"] * rows)
    # A key that a damaged index may hide comes as all NULL. That does not decode, so the keys are
    # left to `fetch_one`, which looks closer.
    return (
        f"WITH wanted (nth, k, g, w) AS (VALUES {wanted}) "  # noqa: S608 - constants only
        f"SELECT json_group_array(json_array(nth, {_GATHERED})) FROM wanted "
        "LEFT JOIN records ON keyspace = k AND grp = g AND key = w "
        f"WHERE id IS NOT NULL OR {index_check.suspect_beside('w')}"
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
    changes = ", ".join(f"{c} = excluded.{c}" for c in (*_STAMPS, "value"))
    return (
        f"INSERT INTO records (keyspace, grp, key, {', '.join(_STAMPS)}, value) "  # noqa: S608
        f"VALUES {values} ON CONFLICT (keyspace, grp, key) DO UPDATE SET {changes}"
    )


# Powers of two: any batch is a few statements, and the few statements stay prepared.
_SIZES: Final = [1 << power for power in range(limits.storage.READ_KEYS_MAX.bit_length())]
_GATHER: Final = {rows: _gather_statement(rows) for rows in _SIZES}
_STORE: Final = {rows: _store_statement(rows) for rows in _SIZES}
_REMOVE: Final = {rows: _remove_statement(rows) for rows in _SIZES}
_SELECT: Final = f"SELECT {INTEGERS}, CAST(value AS BLOB) FROM records"  # noqa: S608
_WHOLE: Final = f"{_SELECT} WHERE keyspace = ? AND grp = ? AND key = ?"
_BY_ID: Final = f"{_SELECT} NOT INDEXED WHERE grp = ? AND id = ? AND keyspace = ?"


def fetch(connection: sqlite3.Connection, wanted: Sequence[RowKey]) -> list[Row]:
    """Return the rows parallel to `wanted`; None where there is none. Raises sqlite3.Error.

    Each row is read in one statement, so it is whole even beside a writer; two rows may be of
    different moments.
    """
    alone: set[RowKey] = set()
    rows = gather(connection, wanted, alone)
    for nth, where in enumerate(wanted if alone else ()):
        if where in alone:
            rows[nth] = fetch_one(connection, where)
    return rows


def gather(
    connection: sqlite3.Connection, wanted: Sequence[RowKey], alone: set[RowKey]
) -> list[Row]:
    """Return what `fetch` does, but None for rows with large values, which `alone` then names."""
    rows: list[Row] = []
    for chunk in _chunks(wanted):
        rows += _gather_chunk(connection, chunk, alone)
    return rows


def store(connection: sqlite3.Connection, writes: Mapping[RowKey, Record | None]) -> None:
    """Insert, replace or (None) remove these rows, inside the caller's transaction.

    Raises sqlite3.Error.
    """
    removed = [where for where, record in writes.items() if record is None]
    if removed:
        _remove(connection, removed)
    kept = [(where, record) for where, record in writes.items() if record is not None]
    for chunk in _chunks(kept):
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


def _remove(connection: sqlite3.Connection, removed: Sequence[RowKey]) -> None:
    for chunk in _chunks(removed):
        parameters: list[int | bytes] = []
        for keyspace, group, key in chunk:
            parameters += (signed(keyspace), group, key)
        connection.execute(_REMOVE[len(chunk)], parameters)


def _gather_chunk(
    connection: sqlite3.Connection, wanted: Sequence[RowKey], alone: set[RowKey]
) -> list[Row]:
    parameters: list[int | bytes] = []
    for nth, (keyspace, group, key) in enumerate(wanted):
        parameters += (nth, signed(keyspace), group, key)
    (text,) = connection.execute(_GATHER[len(wanted)], parameters).fetchone()
    rows: list[Row] = [None] * len(wanted)
    try:
        gathered = _decode_gathered(text)
    except msgspec.DecodeError:  # some column is NULL that never was: find out whose
        alone.update(wanted)
        return rows
    for nth, v_time, v_writer, e_ms, e_time, e_writer, checksum, length, hexadecimal in gathered:
        if hexadecimal is None and length is not None:
            alone.add(wanted[nth])
            continue
        rows[nth] = verified(
            wanted[nth][2],
            None if hexadecimal is None else bytes.fromhex(hexadecimal),
            v_time,
            v_writer,
            e_ms,
            e_time,
            e_writer,
            checksum,
        )
        if rows[nth] is CORRUPT:
            _check_entry(connection, wanted[nth])
    return rows


def fetch_one(connection: sqlite3.Connection, where: RowKey) -> Row:
    """Return one row, whatever its size. Raises sqlite3.Error."""
    keyspace, group, key = where
    found = connection.execute(_WHOLE, (signed(keyspace), group, key)).fetchone()
    row = None if found is None else _parsed(key, found)
    if not isinstance(row, Record):
        _check_entry(connection, where)
    return row


def _parsed(key: bytes, found: object) -> Row:
    try:
        *stamps, value = msgspec.convert(found, _Whole)
    except msgspec.ValidationError:
        return CORRUPT
    return verified(key, value, *stamps)


def _check_entry(connection: sqlite3.Connection, where: RowKey) -> None:
    """Raise where the index hides a row, or leads to another key's, which a heal would destroy."""
    keyspace, group, key = where
    around = [(group, edge, edge) for edge in (key, key + b"\0")]  # its entry and both neighbours
    verify_entries(connection, index_check.suspects(connection, keyspace, around))


def verify_entries(connection: sqlite3.Connection, suspects: Iterable[index_check.Entry]) -> None:
    """Raise DamagedIndexError unless each row's checksum fits its entry's key; or sqlite3.Error.

    If it does, what is damaged is the row's own copy of the key, which no reader uses.
    """
    for key, *where in suspects:
        found = connection.execute(_BY_ID, where).fetchone()
        if _parsed(bytes.fromhex(key), found) is CORRUPT:
            raise index_check.DamagedIndexError


def verified(
    key: bytes,
    value: bytes | None,
    value_time: int,
    value_writer: int,
    expiry_ms: int,
    expiry_time: int,
    expiry_writer: int,
    checksum: int,
) -> Row:
    """Return the record of these columns, all still signed, or DAMAGED."""
    record = Record(
        key,
        value,
        value_time & UINT64_MAX,  # `unsigned`, without six calls a row
        value_writer & UINT64_MAX,
        expiry_ms & UINT64_MAX,
        expiry_time & UINT64_MAX,
        expiry_writer & UINT64_MAX,
        checksum & UINT64_MAX,
    )
    return record if is_intact(record) else CORRUPT


def _chunks(items: Sequence[T]) -> Iterator[Sequence[T]]:
    start, left = 0, len(items)
    while left:
        size = min(limits.storage.READ_KEYS_MAX, 1 << (left.bit_length() - 1))
        yield items[start : start + size]
        start += size
        left -= size


assert _SIZES[-1] == limits.storage.READ_KEYS_MAX  # a power of two
