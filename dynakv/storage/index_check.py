"""Index check."""

import sqlite3
from collections.abc import Sequence
from itertools import chain
from typing import Final, TypeVar

import msgspec

from dynakv import limits
from dynakv.storage.schema import signed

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
