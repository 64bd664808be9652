"""The `sqlite` storage engine: asynchronous commits and reads on one data directory.

This is the I/O shell around `core/store/operations.py`. A commit costs one switch to the commit
thread, one append to the commit log and one sync. The caller implements group commit by
collecting the operations that arrive in the meantime into the next transaction. The writer thread
flushes the rows into the database later. Reads run on separate threads and see both flushed and
unflushed rows.

The store is fail-stop. After the first error from the disk, from SQLite or from one of its threads,
it performs no further reads or writes, and all pending and future requests fail with the same
StorageError. A write that was not acknowledged may or may not be on disk.

No method blocks the event loop. Run the process with `sys.setswitchinterval(0.0001)`, or a busy
event loop will starve the storage threads (see `rows.py`).
"""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

import apsw

from dynakv import limits
from dynakv.core.store.disk_space import DiskSpace, DiskUsage, classify_disk_usage, reserve_bytes
from dynakv.core.store.memory_budget import DEFAULT_SHARES, MemoryShares
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    FindOrphanedRows,
    PersistedState,
    ReadOperation,
    ReadOperationResult,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
    WriteOperation,
    WriteOperationResult,
)
from dynakv.core.topology.layout import Layout
from dynakv.core.topology.layout import decode as decode_layout
from dynakv.errors import CorruptionError, StorageError
from dynakv.node.status import StoreMemory, StoreStats
from dynakv.security.encryption import MasterKeys
from dynakv.storage import data_key, node_metadata
from dynakv.storage.file_watch import FileWatch
from dynakv.storage.sqlite import directory as directories
from dynakv.storage.sqlite import flush, identity, pages, schema
from dynakv.storage.sqlite.committer import Committer
from dynakv.storage.sqlite.connection import Connection, Reader, Writer
from dynakv.storage.sqlite.directory import Directory
from dynakv.storage.sqlite.encrypt import encrypt_database
from dynakv.storage.sqlite.memtable import Memtables
from dynakv.storage.sqlite.wal_check import check_wal

T = TypeVar("T")
Callback = Callable[[T | StorageError], None]


