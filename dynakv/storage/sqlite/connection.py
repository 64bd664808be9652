"""The SQLite connections, each with a thread that runs whole jobs and calls back.

aiosqlite gives each connection a thread and a queue, and creates one future per call. A thread
switch per statement is too expensive: a single write takes 265 us as three calls and 144 us as one.
A job is therefore one function that runs on the thread from BEGIN to COMMIT. Its result or
exception is passed to a callback in the event loop, without a future.

This relies on two private attributes of aiosqlite 0.22.1, which is why that version is pinned. Only
the class `Connection` uses them:

* `_tx` is the queue, whose items are pairs of a future and a function. The thread calls `get_loop`
  on the future, and then `done` and either `set_result` or `set_exception` in the event loop. The
  public interface runs only single statements, and cannot be called from another thread.
* `_thread` is the thread. aiosqlite has no way to make it a daemon or to wait for its end.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar, cast

import aiosqlite
import apsw

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey, take_rows
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    FindOrphanedRows,
    ReadOperation,
    ReadOperationResult,
    ReadRecordsResult,
    ScanRecords,
    ScanRecordsResult,
)
from dynakv.errors import StorageError
from dynakv.security.encryption import EncryptionKey
from dynakv.storage import node_metadata
from dynakv.storage.sqlite import flush, pages, queries, rows, scan, vacuum
from dynakv.storage.sqlite.memtable import Memtable, Memtables
from dynakv.storage.sqlite.wal_check import FRAME_BYTES, WalIndex, restart_wal

T = TypeVar("T")


class _Callback(Generic[T]):
    """A stand-in for the future that aiosqlite expects; it calls `deliver` in the event loop."""

    __slots__ = ("deliver", "loop")

    def __init__(
        self, loop: asyncio.AbstractEventLoop, deliver: Callable[[T | BaseException], None]
    ) -> None:
        self.loop = loop
        self.deliver = deliver

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self.loop

    def done(self) -> bool:
        return False

    def set_result(self, result: T) -> None:
        self.deliver(result)

    def set_exception(self, error: BaseException) -> None:
        self.deliver(error)


class Connection(aiosqlite.Connection):
    """An SQLite connection with its own thread, which runs jobs in the order of submission."""

    def __init__(self, connect: Callable[[], apsw.Connection]) -> None:
        self._sqlite: apsw.Connection  # set when the connection has been awaited
        self._loop = asyncio.get_running_loop()

        def open_connection() -> Any:
            self._sqlite = connect()
            return self._sqlite

        # aiosqlite only creates and closes the connection, which works the same with APSW.
        super().__init__(open_connection, iter_chunk_size=limits.storage.PAGE_ROWS_MAX)
        # A thread that is blocked on a failing disk must not keep the process from exiting.
        self._thread.daemon = True

    def submit(self, job: Callable[[], T], deliver: Callable[[T | BaseException], None]) -> None:
        """Run `job` on the thread, then pass its result or exception to `deliver` in the loop.

        This method may be called on any thread.
        """
        self._tx.put_nowait((cast("asyncio.Future[T]", _Callback(self._loop, deliver)), job))

    async def run(self, job: Callable[[apsw.Connection], T]) -> T:
        """Run `job` with the SQLite connection on the thread, and return its result."""
        future: asyncio.Future[T] = self._loop.create_future()
        self._tx.put_nowait((future, partial(job, self._sqlite)))
        return await future

    async def set_page_cache(self, bytes_max: int) -> None:
        """Limit the memory of this connection's page cache. Raises apsw.Error."""
        await self.run(lambda connection: connection.pragma("cache_size", -(bytes_max >> 10)))

    async def close(self) -> None:
        """Finish the submitted jobs, close the connection and join its thread. Idempotent."""
        await super().close()
        # If opening failed, aiosqlite does not join the thread, which would outlive the event loop.
        if self._thread.is_alive():
            self._thread.join()


