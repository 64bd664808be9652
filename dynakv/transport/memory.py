"""The memory budget that bounds what all connections of a node hold together.

Each connection has an account. It charges the account for requests that it is receiving or that
are unanswered, and for responses that it has not sent yet. A node has one budget for the clients of
all listeners, and a separate one for its peers.

Two rules keep some connections from starving the others:

* The last part of the budget is reserved for connections that hold little, and every connection
  can always hold a few kilobytes. Small requests therefore work while large ones are rejected.
* A connection is *stalled* until it has released as many bytes as it held when the stall began, so
  sending or reading a few bytes at a time does not end a stall. Stalled connections are closed
  after a few seconds if the budget is short, the largest first, and after two minutes otherwise.
  A connection that holds only its guaranteed kilobytes is never closed.
"""

from collections.abc import Callable
from operator import attrgetter
from typing import Final

from dynakv import limits
from dynakv.errors import ErrorKind, Failure

_SMALL_ACCOUNT_BYTES_MAX: Final = limits.listeners.SMALL_ACCOUNT_BYTES_MAX
_GUARANTEED_BYTES: Final = limits.listeners.GUARANTEED_BYTES

NO_MEMORY: Final = Failure(
    ErrorKind.EXHAUSTED,
    "nothing was done: the node's memory budget for requests and responses is used up. Retry later,"
    " with fewer large values at a time.",
)
RESPONSE_DISCARDED: Final = Failure(
    ErrorKind.UNKNOWN,
    "the request was executed, but its response was discarded, because the node's memory budget for"
    " requests and responses is used up. Retry later, with fewer large values at a time.",
)


class MemoryBudget:
    """A number of bytes that connections share. `used_bytes` is the sum of all open accounts."""

    def __init__(self, bytes_max: int = limits.defaults.MEMORY_BYTES_MAX) -> None:
        """Create an unused budget. Its owner must call `abort_stalled` periodically."""
        self.bytes_max = bytes_max
        # The part of the budget that is open to connections of any size.
        self.shared_bytes_max = bytes_max - bytes_max // limits.listeners.SMALL_RESERVE_DIVISOR
        self.used_bytes = 0
        self.rejections = 0  # calls of `try_charge` that returned False
        self.aborted_connections = 0
        self.accounts: dict[MemoryAccount, None] = {}
        self._rejections_checked = 0
        self._short_ms = 0  # how much longer the budget counts as short

    def open_account(self, abort: Callable[[], None]) -> "MemoryAccount":
        """Open the account of one connection. `abort` closes the connection if it stalls."""
        account = MemoryAccount(self, abort)
        self.accounts[account] = None
        return account

    def abort_stalled(self, elapsed_ms: int) -> None:
        """Close the connections that have been stalled for too long.

        Args:
            elapsed_ms: The interval at which this method is called. Using the nominal interval
                means that a pause of the process does not count against the connections.
        """
        self._short_ms = max(0, self._short_ms - elapsed_ms)
        if self.rejections != self._rejections_checked or self.used_bytes > self.shared_bytes_max:
            self._rejections_checked = self.rejections
            self._short_ms = limits.listeners.STALL_MS_WHEN_SHORT
        stalled = [
            account
            for account in self.accounts
            if account.measure_stall(elapsed_ms) >= limits.listeners.STALL_MS_WHEN_SHORT
            and account.held_bytes > _GUARANTEED_BYTES
        ]
        # A shortage is over when the largest message fits again.
        target_bytes = self.shared_bytes_max - limits.transport.MESSAGE_BYTES_MAX
        for account in sorted(stalled, key=attrgetter("held_bytes"), reverse=True):
            is_needed = self._short_ms > 0 and self.used_bytes > target_bytes
            if is_needed or account.stalled_ms >= limits.listeners.STALL_MS_MAX:
                self.aborted_connections += 1
                account.close()
                account.abort()


class MemoryAccount:
    """The bytes that one connection holds of a `MemoryBudget`."""

    __slots__ = ("_budget", "_due_bytes", "abort", "held_bytes", "stalled_ms")

    def __init__(self, budget: MemoryBudget, abort: Callable[[], None]) -> None:
        """Create an empty account. Use `MemoryBudget.open_account` instead."""
        self._budget: MemoryBudget | None = budget  # None once the account is closed
        self.abort = abort
        self.held_bytes = 0
        self.stalled_ms = 0
        self._due_bytes = 0  # bytes that must still be released to end the current stall

    def try_charge(self, size: int) -> bool:
        """Charge `size` bytes if they fit.

        Returns:
            False if nothing was charged, because the budget is short or the account is closed. The
            caller then rejects the request with a retryable error, or waits.
        """
        budget = self._budget
        if budget is None:
            return False
        used, held = budget.used_bytes + size, self.held_bytes + size
        if (
            used > budget.shared_bytes_max
            and held > _GUARANTEED_BYTES
            and (held > _SMALL_ACCOUNT_BYTES_MAX or used > budget.bytes_max)
        ):
            budget.rejections += 1
            return False
        budget.used_bytes, self.held_bytes = used, held
        return True

    def has_room(self, size: int) -> bool:
        """Return what `try_charge` would return, and count a rejection, but charge nothing."""
        if fits := self.try_charge(size):
            self.charge(-size)
        return fits

    def charge(self, size: int) -> None:
        """Charge `size` bytes that cannot be rejected, even if they exceed the budget."""
        if self._budget is not None:
            self._budget.used_bytes += size
            self.held_bytes += size

    def release(self, size: int) -> None:
        """Return `size` charged bytes to the budget. This counts as progress."""
        if self._budget is not None:
            self._budget.used_bytes -= size
            self.held_bytes -= size
            self._due_bytes -= size

    def close(self) -> None:
        """Release everything. Later calls of any method have no effect."""
        if self._budget is not None:
            self.release(self.held_bytes)
            del self._budget.accounts[self]
            self._budget = None

    def measure_stall(self, elapsed_ms: int) -> int:
        """Add `elapsed_ms` to the current stall or start a new one, and return its length in ms."""
        if self._due_bytes > 0:
            self.stalled_ms += elapsed_ms
        else:
            self._due_bytes, self.stalled_ms = self.held_bytes, 0
        return self.stalled_ms
