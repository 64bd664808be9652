"""Open and verify a snapshot file without modifying it.

The same functions can read the database of a stopped node, including an SQLite WAL that the node
left behind.
"""

import sqlite3
from pathlib import Path
from typing import Final

from dynakv.core.record import CORRUPT
from dynakv.errors import StorageError
from dynakv.storage.sqlite import schema
from dynakv.storage.sqlite.directory import check_header
from dynakv.storage.sqlite.rows import INTEGER_COLUMNS_SQL, build_verified_record

_SELECT_RECORDS: Final = (
    f"SELECT CAST(key AS BLOB), CAST(value AS BLOB), {INTEGER_COLUMNS_SQL} "  # noqa: S608
    "FROM records NOT INDEXED"
)


def open_snapshot(path: Path) -> sqlite3.Connection:
    """Open a read-only connection to a snapshot. Raises StorageError or sqlite3.Error."""
    check_header(path)
    # With `immutable`, SQLite creates no auxiliary files, but it would also ignore an existing WAL.
    options = "mode=ro" if Path(f"{path}-wal").exists() else "mode=ro&immutable=1"
    return sqlite3.connect(f"{path.absolute().as_uri()}?{options}", uri=True)


def verify(connection: sqlite3.Connection, path: Path) -> int:
    """Check the structure of a snapshot, and return its number of records. O(rows).

    The snapshot must have the current format and all tables, and its index must have as many
    entries as there are records. Values are not checked; see `count_corrupt_records`. Raises
    StorageError or sqlite3.Error.
    """
    reason = schema.find_problem(connection)
    if reason is not None:
        raise StorageError(f"snapshot {path} {reason}")
    (indexed,) = connection.execute("SELECT count(*) FROM records").fetchone()
    (rows,) = connection.execute("SELECT count(*) FROM records NOT INDEXED").fetchone()
    if indexed != rows:
        raise StorageError(
            f"snapshot {path} is corrupt: it has {rows} rows, but {indexed} index entries"
        )
    return int(rows)


def count_corrupt_records(connection: sqlite3.Connection) -> int:
    """Return the number of records that fail their checksum. Raises sqlite3.Error.

    This reads the whole file and takes about 6 us per record, so do not run it in a serving node.
    """
    count = 0
    for key, value, *stamps in connection.execute(_SELECT_RECORDS):
        count += (
            key is None or None in stamps or build_verified_record(key, value, *stamps) is CORRUPT
        )
    return count


def read_commit_sequence(path: Path) -> int:
    """Return the sequence number of a snapshot's last commit.

    Raises StorageError or sqlite3.Error.
    """
    connection = open_snapshot(path)
    try:
        (sequence,) = connection.execute("SELECT commit_sequence FROM node_state").fetchone()
    finally:
        connection.close()
    return int(sequence)