class Store:
    """The storage engine of one node, on an open data directory.

    Use it only in the event loop that opened it.

    Attributes:
        persisted: The state that was loaded when the directory was opened.
        commit_sequence: The number of durable transactions. It is updated before a transaction's
            results are delivered.
        failure: The error that stopped the store, or None.
        on_failure: Called once with that error, even if no request is waiting for the store.
        key: The data key of the store's files.
        master_keys: The master keys, or None without encryption at rest. A rotation replaces them.
    """

    def __init__(self, directory: Directory, persisted: PersistedState) -> None:
        """Initialize the fields. Use `Store.open` to create a store."""
        self.persisted = persisted
        self.commit_sequence = persisted.commit_sequence
        self.failure: StorageError | None = None
        self.on_failure: Callable[[StorageError], object] = lambda _: None
        self.key = directory.key
        self.master_keys = directory.master_keys
        self._directory = directory
        self._loop = asyncio.get_running_loop()
        self._writer: Writer
        self._committer: Committer
        self._memtables: Memtables
        self._readers: list[Reader] = []
        self._pending_reads: list[int] = []  # number of pending reads per reader
        self._closed: StorageError | None = None
        self._disk_space = DiskSpace()
        self._disk_space_expiry_s = float("-inf")
        self._log_files = FileWatch(directory.path / directories.COMMIT_LOG)
        self._database_files = FileWatch(directory.database)
        self._file_timer = self._loop.call_soon(self._watch_files)

    @classmethod
    async def open(
        cls,
        path: Path,
        node_id: str,
        layout: bytes,
        *,
        create: bool = True,
        log_bytes_max: int = limits.storage.COMMIT_LOG_BYTES_MAX,
        memory: MemoryShares = DEFAULT_SHARES,
        master_keys: MasterKeys | None = None,
        on_encrypting: Callable[[], None] = lambda: None,
    ) -> "Store":
        """Open a data directory, replay its commit log, and increment its count of node starts.

        Args:
            path: The data directory.
            node_id: The ID of the node that must own the directory.
            layout: The encoded initial cluster metadata from the configuration. It is stored in a
                new directory, and checked against an existing one (`identity.py`).
            create: Initialize a missing or empty directory, instead of rejecting it.
            log_bytes_max: The size in the commit log at which a memtable is flushed. The log holds
                about twice as much. The limit is lowered on small disks.
            memory: The memory limits of the memtables and of SQLite's page caches.
            master_keys: The master keys for encryption at rest. With them, a database that is not
                encrypted yet is encrypted first (`storage/sqlite/encrypt.py`).
            on_encrypting: Called often on another thread during that. It may raise to abort.

        Raises:
            EncryptionKeyError: The directory is encrypted, and its key is not available.
            StorageError: The directory is in use, belongs to another node or cluster, has another
                format or is corrupt, or the disk failed.
        """
        configured = decode_layout(layout)
        directory = directories.lock(path, create=create, master_keys=master_keys)
        try:
            with _as_storage_error(directory.database):
                directory.remove_temporary_files()
                _, total_bytes = directories.free_bytes(directory.path)
            log_bytes_max = min(
                log_bytes_max,
                reserve_bytes(total_bytes) // limits.storage.COMMIT_LOG_RESERVE_DIVISOR,
            )
            if not directory.database.exists():
                identity.create_database(directory, node_id, layout)
            pages.reject_plain_database(directory.database)
            if master_keys is not None:
                with _as_storage_error(directory.database):
                    await asyncio.to_thread(_enable_encryption, directory, node_id, on_encrypting)
            return await cls._open_locked(directory, node_id, configured, log_bytes_max, memory)
        except BaseException:
            directory.release()
            raise

    @classmethod
    async def _open_locked(
        cls,
        directory: Directory,
        node_id: str,
        configured: Layout,
        log_bytes_max: int,
        memory: MemoryShares,
    ) -> "Store":
        database, key = directory.database, directory.key
        store: Store | None = None
        memtables = Memtables(memory.memtables_bytes)
        writer = Writer(
            database, key, memtables, lambda error: store.fail(error) if store else None
        )
        committer = Committer(database, key, memtables, writer.flush_soon, log_bytes_max)
        readers = [Reader(database, key, memtables) for _ in range(limits.storage.READERS)]
        try:
            with _as_storage_error(database):
                await asyncio.to_thread(check_wal, database)
                await writer
                load = partial(_load, directory=directory, node_id=node_id, configured=configured)
                persisted, rows_written = await writer.run(load)
                writer.begin()
                await committer
                await committer.run(lambda _: committer.begin(persisted, rows_written))
                await writer.run(partial(_mark_log_in_use, database=database))
                for reader in readers:
                    await reader
                await _divide_page_caches(memory.page_caches_bytes, writer, [committer, *readers])
                store = cls(directory, persisted)
        except BaseException:
            await committer.finish(clean=False)
            for reader in readers:
                await reader.close()
            await writer.finish(checkpoint=False)
            raise
        store._writer, store._committer, store._memtables = writer, committer, memtables
        store._readers, store._pending_reads = readers, [0] * limits.storage.READERS
        return store

    def commit_soon(
        self, operations: Sequence[WriteOperation], callback: Callback[list[WriteOperationResult]]
    ) -> None:
        """Apply the operations in one durable transaction, then call `callback` in the event loop.

        `callback` receives one result per operation, in order, or a StorageError. It is called
        exactly once, and never before this method returns. Transactions run one at a time, and each
        operation sees the effects of earlier ones. If all operations allow it (`can_defer_sync`),
        the transaction may become durable only with the next one.
        """
        error = self.failure or self._closed
        if error is not None:
            self._loop.call_soon(callback, error)
            return
        committer = self._committer
        committer.submit(
            partial(committer.transact, operations), partial(self._on_commit_done, callback)
        )

    def read_soon(
        self, requests: Sequence[ReadOperation], callback: Callback[list[ReadOperationResult]]
    ) -> None:
        """Run the requests on a reader thread, then call `callback` in the event loop.

        `callback` receives one result per request, or a StorageError. If the values are large, it
        receives the results of only the first requests, but at least one. The reads see every
        transaction that was acknowledged before this call, and possibly later ones. Each row is
        consistent, but different rows may be read at different times.
        """
        error = self.failure or self._closed
        if error is not None:
            self._loop.call_soon(callback, error)
            return
        if any(
            isinstance(request, CountRecords | CountLive | FindOrphanedRows) for request in requests
        ):
            self.flush_soon(lambda: self._submit_read(requests, callback))
        else:
            self._submit_read(requests, callback)

    def flush_soon(
        self, callback: Callable[[], None], job: Callable[[], None] | None = None
    ) -> None:
        """Flush everything committed so far into the database, then call `callback`.

        `callback` is also called if the store fails. Commits continue during the flush. The
        optional `job` runs on the writer thread before `callback`, at a time when no flush is
        partly applied to the database.
        """

        def on_flushed(outcome: BaseException | None) -> None:
            if outcome is not None:
                self.fail(outcome)
            callback()

        def on_frozen(outcome: BaseException | None) -> None:
            if outcome is not None:
                on_flushed(outcome)
            else:
                # This job is queued behind the flush that the committer has just scheduled.
                self._writer.submit(
                    partial(self._writer.run_after_flush, job or _no_op), on_flushed
                )

        def freeze(_: object = None) -> None:
            self._committer.submit(self._committer.freeze, on_frozen)

        if self._memtables.is_idle:
            freeze()
        else:
            # Freezing now would block the committer, and with it all commits, until the running
            # flush ends. Wait on the writer's queue instead.
            self._writer.submit(_no_op, freeze)

    async def flush(self) -> None:
        """Wait until everything committed so far is in the database, or the store has failed."""
        flushed = asyncio.Event()
        self.flush_soon(flushed.set)
        await flushed.wait()

    def _submit_read(
        self, requests: Sequence[ReadOperation], callback: Callback[list[ReadOperationResult]]
    ) -> None:
        error = self.failure or self._closed
        if error is not None:
            callback(error)
            return
        reader_index = min(range(limits.storage.READERS), key=self._pending_reads.__getitem__)
        self._pending_reads[reader_index] += 1
        reader = self._readers[reader_index]
        reader.submit(
            partial(reader.read, requests), partial(self._on_read_done, reader_index, callback)
        )

    async def commit(self, operations: Sequence[WriteOperation]) -> list[WriteOperationResult]:
        """Commit like `commit_soon` and return the results. Raises StorageError."""
        future: asyncio.Future[list[WriteOperationResult]] = self._loop.create_future()
        self.commit_soon(operations, partial(_resolve, future))
        return await future

    async def read(self, request: ReadRecords) -> ReadRecordsResult:
        """Read rows by key like `read_soon` and return the result. Raises StorageError."""
        result = await self._read(request)
        assert isinstance(result, ReadRecordsResult)
        return result

    async def scan(self, request: ScanRecords) -> ScanRecordsResult:
        """Read one page of a range like `read_soon` and return it. Raises StorageError."""
        result = await self._read(request)
        assert isinstance(result, ScanRecordsResult)
        return result

    async def _read(self, request: ReadOperation) -> ReadOperationResult:
        future: asyncio.Future[list[ReadOperationResult]] = self._loop.create_future()
        self.read_soon([request], partial(_resolve, future))
        return (await future)[0]

    def memory_usage(self) -> StoreMemory:
        """Return the memory of the memtables, and all memory that SQLite uses in this process."""
        return StoreMemory(self._memtables.memory_bytes, apsw.memory_used())

    def stats(self) -> StoreStats:
        """Return the statistics without waiting for a storage thread. Raises StorageError.

        The sizes are those of the files, so they do not include the rows in the memtables.
        """
        unavailable = self.failure or self._closed
        if unavailable is not None:
            raise unavailable
        space = self.disk_space()
        return StoreStats(
            self._committer.rows_written,
            *self._directory.database_sizes(),
            space.free_bytes / space.total_bytes,
        )

    @property
    def database(self) -> Path:
        """The path of the SQLite database."""
        return self._directory.database

    def set_long_read(self, *, running: bool) -> None:
        """Record the start or end of a snapshot's long read, so checkpoints do not wait for it."""
        self._writer.long_read_running = running

    def disk_space(self) -> DiskSpace:
        """Return the sizes of the database and of the disk, cached for `FREE_SPACE_POLL_MS`.

        The same object is returned until the next measurement. If the disk cannot be queried, the
        store fails and the result has no free space. If the disk is almost full, this also starts a
        flush and a vacuum, because committed writes take up or release their space in the database
        only then.
        """
        now = time.monotonic()
        if now >= self._disk_space_expiry_s:
            try:
                free, total = directories.free_bytes(self._directory.path)
            except OSError as error:
                self.fail(error)
                free, total = 0, 1
            self._disk_space = DiskSpace(sum(self._directory.database_sizes()), free, total)
            self._disk_space_expiry_s = now + limits.storage.FREE_SPACE_POLL_MS / 1000
            self._writer.disk_almost_full = classify_disk_usage(free, total) is not DiskUsage.NORMAL
            if self._writer.disk_almost_full:
                self.flush_soon(_no_op)
                self._writer.reclaim_space()
        return self._disk_space

    def fail(self, error: BaseException) -> StorageError:
        """Stop the store permanently, and return the error that all requests now fail with."""
        if self.failure is None:
            # If the files are gone, that is the cause, whichever operation was the first to fail.
            try:
                self._log_files.check()
                self._database_files.check()
            except CorruptionError as removal:
                error = removal
            except OSError:
                pass
            self.failure = directories.storage_error(self._directory.database, error)
            self.on_failure(self.failure)
        return self.failure

    async def close(self) -> None:
        """Finish the submitted work, flush and checkpoint everything, and unlock the directory.

        Calling this again has no effect. After a failure it writes nothing, but still waits for the
        threads, so a process that must exit immediately should not call it.
        """
        if self._closed is not None:
            return
        database = self._directory.database
        self._closed = StorageError(f"database {database} is closed")
        try:
            with _as_storage_error(database):
                if self.failure is None:
                    await self.flush()
                self._file_timer.cancel()
                self._check_files(self._log_files, self._database_files)
                await self._close_connections()
        finally:
            self._directory.release()

    async def _close_connections(self) -> None:
        try:
            await self._committer.finish(clean=self.failure is None)
        except StorageError as error:
            self.fail(error)
            raise
        finally:
            for reader in self._readers:
                await reader.close()
            await self._writer.finish(checkpoint=self.failure is None)

    def _watch_files(self) -> None:
        self._check_files(self._log_files, self._database_files)
        interval_s = limits.storage.FILE_CHECK_MS / 1000
        self._file_timer = self._loop.call_later(interval_s, self._watch_files)

    def _check_files(self, *watches: FileWatch) -> None:
        """Stop the store if one of these files was removed or replaced."""
        try:
            for watch in watches:
                watch.check()
        except (CorruptionError, OSError) as error:
            self.fail(error)

    def _on_commit_done(
        self,
        callback: Callback[list[WriteOperationResult]],
        outcome: tuple[list[WriteOperationResult], int] | BaseException,
    ) -> None:
        if isinstance(outcome, BaseException):
            callback(self.fail(outcome))
            return
        # The check must follow the sync. On the commit thread, each of its system calls would have
        # to wait for the GIL again.
        self._check_files(self._log_files)
        results, self.commit_sequence = outcome
        callback(self._result_or_failure(results))

    def _on_read_done(
        self, reader_index: int, callback: Callback[T], outcome: T | BaseException
    ) -> None:
        self._pending_reads[reader_index] -= 1
        if isinstance(outcome, BaseException):
            self.fail(outcome)
        callback(self._result_or_failure(outcome))

    def _result_or_failure(self, outcome: T | BaseException) -> T | StorageError:
        if self.failure is not None:
            return self.failure
        assert not isinstance(outcome, BaseException)
        return outcome


