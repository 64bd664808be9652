"""Who asked for which entries of an operation that serves many callers at once."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator

from msgspec import Struct

from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.runtime import Runtime


class ResponseRouter:
    """Maps entries of one operation back to (call, entry of that call's own message)."""

    __slots__ = ("_calls", "_firsts", "_metrics", "_runtime", "count")

    def __init__(self, runtime: Runtime, metrics: Metrics) -> None:
        """Begin with no caller."""
        self._runtime = runtime
        self._metrics = metrics
        self._calls: list[int] = []
        self._firsts: list[int] = []  # the operation's entry at which each call's entries begin
        self.count = 0

    def add(self, call: int, count: int) -> None:
        """Append the `count` entries of one call."""
        self._calls.append(call)
        self._firsts.append(self.count)
        self.count += count

    def call_index(self, entry: int) -> int:
        """Return which of the calls an entry is of, counted from 0."""
        return bisect_right(self._firsts, entry) - 1

    def respond(self, entries: list[int], reply: Callable[[list[int], list[int]], Struct]) -> None:
        """Answer ascending `entries`: `reply(own, mine)` makes the part of each call.

        `own` are indices into the call's message, `mine` the same entries of the operation.
        """
        send_response = self._runtime.send_response
        for call, first, mine in self._split(entries):
            own = [entry - first for entry in mine] if first else mine
            send_response(call, reply(own, mine))

    def fail(self, entries: list[int], failure: Failure, leader: str = "") -> None:
        """Answer that these entries failed."""
        self._metrics.failed_entries += len(entries)
        self.respond(entries, lambda own, _: ErrorResponse(own, failure, leader))

    def fail_all(self, kind: ErrorKind, reason: str) -> None:
        """Answer that every entry failed."""
        self.fail(list(range(self.count)), Failure(kind, reason))

    def _split(self, entries: list[int]) -> Iterator[tuple[int, int, list[int]]]:
        firsts = self._firsts
        if len(firsts) == 1:
            yield self._calls[0], 0, entries
            return
        start = 0
        while start < len(entries):
            index = self.call_index(entries[start])
            last = firsts[index + 1] if index + 1 < len(firsts) else self.count
            end = bisect_left(entries, last, start + 1)
            yield self._calls[index], firsts[index], entries[start:end]
            start = end


def expect_no_entries(entries: list[int], _: object) -> None:
    """Stand for the callers of an operation that is over: there is nothing left to tell them."""
    assert not entries
