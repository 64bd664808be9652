"""Proof that SQLite's index does not lie about what is absent: no checksum covers its entries.

One damaged entry hides its own row, and sends searches for intact ones the wrong way. But a search
ends between two entries that it compared, and once it was misled the damaged one stays one of the
two. So a gap in the index is a true one if the entries on both its sides say what their rows say,
much as NSEC records prove that a name does not exist (RFC 4034, section 4). That costs two searches
and two rows for each key that is absent, and nothing for one that is found.

Where entry and row differ, nobody knows which keys are hidden: the file is corrupt, the node halts.
"""

import sqlite3
from collections.abc import Sequence
from itertools import chain

from dynakv import limits
from dynakv.storage.schema import signed

Span = tuple[int, bytes, bytes]  # of a group: from a key on, and below another


class DamagedIndexError(sqlite3.DatabaseError):
    """What SQLite would raise if it had noticed."""

    def __init__(self) -> None:
        """Say so in SQLite's terms."""
        super().__init__("its index and its rows differ")
        self.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
        self.sqlite_errorname = "SQLITE_CORRUPT_INDEX"


def check(connection: sqlite3.Connection, keyspace: int, spans: Sequence[Span]) -> None:
    """Raise DamagedIndexError unless the entries next to each span are intact; or sqlite3.Error."""
    for start in range(0, len(spans), limits.READ_KEYS_MAX):
        some = spans[start : start + limits.READ_KEYS_MAX]
        wanted = ", ".join(["(?, ?, ?)"] * len(some))
        statement = (
            f"WITH spans (g, low, high) AS (VALUES {wanted}) "  # noqa: S608 - constants only
            f"SELECT 1 FROM (SELECT ? AS k), spans WHERE {damaged_beside('low', 'high')} LIMIT 1"
        )
        if connection.execute(statement, [*chain(*some), signed(keyspace)]).fetchone():
            raise DamagedIndexError


def damaged_beside(low: str, high: str) -> str:
    """Return the condition in SQL for one span: its keys are these columns, beside `k` and `g`."""
    return f"({_differs('<', low, 'DESC')} OR {_differs('>=', high, 'ASC')})"


def _differs(side: str, key: str, order: str) -> str:
    return (
        "(SELECT NOT EXISTS (SELECT 1 FROM records AS r NOT INDEXED WHERE r.id = e.id "  # noqa: S608
        "AND r.keyspace = e.keyspace AND r.grp = e.grp AND r.key = e.key) FROM records AS e "
        f"WHERE (e.keyspace, e.grp, e.key) {side} (k, g, {key}) "
        f"ORDER BY e.keyspace {order}, e.grp {order}, e.key {order} LIMIT 1)"
    )
