"""The commit log: every transaction is synced to an SQLite WAL here before it is acknowledged.

SQLite writes whole pages, so storing a row of 100 bytes in place dirties two or three pages of
4 KiB. The log instead appends all rows of a transaction as one *batch* to a table in a second
database, `commitlog.db`, which costs one INSERT and one sync of its write-ahead log (WAL). The rows
are flushed into the main database later, in bulk, and only the newest version of each (`flush.py`).
The log stores the resulting rows rather than the operations, so replaying it is idempotent.

    batches    The commit sequence number and the encoded batch (`_Payload`). The numbers are
               consecutive. The first row is the log's *base*: a commit that the main database
               already contains. The log therefore always shows where it starts and ends.
    identity   One row with a copy of the node's identity and newest layout (`LogIdentity`). A
               node that has lost its main database is rebuilt from this copy.

Each stored value starts with the xxh3_64 checksum of its MessagePack payload. The checksum of a
batch is seeded with the data directory's incarnation and the sequence number, so a batch is valid
only in its own row of its own log.

SQLite discards a last transaction that a crash has torn, and `wal_check.py` detects damage that
SQLite would mistake for such a crash. A node creates a new log at every start, after it has
replayed the old one.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final, TypeVar

import apsw
import msgspec
from msgspec import Struct
from msgspec.structs import astuple, replace
from xxhash import xxh3_64_digest

from dynakv import limits
from dynakv.core.record import Record, RowKey
from dynakv.core.store.metadata import LAYOUT
from dynakv.errors import CorruptionError
from dynakv.security.durable_files import sync
from dynakv.security.encryption import EncryptionKey
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.directory import COMMIT_LOG, database_files, storage_error
from dynakv.storage.sqlite.wal_check import check_wal

T = TypeVar("T")

_TABLES: Final = """
    CREATE TABLE batches (sequence INTEGER PRIMARY KEY, batch BLOB NOT NULL);
    CREATE TABLE identity (id INTEGER PRIMARY KEY, identity BLOB NOT NULL)
"""
_INSERT: Final = "INSERT INTO batches VALUES (?, ?)"
_TRIM: Final = "DELETE FROM batches WHERE sequence < ?"
_TRIM_ALL: Final = "DELETE FROM batches WHERE sequence < (SELECT max(sequence) FROM batches)"
_CHECKSUM_BYTES: Final = 8
# A transaction writes about this much to the WAL in addition to its batch: the partly filled last
# leaf, and often also that leaf's parent and the database header.
_OVERHEAD_BYTES: Final = 2 * pages.PAGE_BYTES

_Row = tuple[int, int, bytes, bytes | None, int, int, int, int, int, int]
# HLC upper bound in ms, total rows written, stored rows, deleted rows, metadata changes.
_Payload = tuple[int, int, list[_Row], list[RowKey], dict[str, bytes | None]]
_encode = msgspec.msgpack.Encoder().encode


class Batch(Struct, frozen=True, gc=False):
    """The changes of one transaction. A row or metadata value of None marks a deletion."""

    sequence: int
    hlc_upper_bound_ms: int
    rows_written: int  # total since the directory was created, including this batch
    writes: dict[RowKey, Record | None]
    metadata: dict[str, bytes | None]


class LogIdentity(Struct, frozen=True):
    """The commit log's copy of the node's identity."""

    node_id: str
    incarnation: int  # the random ID of the data directory
    starts: int  # the number of times that the node has started
    layout: bytes  # the newest layout that the node has committed, encoded


class LogContents(Struct, frozen=True):
    """The verified contents of a commit log."""

    identity: LogIdentity
    base: Batch  # the main database must contain this commit and all earlier ones
    batches: list[Batch]  # the commits after `base`, oldest first; some may have been flushed

    @property
    def last(self) -> Batch:
        """The newest commit, which has the node's sequence number and HLC upper bound."""
        return self.batches[-1] if self.batches else self.base


_decode_payload = msgspec.msgpack.Decoder(_Payload)
_decode_identity = msgspec.msgpack.Decoder(LogIdentity)


