"""The commit thread: it reads the current rows, applies a transaction and logs the result.

The committer writes only to the commit log, and its connection to the database is read-only.
Committed rows stay in the active memtable until the writer thread has flushed them into the
database. If the active memtable is full while the previous one is still being flushed, commits
wait. This bounds the memory use, the size of the commit log and the replay time at startup.

A transaction that does not have to be durable immediately (`can_defer_sync` in
`core/store/operations.py`) is not appended on its own, but together with the next batch. This saves
an fsync, and a row that is overwritten in the meantime is logged only once. Deferred rows are
visible in the memtable immediately, and are always logged before they are flushed.

A row that is replaced or deleted can be a thousand times larger than the write that replaces it.
Large rows are therefore not prefetched with the others. Each one is read when the storage operation
needs it, and the operation keeps only the parts that it uses.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import apsw

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.store import operations as store_operations
from dynakv.core.store.operations import PersistedState, WriteOperation, WriteOperationResult
from dynakv.errors import StorageError
from dynakv.security.encryption import EncryptionKey
from dynakv.storage.sqlite import rows
from dynakv.storage.sqlite.commit_log import Batch, CommitLog, LogIdentity
from dynakv.storage.sqlite.connection import Connection, connect_reader
from dynakv.storage.sqlite.memtable import Memtable, Memtables


class Committer(Connection):
    """A thread that makes transactions durable, one at a time."""

    def __init__(
        self,
        database: Path,
        key: EncryptionKey,
        memtables: Memtables,
        start_flush: Callable[[Memtable], None],
        log_bytes_max: int,
    ) -> None:
        """Create a committer; await it and call `begin` before the first transaction.

        Args:
            database: Path of the SQLite database. The commit log is in the same directory.
            key: The data key of the database and the commit log.
            memtables: The memtables that this committer shares with the writer and the readers.
            start_flush: Called on the commit thread with each frozen memtable that must be flushed.
            log_bytes_max: The logged size at which the active memtable is frozen.
        """
        super().__init__(partial(connect_reader, database, key))
        self._key = key
        self._directory = database.parent
        self._memtables = memtables
        self._start_flush = start_flush
        self._log_bytes_max = log_bytes_max
        self._failed = False  # set once a job has failed; nothing is written after that
        self._log: CommitLog | None = None
        self._commit_sequence = 0
        self._hlc_upper_bound_ms = 0
        self.rows_written = 0  # Since the directory was created. Other threads may read it.
        # Rows that are visible in the memtable, but not logged yet.
        self._deferred: dict[RowKey, Record | None] = {}
        self._deferred_bytes = 0  # total size of the deferred values

    def begin(self, persisted: PersistedState, rows_written: int) -> None:
        """Create a new commit log, and continue from the state that was loaded at startup.

        Runs on the commit thread. Raises StorageError or OSError.
        """
        self._commit_sequence = persisted.commit_sequence
        self._hlc_upper_bound_ms = persisted.hlc_upper_bound_ms
        self.rows_written = rows_written
        self._log = CommitLog(
            self._directory,
            LogIdentity(
                persisted.node_id, persisted.incarnation, persisted.starts, persisted.layout
            ),
            Batch(self._commit_sequence, self._hlc_upper_bound_ms, rows_written, {}, {}),
            self._log_bytes_max // limits.storage.COMMIT_LOG_TRIM_STEPS,
            self._key,
        )

    async def finish(self, *, clean: bool) -> None:
        """Finish the submitted jobs, and close the connection and the log. Raises StorageError.

        `clean` means that the database contains every commit. Without it, nothing is written.
        """
        log = self._log
        try:
            if log is not None:
                await self.run(lambda _: log.close(clean=clean))
        finally:
            await self.close()

    def transact(
        self, operations: Sequence[WriteOperation]
    ) -> tuple[list[WriteOperationResult], int]:
        """Apply the operations in one transaction. Runs on the commit thread.

        The transaction is durable on return and has a new commit sequence number, unless all of its
        operations can be deferred to the next batch. After any exception every later call fails,
        because the kernel reports a failed fsync only once and then behaves as if the data had been
        written.

        Returns:
            One result per operation, and the current commit sequence number.
        """
        if self._failed:
            raise StorageError(
                "the storage engine has stopped because an earlier transaction failed"
            )
        self._failed = True  # stays set if anything below raises
        memtables = self._memtables
        if memtables.is_full(self._log_bytes_max):
            self._freeze()
        writes, results = store_operations.apply(
            operations, self._read_rows(store_operations.read_set(operations))
        )
        for result in results:
            if isinstance(result, store_operations.RaiseClockBoundResult):
                self._hlc_upper_bound_ms = max(self._hlc_upper_bound_ms, result.upper_bound_ms)
        if not (store_operations.can_defer_sync(operations) and self._defer(writes)):
            combined = self._deferred | writes if self._deferred else writes
            self._append(combined, store_operations.metadata_changes(operations))
        self._failed = False
        return results, self._commit_sequence

    def _defer(self, writes: dict[RowKey, Record | None]) -> bool:
        """Make rows readable now, but write them to the commit log only with the next transaction.

        This saves an fsync. Returns False, without deferring anything, if too many rows or bytes
        would be waiting.
        """
        combined = self._deferred | writes
        size = self._deferred_bytes + sum([len(row.value or b"") for row in writes.values() if row])
        if len(combined) > limits.storage.DEFERRED_ROWS_MAX or size > self._log_bytes_max:
            return False
        self._deferred, self._deferred_bytes = combined, size
        self._memtables.active.add_rows(writes)
        return True

    def _read_rows(self, row_keys: Iterable[RowKey]) -> Mapping[RowKey, Row]:
        """Return the current version of these rows, from the memtables or the database."""
        prefetched, missing = self._memtables.lookup(row_keys)
        if not missing:
            return prefetched
        large: set[RowKey] = set()
        prefetched.update(zip(missing, rows.fetch_small(self._sqlite, missing, large), strict=True))
        return _LazyRows(self._sqlite, prefetched, large) if large else prefetched

    def _append(
        self, writes: dict[RowKey, Record | None], metadata: dict[str, bytes | None]
    ) -> None:
        """Append a transaction to the commit log, fsync it, and add it to the active memtable."""
        self._deferred, self._deferred_bytes = {}, 0
        self._commit_sequence += 1
        self.rows_written += len(writes)
        sequence, hlc_upper_bound_ms = self._commit_sequence, self._hlc_upper_bound_ms
        batch = Batch(sequence, hlc_upper_bound_ms, self.rows_written, writes, metadata)
        assert self._log is not None
        self._memtables.add_batch(batch, self._log.append(batch, self._memtables.flushed_sequence))

    def freeze(self) -> None:
        """Start flushing everything that has been committed so far. Runs on the commit thread."""
        if self._failed:
            raise StorageError(
                "the storage engine has stopped because an earlier transaction failed"
            )
        if self._deferred or self._memtables.active.last_batch is not None:
            self._failed = True
            self._freeze()
            self._failed = False

    def _freeze(self) -> None:
        if self._deferred:
            self._append(self._deferred, {})
        self._memtables.wait_for_flush()
        self._start_flush(self._memtables.freeze())


class _LazyRows(Mapping[RowKey, Row]):
    """A mapping of rows that reads each large row from the database whenever it is accessed."""

    def __init__(
        self, connection: apsw.Connection, prefetched: dict[RowKey, Row], large: set[RowKey]
    ) -> None:
        self._connection = connection
        self._prefetched = prefetched
        self._large = large

    def __getitem__(self, row_key: RowKey) -> Row:
        if row_key in self._large:
            return rows.fetch_one(self._connection, row_key)
        return self._prefetched[row_key]

    def __iter__(self) -> Iterator[RowKey]:
        return iter(self._prefetched)

    def __len__(self) -> int:
        return len(self._prefetched)
