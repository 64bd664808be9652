"""The driver's queues of incoming client requests and peer requests.

Each queue limits how much unanswered work it accepts, holds requests until the driver (the node's
event loop) passes them to the node, and routes each response to the callback of its request.

The callbacks belong to the API layers, so an exception in one of them is logged and does not halt
the node. A queue finishes its own accounting before it runs a callback.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import cast

from msgspec.structs import replace

from dynakv import limits
from dynakv.faults import log_fault
from dynakv.node.coordinator.put import put_bytes
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    CountRequest,
    ExecuteRequest,
    ExportRequest,
    GetRequest,
    ListRequest,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
)
from dynakv.node.messages.peer import CONTROL_REQUESTS, PeerRequest, PeerResponse
from dynakv.node.messages.repair import KeyDigestsRequest
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaScanRequest, ReplicaWriteRequest
from dynakv.node.request.batch_validation import batches_bytes
from dynakv.observability.requests import RequestStats, TrackedRequest
from dynakv.server.admission import bytes_weight
from dynakv.server.batching import AdaptiveBatcher

# Call ID, request, sender (None for a client), and deadline in event loop seconds.
QueuedRequest = tuple[int, ClientRequest | PeerRequest, str | None, float]


class _PendingRequest:
    """A client request that has not been answered completely."""

    __slots__ = (
        "admission_size_in_keys",
        "batch_number",
        "batcher",
        "dispatched_s",
        "on_response",
        "remaining",
        "size_in_keys",
        "tracked",
    )

    def __init__(
        self,
        on_response: Callable[[ClientResponse], None],
        tracked: TrackedRequest,
        remaining: int,
        size_in_keys: int,
        batcher: AdaptiveBatcher[QueuedRequest],
    ) -> None:
        self.on_response = on_response
        self.tracked = tracked
        self.remaining = remaining  # Number of unanswered keys.
        self.size_in_keys = size_in_keys  # Size of the values, in units of BYTES_PER_KEY.
        self.admission_size_in_keys = bytes_weight(remaining, size_in_keys) if size_in_keys else 0
        self.batcher = batcher
        self.batch_number = 0  # Number of the batch in which the request was dispatched.
        self.dispatched_s = 0.0


class ClientQueue:
    """Admits client requests, dispatches them in batches, and delivers their responses."""

    def __init__(self, now_ms: int, stats: RequestStats) -> None:
        """Start empty. `now_ms` is the monotonic time, and `stats` counts the responses."""
        self._stats = stats
        self._pending: dict[int, _PendingRequest] = {}
        self._unanswered = 0
        # Writes wait for disks and reads usually do not, so they are queued separately.
        self._reads: AdaptiveBatcher[QueuedRequest] = AdaptiveBatcher(now_ms)
        self._writes: AdaptiveBatcher[QueuedRequest] = AdaptiveBatcher(now_ms, causes_fsync=True)
        # The pages of a backup or a restore are slow, and other requests must not wait for them.
        self._bulk: AdaptiveBatcher[QueuedRequest] = AdaptiveBatcher(now_ms)
        self._batchers = (self._reads, self._writes, self._bulk)

    def unanswered(self) -> int:
        """Return the number of unanswered keys. Large values count as additional keys."""
        return self._unanswered

    def admit(
        self,
        call_id: int,
        message: ClientRequest,
        on_response: Callable[[ClientResponse], None],
        tracked: TrackedRequest,
        now_s: float,
    ) -> bool:
        """Queue a request, or return False if too much work is already waiting."""
        count = tracked.entries
        size_in_keys = _value_bytes(message) // limits.server.BYTES_PER_KEY
        if isinstance(message, GetRequest | ListRequest | CountRequest):
            batcher = self._reads
        elif isinstance(message, ExportRequest | RestoreRequest):
            batcher = self._bulk
        else:
            batcher = self._writes
        timeout_ms = message.timeout_ms or limits.defaults.REQUEST_TIMEOUT_MS
        if self._unanswered + count + size_in_keys > limits.server.CLIENT_KEYS_MAX:
            return False
        pending = _PendingRequest(on_response, tracked, count, size_in_keys, batcher)
        weight = count + pending.admission_size_in_keys
        if not batcher.admission.admit(weight, timeout_ms, int(now_s * 1000)):
            return False
        self._unanswered += count + size_in_keys
        self._pending[call_id] = pending
        due_s = now_s
        if batcher is not self._bulk:  # A page gains nothing by waiting for other pages.
            due_s += timeout_ms / 1000 / limits.server.BATCH_DEADLINE_DIVISOR
        batcher.append((call_id, message, None, now_s + timeout_ms / 1000), count, due_s)
        return True

    def wait_s(self, now_s: float) -> float | None:
        """Return the seconds until the next batch is due (0 for now), or None if idle."""
        waits = [batcher.wait_s(now_s) for batcher in self._batchers if batcher.queue]
        return min(waits) if waits else None

    def due_batches(self, now_s: float) -> Iterator[Iterator[QueuedRequest]]:
        """Yield an iterator over each batch that is due. Unconsumed requests stay queued."""
        for batcher in self._batchers:
            if batcher.queue and not batcher.wait_s(now_s):
                yield self._take_batch(batcher, now_s)

    def _take_batch(
        self, batcher: AdaptiveBatcher[QueuedRequest], now_s: float
    ) -> Iterator[QueuedRequest]:
        number = batcher.begin(now_s)
        while batcher.queue:
            call_id, message, sender, deadline_s = batcher.take()
            pending = self._pending[call_id]
            pending.batch_number, pending.dispatched_s = number, now_s
            message = _with_time_left(cast("ClientRequest", message), deadline_s - now_s)
            yield call_id, message, sender, deadline_s

    def respond(self, call_id: int, response: ClientResponse, now_s: float) -> bool:
        """Deliver a full or partial response. Return False if `call_id` is not a client request."""
        pending = self._pending.get(call_id)
        if pending is None:
            return False
        count = len(response.entries)
        batcher = pending.batcher
        pending.remaining -= count
        self._unanswered -= count
        if pending.remaining:
            batcher.admission.release(count)
        else:
            del self._pending[call_id]
            self._unanswered -= pending.size_in_keys
            batcher.admission.release(count + pending.admission_size_in_keys)
        batcher.record_response(pending.batch_number, count, pending.dispatched_s, now_s)
        self._stats.record_response(pending.tracked, response, now_s, is_last=not pending.remaining)
        try:
            pending.on_response(response)
        except Exception as error:  # noqa: BLE001
            log_fault("delivering a response to a client", error)
        return True


def _with_time_left(message: ClientRequest, remaining_s: float) -> ClientRequest:
    """Return the request with its timeout reduced by the time that it spent in the queue.

    A short wait is ignored, so that the requests of one batch share a deadline. This is safe
    because the APIs request slightly less time than their clients allow.
    """
    remaining_ms = int(remaining_s * 1000)
    if (
        message.timeout_ms or limits.defaults.REQUEST_TIMEOUT_MS
    ) - remaining_ms <= limits.api.DEADLINE_BUCKET_MS:
        return message
    return replace(message, timeout_ms=max(remaining_ms, 1))


def _value_bytes(message: ClientRequest) -> int:
    if isinstance(message, PutRequest):
        return put_bytes(message)
    if isinstance(message, RestoreRequest):
        return sum([len(record.value or b"") for record in message.records])
    if isinstance(message, ReplicateRequest):
        return len(message.value or b"")
    return batches_bytes(message.batches) if isinstance(message, ExecuteRequest) else 0


_PeerCallback = Callable[[PeerResponse], None]


class PeerQueue:
    """Queues peer requests for the driver and delivers their responses.

    Reads and writes have separate limits, so that the node can still serve one kind while the disk
    is stuck on the other. `control` holds the queued control requests, such as heartbeats, and
    `others` holds the rest.
    """

    def __init__(self) -> None:
        """Start empty."""
        self.control: deque[QueuedRequest] = deque()
        self.others: deque[QueuedRequest] = deque()
        self._keys = {True: 0, False: 0}  # Unanswered keys of writes (True) and of reads (False).
        # By call ID: the callback, True for a write, and the number of keys.
        self._pending: dict[int, tuple[_PeerCallback, bool, int]] = {}

    def unanswered(self) -> int:
        """Return the number of unanswered keys."""
        return sum(self._keys.values())

    def admit(
        self,
        call_id: int,
        message: PeerRequest,
        sender: str,
        deadline_s: float,
        on_response: _PeerCallback,
    ) -> bool:
        """Queue a request, or return False if too many keys of the same kind are waiting."""
        # Heartbeats have no keys and are always accepted, so that a busy node does not appear dead.
        count, writes = _count_keys(message), isinstance(message, ReplicaWriteRequest)
        if count and self._keys[writes] + count > limits.server.PEER_KEYS_MAX:
            return False
        self._keys[writes] += count
        self._pending[call_id] = (on_response, writes, count)
        queue = self.control if isinstance(message, CONTROL_REQUESTS) else self.others
        queue.append((call_id, message, sender, deadline_s))
        return True

    def respond(self, call_id: int, response: PeerResponse) -> None:
        """Pass the response to the callback of a peer's request, and stop counting the request."""
        on_response, writes, count = self._pending.pop(call_id)
        self._keys[writes] -= count
        try:
            on_response(response)
        except Exception as error:  # noqa: BLE001
            log_fault("delivering a response to a peer", error)


def _count_keys(message: PeerRequest) -> int:
    if isinstance(message, ReplicaWriteRequest):
        return len(message.records)
    if isinstance(message, ReplicaReadRequest):
        return len(message.keys)
    return message.rows_max if isinstance(message, ReplicaScanRequest | KeyDigestsRequest) else 0
