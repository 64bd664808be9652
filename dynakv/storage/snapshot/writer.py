"""Write one snapshot of a running node's database, on a separate thread.

The snapshot is written with `VACUUM INTO` on a read-only connection, which blocks neither the event
loop nor commits. SQLite's incremental backup API is not suitable: it restarts whenever another
connection writes, so it never finishes on a busy node.

First, everything that has been committed is flushed into the database. The writer thread then
pauses for a few milliseconds, until the snapshot's read transaction has started. The snapshot is
therefore the state after one particular commit, contains every write that was acknowledged before
it was requested, and needs no commit log. The copy keeps the data key of the database, and an
encrypted snapshot carries that key in wrapped form (`storage/data_key.py`).

While the read transaction is open, SQLite cannot reuse its WAL, which grows with every write. If
the WAL grows by more than `SnapshotOptions.wal_bytes_max`, or the free disk space approaches the
reserve, the snapshot is aborted and the node continues.

The snapshot directory may be on a network mount that hangs. Only the snapshot's thread and its
monitor thread access the directory, and the writer thread pauses for at most
`SnapshotOptions.writer_pause_ms_max`.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Protocol

import apsw
from msgspec import Struct

from dynakv import limits
from dynakv.core.store.disk_space import reserve_bytes
from dynakv.errors import StorageError
from dynakv.security.durable_files import sync
from dynakv.security.encryption import EncryptionKey, MasterKeys
from dynakv.storage import data_key, node_metadata
from dynakv.storage.snapshot import reader
from dynakv.storage.snapshot.detached import run_detached
from dynakv.storage.sqlite import pages, schema
from dynakv.storage.sqlite.connection import connect_reader
from dynakv.storage.sqlite.directory import free_bytes

UNFINISHED_SUFFIX: Final = ".unfinished"


class SnapshotSource(Protocol):
    """The part of `Store` (`storage/sqlite/store.py`) that is needed to take a snapshot."""

    key: EncryptionKey
    master_keys: MasterKeys | None

    @property
    def database(self) -> Path:
        """The path of the SQLite database."""

    def flush_soon(
        self, callback: Callable[[], None], job: Callable[[], None] | None = None
    ) -> None:
        """Flush all committed rows, run `job` on the writer thread, then call `callback`."""

    def fail(self, error: BaseException) -> StorageError:
        """Stop the store permanently."""

    def set_long_read(self, *, running: bool) -> None:
        """Report the start or end of a snapshot's long read, so checkpoints do not wait for it."""


class SnapshotOptions(Struct, frozen=True):
    """Limits on the disk space and time that a snapshot may take from the node."""

    # The allowed growth of the WAL during the snapshot.
    wal_bytes_max: int = limits.defaults.SNAPSHOT_WAL_BYTES_MAX
    reserve: Callable[[int], int] = reserve_bytes  # bytes to keep free, given the disk's total size
    # The interval between checks of these limits.
    check_interval_ms: int = limits.storage.SNAPSHOT_POLL_MS
    # The longest time that the writer thread waits for the snapshot to start. Commits continue
    # meanwhile.
    writer_pause_ms_max: int = 1_000
    stop_timeout_ms: int = 2_000  # how long a shutdown waits for an aborted snapshot to end


