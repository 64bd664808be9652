"""Store."""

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
    """Takes what a node asks of STORE; `stored(calls, replies, commit sequence or None)`."""

    def __init__(
        self,
        events: EventQueue,
        random: Random,
        params: SimParams,
        disk: Disk,
        on_results: ResultCallback,
        on_failure: Callable[[str], None],
    ) -> None:
        """Begin idle; `failed(what)` is called at an error that ends the process."""
        self.disk = disk
        self.write_slowdown = 1  # of commits, a factor
        self.read_slowdown = 1
        self.disk_usage = DiskUsage.NORMAL
        self.writes_to_fail = 0
        self.syncs_to_fail = 0
        self.on_commit: Callable[[list[RowKey]], None] | None = None  # gets what was written
        self._events = events
        self._random = random
        self._params = params
        self._on_results = on_results
        self._on_failure = on_failure
        self._run_id = 0
        self.begin_run()

    def begin_run(self) -> None:
        """Forget whoever asked: a new process begins on this disk."""
        self._run_id += 1
        self._writes = WriteQueue()
        self._committing = False

    def fill_up(self) -> None:
        """Let a full disk become brimful, unless it has room again."""
        if self.disk_usage:
            self.disk_usage = DiskUsage.FULL

    def free_space(self) -> None:
        """Let the disk take everything."""
        self.disk_usage = DiskUsage.NORMAL

    def submit(self, call: int, message: Any, deadline_ms: int = 0) -> None:
        """Take one operation, which waits for `commit`, or one read, which begins now."""
        if isinstance(message, ReadOperation):
            self._read(call, message)
        else:
            self._writes.append(call, message, deadline_ms)

    def commit(self, mono_ms: int = 0) -> None:
        """Begin the next transaction; `mono_ms` is the clock of the deadlines."""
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
        self.disk.begin(operations)
        delay_us = self._latency_us(self._params.commit_ms) * self.write_slowdown
        self._events.after(delay_us, self._on_synced, self._run_id, delay_us // MS)

    def finish_commit(self) -> None:
        """Let the next transaction begin: the process took the replies of the last one."""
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
        """Answer what was too late, where nothing else waited."""
        if run_id == self._run_id:
            self._committing = False
            self._respond([], 0, None)

    def _fail(self, run_id: int, operation: str) -> None:
        """Fail-stop: a disk that reported an error is not asked again in this life."""
        if run_id == self._run_id:
            self._on_failure(f"disk {operation} error")

    def _read(self, call: int, message: ReadOperation) -> None:
        """Read now or at the end of the wait: writes may overtake a read either way."""
        delay_us = self._latency_us(self._params.read_ms) * self.read_slowdown
        rows = self.disk.read(message) if self._random.random() < 0.5 else None
        self._events.after(delay_us, self._finish_read, self._run_id, call, message, rows)

    def _finish_read(
        self, run_id: int, call: int, message: ReadOperation, rows: ReadOperationResult | None
    ) -> None:
        if run_id == self._run_id:
            self._on_results([call], [self.disk.read(message) if rows is None else rows], None)

    def _latency_us(self, mean_ms: int) -> int:
        drawn_us = int(self._random.expovariate(1 / (mean_ms * MS)))
        return min(100 + drawn_us, COMMIT_MS_MAX * MS)
