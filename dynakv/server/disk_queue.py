"""The queue that groups the node's storage operations into transactions and read tasks.

Only one write transaction is in flight. Writes that arrive in the meantime form the next
transaction (`node/write_queue.py`), which results in group commit. Reads that miss the cache are
passed to the reader threads in groups. A read whose deadline has passed is skipped. Otherwise a
backlog longer than the clients' timeouts would make every later read late too, indefinitely.
"""

import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from dynakv import clock, limits
from dynakv.core.store.disk_space import DiskSpace, DiskUsage, classify_disk_usage
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    FindOrphanedRows,
    ReadOperation,
    ReadOperationResult,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    WriteOperationResult,
)
from dynakv.errors import StorageError
from dynakv.node.state.problems import Problem, ProblemKind
from dynakv.node.write_queue import DEADLINE_MISSED, WriteQueue
from dynakv.observability.histogram import Histogram
from dynakv.storage.engine import StorageEngine


class DiskQueue:
    """Passes the node's storage operations to the store and reports their results."""

    def __init__(
        self,
        disk: StorageEngine,
        on_results: Callable[[Sequence[tuple[int, object]]], None],
        on_commit: Callable[[int], None],
        on_failure: Callable[[str], None],
        mono_ms: Callable[[], int] = clock.mono_ms,
    ) -> None:
        """Create an empty queue.

        Args:
            disk: The storage engine.
            on_results: Receives (call ID, result) pairs.
            on_commit: Receives the commit sequence number, before the results of that transaction.
            on_failure: Receives the message of a storage error, which must halt the node.
            mono_ms: The monotonic clock to which deadlines refer.
        """
        self._disk = disk
        self._on_results = on_results
        self._on_commit = on_commit
        self._on_failure = on_failure
        self._mono_ms = mono_ms
        self._writes = WriteQueue()
        self._usage = DiskUsage.NORMAL
        self.space = DiskSpace()  # The last measurement of the disk. Reading `usage` updates it.
        self._bytes_since_measurement = 0  # Bytes committed since that measurement.
        # Call ID, operation and deadline (0 for none) of each queued read.
        self._reads: deque[tuple[int, ReadOperation, int]] = deque()
        self._writing = False
        self._write_started_ms = 0  # Start time of the transaction in flight.
        self._write_started_ns = 0  # The same on the real clock, which has a finer resolution.
        self.commit_latency = Histogram()
        self._reads_started_ms: list[int] = []  # Start times of the read tasks in flight.

    def append(self, call_id: int, message: object, deadline_ms: int = 0) -> None:
        """Queue a storage operation. The next call of `pump` passes it to the storage engine.

        If `deadline_ms` is not 0 and passes before the operation starts, the operation is skipped.
        A `ReadRecords` then gets a result without rows, as if its size limit had been reached, and
        any other operation gets a failure. A caller that sets a deadline must handle these results.
        """
        if isinstance(message, ReadOperation):
            self._reads.append((call_id, message, deadline_ms))
        else:
            self._writes.append(call_id, message, deadline_ms)  # type: ignore[arg-type]

    @property
    def backlogged(self) -> bool:
        """True if the writes waiting for the disk exceed their memory limit."""
        return self._writes.bytes > limits.server.DISK_WAITING_BYTES_MAX

    @property
    def usage(self) -> DiskUsage:
        """The disk usage level: normal, almost full or full.

        Queued writes, and commits since the free space was last measured, count as used space.
        """
        space = self._disk.disk_space()
        if space is not self.space:
            self.space, self._bytes_since_measurement = space, 0
        free = space.free_bytes - self._writes.bytes - self._bytes_since_measurement
        self._usage = classify_disk_usage(free, space.total_bytes, self._usage)
        return self._usage

    def find_problems(self) -> Iterator[Problem]:
        """Yield a problem if a commit or a read has been running for `DISK_STALL_MS` or longer."""
        running = [(started_ms, "read") for started_ms in self._reads_started_ms]
        if self._writing:
            running.append((self._write_started_ms, "commit"))
        if running:
            started_ms, operation = min(running)
            running_ms = self._mono_ms() - started_ms
            if running_ms >= limits.server.DISK_STALL_MS:
                yield Problem(
                    ProblemKind.DISK_STALLED,
                    f"has a stalled disk: a {operation} has been running for"
                    f" {running_ms // 1000:,} s",
                )

    def pump(self) -> None:
        """Start the next transaction if none is in flight, and give reads to idle readers."""
        if self._writes and not self._writing:
            self._write()
        if self._reads:
            now_ms = self._mono_ms()
            while (
                self._skip_expired_reads(now_ms)
                and len(self._reads_started_ms) < limits.storage.READERS
            ):
                self._read(now_ms)

    def _skip_expired_reads(self, now_ms: int) -> bool:
        """Answer expired reads at the head of the queue. Return True if any read remains."""
        expired: list[tuple[int, object]] = []
        while self._reads and 0 < self._reads[0][2] < now_ms:
            call_id, request, _ = self._reads.popleft()
            expired.append(
                (
                    call_id,
                    ReadRecordsResult([]) if isinstance(request, ReadRecords) else DEADLINE_MISSED,
                )
            )
        if expired:
            self._on_results(expired)
        return bool(self._reads)

    def _write(self) -> None:
        self._write_started_ms = self._mono_ms()
        operations = self._writes.take(self._write_started_ms)
        if operations:
            self._writing = True
            self._write_started_ns = time.monotonic_ns()
            self._disk.commit_soon(operations, self._on_written)
        else:
            self._on_results(self._writes.complete([], 0))

    def _on_written(self, results: list[WriteOperationResult] | StorageError) -> None:
        self._writing = False
        if isinstance(results, StorageError):
            self._on_failure(str(results))
            return
        self.commit_latency.observe((time.monotonic_ns() - self._write_started_ns) // 1000)
        self._bytes_since_measurement += self._writes.taken_bytes
        self._on_commit(self._disk.commit_sequence)
        self._on_results(self._writes.complete(results, self._mono_ms() - self._write_started_ms))
        self.pump()

    def _read(self, now_ms: int) -> None:
        task: list[tuple[int, ReadOperation, int]] = []
        keys = 0
        while self._skip_expired_reads(now_ms) and (
            not task or keys < limits.storage.READ_KEYS_MAX
        ):
            if task and _read_cost(self._reads[0][1]) > limits.storage.READ_KEYS_MAX:
                break  # The other reads of this task should not wait for a long one.
            task.append(self._reads.popleft())
            keys += _read_cost(task[-1][1])
        self._reads_started_ms.append(now_ms)

        def done(results: list[ReadOperationResult] | StorageError) -> None:
            self._reads_started_ms.remove(now_ms)
            if isinstance(results, StorageError):
                self._on_failure(str(results))
                return
            # A task ends early if its values are large. The other reads keep their place.
            self._reads.extendleft(reversed(task[len(results) :]))
            self._on_results(
                [(read[0], result) for read, result in zip(task, results, strict=False)]
            )
            self.pump()

        self._disk.read_soon([request for _, request, _ in task], done)


def _read_cost(request: ReadOperation) -> int:
    """Estimate how many keys a read touches, to limit the work given to a reader thread at once."""
    match request:
        case ReadRecords():
            return len(request.keys)
        case ScanRecords():
            return request.rows_max
        case FindOrphanedRows():
            return request.rows_max
        case CountRecords() | CountLive():
            return limits.api.LIST_KEYS_MAX
