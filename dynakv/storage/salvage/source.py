"""Open a damaged database for reading, with page authentication on, without changing its files.

SQLite refuses to open a database whose first page is damaged. That page holds only the file header
and the schema, which are the same in every database of this format, apart from the file's size. A
virtual file system (VFS) therefore substitutes the first page of a newly created database.
"""

import os
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

import apsw

from dynakv.errors import CorruptionError
from dynakv.security.encryption import EncryptionKey
from dynakv.storage.sqlite import pages, schema
from dynakv.storage.sqlite.pages import PAGE_BYTES

# The errors that mean damage. Any other error of SQLite means that the disk has failed.
DAMAGE_ERRORS: Final = (apsw.CorruptError, apsw.NotADBError, apsw.TooBigError)

# Without locks, SQLite keeps the index of the WAL in memory. The index on disk stays unchanged, so
# a repeated salvage finds the same evidence of a truncated WAL (`storage/sqlite/wal_check.py`).
_BASE_VFS: Final = "unix-none"
_VFS_NAME: Final = "dynakv-salvage"
# SQLite ignores the size in the header if this byte is changed. See "The database size" in
# https://sqlite.org/fileformat.html, section 1.3.
_VERSION_VALID_FOR_OFFSET: Final = 95


class _SubstitutedFile(apsw.VFSFile):
    """A database file whose first page is replaced by the one in the URI parameter `first_page`."""

    def __init__(self, name: apsw.URIFilename, flags: list[int], first_page: bytes) -> None:
        super().__init__(_BASE_VFS, name, flags)
        self._first_page = first_page

    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802 - the name is SQLite's
        if offset < len(self._first_page):
            return self._first_page[offset : offset + amount]
        # An I/O error raised here reaches the caller. SQLite alone would report EIO as corruption.
        return super().xRead(amount, offset)


class _SalvageVfs(apsw.VFS):
    def xOpen(  # noqa: N802 - the name is SQLite's
        self, name: str | apsw.URIFilename | None, flags: list[int]
    ) -> apsw.VFSFile:
        if isinstance(name, apsw.URIFilename) and flags[0] & apsw.SQLITE_OPEN_MAIN_DB:
            first_page = bytes.fromhex(name.uri_parameter("first_page") or "")
            return _SubstitutedFile(name, flags, first_page)
        return apsw.VFSFile(_BASE_VFS, name, flags)


_VFS: Final = _SalvageVfs(_VFS_NAME, _BASE_VFS)  # SQLite keeps a pointer to this object.


def open_damaged(database: Path, scratch: Path, key: EncryptionKey) -> apsw.Connection | None:
    """Return a read-only connection to a database, or None if no part of it can be read.

    Args:
        database: The database, which may be missing, truncated or damaged anywhere.
        scratch: A path at which this function may create and delete a temporary database.
        key: The database's data key.

    Raises:
        StorageError: The database has another format, or belongs to another application.
        OSError, apsw.Error: The disk failed.
    """
    if not database.exists():
        return None
    pages.reject_plain_database(database)
    if database.stat().st_size < PAGE_BYTES:
        return None
    with suppress(CorruptionError, *DAMAGE_ERRORS):
        return _connect_verified(database, key, b"")
    with suppress(CorruptionError, *DAMAGE_ERRORS):
        return _connect_verified(database, key, _create_first_page(database, scratch, key))
    return None


def _connect_verified(database: Path, key: EncryptionKey, first_page: bytes) -> apsw.Connection:
    with ExitStack() as cleanup:
        connection = cleanup.enter_context(closing(connect_unchanged(database, key, first_page)))
        schema.verify(connection, f"database {database}")
        cleanup.pop_all()
    return connection


def connect_unchanged(
    database: Path, key: EncryptionKey, first_page: bytes = b""
) -> apsw.Connection:
    """Open a database of any kind and load its schema, without writing to any of its files.

    Raises apsw.Error, which is one of `DAMAGE_ERRORS` if the first page is damaged.
    """
    wal = Path(f"{database}-wal")
    # With `immutable`, SQLite creates no WAL, but it would also ignore an existing one.
    options = f"first_page={first_page.hex()}&immutable={int(not wal.exists())}"
    connection = apsw.Connection(
        f"{database.absolute().as_uri()}?{options}",
        flags=apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI,
        vfs=f"multipleciphers-{_VFS_NAME}",
    )
    try:
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        # This makes SQLite accept a file that is shorter than its header says.
        connection.config(apsw.SQLITE_DBCONFIG_WRITABLE_SCHEMA, 1)
        pages.set_key(connection, key)
        connection.pragma("locking_mode", "EXCLUSIVE")
        connection.execute("SELECT count(*) FROM sqlite_schema").fetchall()
    except BaseException:
        connection.close()
        raise
    return connection


def _create_first_page(database: Path, scratch: Path, key: EncryptionKey) -> bytes:
    """Return an authenticated first page that describes a file at least as large as `database`.

    SQLite writes the size only when a file grows. The new database is therefore extended with a
    hole, and the size in its header is marked as invalid. The cipher is a stream cipher, so
    flipping a stored bit flips the same bit of the header. The next write then stores the file's
    real size and authenticates the page again.
    """
    size = sum(path.stat().st_size for path in database.parent.glob(f"{database.name}*"))
    try:
        schema.create_database(scratch, "none", 1, b"", key)
        with scratch.open("r+b") as file:
            (byte,) = os.pread(file.fileno(), 1, _VERSION_VALID_FOR_OFFSET)
            os.pwrite(file.fileno(), bytes([byte ^ 1]), _VERSION_VALID_FOR_OFFSET)
            file.truncate(size - size % PAGE_BYTES)
        with closing(
            apsw.Connection(str(scratch), vfs=f"multipleciphers-{_BASE_VFS}")
        ) as unverified:
            unverified.pragma("cipher", "chacha20")
            unverified.pragma("hmac_check", 0)
            pages.set_key(unverified, key)
            unverified.pragma("locking_mode", "EXCLUSIVE")
            unverified.pragma("user_version", schema.FORMAT)
            schema.checkpoint(unverified, scratch)
        with scratch.open("rb") as file:
            return file.read(PAGE_BYTES)
    finally:
        scratch.unlink(missing_ok=True)
