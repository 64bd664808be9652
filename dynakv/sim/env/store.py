"""The simulated storage worker of one machine: group commit, latency and I/O errors.

As in the real server, one write transaction is in flight at a time, the writes that arrive
meanwhile form the next one, and reads run concurrently. A `Store` outlives restarts of the process,
and discards the results of operations that began before the last restart. Any I/O error crashes the
process. Corruption is reported to `on_corruption`, which must stop the process too.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from dynakv.core.record import RowKey
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import (
    ReadOperation,
    ReadOperationResult,
    WriteOperationResult,
)
from dynakv.errors import CorruptionError
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.write_queue import WriteQueue
from dynakv.sim.env.disk import Disk
from dynakv.sim.env.params import COMMIT_MS_MAX, SimParams
from dynakv.sim.env.time import MS, EventQueue

ResultCallback = Callable[
    [list[int], Sequence[WriteOperationResult | ReadOperationResult | PeerFailure], int | None],
    None,
]


class Store:
    """Executes the storage operations of a node on a `Disk`, with random latency.

    Results go to `on_results(call_ids, responses, commit_sequence)`. The commit sequence number is
    None unless the results belong to a committed transaction.
    """

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        params: SimParams,
        disk: Disk,
        on_results: ResultCallback,
        on_failure: Callable[[str], None],
    ) -> None:
        """Create an idle store. It calls `on_failure(reason)` after an I/O error."""
        self.disk = disk
        self.write_slowdown = 1  # factor by which commits are slower than normal
        self.read_slowdown = 1
        self.disk_usage = DiskUsage.NORMAL
        self.writes_to_fail = 0
        self.syncs_to_fail = 0
        # Called with the keys of the rows that a transaction has written.
        self.on_commit: Callable[[list[RowKey]], None] | None = None
        self.on_corruption: Callable[[], None] = lambda: on_failure("corruption")
        self._events = events
        self._random = random
        self._params = params
        self._on_results = on_results
        self._on_failure = on_failure
        self._run_id = 0
        self.begin_run()

    def begin_run(self) -> None:
        """Discard all pending operations, because the process has crashed or is starting."""
        self._run_id += 1
        self._writes = WriteQueue()
        self._committing = False

    def fill_up(self) -> None:
        """Turn an almost full disk into a full one. Do nothing if space was freed meanwhile."""
        if self.disk_usage is not DiskUsage.NORMAL:
            self.disk_usage = DiskUsage.FULL

    def free_space(self) -> None:
        """Return the disk usage to normal."""
        self.disk_usage = DiskUsage.NORMAL

    def submit(self, call: int, message: Any, deadline_ms: int = 0) -> None:
        """Start a read now, or queue a write until the next call of `commit`."""
        if isinstance(message, ReadOperation):
            self._read(call, message)
        else:
            self._writes.append(call, message, deadline_ms)

    def commit(self, mono_ms: int = 0) -> None:
        """Start a transaction with the queued writes, unless one is already in flight.

        Writes whose deadline has passed at the monotonic time `mono_ms` are rejected.
        """
        if self._committing or not self._writes:
            return
        operations = self._writes.take(mono_ms)
        self._committing = True
        if not operations:
            self._events.after(0, self._reject_expired, self._run_id)
            return
        if self.writes_to_fail:
            self.writes_to_fail -= 1
            self._events.after(MS, self._fail, self._run_id, "write")
            return
        try:
            self.disk.begin(operations)
        except CorruptionError:
            self._events.after(MS, self._report_corruption, self._run_id)
            return
        delay_us = self._latency_us(self._params.commit_ms) * self.write_slowdown
        self._events.after(delay_us, self._on_synced, self._run_id, delay_us // MS)

    def finish_commit(self) -> None:
        """Allow the next transaction to start, now that the node has handled the last results."""
        self._committing = False

    def _on_synced(self, run_id: int, duration_ms: int) -> None:
        if run_id != self._run_id:
            return
        if self.syncs_to_fail:
            self.syncs_to_fail -= 1
            self._fail(run_id, "sync")
            return
        written = self.disk.open_rows()
        responses = self.disk.sync()
        if written and self.on_commit is not None:
            self.on_commit(written)
        self._respond(responses, duration_ms, self.disk.commit_sequence)

    def _respond(
        self, responses: Sequence[WriteOperationResult], duration_ms: int, sequence: int | None
    ) -> None:
        results = self._writes.complete(responses, duration_ms)
        self._on_results(
            [call for call, _ in results], [response for _, response in results], sequence
        )

    def _reject_expired(self, run_id: int) -> None:
        """Reject writes that had all passed their deadline, so that no transaction began."""
        if run_id == self._run_id:
            self._committing = False
            self._respond([], 0, None)

    def _fail(self, run_id: int, operation: str) -> None:
        """Crash the process, because a node never uses its disk again after an error."""
        if run_id == self._run_id:
            self._on_failure(f"disk {operation} error")

    def _report_corruption(self, run_id: int) -> None:
        if run_id == self._run_id:
            self.on_corruption()

    def _try_read(self, message: ReadOperation) -> ReadOperationResult | None:
        try:
            return self.disk.read(message)
        except CorruptionError:
            self._events.after(0, self._report_corruption, self._run_id)
            return None

    def _read(self, call: int, message: ReadOperation) -> None:
        """Read the rows before or after the delay, so that writes can overtake a read."""
        delay_us = self._latency_us(self._params.read_ms) * self.read_slowdown
        rows = self._try_read(message) if self._random.random() < 0.5 else None
        self._events.after(delay_us, self._finish_read, self._run_id, call, message, rows)

    def _finish_read(
        self, run_id: int, call: int, message: ReadOperation, rows: ReadOperationResult | None
    ) -> None:
        if run_id == self._run_id and (rows := rows or self._try_read(message)) is not None:
            self._on_results([call], [rows], None)

    def _latency_us(self, mean_ms: int) -> int:
        drawn_us = int(self._random.expovariate(1 / (mean_ms * MS)))
        return min(100 + drawn_us, COMMIT_MS_MAX * MS)