class Reader(Connection):
    """A read-only connection that serves reads from the memtables and the database."""

    def __init__(self, database: Path, key: EncryptionKey, memtables: Memtables) -> None:
        super().__init__(partial(connect_reader, database, key))
        self._memtables = memtables

    def read(self, requests: Sequence[ReadOperation]) -> list[ReadOperationResult]:
        """Return the results of the first requests, and at least one. Raises apsw.Error.

        This stops when the values exceed `READ_TASK_BYTES_MAX`. Runs on this reader's thread.
        """
        results: list[ReadOperationResult] = []
        size = 0
        for request in requests:
            results.append(result := self._read(request))
            if len(requests) > 1 and isinstance(result, ReadRecordsResult | ScanRecordsResult):
                size += sum([len(r.value or b"") for r in result.rows if isinstance(r, Record)])
                if size >= limits.storage.READ_TASK_BYTES_MAX:
                    break
        return results

    def _read(self, request: ReadOperation) -> ReadOperationResult:
        if isinstance(request, ScanRecords):
            return scan.scan_page(self._sqlite, request, self._memtables.unflushed_rows(request))
        # These queries ignore the memtables, so `Store.read_soon` flushes them first.
        if isinstance(request, CountRecords):
            return queries.count_rows(self._sqlite, request.keyspace)
        if isinstance(request, CountLive):
            return queries.count_live(self._sqlite, request)
        if isinstance(request, FindOrphanedRows):
            return queries.find_orphaned_rows(self._sqlite, request)
        keyspace = request.keyspace
        row_keys = [
            (keyspace, group, key) for group, key in zip(request.groups, request.keys, strict=True)
        ]
        if len(row_keys) == 1:
            return ReadRecordsResult([self._read_one(row_keys[0])])
        return ReadRecordsResult(take_rows(self._iter_rows(row_keys), request.bytes_max))

    def _iter_rows(self, row_keys: list[RowKey]) -> Iterator[Row]:
        """Yield the rows in order, reading a large value only when its row is reached."""
        for start in range(0, len(row_keys), limits.storage.READ_KEYS_MAX):
            chunk = row_keys[start : start + limits.storage.READ_KEYS_MAX]
            in_memory, missing = self._memtables.lookup(chunk)
            large: set[RowKey] = set()
            in_memory.update(
                zip(missing, rows.fetch_small(self._sqlite, missing, large), strict=True)
            )
            for row_key in chunk:
                yield (
                    rows.fetch_one(self._sqlite, row_key)
                    if row_key in large
                    else in_memory[row_key]
                )

    def _read_one(self, row_key: RowKey) -> Row:
        in_memory, missing = self._memtables.lookup([row_key])
        return rows.fetch(self._sqlite, missing)[0] if missing else in_memory[row_key]


