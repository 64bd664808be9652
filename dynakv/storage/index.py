"""Whether SQLite's index lies about what is absent: no checksum covers its entries.

One damaged entry hides its own row, and sends searches for intact ones the wrong way. But a search
ends between two entries that it compared, and once it was misled the damaged one stays one of the
two. So a gap in the index is a true one if the entries on both its sides say what their rows say,
much as NSEC records prove that a name does not exist (RFC 4034, section 4). An absent key so costs
about as much as one that is found.

Of a damaged entry nobody knows which keys it hides: the file is corrupt, and the node halts.
Not noticed: entries that are lost as a whole, a field turned into NULL (SQL passes it by), and gaps
beside a row that was stored in the wrong place after the damage.
"""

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
    for start in range(0, len(spans), limits.READ_KEYS_MAX):
        some = spans[start : start + limits.READ_KEYS_MAX]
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
