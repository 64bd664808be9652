"""The tables of the database, the data format number, and the storage of unsigned integers.

    records      One row per key: its value and its expiry, each with a version, and a checksum
                 (`core/record.py`). A NULL value is a tombstone, and an empty value is an empty
                 blob.
    node_state   One row: the commit up to which the database is complete, the HLC upper bound, and
                 the total number of rows written.
    commit_log   One row: 1 from a node's start until its clean shutdown. During that time the
                 database must not be opened without its commit log (`commit_log.py`).
    identity     One row that rarely changes: the node that owns the directory, and its layout.
    metadata     The node's metadata entries (`core/store/metadata.py`), such as Merkle checkpoints
                 and GC watermarks.

`records` is a rowid table with the value in its last column and a separate unique index. A WITHOUT
ROWID table would store whole values in the index pages; with values of 1,000 bytes it inserted
17,000 rows per second instead of 100,000.

The data format number is stored in `PRAGMA user_version`, and a database in any other format is
rejected. Two settings must be made before the first table is created: the page size, and
`auto_vacuum = INCREMENTAL`, which allows free pages to be returned to the file system.

SQLite's integers are signed, but IDs, timestamps and checksums are unsigned 64-bit numbers. They
are stored with the same bits (two's complement), so their order in SQL differs from their unsigned
order.
"""

from pathlib import Path
from typing import Final

import apsw

from dynakv.errors import CorruptionError, StorageError
from dynakv.storage.sqlite import pages

FORMAT: Final = 6

TABLES: Final = {
    "records": """
        CREATE TABLE records (
            id INTEGER PRIMARY KEY,
            keyspace INTEGER NOT NULL,
            grp INTEGER NOT NULL,
            key BLOB NOT NULL,
            value_time INTEGER NOT NULL,
            value_writer INTEGER NOT NULL,
            expiry_ms INTEGER NOT NULL,
            expiry_time INTEGER NOT NULL,
            expiry_writer INTEGER NOT NULL,
            checksum INTEGER NOT NULL,
            value BLOB
        )""",
    "records_by_key": "CREATE UNIQUE INDEX records_by_key ON records (keyspace, grp, key)",
    "node_state": """
        CREATE TABLE node_state (
            id INTEGER PRIMARY KEY CHECK (id = 1),
            commit_sequence INTEGER NOT NULL,
            hlc_upper_bound_ms INTEGER NOT NULL,
            rows_written INTEGER NOT NULL
        )""",
    "identity": """
        CREATE TABLE identity (
            id INTEGER PRIMARY KEY CHECK (id = 1),
            node_id TEXT NOT NULL,
            incarnation INTEGER NOT NULL,
            starts INTEGER NOT NULL,
            layout BLOB NOT NULL
        )""",
    "metadata": "CREATE TABLE metadata (key TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID",
    "commit_log": """
        CREATE TABLE commit_log (
            id INTEGER PRIMARY KEY CHECK (id = 1),
            in_use INTEGER NOT NULL
        )""",
}

_SIGN: Final = 1 << 63
UINT64_MAX: Final = (1 << 64) - 1


def signed(number: int) -> int:
    """Return the int64 that has the same bits as this uint64."""
    return number - (1 << 64) if number >= _SIGN else number


def unsigned(number: int) -> int:
    """Return the uint64 that has the same bits as this int64."""
    return number & UINT64_MAX


def create_database(path: Path, node_id: str, incarnation: int, layout: bytes) -> None:
    """Create a complete database at `path`, which must not exist, and sync its content.

    The caller must sync the directory to make the file's name durable. Raises apsw.Error or
    StorageError.
    """
    connection = pages.connect(path, "create")
    try:
        for pragma in (
            f"page_size = {pages.PAGE_BYTES}",
            "auto_vacuum = INCREMENTAL",
            "journal_mode = WAL",
        ):
            connection.execute(f"PRAGMA {pragma}").fetchall()
        connection.execute("BEGIN")
        for statement in TABLES.values():
            connection.execute(statement)
        connection.execute("INSERT INTO node_state VALUES (1, 0, 0, 0)")
        connection.execute(
            "INSERT INTO identity VALUES (1, ?, ?, 0, ?)", (node_id, signed(incarnation), layout)
        )
        connection.execute(f"PRAGMA user_version = {FORMAT}")
        connection.execute("COMMIT")
        checkpoint(connection, path)
    finally:
        connection.close()


def checkpoint(connection: apsw.Connection, path: Path) -> None:
    """Copy SQLite's WAL into the database at `path`, sync the database and truncate the WAL.

    SQLite also does this when the last connection closes, but then it does not report failures.

    Raises:
        StorageError: Another process is using the database.
        apsw.Error: The disk failed.
    """
    busy, *_ = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").get
    if busy:
        raise StorageError(f"database {path} is in use by another process")


def verify(connection: apsw.Connection, name: str) -> None:
    """Check the format and the tables of a database. `name` starts the error messages.

    Only the schema is checked, because checking every page takes minutes per 100 GB. Other pages
    are verified when they are read.

    Raises:
        CorruptionError: Tables are missing.
        StorageError: The database has another format.
        apsw.Error: The schema cannot be read.
    """
    format_number = connection.pragma("user_version")
    if format_number < 1:
        raise CorruptionError(f"{name} is corrupt: its format number is {format_number}")
    if format_number != FORMAT:
        raise StorageError(
            f"{name} has format {format_number}, and this version of DynaKV reads only format "
            f"{FORMAT}"
        )
    tables = {table for (table,) in connection.execute("SELECT name FROM sqlite_schema")}
    missing = [table for table in TABLES if table not in tables]
    if missing:
        raise CorruptionError(f"{name} is corrupt: its schema is missing {', '.join(missing)}")