class Writer(Connection):
    """The only connection that writes to the database; it flushes memtables and checkpoints."""

    def __init__(
        self,
        database: Path,
        key: EncryptionKey,
        memtables: Memtables,
        on_failure: Callable[[BaseException], object],
    ) -> None:
        """Create the writer. `on_failure` runs in the event loop if a flush or vacuum fails."""
        super().__init__(partial(_connect_writer, database, key))
        self._memtables = memtables
        self._on_failure = on_failure
        self._database = database
        self._wal_index: WalIndex | None = None
        self._frames_at_checkpoint = 0  # size of the WAL in pages after the last checkpoint
        # True while a flush runs, and permanently after one has failed. Nothing is written after a
        # failure.
        self._flush_incomplete = False
        # A long read pins the WAL, so a checkpoint must not wait for it.
        self.long_read_running = False
        self._vacuum_timer: asyncio.TimerHandle | None = None
        self.disk_almost_full = False
        self._closing = False

    def begin(self) -> None:
        """Open the WAL index, once the connection has been used. Raises OSError or StorageError."""
        self._wal_index = WalIndex(self._database)

    def flush_soon(self, memtable: Memtable) -> None:
        """Schedule the flush of a frozen memtable into the database. Safe to call on any thread."""
        self.submit(partial(self._flush, memtable), self._on_flush_done)

    def _flush(self, memtable: Memtable) -> None:
        if self._flush_incomplete:
            return
        self._flush_incomplete = True  # stays set if anything below raises
        last = memtable.last_batch
        assert last is not None  # the committer never freezes an empty memtable
        succeeded = False
        try:
            for _ in flush.write_to_database(self._sqlite, memtable.rows, memtable.metadata, last):
                if self._is_checkpoint_due():
                    self._checkpoint()
            succeeded = True
        finally:
            if not succeeded:
                self._memtables.fail()
        self._memtables.finish_flush(last.sequence)
        self._flush_incomplete = False
        if vacuum.is_needed(self._sqlite, disk_almost_full=self.disk_almost_full):
            self._loop.call_soon_threadsafe(self._schedule_vacuum)

    def run_after_flush(self, job: Callable[[], None]) -> None:
        """Run `job` unless a memtable flush has failed.

        Submit this method to the writer thread, where it runs after the flushes that were scheduled
        before it.

        Raises:
            StorageError: An earlier flush failed, so the database is incomplete.
        """
        if self._flush_incomplete:
            raise StorageError(
                "the database is incomplete because an earlier memtable flush failed"
            )
        job()

    def reclaim_space(self) -> None:
        """Start an incremental vacuum if it would free space on an almost full disk."""
        if self._vacuum_timer is None and not self._closing:
            self.submit(
                partial(vacuum.is_needed, self._sqlite, disk_almost_full=True),
                self._on_vacuum_checked,
            )

    def _on_vacuum_checked(self, needed: bool | BaseException) -> None:
        if isinstance(needed, BaseException):
            self._on_failure(needed)
        elif needed:
            self._schedule_vacuum()

    def _schedule_vacuum(self) -> None:
        if self._vacuum_timer is None and not self._closing:
            pause_s = limits.storage.VACUUM_PAUSE_MS / 1_000
            self._vacuum_timer = self._loop.call_later(
                pause_s, lambda: self.submit(self._vacuum_step, self._on_vacuum_step_done)
            )

    def _vacuum_step(self) -> bool:
        """Return some free pages to the file system. Return True if this should be called again.

        Runs on the writer thread.
        """
        if self._flush_incomplete or self.long_read_running:
            return self.long_read_running  # retry later: moved pages would accumulate in the WAL
        more = vacuum.run_step(self._sqlite, disk_almost_full=self.disk_almost_full)
        if not more or self._is_checkpoint_due():
            self._checkpoint()
        return more

    def _on_vacuum_step_done(self, more: bool | BaseException) -> None:
        self._vacuum_timer = None
        if isinstance(more, BaseException):
            self._on_failure(more)
        elif more:
            self._schedule_vacuum()

    def _checkpoint(self) -> None:
        """Copy the WAL into the database, as far as the open read transactions allow.

        SQLite reuses the WAL from its start only when all of it has been copied and no reader is
        using it. If readers have prevented that until the WAL has reached `WAL_BYTES_MAX`, this
        method waits for them and truncates the file. It does not wait while a long read, such as a
        snapshot, is running.
        """
        assert self._wal_index is not None
        self._wal_index.sync()  # so that `check_wal` notices the loss of any checkpointed frame
        connection = self._sqlite
        if self.long_read_running or self.wal_frames() * FRAME_BYTES < limits.storage.WAL_BYTES_MAX:
            connection.pragma("wal_checkpoint", "PASSIVE")
        else:
            connection.set_busy_timeout(limits.storage.WAL_RESTART_WAIT_MS)
            restart_wal(connection)
            connection.set_busy_timeout(limits.storage.BUSY_TIMEOUT_MS)
        self._frames_at_checkpoint = self.wal_frames()

    def wal_frames(self) -> int:
        """Return the number of pages in the WAL."""
        assert self._wal_index is not None
        return self._wal_index.frames()

    async def finish(self, *, checkpoint: bool) -> None:
        """Close the connection. Raises apsw.Error.

        With `checkpoint`, first mark the database as complete without a commit log and checkpoint
        it, unless a flush has failed.
        """
        self._closing = True
        if self._vacuum_timer is not None:
            self._vacuum_timer.cancel()
        try:
            if checkpoint and not self._flush_incomplete:
                await self.run(partial(node_metadata.set_log_in_use, in_use=False))
                await self.run(_checkpoint_for_close)
        finally:
            try:
                await self.close()
            finally:
                # This must come last, because closing any descriptor of a file releases SQLite's
                # POSIX locks on that file.
                if self._wal_index is not None:
                    self._wal_index.close()
                    self._wal_index = None

    def _is_checkpoint_due(self) -> bool:
        """Return True if the WAL has grown by `CHECKPOINT_BYTES` since the last checkpoint."""
        frames = self.wal_frames()
        if frames < self._frames_at_checkpoint:
            self._frames_at_checkpoint = 0  # SQLite has restarted the WAL
        growth_bytes = (frames - self._frames_at_checkpoint) * FRAME_BYTES
        return growth_bytes >= limits.storage.CHECKPOINT_BYTES

    def _on_flush_done(self, outcome: BaseException | None) -> None:
        if outcome is not None:
            self._on_failure(outcome)


def _connect_writer(database: Path, key: EncryptionKey) -> apsw.Connection:
    connection = pages.connect(database, "write", key)
    try:
        # After a failure, closing must leave the database and its WAL as they are.
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        connection.pragma("journal_mode", "WAL")
        connection.pragma("wal_autocheckpoint", 0)
    except BaseException:
        connection.close()
        raise
    return connection


def connect_reader(database: Path, key: EncryptionKey) -> apsw.Connection:
    """Open a read-only connection to the database. Raises apsw.Error."""
    return pages.connect(database, "read", key)


def _checkpoint_for_close(connection: apsw.Connection) -> None:
    """Checkpoint explicitly, which reports errors, and let SQLite delete the WAL when it closes."""
    connection.pragma("wal_checkpoint", "FULL")
    connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 0)
