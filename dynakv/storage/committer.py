"""The thread that commits: reads what rows are, applies the storage rule, appends to the log.

Its connection to the database only reads. What it committed lies in the overlay until the writer
has moved it into the database. When the overlay is full and the writer has not finished with the
generation before, commits wait for it: that bounds memory, the log, and the duration of a start.

What may wait for its durability (`table.may_wait`) is not appended at all, but goes along with the
next batch: one fsync less, and a row that is written again meanwhile is logged once. It lies in the
overlay at once, and never settles before it was logged.

What is to be replaced or removed may weigh a thousand times what replaces it. So large rows are not
fetched with the others, but each when the storage rule asks for it, which keeps what it needs.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

from dynakv import limits
from dynakv.core.record import Record, Row, RowKey
from dynakv.core.store import operations as store_operations
from dynakv.core.store.operations import PersistedState, WriteOperation, WriteOperationResult
from dynakv.errors import StorageError
from dynakv.storage import rows
from dynakv.storage.commit_log import Batch, Segment
from dynakv.storage.connection import Connection, connect_reader
from dynakv.storage.memtable import Generation, Overlay


class Committer(Connection):
    """Makes transactions durable, one after the other."""

    def __init__(
        self,
        database: Path,
        overlay: Overlay,
        settle: Callable[[Generation], None],
        log_bytes_max: int,
    ) -> None:
        """`settle` is called on this thread with each generation that is to settle."""
        super().__init__(partial(connect_reader, database))
        self._directory = database.parent
        self._overlay = overlay
        self._settle = settle
        self._log_bytes_max = log_bytes_max
        self._broken = False  # a job failed: nothing may be written any more
        self._incarnation = 0
        self._commit_sequence = 0
        self._ceiling_ms = 0
        self._rows_written = 0
        self._deferred: dict[RowKey, Record | None] = {}  # in the overlay, and in no batch yet
        self._deferred_bytes = 0  # of values

    def begin(self, remembered: PersistedState, rows_written: int) -> None:
        """Take over what was read at the start, and begin a log. Raises StorageError."""
        self._incarnation = remembered.incarnation
        self._commit_sequence = remembered.commit_sequence
        self._ceiling_ms = remembered.hlc_upper_bound_ms
        self._rows_written = rows_written
        self._overlay.begin(self._segment())

    def transact(
        self, operations: Sequence[WriteOperation]
    ) -> tuple[list[WriteOperationResult], int]:
        """Apply the operations in one transaction; return one reply each, and the commit sequence.

        It is durable, and the sequence has risen, unless all of it may wait for what comes next.
        Runs on the thread. After any exception every later call fails: the kernel reports a failed
        fsync once and then carries on as if nothing had happened.
        """
        if self._broken:
            raise StorageError("an earlier transaction failed")
        self._broken = True
        overlay = self._overlay
        if overlay.full(self._log_bytes_max):
            self._freeze()
        writes, replies = store_operations.apply(
            operations, self._found(store_operations.read_set(operations))
        )
        for reply in replies:
            if isinstance(reply, store_operations.RaiseClockBoundResult):
                self._ceiling_ms = max(self._ceiling_ms, reply.upper_bound_ms)
        if not (store_operations.can_defer_sync(operations) and self._defer(writes)):
            together = self._deferred | writes if self._deferred else writes
            self._append(together, store_operations.metadata_changes(operations))
        self._broken = False
        return replies, self._commit_sequence

    def _defer(self, writes: dict[RowKey, Record | None]) -> bool:
        """Let these rows be seen, and wait for the next batch; False: there is no room for them."""
        together = self._deferred | writes
        size = self._deferred_bytes + sum([len(row.value or b"") for row in writes.values() if row])
        if len(together) > limits.storage.DEFERRED_ROWS_MAX or size > self._log_bytes_max:
            return False
        self._deferred, self._deferred_bytes = together, size
        self._overlay.growing.rows.update(writes)
        return True

    def _found(self, where: Iterable[RowKey]) -> Mapping[RowKey, Row]:
        """Return these rows as they are now."""
        found, wanted = self._overlay.split(where)
        if not wanted:
            return found
        large: set[RowKey] = set()
        found.update(zip(wanted, rows.gather(self._conn, wanted, large), strict=True))
        return _WithLarge(self._conn, found, large) if large else found

    def _append(self, writes: dict[RowKey, Record | None], facts: dict[str, bytes | None]) -> None:
        """Make a batch durable, and let it be seen."""
        self._deferred, self._deferred_bytes = {}, 0
        self._commit_sequence += 1
        self._rows_written += len(writes)
        sequence, ceiling_ms = self._commit_sequence, self._ceiling_ms
        batch = Batch(sequence, ceiling_ms, self._rows_written, writes, facts)
        self._overlay.growing.segment.append(batch)
        self._overlay.committed(batch)

    def freeze(self) -> None:
        """Let everything committed so far settle. Runs on the thread."""
        if self._broken:
            raise StorageError("an earlier transaction failed")
        if self._deferred or self._overlay.growing.last is not None:
            self._broken = True
            self._freeze()
            self._broken = False

    def _freeze(self) -> None:
        if self._deferred:
            self._append(self._deferred, {})
        self._overlay.wait()
        self._settle(self._overlay.freeze(self._segment()))

    def _segment(self) -> Segment:
        return Segment(self._directory, self._incarnation, self._commit_sequence)


class _WithLarge(Mapping[RowKey, Row]):
    """Rows, some of which are read anew each time that they are asked for."""

    def __init__(
        self, connection: sqlite3.Connection, found: dict[RowKey, Row], large: set[RowKey]
    ) -> None:
        self._connection = connection
        self._found = found
        self._large = large

    def __getitem__(self, where: RowKey) -> Row:
        if where in self._large:
            return rows.fetch_one(self._connection, where)
        return self._found[where]

    def __iter__(self) -> Iterator[RowKey]:
        return iter(self._found)

    def __len__(self) -> int:
        return len(self._found)
