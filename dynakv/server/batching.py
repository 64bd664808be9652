"""Adaptive batching of client requests on their way into the node.

Most of a request's cost is per message: a round trip to the replicas, and a transaction on each
replica. A node that dispatched every request on arrival would pay this cost for a few keys at a
time. Instead, requests wait while the previous batch is unanswered and are then dispatched
together. This is group commit (DeWitt et al., "Implementation techniques for main memory database
systems", 1984) applied to the whole request path, and it resembles Nagle's algorithm (RFC 896). An
idle node dispatches immediately. The slower a node is, the larger its batches become.

A client usually sends its next request as soon as it gets a response. A batch dispatched at that
moment would miss those requests, and the clients would split into two alternating half-size
batches. The batcher therefore waits until as many keys are queued as were in flight or queued
during the previous batch, but no longer than the typical response time (Iyer and Druschel,
"Anticipatory scheduling", 2001). A single client that sends requests of constant size never waits.

The wait for the previous batch is limited to twice the recent response time and to
`BATCH_HOLD_MS_MAX`, so that one slow response does not delay all requests. A shorter limit would
break up batches whose responses come from several Raft leaders at different times. A request also
waits for only a fraction of its own timeout. A batch of `BATCH_TARGET_KEYS` keys does not wait at
all, because a larger one is hardly cheaper per key. Several batches can then be in flight.

Reads and writes are batched separately. The batcher does not order them relative to each other; an
API that promises an order within a connection has to enforce it.
"""

from collections import deque
from math import inf
from typing import Generic, TypeVar

from dynakv import limits
from dynakv.server.admission import AdmissionController

T = TypeVar("T")


class AdaptiveBatcher(Generic[T]):
    """Queues either reads or writes, and decides when to dispatch the next batch.

    Times are in seconds of one monotonic clock. Invariant: `waiting_keys` is the total number of
    keys in `queue`.
    """

    __slots__ = (
        "_batch_number",
        "_causes_fsync",
        "_due_s",
        "_expected_keys",
        "_hold_until_s",
        "_in_flight_keys",
        "_latency_s",
        "admission",
        "queue",
        "waiting_keys",
    )

    def __init__(self, now_ms: int, *, causes_fsync: bool = False) -> None:
        """Start empty. Set `causes_fsync` for writes, so that a batch waits longer to fill up."""
        self._causes_fsync = causes_fsync
        self.admission = AdmissionController(now_ms)
        self.queue: deque[tuple[T, int]] = deque()  # Each request with its key count.
        self.waiting_keys = 0
        self._batch_number = 0  # Number of the latest batch.
        self._in_flight_keys = 0  # Unanswered keys of the latest batch.
        # Peak number of keys in flight or queued while the latest batch was being answered.
        self._expected_keys = 0
        self._hold_until_s = 0.0
        self._due_s = inf  # Dispatch deadline of the most urgent queued request.
        self._latency_s = 0.0  # Moving average of the response time.

    def append(self, request: T, keys: int, due_s: float = inf) -> None:
        """Queue a request for the next batch, which must then be dispatched by `due_s`."""
        self._due_s = min(self._due_s, due_s) if self.queue else due_s
        self.queue.append((request, keys))
        self.waiting_keys += keys

    def wait_s(self, now_s: float) -> float:
        """Return the remaining wait of the next batch in seconds, or 0 if it can be dispatched.

        The wait can end earlier only if a request or a response arrives, so one timer is
        sufficient.
        """
        complete = not self._in_flight_keys and self.waiting_keys >= self._expected_keys
        if complete or self.waiting_keys >= limits.server.BATCH_TARGET_KEYS:
            return 0.0
        return max(min(self._hold_until_s, self._due_s) - now_s, 0.0)

    def begin(self, now_s: float) -> int:
        """Start a new batch and return its number."""
        self._batch_number += 1
        self._in_flight_keys = self._expected_keys = 0
        hold_ms = max(2 * self._latency_s * 1000, limits.server.BATCH_HOLD_MS_MIN)
        self._hold_until_s = now_s + min(hold_ms, limits.server.BATCH_HOLD_MS_MAX) / 1000
        return self._batch_number

    def take(self) -> T:
        """Remove and return the oldest queued request, and count it as part of the latest batch."""
        request, keys = self.queue.popleft()
        self.waiting_keys -= keys
        self._in_flight_keys += keys
        return request

    def record_response(self, number: int, keys: int, dispatched_s: float, now_s: float) -> None:
        """Record responses for `keys` keys of batch `number`, which was sent at `dispatched_s`."""
        latency_s = now_s - dispatched_s
        weight = min(keys / limits.server.BATCH_LATENCY_WINDOW_KEYS, 1.0)
        self._latency_s += (latency_s - self._latency_s) * weight
        if number != self._batch_number:
            return
        self._expected_keys = max(self._expected_keys, self._in_flight_keys + self.waiting_keys)
        self._in_flight_keys -= keys
        if not self._in_flight_keys:
            fraction = 1 / limits.server.BATCH_LINGER_DIVISOR
            if self._causes_fsync:  # More clients take longer to send their next requests.
                fraction = max(
                    fraction, min(self._expected_keys / limits.server.BATCH_TARGET_KEYS, 1.0)
                )
            # Round down to the timer resolution of 1 ms, so that a fast node does not linger.
            linger_ms = int(self._latency_s * 1000 * fraction)
            self._hold_until_s = min(self._hold_until_s, now_s + linger_ms / 1000)
