"""What a complete snapshot says: read as a file that nobody writes.

So is the database of a node that does not run, with SQLite's write-ahead log if it left one.
"""

import sqlite3
from pathlib import Path
from typing import Final

from dynakv.core.record import CORRUPT
from dynakv.errors import StorageError
from dynakv.storage import schema
from dynakv.storage.directory import refuse_wrong_header
from dynakv.storage.rows import INTEGERS, verified

_RECORDS: Final = (
    f"SELECT CAST(key AS BLOB), CAST(value AS BLOB), {INTEGERS} "  # noqa: S608 - constants only
    "FROM records NOT INDEXED"
)


def opened(path: Path) -> sqlite3.Connection:
    """Return a connection that reads a complete snapshot. Raises StorageError, sqlite3.Error."""
    refuse_wrong_header(path)
    # An immutable file needs no others beside it, and SQLite would not look at a log there.
    how = "mode=ro" if Path(f"{path}-wal").exists() else "mode=ro&immutable=1"
    return sqlite3.connect(f"{path.absolute().as_uri()}?{how}", uri=True)


def verify(connection: sqlite3.Connection, path: Path) -> int:
    """Return how many records an open snapshot holds, after reading it back.

    It must have a format that this version knows and its tables, and its table of records must hold
    as many rows as the index says. Values are not looked at: that is `damaged`. Raises
    StorageError, sqlite3.Error. O(rows).
    """
    reason = schema.fault(connection)
    if reason is not None:
        raise StorageError(f"snapshot {path} {reason}")
    (indexed,) = connection.execute("SELECT count(*) FROM records").fetchone()
    (rows,) = connection.execute("SELECT count(*) FROM records NOT INDEXED").fetchone()
    if indexed != rows:
        raise StorageError(f"snapshot {path} is damaged: {rows} rows, {indexed} in its index")
    return int(rows)


def damaged(connection: sqlite3.Connection) -> int:
    """Return how many records do not fit their checksum. Raises sqlite3.Error.

    Reads every byte, a record at a time, at 6 us a record: not beside a node that serves.
    """
    found = 0
    for key, value, *stamps in connection.execute(_RECORDS):
        found += key is None or None in stamps or verified(key, value, *stamps) is CORRUPT
    return found


def commit_sequence(path: Path) -> int:
    """Return the number of the last commit in a snapshot. Raises StorageError, sqlite3.Error."""
    connection = opened(path)
    try:
        (sequence,) = connection.execute("SELECT commit_sequence FROM node_state").fetchone()
    finally:
        connection.close()
    return int(sequence)
