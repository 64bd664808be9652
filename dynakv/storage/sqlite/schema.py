"""The tables of the database, the data format number, and the storage of unsigned integers.

The table `records` has one row per key: its value and its expiry, each with a version, and a
checksum (`core/record.py`). A NULL value is a tombstone, and an empty value is an empty blob. The
other tables hold the node's own state, and are defined in `storage/node_metadata.py`.

`records` is a rowid table with the value in its last column and a separate unique index. A WITHOUT
ROWID table would store whole values in the index pages; with values of 1,000 bytes it inserted
17,000 rows per second instead of 100,000.

The data format number is stored in `PRAGMA user_version`, and a database in an unsupported format
is rejected. Two settings must be made before the first table is created: the page size, and
`auto_vacuum = INCREMENTAL`, which allows free pages to be returned to the file system.

SQLite's integers are signed, but IDs, timestamps and checksums are unsigned 64-bit numbers. They
are stored with the same bits (two's complement), so their order in SQL differs from their unsigned
order.
"""

from pathlib import Path
from typing import Final

import apsw

from dynakv.errors import CorruptionError, StorageError
from dynakv.security.encryption import EncryptionKey
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import pages

FORMAT: Final = 9  # The format of new databases.
OLDEST_FORMAT: Final = 9  # The format of the previous release. Release 0.2.0 is the first one.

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
    **node_metadata.TABLES,
}

_SIGN: Final = 1 << 63
UINT64_MAX: Final = (1 << 64) - 1


def signed(number: int) -> int:
    """Return the int64 that has the same bits as this uint64."""
    return number - (1 << 64) if number >= _SIGN else number


def unsigned(number: int) -> int:
    """Return the uint64 that has the same bits as this int64."""
    return number & UINT64_MAX


def create_database(
    path: Path, node_id: str, incarnation: int, layout: bytes, key: EncryptionKey
) -> None:
    """Create a complete database at `path`, which must not exist, and sync its content.

    The caller must sync the directory to make the file's name durable. Raises apsw.Error or
    StorageError.
    """
    connection = pages.connect(path, "create", key)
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
        node_metadata.initialize(
            connection, node_metadata.Identity(node_id, incarnation, 0, layout)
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
        StorageError: The database has an unsupported format.
        apsw.Error: The schema cannot be read.
    """
    format_number = connection.pragma("user_version")
    if format_number < 1:
        raise CorruptionError(f"{name} is corrupt: its format number is {format_number}")
    if format_number > FORMAT:
        raise StorageError(
            f"{name} has format {format_number}, and this release of DynaKV reads at most format"
            f" {FORMAT}. Data cannot be downgraded, so run the newer release that wrote it"
        )
    if format_number < OLDEST_FORMAT:
        raise StorageError(
            f"{name} has format {format_number}, and this release of DynaKV reads no format before"
            f" {OLDEST_FORMAT}. Upgrade one release at a time; data from before release 0.2.0"
            " cannot be upgraded"
        )
    tables = {table for (table,) in connection.execute("SELECT name FROM sqlite_schema")}
    missing = [table for table in TABLES if table not in tables]
    if missing:
        raise CorruptionError(f"{name} is corrupt: its schema is missing {', '.join(missing)}")
