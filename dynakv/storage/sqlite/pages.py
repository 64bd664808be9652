"""Open databases whose pages are all authenticated. Every connection gets its key here.

SQLite has no checksums of its own, so a flipped bit in an index page makes keys disappear silently.
The APSW wheel includes SQLite3 Multiple Ciphers, whose ChaCha20-Poly1305 page format stores a tag
in each page of the database and of its WAL. The tag covers the page's content and its number, so
reading a damaged, zeroed or misplaced page raises an error. Only an intact but outdated version of
a page passes; the scrub finds those.

With encryption at rest, the key is the node's secret data key. Otherwise it is fixed and published,
and the files are not confidential. The `sqlite3` shell cannot read them in either case;
docs/operations/recovery.md shows how to open them. Never open a running node's database with
Python's `sqlite3` module, which deletes the WAL when it closes the file.

Source: https://utelle.github.io/SQLite3MultipleCiphers/docs/ciphers/cipher_chacha20/
"""

from pathlib import Path
from typing import Final, Literal

import apsw

from dynakv import limits
from dynakv.errors import CorruptionError, StorageError
from dynakv.security.encryption import EncryptionKey

PAGE_BYTES: Final = 4096
_PLAIN_MAGIC: Final = b"SQLite format 3\x00"

# "immutable" takes no locks, creates no auxiliary files and ignores an existing WAL.
Access = Literal["create", "write", "read", "immutable"]
_FLAGS: Final[dict[Access, int]] = {
    "create": apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE,
    "write": apsw.SQLITE_OPEN_READWRITE,
    "read": apsw.SQLITE_OPEN_READONLY,
    "immutable": apsw.SQLITE_OPEN_READONLY,
}


def connect(path: Path, access: Access, key: EncryptionKey) -> apsw.Connection:
    """Open a database in autocommit mode. Only `create` accepts a file that does not exist.

    A connection that can write syncs every commit. Raises apsw.Error.
    """
    uri = path.absolute().as_uri() + ("?immutable=1" if access == "immutable" else "")
    connection = apsw.Connection(
        uri,
        flags=_FLAGS[access] | apsw.SQLITE_OPEN_URI,
        statementcachesize=limits.storage.STATEMENTS_MAX,
    )
    try:
        connection.set_busy_timeout(limits.storage.BUSY_TIMEOUT_MS)
        set_key(connection, key)
        if access in ("create", "write"):
            connection.pragma("synchronous", "FULL")
            # By default, this build of SQLite overwrites every page that it frees.
            connection.pragma("secure_delete", "OFF")
    except BaseException:
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)  # leave damaged files unchanged
        connection.close()
        raise
    return connection


def set_key(connection: apsw.Connection, key: EncryptionKey) -> None:
    """Select the page format and the key. This must precede the first read. Raises apsw.Error."""
    connection.pragma("cipher", "chacha20")
    connection.pragma("key", format_key(key))


def format_key(key: EncryptionKey) -> str:
    """Return a key in the syntax of SQLite3 Multiple Ciphers. The result is secret.

    A raw key needs no key derivation, which would take 40 ms for each connection. The salt that
    follows it is then unused, but a new database still stores it as its first 16 bytes. The key's
    header serves as the salt, so that every database identifies its key.
    """
    return f"raw:{key.secret.hex()}{key.header.hex()}"


def reject_plain_database(path: Path) -> None:
    """Raise StorageError if the file is unreadable or is an SQLite database without page tags.

    Without this check, such a file would be mistaken for a corrupt database. Call it before SQLite
    opens the file, because closing any descriptor of a file releases SQLite's locks on it.
    """
    try:
        with path.open("rb") as file:
            magic = file.read(len(_PLAIN_MAGIC))
    except OSError as error:
        raise StorageError(f"database {path} cannot be read: {error.strerror}") from error
    if magic == _PLAIN_MAGIC:
        raise StorageError(
            f"database {path} belongs to another application or to an earlier development version "
            "of DynaKV: its pages are not authenticated. Start a new cluster on empty data "
            "directories; to keep the data, export it with the earlier version first"
        )


def is_corruption(error: BaseException) -> bool:
    """Return True if the error reports damaged data, and False if, for example, the disk failed."""
    return isinstance(error, CorruptionError | apsw.CorruptError | apsw.NotADBError)
