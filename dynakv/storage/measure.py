"""How much lies in a database, read without walking it."""

import sqlite3
from pathlib import Path

from dynakv.node.status import StoreFigures

_WRITTEN = "SELECT rows_written FROM node_state"


def measure(connection: sqlite3.Connection, database: Path, disk_free_share: float) -> StoreFigures:
    """Return the figures of an open database. Raises sqlite3.Error and OSError."""
    (rows_written,) = connection.execute(_WRITTEN).fetchone()
    (pages,) = connection.execute("PRAGMA page_count").fetchone()
    (page_bytes,) = connection.execute("PRAGMA page_size").fetchone()
    wal = Path(f"{database}-wal")
    wal_bytes = wal.stat().st_size if wal.exists() else 0
    return StoreFigures(rows_written, pages * page_bytes, wal_bytes, disk_free_share)
