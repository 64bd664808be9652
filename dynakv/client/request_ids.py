"""Request IDs, which make retried writes in Raft keyspaces take effect exactly once.

A request ID is a client ID and a sequence number. Each shard group (a token range with its own Raft
group) stores the results of each client's recent requests, and answers a retry with the stored
result (Raft dissertation, section 6.3). It discards a result when the client reports that the
request is finished, or when the client has more than `limits.raft.SESSION_RESULTS_MAX` (256)
results. The client therefore never issues a sequence number that is 256 or more above its oldest
unfinished one, so that a result that it still needs is never discarded.

The client uses a separate client ID and sequence for each shard group, because a shared sequence
would let one slow group block all others. This module performs no I/O and reads no clock.
"""

from collections import deque
from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from dynakv import limits
from dynakv.errors import RefusedError

SEQUENCES_MAX: Final = limits.raft.SESSION_RESULTS_MAX


class SequenceWindow:
    """A sliding window of the sequence numbers in one client's request IDs for one Raft group.

    Invariants: every sequence number below `oldest_pending` is finished, and at most SEQUENCES_MAX
    numbers have been issued from `oldest_pending` on.
    """

    __slots__ = ("_is_waking", "_next", "_pending", "client", "oldest_pending", "waiting")

    def __init__(self, client: int) -> None:
        """Start at sequence number 1 for the non-zero client ID `client`."""
        self.client = client
        # The lowest unfinished sequence number, or the next one if all are finished.
        self.oldest_pending = 1
        self._next = 1
        self._pending: set[int] = set()
        # Callbacks that wait for a free sequence number, oldest first.
        self.waiting: deque[Callable[[], None]] = deque()
        self._is_waking = False

    @property
    def is_full(self) -> bool:
        """True if no sequence number can be issued until the oldest request finishes."""
        return self._next - self.oldest_pending >= SEQUENCES_MAX

    @property
    def can_issue(self) -> bool:
        """True if the caller may take a sequence number now, without overtaking a waiter."""
        return not self.is_full and (self._is_waking or not self.waiting)

    def issue(self) -> int:
        """Issue the next sequence number. The window must not be full."""
        assert not self.is_full
        sequence = self._next
        self._next += 1
        self._pending.add(sequence)
        return sequence

    def finish(self, sequence: int) -> None:
        """Record that the client no longer needs the result for a sequence number."""
        self._pending.discard(sequence)
        while self.oldest_pending < self._next and self.oldest_pending not in self._pending:
            self.oldest_pending += 1

    def wake_waiters(self) -> None:
        """Call the callbacks that wait for a sequence number, oldest first, until none is free.

        Each callback takes the numbers that it needs before it returns.
        """
        self._is_waking = True
        try:
            while self.waiting and not self.is_full:
                self.waiting.popleft()()
        finally:
            self._is_waking = False


class RequestIds:
    """The sources of one client's request IDs: a `SequenceWindow` for each Raft group.

    They are stored by keyspace name and group index. The index is -1 while the group of a key is
    unknown.
    """

    def __init__(self, random: Random) -> None:
        """Start empty. `random` generates a separate client ID for each Raft group."""
        self._random = random
        self._windows: dict[tuple[str, int], SequenceWindow] = {}

    def window(self, keyspace: str, group: int) -> SequenceWindow:
        """Return the source of request IDs for one Raft group, creating it on first use."""
        window = self._windows.get((keyspace, group))
        if window is None:
            client = self._random.randrange(1, 1 << 64)
            window = self._windows[keyspace, group] = SequenceWindow(client)
        return window

    def take_waiting(self) -> Iterable[Callable[[], None]]:
        """Remove and return all callbacks that are waiting for a request ID, for any Raft group."""
        waiters = [waiter for window in self._windows.values() for waiter in window.waiting]
        for window in self._windows.values():
            window.waiting.clear()
        return waiters


def window_full_error() -> RefusedError:
    """Return the error for an operation that did not get a request ID before its deadline."""
    return RefusedError(
        f"{SEQUENCES_MAX} requests of this client to one shard group are still unanswered, "
        "which is the limit; nothing was sent"
    )