class CommitLog:
    """A commit log that is open for appending. Only one thread at a time may use it."""

    def __init__(
        self,
        directory: Path,
        identity: LogIdentity,
        base: Batch,
        trim_bytes: int,
        key: EncryptionKey,
    ) -> None:
        """Durably replace a directory's commit log by an empty one. Raises StorageError, OSError.

        Args:
            directory: The data directory. Its main database must not depend on the old log.
            identity: The identity of the node.
            base: The last commit of the main database. It needs no rows or metadata.
            trim_bytes: Flushed batches are deleted in steps of this size. SQLite reads the pages
                that it frees, so deleting a whole memtable's batches would stall a commit.
            key: The directory's data key.
        """
        self._path = directory / COMMIT_LOG
        self._identity = identity
        self._trim_bytes = trim_bytes
        # The last sequence number and the size of each step, and the size of the unfinished step.
        self._trim_steps: deque[tuple[int, int]] = deque()
        self._step_bytes = 0
        self._wal_bytes = 0  # an estimate of the WAL's growth since the last checkpoint
        delete_log(directory)
        try:
            with ExitStack() as cleanup:
                self._connection = pages.connect(self._path, "create", key)
                cleanup.callback(self._connection.close)
                self._create_tables(base)
                sync(directory)
                cleanup.pop_all()
        except apsw.Error as error:
            raise storage_error(self._path, error) from error
        self._execute = self._connection.cursor().execute

    def _create_tables(self, base: Batch) -> None:
        connection = self._connection
        connection.pragma("journal_mode", "WAL")
        connection.pragma("wal_autocheckpoint", 0)  # an automatic checkpoint ignores errors
        connection.pragma("cache_size", -(limits.storage.COMMIT_LOG_CACHE_BYTES >> 10))
        connection.execute("BEGIN")
        connection.execute(_TABLES)
        connection.execute(_INSERT, (base.sequence, encode_batch(base, self._identity.incarnation)))
        self._write_identity()
        connection.execute("COMMIT")
        self._checkpoint()  # the identity then survives the loss of the WAL
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)

    def append(self, batch: Batch, flushed_sequence: int) -> int:
        """Append a batch and sync it. Return its encoded size in bytes.

        `flushed_sequence` is a commit that is durable in the main database, or 0. The same
        transaction may delete batches before that commit.

        Raises:
            StorageError: The disk failed or the log is corrupt. Never append after that.
        """
        encoded = encode_batch(batch, self._identity.incarnation)
        size, steps = len(encoded), self._trim_steps
        try:
            if self._wal_bytes >= limits.storage.COMMIT_LOG_CHECKPOINT_BYTES:
                self._checkpoint()
            if LAYOUT in batch.metadata or (steps and steps[0][0] <= flushed_sequence):
                self._append_with_maintenance(batch, encoded, flushed_sequence)
            else:
                self._execute(_INSERT, (batch.sequence, encoded))
        except apsw.Error as error:
            raise storage_error(self._path, error) from error
        self._wal_bytes += size + _OVERHEAD_BYTES
        self._step_bytes += size
        if self._step_bytes >= self._trim_bytes:
            steps.append((batch.sequence, self._step_bytes))
            self._step_bytes = 0
        return size

    def _append_with_maintenance(self, batch: Batch, encoded: bytes, flushed_sequence: int) -> None:
        """Append a batch, trim the log and copy a new layout, in one transaction with one sync."""
        self._execute("BEGIN")
        # Trimming at least as much as is appended keeps the file from growing.
        steps, trimmed_bytes = self._trim_steps, 0
        while steps and steps[0][0] <= flushed_sequence and trimmed_bytes < len(encoded):
            base, step_bytes = steps.popleft()
            self._execute(_TRIM, (base,))
            trimmed_bytes += step_bytes
        if (layout := batch.metadata.get(LAYOUT)) is not None:
            self._identity = replace(self._identity, layout=layout)
            self._write_identity()
        self._execute(_INSERT, (batch.sequence, encoded))
        self._execute("COMMIT")

    def _write_identity(self) -> None:
        stored = _add_checksum(_encode(self._identity), 0)
        self._connection.execute("INSERT OR REPLACE INTO identity VALUES (1, ?)", (stored,))

    def _checkpoint(self) -> None:
        """Copy the WAL into the log's database. The next append reuses the WAL from its start."""
        self._connection.pragma("wal_checkpoint", "PASSIVE")
        self._wal_bytes = 0

    def close(self, *, clean: bool) -> None:
        """Close the log. Raises StorageError.

        `clean` means that the main database contains every batch. The log then keeps only its
        identity and the last batch, and SQLite deletes the WAL. Without it, nothing is written.
        """
        with closing(self._connection) as connection:
            if not clean:
                return
            try:
                self._execute(_TRIM_ALL)
                self._checkpoint()
                connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 0)
            except apsw.Error as error:
                raise storage_error(self._path, error) from error


