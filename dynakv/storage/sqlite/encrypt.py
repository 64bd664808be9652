"""Encrypt the database of a node that has run without encryption at rest.

1. Replay the commit log and delete it, so that the database is one complete file.
2. Store a new data key, and copy the database to a temporary name under that key.
3. Rename the copy to `dynakv.db`.

The rename is the only step that changes the directory's key (`storage/data_key.py`). After a crash
before it, the node still has its unencrypted database, and its next start repeats the steps.
"""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import apsw

from dynakv import limits
from dynakv.errors import StorageError
from dynakv.security.durable_files import sync
from dynakv.security.encryption import PUBLIC_KEY, EncryptionKey
from dynakv.storage import data_key, node_metadata
from dynakv.storage.sqlite import commit_log, flush, pages, schema
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite.directory import Directory
from dynakv.storage.sqlite.wal_check import check_wal


def encrypt_database(directory: Directory, node_id: str, on_progress: Callable[[], None]) -> None:
    """Replace an unencrypted database with an encrypted copy, and set `directory.key`. O(rows).

    Args:
        directory: The locked data directory, which must have master keys.
        node_id: The ID of the node that must own the directory.
        on_progress: Called often during the copy. It may raise an exception to abort.

    Raises:
        CorruptionError: The directory needs a salvage first.
        StorageError: The directory belongs to another node, or has too little free space.
        OSError, apsw.Error: The disk failed, or a page of the database is damaged.
    """
    database = directory.database
    _merge_logs(directory, node_id)
    needed, available = database.stat().st_size, directories.bytes_above_reserve(directory.path)
    if needed > available:
        raise StorageError(
            f"data directory {directory.path} has too little free space to be encrypted: the copy "
            f"needs {needed:,} bytes, and {available:,} are free above the reserve. Free some "
            "space, or start the node without encryption.master_key_file"
        )
    key = data_key.provide_key(directory.path, directory.master_keys)
    try:
        _copy(database, directory.unfinished, key, on_progress)
        for log_file in directories.database_files(database)[1:]:
            log_file.unlink(missing_ok=True)
        sync(directory.path)  # An old WAL must not reappear next to the new database.
        directory.install_database()
    finally:
        directory.remove_temporary_files()  # An unfinished copy may have filled the disk.
    directory.key = key


def find_unencrypted_copies(path: Path, snapshots: Path) -> list[Path]:
    """Return the unencrypted snapshots, replaced databases and admin reset. Raises OSError."""
    kept = [
        *path.glob(f"{directories.REPLACED_PREFIX}*/*.db"),
        *path.glob(f"{directories.DAMAGED_PREFIX}*/*.db"),
        path / directories.ADMIN_RESET,
        *snapshots.glob("*.db"),
        *snapshots.glob("*.db.unfinished"),
    ]
    unencrypted = [file for file in kept if data_key.read_key_id(file) == PUBLIC_KEY.key_id]
    return sorted(unencrypted)


def _merge_logs(directory: Directory, node_id: str) -> None:
    database = directory.database
    check_wal(database)
    with closing(pages.connect(database, "write", PUBLIC_KEY)) as connection:
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)  # keep damaged files unchanged
        schema.verify(connection, f"database {database}")
        owner = node_metadata.read_identity(connection).node_id
        if owner != node_id:
            raise StorageError(
                f"data directory {directory.path} belongs to node {owner!r}, not {node_id!r}"
            )
        flush.replay(connection, directory.path, PUBLIC_KEY)
        flush.checkpoint(connection, directory.path)
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 0)
    commit_log.delete_log(directory.path)


def _copy(source: Path, target: Path, key: EncryptionKey, on_progress: Callable[[], None]) -> None:
    def step() -> bool:
        on_progress()
        return False

    uri = f"{target.as_uri()}?cipher=chacha20&key={pages.format_key(key)}"
    with closing(pages.connect(source, "write", PUBLIC_KEY)) as connection:
        connection.set_progress_handler(step, limits.storage.ENCRYPTION_PROGRESS_STEPS)
        target.touch(0o600)
        try:
            connection.execute("VACUUM INTO ?", (uri,))
        except apsw.Error as error:
            # SQLite may quote the URI, and with it the key.
            error.args = (str(error).replace(uri, str(target)),)
            raise
    with closing(pages.connect(target, "write", key)) as copy:
        copy.pragma("journal_mode", "WAL")
    sync(target)
