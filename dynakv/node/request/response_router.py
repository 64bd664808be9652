"""Routes the results of a batched operation back to the client requests that it combines."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator

from msgspec import Struct

from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.runtime import Runtime


class ResponseRouter:
    """Sends the results of an operation that combines several client requests to each client.

    The operation's keys are the keys of its requests, concatenated. An *entry* is the index of one
    key (or of one atomic batch) in that list. This class maps each entry back to its request and to
    its index in that request.
    """

    __slots__ = ("_call_ids", "_first_entries", "_metrics", "_runtime", "count")

    def __init__(self, runtime: Runtime, metrics: Metrics) -> None:
        """Start without requests."""
        self._runtime = runtime
        self._metrics = metrics
        self._call_ids: list[int] = []
        # The index in the operation of each request's first entry.
        self._first_entries: list[int] = []
        self.count = 0

    def add(self, call_id: int, count: int) -> None:
        """Append a client request with `count` keys or atomic batches to the combined operation."""
        self._call_ids.append(call_id)
        self._first_entries.append(self.count)
        self.count += count

    def call_index(self, entry: int) -> int:
        """Return the index of the client request that contributed key number `entry`."""
        return bisect_right(self._first_entries, entry) - 1

    def respond(
        self, entries: list[int], make_response: Callable[[list[int], list[int]], Struct]
    ) -> None:
        """Send one response to each client request that contributed some of the given keys.

        Args:
            entries: The indices of the keys in the combined operation, in ascending order.
            make_response: Builds the response for one request. It receives the indices of the
                keys in that request, and the indices of the same keys in the combined operation.
        """
        send_response = self._runtime.send_response
        for call_id, first, operation_entries in self._split(entries):
            request_entries = (
                [entry - first for entry in operation_entries] if first else operation_entries
            )
            send_response(call_id, make_response(request_entries, operation_entries))

    def fail(self, entries: list[int], failure: Failure, leader: str = "") -> None:
        """Send an error to the clients whose keys have the indices `entries` in the operation.

        `leader` names the Raft leader, if it is known.
        """
        self._metrics.failed_entries += len(entries)
        self.respond(
            entries, lambda request_entries, _: ErrorResponse(request_entries, failure, leader)
        )

    def fail_all(self, kind: ErrorKind, reason: str) -> None:
        """Send the same error for all keys of all client requests in the combined operation."""
        self.fail(list(range(self.count)), Failure(kind, reason))

    def _split(self, entries: list[int]) -> Iterator[tuple[int, int, list[int]]]:
        """Divide key indices of the combined operation among the client requests they came from.

        For each affected request, this yields its call ID, the index of its first key, and its
        share of `entries`.
        """
        firsts = self._first_entries
        if len(firsts) == 1:
            yield self._call_ids[0], 0, entries
            return
        start = 0
        while start < len(entries):
            index = self.call_index(entries[start])
            last = firsts[index + 1] if index + 1 < len(firsts) else self.count
            end = bisect_left(entries, last, start + 1)
            yield self._call_ids[index], firsts[index], entries[start:end]
            start = end


def expect_no_entries(entries: list[int], _: object) -> None:
    """Assert that no keys are reported. This replaces the callbacks of a finished read or write."""
    assert not entries
