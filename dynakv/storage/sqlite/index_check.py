"""Detect corrupt entries in SQLite's index, which no checksum covers.

A corrupt index entry hides its own row and can misdirect searches for intact rows, so that an
existing key appears to be absent. However, every search ends between two entries that it has
compared, and if it was misdirected, the corrupt entry is one of these two. A key is therefore
really absent if the entries on both sides of it match their rows. NSEC records prove in a similar
way that a DNS name does not exist (RFC 4034, section 4). With this check, looking up an absent key
costs about as much as finding a key.

There is no way to know which keys a corrupt entry hides, so the database is reported as corrupt and
the node stops. The check does not detect entries that are lost entirely, fields that have turned
into NULL (SQL comparisons skip them), or gaps next to a row that was inserted at the wrong place
after the corruption.
"""

import sqlite3
from collections.abc import Sequence
from itertools import chain
from typing import Final, TypeVar

import msgspec

from dynakv import limits
from dynakv.storage.sqlite.schema import signed

T = TypeVar("T")

ENTRY_SQL: Final = "json_array(hex(key), grp, id, keyspace)"  # hexadecimal preserves the key order
IndexEntry = tuple[str, int, int, int]
Span = tuple[int, bytes, bytes]  # group, first key, exclusive end key


class CorruptIndexError(sqlite3.DatabaseError):
    """SQLite's index does not match the rows. The error code is SQLite's own for corruption."""

    def __init__(self) -> None:
        """Set the error code and name that SQLite uses for a corrupt index."""
        super().__init__("the index does not match the rows")
        self.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
        self.sqlite_errorname = "SQLITE_CORRUPT_INDEX"


def find_suspects(
    connection: sqlite3.Connection, keyspace: int, spans: Sequence[Span]
) -> list[IndexEntry]:
    """Return the index entries that border the key ranges `spans` and differ from their rows.

    Such an entry may be corrupt, and may hide keys in the range. Raises sqlite3.Error.
    """
    entries: list[IndexEntry] = []
    for start in range(0, len(spans), limits.storage.READ_KEYS_MAX):
        chunk = spans[start : start + limits.storage.READ_KEYS_MAX]
        statement = (
            f"WITH spans (g, low, high) AS (VALUES {', '.join(['(?, ?, ?)'] * len(chunk))}) "  # noqa: S608
            f"SELECT group_concat({_BELOW.format('low')}), group_concat({_ABOVE.format('high')}) "
            "FROM (SELECT ? AS k), spans"
        )
        sides = connection.execute(statement, [*chain(*chunk), signed(keyspace)]).fetchone()
        entries += decode_entries(f"[{','.join(filter(None, sides))}]", list[IndexEntry])
    return entries


def has_suspect_neighbour_sql(key: str) -> str:
    """Return an SQL condition that is true if a corrupt index entry may be hiding a key.

    It tests whether an index entry next to (`k`, `g`, `key`) differs from its row. The enclosing
    statement must define the keyspace `k`, the shard group `g` and the column named by `key`.
    """
    return f"coalesce({_BELOW.format(key)}, {_ABOVE.format(key)}) IS NOT NULL"


def decode_entries(text: str, shape: type[T]) -> T:
    """Decode JSON that contains index entries. Raises CorruptIndexError if a type is wrong."""
    try:
        return msgspec.json.decode(text, type=shape)
    except msgspec.DecodeError as error:
        raise CorruptIndexError from error


def _neighbour_sql(side: str, order: str) -> str:
    """Return an SQL template that checks the index entry just before or after a key.

    The query yields that entry if it differs from its row, and otherwise NULL. `{}` stands for the
    key.
    """
    return (
        "(SELECT CASE WHEN NOT EXISTS (SELECT 1 FROM records AS r NOT INDEXED WHERE r.id = e.id "  # noqa: S608
        f"AND r.keyspace = e.keyspace AND r.grp = e.grp AND r.key = e.key) THEN {ENTRY_SQL} END "
        f"FROM records AS e WHERE (keyspace, grp, key) {side} (k, g, {{}}) "
        f"ORDER BY keyspace {order}, grp {order}, key {order} LIMIT 1)"
    )


_BELOW: Final = _neighbour_sql("<", "DESC")
_ABOVE: Final = _neighbour_sql(">=", "ASC")