def delete_log(directory: Path) -> None:
    """Durably delete a commit log on which the main database does not depend. Raises OSError."""
    for file in database_files(directory / COMMIT_LOG):
        file.unlink(missing_ok=True)
    sync(directory)  # an old WAL must not reappear next to a new log


def read_log(directory: Path, key: EncryptionKey) -> LogContents:
    """Read and verify the commit log of a stopped node, without changing its database or its WAL.

    A last transaction that a crash left partly written is omitted.

    Raises:
        CorruptionError: The log is missing or corrupt.
        StorageError: The disk failed.
    """
    path = directory / COMMIT_LOG
    try:
        if not path.exists():
            raise CorruptionError(f"commit log {path} is missing")
        check_wal(path)
    except OSError as error:
        raise storage_error(path, error) from error
    has_wal = Path(f"{path}-wal").exists()  # "read" would otherwise leave an empty WAL behind
    try:
        with closing(pages.connect(path, "read" if has_wal else "immutable", key)) as connection:
            identity = read_identity(connection, path)
            batches = list(read_batches(connection, path, identity.incarnation))
    except apsw.Error as error:
        raise storage_error(path, error) from error
    if not batches:
        raise _corruption_error(path, "its base is missing")
    return LogContents(identity, batches[0], batches[1:])


def read_identity(connection: apsw.Connection, path: Path) -> LogIdentity:
    """Return the identity in the open log at `path`. Raises CorruptionError or apsw.Error."""
    if not connection.table_exists("main", "identity"):
        raise _corruption_error(path, "its tables are missing")
    stored = connection.execute("SELECT identity FROM identity").get
    return _verify(path, "the node's identity", stored, 0, _decode_identity)


def read_batches(connection: apsw.Connection, path: Path, incarnation: int) -> Iterator[Batch]:
    """Yield the base and the batches of an open log. Raises CorruptionError or apsw.Error."""
    previous = None
    for sequence, stored in connection.execute("SELECT * FROM batches ORDER BY sequence"):
        if previous is not None and sequence != previous + 1:
            raise _corruption_error(path, f"batch {sequence} follows batch {previous}")
        previous = sequence
        yield _decode_batch(path, sequence, stored, incarnation)


def encode_batch(batch: Batch, incarnation: int) -> bytes:
    """Encode a batch and its checksum for the directory `incarnation`. Takes 0.8 us per row."""
    writes = batch.writes.items()
    rows = [row_key[:2] + astuple(record) for row_key, record in writes if record is not None]
    removed = (
        [row_key for row_key, record in writes if record is None] if len(rows) < len(writes) else []
    )
    payload = _encode((batch.hlc_upper_bound_ms, batch.rows_written, rows, removed, batch.metadata))
    return _add_checksum(payload, incarnation ^ batch.sequence)


def _decode_batch(path: Path, sequence: int, stored: object, incarnation: int) -> Batch:
    hlc_upper_bound_ms, rows_written, rows, removed, metadata = _verify(
        path, f"batch {sequence}", stored, incarnation ^ sequence, _decode_payload
    )
    writes: dict[RowKey, Record | None] = dict.fromkeys(removed)
    for row in rows:
        keyspace, group, key = row[:3]
        writes[keyspace, group, key] = Record(*row[2:])
    return Batch(sequence, hlc_upper_bound_ms, rows_written, writes, metadata)


def _add_checksum(payload: bytes, seed: int) -> bytes:
    return xxh3_64_digest(payload, seed) + payload


def _verify(
    path: Path, name: str, stored: object, seed: int, decoder: msgspec.msgpack.Decoder[T]
) -> T:
    """Check the checksum of a stored value, and decode its payload. Raises CorruptionError."""
    if not isinstance(stored, bytes) or stored != _add_checksum(stored[_CHECKSUM_BYTES:], seed):
        raise _corruption_error(path, f"{name} fails its checksum")
    try:
        return decoder.decode(stored[_CHECKSUM_BYTES:])
    except msgspec.DecodeError as error:
        raise _corruption_error(path, f"{name} cannot be decoded: {error}") from error


def merge_batches(
    batches: list[Batch],
) -> tuple[dict[RowKey, Record | None], dict[str, bytes | None]]:
    """Merge logged transactions, oldest first, into the final rows and metadata values."""
    rows: dict[RowKey, Record | None] = {}
    metadata: dict[str, bytes | None] = {}
    for batch in batches:
        rows.update(batch.writes)
        metadata.update(batch.metadata)
    return rows, metadata


def _corruption_error(path: Path, reason: str) -> CorruptionError:
    return CorruptionError(f"commit log {path} is corrupt: {reason}")
