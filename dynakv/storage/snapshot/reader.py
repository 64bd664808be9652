"""Open and verify a snapshot file without modifying it.

The same functions can read the database of a stopped node, including an SQLite WAL that the node
left behind.
"""

from pathlib import Path

import apsw

from dynakv.errors import CorruptionError
from dynakv.security.encryption import EncryptionKey
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import pages, schema


def open_snapshot(path: Path, key: EncryptionKey) -> apsw.Connection:
    """Open a read-only connection to a snapshot. Raises StorageError or apsw.Error."""
    pages.reject_plain_database(path)
    # With `immutable`, SQLite creates no auxiliary files, but it would also ignore an existing WAL.
    connection = pages.connect(path, "read" if Path(f"{path}-wal").exists() else "immutable", key)
    try:
        connection.pragma("user_version")
    except apsw.NotADBError as error:
        connection.close()
        raise CorruptionError(
            f"{path} is corrupt or is not a DynaKV database: its first page fails verification"
        ) from error
    return connection


def verify(connection: apsw.Connection, path: Path) -> int:
    """Check the structure of a snapshot, and return its number of records. O(rows).

    The snapshot must have the current format and all tables, the node's own state must pass
    verification, and the index must have as many entries as there are records. Values are not
    checked; a restore does that. Raises StorageError or apsw.Error.
    """
    schema.verify(connection, f"snapshot {path}")
    node_metadata.read_identity(connection)
    node_metadata.read_node_state(connection)
    node_metadata.read_metadata(connection)
    indexed = connection.execute("SELECT count(*) FROM records").get
    rows = connection.execute("SELECT count(*) FROM records NOT INDEXED").get
    if indexed != rows:
        raise CorruptionError(
            f"snapshot {path} is corrupt: it has {rows} rows, but {indexed} index entries"
        )
    return int(rows)


def read_commit_sequence(path: Path, key: EncryptionKey) -> int:
    """Return the sequence number of a snapshot's last commit.

    Raises StorageError or apsw.Error.
    """
    connection = open_snapshot(path, key)
    try:
        return node_metadata.read_node_state(connection).commit_sequence
    finally:
        connection.close()
