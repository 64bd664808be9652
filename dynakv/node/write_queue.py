"""What waits to be written, and which of it forms the next transaction; the same in every shell.

One transaction is under way; what comes meanwhile is the next one, up to its bounds. Writes keep
their order, on which `node/state/pending_writes.py` counts, and so do the replies, with two
exceptions:

* The ceiling of the node's clock goes first. It depends on no row, and all stamps wait for it: on a
  slow disk not behind what peers have sent, which others may acknowledge meanwhile.
* What would end past its deadline is left out: else what nobody waits for any more would delay all
  behind it until that is late as well. To who sent it this is as if it had been lost on its way.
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

_ROW_BYTES: Final = 500  # of a record in memory, beside its key and value
# of what was not begun in time: nothing was done
DEADLINE_MISSED: Final = PeerFailure(FailureReason.OVERLOADED)


class WriteQueue:
    """The writes of one node; `bytes` is what they take in memory until they are answered."""

    __slots__ = ("_taken", "_took_ms", "_waiting", "bytes", "taken_bytes")

    def __init__(self) -> None:
        """Begin without any."""
        self.bytes = 0
        self.taken_bytes = 0  # of the transaction under way
        self._took_ms = 0  # the last transaction; 0 after an empty one, else nothing might leave
        # Call, operation, its bytes, and its deadline, 0: none.
        self._waiting: deque[tuple[int, WriteOperation, int, int]] = deque()
        self._taken: list[tuple[int, bool]] = []  # calls, with whether it was too late for them

    def __len__(self) -> int:
        """Return how many wait."""
        return len(self._waiting)

    def append(self, call: int, operation: WriteOperation, deadline_ms: int) -> None:
        """Let an operation wait."""
        size = operation_bytes(operation)
        self.bytes += size + _ROW_BYTES * operation_rows(operation)
        first = isinstance(operation, RaiseClockBound)
        append = self._waiting.appendleft if first else self._waiting.append
        append((call, operation, size, deadline_ms))

    def take(self, now_ms: int) -> list[WriteOperation]:
        """Return the next transaction, which is empty where all that waited is too late.

        `complete` must follow before the next one is taken.
        """
        waiting, taken = self._waiting, self._taken
        operations: list[WriteOperation] = []
        rows = size = 0
        while waiting:
            call, operation, more, deadline_ms = waiting[0]
            more_rows = operation_rows(operation)
            late = 0 < deadline_ms < now_ms + self._took_ms
            if late:
                self.bytes -= more + _ROW_BYTES * more_rows
            else:
                full = (
                    rows + more_rows > limits.storage.TRANSACTION_ROWS_MAX
                    or size + more > limits.storage.TRANSACTION_BYTES_MAX
                )
                if full and operations:
                    break
                rows += more_rows
                size += more
                operations.append(operation)
            waiting.popleft()
            taken.append((call, late))
        self.taken_bytes = size + _ROW_BYTES * rows
        return operations

    def complete(
        self, replies: Iterable[WriteOperationResult], took_ms: int
    ) -> list[tuple[int, WriteOperationResult | PeerFailure]]:
        """Return every call that was taken with its reply; `replies` are those of the disk.

        What has less time left than these took will be left out; after one hang not everything.
        """
        self._took_ms = min(took_ms, limits.server.ADMISSION_WAIT_MS_MAX)
        self.bytes -= self.taken_bytes
        taken, self._taken = self._taken, []
        each = iter(replies)
        return [(call, DEADLINE_MISSED if late else next(each)) for call, late in taken]
