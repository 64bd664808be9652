"""The node's connection to its driver: time, timers, outgoing requests and effects.

The node performs no I/O. A subsystem that wants to send a message or log an event calls a method
of `Runtime`, which queues an effect. The driver (`server/driver.py` or the simulator) collects the
effects at the end of each pass of its event loop and executes them.
"""

from collections.abc import Callable, Iterable
from heapq import heappop, heappush
from random import Random

from xxhash import xxh3_64_intdigest

from dynakv import limits
from dynakv.core.store.operations import PersistedState
from dynakv.node.messages.effects import Effect, Halt, LogEvent, Now, SendRequest, SendResponse
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.peer_latency import PeerLatency
from dynakv.node.state.throttle import BackgroundThrottle

ResponseCallback = Callable[[object], None]  # Receives the response to a request.


class Runtime:
    """The current time, the timers, the outstanding requests and the queued effects of a node.

    Attributes:
        now: The time of the event that the node is handling.
        random: The node's only source of randomness, so that a simulation can be replayed.
        run_id: Identifies this run of the node. Every start produces a different value.
        effects: The effects that were queued since the last call of `take_effects`.
        latency: The response times of the peers, measured on the requests that are sent here.
        throttle: Slows down background work while clients are being served.
    """

    def __init__(
        self,
        config: NodeConfig,
        members: Iterable[str],
        run_id: int,
        random: Random,
        now: Now,
    ) -> None:
        """Start at time `now`. `members` are the IDs of all nodes, including this one."""
        self.now = now
        self.random = random
        self.run_id = run_id
        self.effects: list[Effect] = []
        self.latency = PeerLatency(members, config.hedge_delay_ms)
        self.throttle = BackgroundThrottle(config.repair_duty_cycle_percent)
        self._request_timeout_ms = config.request_timeout_ms
        # Call IDs start at a value derived from the run ID, so that a late response to a request of
        # an earlier run matches no request of this run.
        self._last_call_id = run_id % (1 << 24) << 40
        # Maps the call ID of each outstanding request to its callback and its destination.
        self._requests: dict[int, tuple[ResponseCallback, str]] = {}
        # The callbacks of each timer bucket, and a heap of the times of those buckets.
        self._timers: dict[int, list[Callable[[], None]]] = {}
        self._timer_heap: list[int] = []

    def set_time(self, now: Now) -> None:
        """Set the current time. `Node` calls this before it handles an event."""
        self.now = now

    # --- requests ----------------------------------------------------------------------------

    def send_request(
        self,
        to: str,
        message: object,
        deadline_ms: int,
        on_response: ResponseCallback,
        *,
        timed: bool = True,
    ) -> int:
        """Send a request to a peer or to the local store.

        Args:
            to: The ID of a peer, or `STORE`.
            message: A `PeerRequest`, or an operation of `core/store/operations.py` for `STORE`.
            deadline_ms: The monotonic time after which a response is useless. A request to `STORE`
                may use 0 for no deadline.
            on_response: Called once with the response or a `PeerFailure`, unless the request is
                cancelled first.
            timed: If false, a late response does not mark the peer as slow.

        Returns:
            The call ID, which `cancel_request` accepts.
        """
        self._last_call_id = call_id = self._last_call_id + 1
        self._requests[call_id] = (on_response, to)
        if timed:
            self.latency.start_request(to, call_id, self.now.mono_ms)
        self.effects.append(SendRequest(call_id, to, message, deadline_ms))
        return call_id

    def finish_request(self, call_id: int) -> tuple[ResponseCallback, str] | None:
        """Remove an outstanding request and return its callback and its destination.

        Returns None if the request was already answered or cancelled.
        """
        request = self._requests.pop(call_id, None)
        if request is not None:
            self.latency.end_request(request[1], call_id)
        return request

    def cancel_request(self, call_id: int) -> None:
        """Ignore the response to a request if it still arrives. The request is not recalled."""
        request = self._requests.pop(call_id, None)
        if request is not None:
            self.latency.end_request(request[1], call_id)

    def deadline(self, timeout_ms: int) -> int:
        """Return the monotonic deadline of a request that starts now.

        A timeout of 0 selects the node's default. The deadline is rounded up to a multiple of
        `DEADLINE_BUCKET_MS`, so that requests that arrive close together can share one batch.
        """
        end_ms = self.now.mono_ms + (timeout_ms or self._request_timeout_ms)
        return _round_up(end_ms, limits.api.DEADLINE_BUCKET_MS)

    # --- other effects -----------------------------------------------------------------------

    def send_response(self, call_id: int, response: object) -> None:
        """Send a response to the client or peer whose request arrived with this call ID."""
        self.effects.append(SendResponse(call_id, response))

    def log_event(self, event: str, **fields: str | int) -> None:
        """Log a rare change of state. Every event must be listed in docs/reference/events.md."""
        self.effects.append(LogEvent(event, fields))

    def halt(self, reason: str) -> None:
        """Make the driver end the process immediately."""
        self.effects.append(Halt(reason))

    def take_effects(self) -> list[Effect]:
        """Return the queued effects in order, and empty the queue."""
        effects, self.effects = self.effects, []
        return effects

    # --- timers ------------------------------------------------------------------------------

    def call_at(self, mono_ms: int, callback: Callable[[], None]) -> None:
        """Run `callback` in the first tick at or after a monotonic time.

        The time is rounded up to a multiple of `TIMER_BUCKET_MS`. Callbacks of the same bucket run
        in the order in which they were scheduled.
        """
        bucket = _round_up(mono_ms, limits.clock.TIMER_BUCKET_MS)
        callbacks = self._timers.get(bucket)
        if callbacks is None:
            self._timers[bucket] = [callback]
            heappush(self._timer_heap, bucket)
        else:
            callbacks.append(callback)

    def cancel_timer(self, mono_ms: int, callback: Callable[[], None]) -> None:
        """Cancel a timer that was set with `call_at`, given the same arguments.

        This has no effect once the timer's bucket has started to run. It takes time proportional to
        the number of timers in the bucket.
        """
        callbacks = self._timers.get(_round_up(mono_ms, limits.clock.TIMER_BUCKET_MS), [])
        if callback in callbacks:
            callbacks.remove(callback)

    def run_timers(self) -> None:
        """Run the callbacks of all timers that are due."""
        heap = self._timer_heap
        while heap and heap[0] <= self.now.mono_ms:
            for callback in self._timers.pop(heappop(heap)):
                callback()

    def wake_at(self) -> int | None:
        """Return the monotonic time of the next timer, or None if there is no timer."""
        return self._timer_heap[0] if self._timer_heap else None


def make_run_id(persisted: PersistedState, now: Now) -> int:
    """Return a non-zero ID that distinguishes this lifetime of the node's process from all others.

    The ID depends on the start time `now`. It is therefore also new when the node starts on an old
    copy of its data directory, whose start counter repeats an earlier value.
    """
    start = (persisted.incarnation, persisted.starts, now.wall_ms, now.mono_ms)
    return xxh3_64_intdigest(b"run\0%016x\0%d\0%d\0%d" % start) or 1


def _round_up(mono_ms: int, bucket_ms: int) -> int:
    return -(-mono_ms // bucket_ms) * bucket_ms