class SnapshotWriter:
    """The creation of one snapshot. Construct it in the store's event loop."""

    def __init__(self, source: SnapshotSource, target: Path, options: SnapshotOptions) -> None:
        """Prepare to write a snapshot to `target`, whose directory must exist."""
        self._source = source
        self._loop = asyncio.get_running_loop()
        self._target = target
        self._unfinished = unfinished_path(target)
        self._options = options
        self._abort_reason = ""  # empty unless the snapshot was aborted
        # Set once the read transaction has started or never will; the writer thread then resumes.
        self._read_started = threading.Event()
        self._ended = threading.Event()
        # The connection in use, which `abort` interrupts.
        self._connection: apsw.Connection | None = None

    def run(self) -> int:
        """Write, verify and publish the snapshot. Return its size in bytes. Raises StorageError."""
        key = self._source.key
        try:
            # If the directory hangs, let it hang here, before the writer thread is paused.
            self._unfinished.touch()
            run_detached(self._monitor)
            self._copy_database()
            _mark_self_contained(self._unfinished, key)
            with self._interruptible(reader.open_snapshot(self._unfinished, key)) as copy:
                reader.verify(copy, self._unfinished)
            if (master_keys := self._source.master_keys) is not None:
                data_key.append_to_snapshot(self._unfinished, key, master_keys)
            return _publish(self._unfinished, self._target)
        except (OSError, apsw.Error, StorageError) as error:
            with suppress(OSError):  # the next snapshot deletes the file otherwise
                self._unfinished.unlink(missing_ok=True)
            raise StorageError(self._abort_reason or str(error)) from error
        finally:
            self._read_started.set()
            self._ended.set()

    def _copy_database(self) -> None:
        """Write the copy. Corruption that this finds in the database also stops the store."""
        try:
            with self._interruptible(
                connect_reader(self._source.database, self._source.key)
            ) as source:
                self._pause_writer()
                _vacuum_into(source, self._unfinished, self._read_started.set)
        except apsw.Error as error:
            if pages.is_corruption(error):
                self._loop.call_soon_threadsafe(self._source.fail, error)
            raise

    def abort(self, reason: str) -> None:
        """Abort the snapshot. Safe to call on any thread.

        An interrupt that arrives between two SQL statements has no effect on the second one, so the
        caller may have to repeat this call.
        """
        self._abort_reason = self._abort_reason or reason
        self._read_started.set()
        connection = self._connection
        if connection is not None:
            with suppress(apsw.ConnectionClosedError):  # the connection has just been closed
                connection.interrupt()

    @contextmanager
    def _interruptible(self, connection: apsw.Connection) -> Iterator[apsw.Connection]:
        """Let `abort` interrupt a connection during the block, and close it afterwards."""
        self._connection = connection
        try:
            self._raise_if_aborted()
            yield connection
            self._raise_if_aborted()
        finally:
            self._connection = None
            connection.close()

    def _raise_if_aborted(self) -> None:
        if self._abort_reason:
            raise StorageError(self._abort_reason)

    def _pause_writer(self) -> None:
        """Block until all memtables are flushed and the database's writer thread has paused.

        The snapshot can then start from a state without a partly applied flush. Raises StorageError
        if the storage engine has failed.
        """
        paused = threading.Event()
        is_paused = False

        def pause() -> None:
            nonlocal is_paused
            is_paused = True
            paused.set()
            if not self._read_started.wait(self._options.writer_pause_ms_max / 1000):
                # Once the writer resumes, the copy could contain a partly flushed memtable.
                self.abort(
                    f"aborted: the snapshot could not start writing to {self._target.parent} "
                    f"within {self._options.writer_pause_ms_max} ms"
                )

        self._loop.call_soon_threadsafe(self._source.flush_soon, paused.set, pause)
        paused.wait()
        if not is_paused:
            raise StorageError("the node's database has failed")

    def _monitor(self) -> None:
        """Watch WAL growth and free disk space, and abort the snapshot if either hits its limit."""
        wal = Path(f"{self._source.database}-wal")
        base_bytes = file_size(wal)
        while not self._ended.wait(self._options.check_interval_ms / 1000):
            reason = self._abort_reason or self._check_limits(file_size(wal) - base_bytes)
            if reason:
                self.abort(reason)

    def _check_limits(self, wal_growth_bytes: int) -> str:
        """Return the reason to abort the snapshot, or "" if it is within its limits."""
        options, directory = self._options, self._target.parent
        if wal_growth_bytes > options.wal_bytes_max:
            return (
                f"aborted: the write-ahead log grew by {wal_growth_bytes:,} bytes during the "
                f"snapshot, and the limit is {options.wal_bytes_max:,}. Try again when the write "
                "load is lower"
            )
        try:
            free, total_bytes = free_bytes(directory)
        except OSError as error:
            return f"aborted: snapshot directory {directory} cannot be read: {error.strerror}"
        # The database will grow by about as much when the WAL is checkpointed after the snapshot.
        if free - wal_growth_bytes >= options.reserve(total_bytes):
            return ""
        return (
            f"aborted: the disk of {directory} is almost full; {options.reserve(total_bytes):,} of "
            f"its {total_bytes:,} bytes must stay free"
        )


def unfinished_path(target: Path) -> Path:
    """Return the temporary path at which the snapshot `target` is written."""
    return target.with_name(target.name + UNFINISHED_SUFFIX)


def file_size(path: Path) -> int:
    """Return the size of a file in bytes, or 0 if it does not exist. Raises OSError."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def _vacuum_into(connection: apsw.Connection, target: Path, on_started: Callable[[], None]) -> None:
    """Copy the database to `target`. Call `on_started` once the read transaction has started.

    `on_started` may be called many times, and is also called if the copy ends or fails early.
    """

    def step() -> bool:
        on_started()
        return False

    # Attaching the new file takes a few dozen SQLite VM instructions. After that the transaction
    # starts, and copying takes several instructions per row, so the first progress callback comes
    # from inside the transaction.
    connection.set_progress_handler(step, limits.storage.SNAPSHOT_PROGRESS_STEPS)
    try:
        connection.execute("VACUUM INTO ?", (os.fspath(target),))
    finally:
        on_started()


def _mark_self_contained(path: Path, key: EncryptionKey) -> None:
    """Mark the snapshot as complete without a commit log, unlike the database that it copies."""
    connection = pages.connect(path, "write", key)
    try:
        node_metadata.set_log_in_use(connection, in_use=False)
        schema.checkpoint(connection, path)
    finally:
        connection.close()


def _publish(path: Path, target: Path) -> int:
    """Sync the file, rename it to its final name, and return its size in bytes."""
    with path.open("rb") as file:
        os.fsync(file.fileno())
        size = os.fstat(file.fileno()).st_size
    path.rename(target)
    sync(target.parent)
    return size
