"""The queue of writes to the local disk, which groups them into transactions.

The server and the simulator both use it. One transaction runs at a time, and the writes that arrive
in the meantime form the next one, up to its size limits. Writes and their results keep their order,
which `node/state/pending_writes.py` relies on. There are two exceptions:

* A new upper bound for the hybrid logical clock goes first. It depends on no row, and all new
  timestamps wait for it. On a slow disk, it must not wait behind the writes of peers, which other
  replicas can acknowledge in the meantime.
* A write that would finish after its deadline is skipped. Otherwise writes whose senders have given
  up would delay the writes behind them until those were late too. For the sender, this is the same
  as if the request had been lost.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from dynakv import limits
from dynakv.core.store.operations import (
    RaiseClockBound,
    WriteOperation,
    WriteOperationResult,
    operation_bytes,
    operation_rows,
)
from dynakv.node.messages.peer import FailureReason, PeerFailure

_ROW_BYTES: Final = 500  # The memory that a record takes in addition to its key and value.
# The result of a write that was skipped because of its deadline. The write had no effect.
DEADLINE_MISSED: Final = PeerFailure(FailureReason.OVERLOADED)


class WriteQueue:
    """The disk writes of one node. `bytes` is the memory that they occupy until they complete."""

    __slots__ = ("_last_duration_ms", "_taken", "_waiting", "bytes", "taken_bytes")

    def __init__(self) -> None:
        """Start with an empty queue."""
        self.bytes = 0
        self.taken_bytes = 0  # The part of `bytes` that belongs to the running transaction.
        # The duration of the last transaction. It is 0 after an empty transaction, because
        # otherwise one slow transaction could cause all later writes to be skipped.
        self._last_duration_ms = 0
        # The call ID, the operation, its size in bytes, and its deadline (0 for none).
        self._waiting: deque[tuple[int, WriteOperation, int, int]] = deque()
        # The call IDs of the running transaction, each with True if its write was skipped.
        self._taken: list[tuple[int, bool]] = []

    def __len__(self) -> int:
        """Return the number of operations that are waiting for a transaction."""
        return len(self._waiting)

    def append(self, call_id: int, operation: WriteOperation, deadline_ms: int) -> None:
        """Queue an operation. `deadline_ms` is a monotonic time, or 0 for no deadline."""
        size = operation_bytes(operation)
        self.bytes += size + _ROW_BYTES * operation_rows(operation)
        first = isinstance(operation, RaiseClockBound)
        append = self._waiting.appendleft if first else self._waiting.append
        append((call_id, operation, size, deadline_ms))

    def take(self, now_ms: int) -> list[WriteOperation]:
        """Remove and return the operations of the next transaction.

        The list is empty if all waiting operations have missed their deadlines. The caller must
        call `complete` before it takes the next transaction.
        """
        waiting, taken = self._waiting, self._taken
        operations: list[WriteOperation] = []
        rows = size = 0
        while waiting:
            call_id, operation, write_bytes, deadline_ms = waiting[0]
            write_rows = operation_rows(operation)
            late = 0 < deadline_ms < now_ms + self._last_duration_ms
            if late:
                self.bytes -= write_bytes + _ROW_BYTES * write_rows
            else:
                full = (
                    rows + write_rows > limits.storage.TRANSACTION_ROWS_MAX
                    or size + write_bytes > limits.storage.TRANSACTION_BYTES_MAX
                )
                if full and operations:
                    break
                rows += write_rows
                size += write_bytes
                operations.append(operation)
            waiting.popleft()
            taken.append((call_id, late))
        self.taken_bytes = size + _ROW_BYTES * rows
        return operations

    def complete(
        self, results: Iterable[WriteOperationResult], duration_ms: int
    ) -> list[tuple[int, WriteOperationResult | PeerFailure]]:
        """Finish the running transaction, and return the call ID and result of each of its writes.

        A write that `take` skipped because of its deadline gets the result `DEADLINE_MISSED`.

        Args:
            results: The disk's results for the operations that `take` returned.
            duration_ms: The duration of the transaction. The next `take` skips writes that have
                less time left than this. The value is capped, so that one stall does not cause all
                writes to be skipped.
        """
        self._last_duration_ms = min(duration_ms, limits.server.ADMISSION_WAIT_MS_MAX)
        self.bytes -= self.taken_bytes
        taken, self._taken = self._taken, []
        remaining_results = iter(results)
        return [
            (call_id, DEADLINE_MISSED if late else next(remaining_results))
            for call_id, late in taken
        ]
