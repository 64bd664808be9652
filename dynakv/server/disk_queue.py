"""What the node asks of its disk, gathered into transactions and reads.

One write transaction is in flight; what arrives meanwhile is the next one
(`node/write_queue.py`): group commit is the loop itself. Reads of what no cache holds go to
the reader threads, grouped. One past its deadline is not done: else a backlog that takes longer
than callers wait would make every read behind it late, too, for good.
"""

import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Protocol

from dynakv import limits
from dynakv.core.store.disk_space import DiskUsage, classify_disk_usage
from dynakv.core.store.operations import (
    CountLive,
    CountRecords,
    FindOrphanedRows,
    ReadOperation,
    ReadOperationResult,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    WriteOperation,
    WriteOperationResult,
)
from dynakv.errors import StorageError
from dynakv.node.status import StoreStats
from dynakv.node.write_queue import DEADLINE_MISSED, WriteQueue


class Disk(Protocol):
    """What the driver needs of the store (`storage/store.py`); callbacks come in the loop."""

    def commit_soon(
        self,
        operations: list[WriteOperation],
        done: Callable[[list[WriteOperationResult] | StorageError], None],
    ) -> None:
        """Apply and make durable in one transaction."""

    def read_soon(
        self,
        requests: list[ReadOperation],
        done: Callable[[list[ReadOperationResult] | StorageError], None],
    ) -> None:
        """Read committed rows; one reply per request."""

    @property
    def commit_sequence(self) -> int:
        """Transactions committed so far."""

    def free_bytes(self) -> tuple[int, int]:
        """Return how much of the disk is free, and all of it: the same object until a new look."""

    async def stats(self) -> StoreStats:
        """Return how much lies on disk. Raises StorageError."""


class DiskQueue:
    """Hands asks to the disk; `replied` gets (call, reply) pairs, `failed` what ends the node."""

    def __init__(
        self,
        disk: Disk,
        replied: Callable[[Sequence[tuple[int, object]]], None],
        committed: Callable[[int], None],
        failed: Callable[[str], None],
        mono_ms: Callable[[], int] = lambda: time.monotonic_ns() // 1_000_000,
    ) -> None:
        """`committed` gets the commit sequence before the replies of that transaction.

        `mono_ms` is the clock of the deadlines.
        """
        self._disk = disk
        self._replied = replied
        self._committed = committed
        self._failed = failed
        self._mono_ms = mono_ms
        self._writes = WriteQueue()
        self._fullness = DiskUsage.NORMAL
        self._room = (0, 0)  # of the disk, when it was last looked up ...
        self._bytes_since = 0  # ... and what it confirmed since then
        self._reads: deque[tuple[int, ReadOperation, int]] = deque()  # with its deadline, 0: none
        self._writing = False
        self._began_ms = 0  # the transaction under way
        self._reading = 0

    def append(self, call: int, message: object, deadline_ms: int = 0) -> None:
        """Queue an ask of the node; it leaves with the next `pump`.

        Past its deadline, if it has one, a ReadRecords gets a reply without rows, as if it were
        full, and everything else fails: who gives a deadline expects that.
        """
        if isinstance(message, ReadOperation):
            self._reads.append((call, message, deadline_ms))
        else:
            self._writes.append(call, message, deadline_ms)  # type: ignore[arg-type]

    @property
    def behind(self) -> bool:
        """Whether more waits for the disk than memory should hold."""
        return self._writes.bytes > limits.server.DISK_WAITING_BYTES_MAX

    @property
    def fullness(self) -> DiskUsage:
        """How full the disk is, with what waits for it and what came since it was looked up."""
        room = self._disk.free_bytes()
        if room is not self._room:
            self._room, self._bytes_since = room, 0
        free, whole = room
        free -= self._writes.bytes + self._bytes_since
        self._fullness = classify_disk_usage(free, whole, self._fullness)
        return self._fullness

    def pump(self) -> None:
        """Hand over what may leave now."""
        if self._writes and not self._writing:
            self._write()
        if self._reads:
            now_ms = self._mono_ms()
            while self._awaited(now_ms) and self._reading < limits.storage.READERS:
                self._read(now_ms)

    def _awaited(self, now_ms: int) -> bool:
        """Answer the oldest reads if they are too late; say whether one is left to do."""
        late: list[tuple[int, object]] = []
        while self._reads and 0 < self._reads[0][2] < now_ms:
            call, request, _ = self._reads.popleft()
            late.append(
                (
                    call,
                    ReadRecordsResult([]) if isinstance(request, ReadRecords) else DEADLINE_MISSED,
                )
            )
        if late:
            self._replied(late)
        return bool(self._reads)

    def _write(self) -> None:
        self._began_ms = self._mono_ms()
        operations = self._writes.take(self._began_ms)
        if operations:
            self._writing = True
            self._disk.commit_soon(operations, self._written)
        else:
            self._replied(self._writes.complete([], 0))

    def _written(self, replies: list[WriteOperationResult] | StorageError) -> None:
        self._writing = False
        if isinstance(replies, StorageError):
            self._failed(str(replies))
            return
        self._bytes_since += self._writes.taken_bytes
        self._committed(self._disk.commit_sequence)
        self._replied(self._writes.complete(replies, self._mono_ms() - self._began_ms))
        self.pump()

    def _read(self, now_ms: int) -> None:
        calls: list[int] = []
        requests: list[ReadOperation] = []
        keys = 0
        while self._awaited(now_ms) and (not calls or keys < limits.storage.READ_KEYS_MAX):
            if calls and isinstance(self._reads[0][1], CountLive):
                break  # it takes long: nobody else should wait for its end
            call, request, _ = self._reads.popleft()
            keys += _keys_in(request)
            calls.append(call)
            requests.append(request)
        self._reading += 1

        def done(replies: list[ReadOperationResult] | StorageError) -> None:
            self._reading -= 1
            if isinstance(replies, StorageError):
                self._failed(str(replies))
                return
            self._replied(list(zip(calls, replies, strict=True)))
            self.pump()

        self._disk.read_soon(requests, done)


def _keys_in(request: ReadOperation) -> int:
    """Return how many keys a read weighs: what fills one task of a reader."""
    match request:
        case ReadRecords():
            return len(request.keys)
        case ScanRecords():
            return request.rows_max
        case FindOrphanedRows():
            return request.rows_max
        case CountRecords() | CountLive():
            return limits.storage.READ_KEYS_MAX