def _enable_encryption(directory: Directory, node_id: str, on_progress: Callable[[], None]) -> None:
    """Encrypt the database, or follow a rotation of the master key since the last start."""
    assert directory.master_keys is not None
    if directory.key.is_public:
        encrypt_database(directory, node_id, on_progress)
    data_key.store_key(directory.path, directory.key, directory.master_keys)


def _load(
    connection: apsw.Connection, directory: Directory, node_id: str, configured: Layout
) -> tuple[PersistedState, int]:
    """Replay the commit log, and return the persisted state and the total of rows written."""
    schema.verify(connection, f"database {directory.database}")
    flush.replay(connection, directory.path, directory.key)
    persisted = identity.load_and_count_start(connection, directory.path, node_id, configured)
    rows_written = node_metadata.read_node_state(connection).rows_written
    return persisted, rows_written


def _mark_log_in_use(connection: apsw.Connection, database: Path) -> None:
    """Mark the database as incomplete without its commit log.

    The mark is checkpointed into the main file, because an operator may copy only that file.
    """
    node_metadata.set_log_in_use(connection, in_use=True)
    flush.checkpoint(connection, database.parent)


async def _divide_page_caches(total_bytes: int, writer: Writer, readers: list[Connection]) -> None:
    await writer.set_page_cache(int(total_bytes * limits.memory.WRITER_PAGE_CACHE_SHARE))
    readers_bytes = int(total_bytes * limits.memory.READER_PAGE_CACHES_SHARE)
    for reader in readers:
        await reader.set_page_cache(readers_bytes // len(readers))


def _no_op() -> None:
    """Do nothing. As a job, this completes once all earlier jobs of its thread have completed."""


def _resolve(future: asyncio.Future[T], outcome: T | StorageError) -> None:
    if future.done():
        return  # the awaiting task was cancelled
    if isinstance(outcome, StorageError):
        future.set_exception(outcome)
    else:
        future.set_result(outcome)


@contextmanager
def _as_storage_error(database: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, apsw.Error) as error:
        raise directories.storage_error(database, error) from error
