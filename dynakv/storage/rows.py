"""Whether SQLite's index lies about what is absent: no checksum covers its entries.

One damaged entry hides its own row, and sends searches for intact ones the wrong way. But a search
ends between two entries that it compared, and once it was misled the damaged one stays one of the
two. So a gap in the index is a true one if the entries on both its sides say what their rows say,
much as NSEC records prove that a name does not exist (RFC 4034, section 4). An absent key so costs
about as much as one that is found.

Of a damaged entry nobody knows which keys it hides: the file is corrupt, and the node halts.
Not noticed: entries that are lost as a whole, a field turned into NULL (SQL passes it by), and gaps
beside a row that was stored in the wrong place after the damage.

Records to rows and back: the statements of the hot path, in few and large pieces.

Beside a busy event loop every return from SQLite into Python waits for the interpreter's lock, up
to a switch interval (the server sets 0.1 ms), and both `executemany` and fetching rows return once
per row. So a batch is written by statements of up to 256 rows each, and read by statements that
gather up to 256 records into one JSON text, values in hexadecimal: beside a busy thread 154,000
rows a second against 9,000 for a cursor over the same join, and as fast as it when idle. (`WHERE
(keyspace, grp, key) IN (VALUES ...)` is planned as a scan: 6,000.) Large values would double in
that text; they are fetched one by one.

Every record read is verified by its checksum; what fails it, or does not even parse, is DAMAGED.
A key's absence is verified too (`storage/rows.py`).
"""

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain
from typing import Final, TypeVar

import msgspec

from dynakv import limits
from dynakv.core.record import CORRUPT, Record, Row, RowKey, is_intact
from dynakv.storage.schema import UINT64_MAX, signed

T = TypeVar("T")

ENTRY: Final = "json_array(hex(key), grp, id, keyspace)"  # hexadecimal keeps the order
Entry = tuple[str, int, int, int]
Span = tuple[int, bytes, bytes]  # of a group: from a key on, and below another


class DamagedIndexError(sqlite3.DatabaseError):
    """What SQLite would raise if it had noticed."""

    def __init__(self) -> None:
        """Say so in SQLite's terms."""
        super().__init__("its index and its rows differ")
        self.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
        self.sqlite_errorname = "SQLITE_CORRUPT_INDEX"


def suspects(connection: sqlite3.Connection, keyspace: int, spans: Sequence[Span]) -> list[Entry]:
    """Return the entries next to the spans that differ from their rows. Raises sqlite3.Error."""
    found: list[Entry] = []
    for start in range(0, len(spans), limits.storage.READ_KEYS_MAX):
        some = spans[start : start + limits.storage.READ_KEYS_MAX]
        statement = (
            f"WITH spans (g, low, high) AS (VALUES {', '.join(['(?, ?, ?)'] * len(some))}) "  # noqa: S608
            f"SELECT group_concat({_BELOW.format('low')}), group_concat({_ABOVE.format('high')}) "
            "FROM (SELECT ? AS k), spans"
        )
        sides = connection.execute(statement, [*chain(*some), signed(keyspace)]).fetchone()
        found += decoded(f"[{','.join(filter(None, sides))}]", list[Entry])
    return found


def suspect_beside(key: str) -> str:
    """Return the condition in SQL that there are `suspects` of the columns `k`, `g` and `key`."""
    return f"coalesce({_BELOW.format(key)}, {_ABOVE.format(key)}) IS NOT NULL"


def decoded(text: str, shape: type[T]) -> T:
    """Return JSON with entries in it. Raises DamagedIndexError where a number is none."""
    try:
        return msgspec.json.decode(text, type=shape)
    except msgspec.DecodeError as error:
        raise DamagedIndexError from error


def _suspect(side: str, order: str) -> str:
    """Return SQL for the entry on one side of the key `{}`; NULL if it agrees with its row."""
    return (
        "(SELECT CASE WHEN NOT EXISTS (SELECT 1 FROM records AS r NOT INDEXED WHERE r.id = e.id "  # noqa: S608
        f"AND r.keyspace = e.keyspace AND r.grp = e.grp AND r.key = e.key) THEN {ENTRY} END "
        f"FROM records AS e WHERE (keyspace, grp, key) {side} (k, g, {{}}) "
        f"ORDER BY keyspace {order}, grp {order}, key {order} LIMIT 1)"
    )


_BELOW: Final = _suspect("<", "DESC")
_ABOVE: Final = _suspect(">=", "ASC")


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
        f"WHERE id IS NOT NULL OR {suspect_beside('w')}"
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
    verify_entries(connection, suspects(connection, keyspace, around))


def verify_entries(connection: sqlite3.Connection, suspects: Iterable[Entry]) -> None:
    """Raise DamagedIndexError unless each row's checksum fits its entry's key; or sqlite3.Error.

    If it does, what is damaged is the row's own copy of the key, which no reader uses.
    """
    for key, *where in suspects:
        found = connection.execute(_BY_ID, where).fetchone()
        if _parsed(bytes.fromhex(key), found) is CORRUPT:
            raise DamagedIndexError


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
