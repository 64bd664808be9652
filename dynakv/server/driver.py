"""The driver: the loop that passes events to the node and performs the node's I/O.

The node itself performs no I/O. It returns effects, which are actions such as sending a request to
a peer or writing to storage.

The APIs and the peer transport submit messages with a callback, which is cheaper than a future per
request. The driver queues the messages and processes them in iterations of its loop. An iteration
takes a limited number from each queue, in this order: storage results, peer responses, peer control
requests such as heartbeats, other peer requests, and client requests. It then executes the node's
effects and yields to the event loop. A request is rejected on submission if its queue is full.
Storage operations go through `server/disk_queue.py`.

The driver runs in one event loop and must not be called from other threads.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Protocol

import structlog

from dynakv import limits
from dynakv.core.caller import GRPC_CALLER, Api, Caller
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.store import metadata
from dynakv.core.topology.layout import Layout
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import AccessControl
from dynakv.node.messages.client import ClientRequest, ClientResponse, ErrorResponse, count_entries
from dynakv.node.messages.effects import (
    STORE,
    Effect,
    Halt,
    LogEvent,
    Now,
    SendRequest,
    SendResponse,
)
from dynakv.node.messages.events import WARNINGS
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.node import Node
from dynakv.node.state.problems import Problem, ProblemKind
from dynakv.node.status import QueueStats, RequestLoad
from dynakv.observability.histogram import Histogram
from dynakv.observability.requests import RequestStats
from dynakv.server.disk_queue import DiskQueue
from dynakv.server.guard import guard_request
from dynakv.server.inbox import ClientQueue, PeerQueue, QueuedRequest
from dynakv.storage.engine import StorageEngine

if TYPE_CHECKING:  # Only a node with tracing imports OpenTelemetry.
    from dynakv.observability.tracing.tracer import RequestTracer

log = structlog.get_logger()


class Transport(Protocol):
    """The part of the peer transport (`transport/peers.py`) that the driver uses."""

    def send(self, request: SendRequest, /) -> None:
        """Queue a request. Exactly one response comes back through `Driver.handle_response`."""

    def flush(self) -> None:
        """Send all queued requests now."""


def read_clocks() -> Now:
    """Read the wall clock and the monotonic clock, retrying if the thread was paused in between."""
    while True:
        before = time.monotonic_ns()
        wall = time.time_ns()
        after = time.monotonic_ns()
        if after - before < limits.clock.READ_GAP_MS_MAX * 1_000_000:
            return Now(wall // 1_000_000, after // 1_000_000)


class Driver:
    """Feeds queued messages and timers to a node, and performs the I/O that the node requests.

    It implements `interfaces.NodeHandle`.
    """

    def __init__(
        self,
        node: Node,
        disk: StorageEngine,
        clocks: Callable[[], Now] = read_clocks,
        *,
        slow_request_ms: int = limits.defaults.SLOW_REQUEST_MS,
    ) -> None:
        """Take ownership of the node. Call `start` before any queued message is processed."""
        self._node = node
        self._clocks = clocks
        self._started_ms = clocks().mono_ms
        self._loop = asyncio.get_running_loop()
        self._transport: Transport | None = None
        self.tracer: RequestTracer | None = None  # Set before `start` if tracing is on.
        self.access: AccessControl | None = None  # Set before `start` if authentication is on.
        self._store_results: deque[tuple[int, object]] = deque()
        self._peer_responses: deque[tuple[int, PeerResponse]] = deque()
        self._peers = PeerQueue()
        self.request_stats = RequestStats(
            lambda name: node.layout.keyspace(name) is not None, slow_request_ms
        )
        self._clients = ClientQueue(self._started_ms, self.request_stats)
        self._last_call_id = 0
        self._disk_queue = DiskQueue(
            disk,
            self._on_store_results,
            node.set_commit_sequence,
            self.halt,
            lambda: clocks().mono_ms,
        )
        self._scheduled = False
        self._stopping = False
        self._draining = False
        self._flushing = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0
        # Fires when the next batch of client requests is due.
        self._batch_timer: asyncio.TimerHandle | None = None
        self._batch_due_s = 0.0  # Event loop time at which that timer fires.
        # Resolves to the reason if the node has to stop immediately.
        self.halted: asyncio.Future[str] = self._loop.create_future()

    def start(self, transport: Transport) -> None:
        """Connect the peer transport, and start passing messages and timer events to the node."""
        self._transport = transport
        self.schedule()

    # --- NodeHandle --------------------------------------------------------------------------

    def submit(
        self,
        message: ClientRequest,
        on_response: Callable[[ClientResponse], None],
        caller: Caller = GRPC_CALLER,  # Anonymous, so that omitting it never skips authorization.
    ) -> bool:
        """Queue a client request. Return False if too many keys are waiting for a response."""
        now_s = self._loop.time()
        tracked = self.request_stats.start(message, caller, now_s)
        if self.access is not None and caller.api is not Api.INTERNAL:
            allowed = guard_request(self.access, self._node.layout, message, on_response, caller)
            if isinstance(allowed, Failure):
                denial = ErrorResponse(list(range(tracked.entries)), allowed)
                self.request_stats.record_response(tracked, denial, now_s, is_last=True)
                self._loop.call_soon(on_response, denial)
                return True
            message, on_response = allowed
        if self._draining:
            self.request_stats.record_refusal(tracked, ErrorKind.UNAVAILABLE, now_s)
            failure = Failure(ErrorKind.UNAVAILABLE, "nothing was done: the node is shutting down")
            self._loop.call_soon(
                on_response, ErrorResponse(list(range(count_entries(message))), failure)
            )
            return True
        call_id = self._last_call_id + 1
        if self.halted.done() or not self._clients.admit(
            call_id, message, on_response, tracked, now_s
        ):
            self.request_stats.record_refusal(tracked, ErrorKind.EXHAUSTED, now_s)
            return False
        self._last_call_id = call_id
        if self.tracer is not None:
            self.tracer.start_client_request(call_id, message, caller)
        self.schedule()
        return True

    def count_rejection(self, caller: Caller, error: ErrorKind) -> None:
        """Count a call that an API has answered with an error without submitting a request."""
        self.request_stats.record_rejection(caller, error, self._loop.time())

    def resign(self) -> None:
        """Report that the node is stopping, and start to transfer its Raft leaderships.

        Its peers then do not have to wait for an election timeout. Clients are still served.
        """
        self._stopping = True
        self._node.resign(self._clocks())
        self.schedule()

    def drain(self) -> None:
        """Reject new client requests, but keep serving peers and the requests already accepted."""
        self._draining = True

    def submit_peer_request(
        self,
        sender: str,
        message: PeerRequest,
        on_response: Callable[[PeerResponse], None],
        timeout_ms: int = 0,
        trace_contexts: bytes = b"",
    ) -> bool:
        """Queue a peer's request. Return False if the queue is full or the node is stopping."""
        end_s = self._loop.time() + timeout_ms / 1000 if timeout_ms else float("inf")
        call_id = self._last_call_id + 1
        if self._flushing or self.halted.done():
            return False
        if not self._peers.admit(call_id, message, sender, end_s, on_response):
            return False
        self._last_call_id = call_id
        if trace_contexts and self.tracer is not None:
            self.tracer.start_peer_request(call_id, sender, message, trace_contexts)
        self.schedule()
        return True

    def handle_header(self, header: Header) -> bool:
        """Process the header of a frame (one transmission from a peer), before its messages.

        Return False if the whole frame must be discarded, because the sender is not a member of
        this cluster.
        """
        return self._node.handle_header(header, self._clocks())

    def handle_response(self, call_id: int, response: PeerResponse) -> None:
        """Queue a peer's response to a request from this node."""
        self._peer_responses.append((call_id, response))
        if self.tracer is not None:
            self.tracer.finish_effect(call_id, response)
        self.schedule()

    def header(self) -> Header:
        """Return the header for a transmission to a peer: this node's identity, clock and epoch."""
        return self._node.header()

    def layout(self) -> Layout:
        """Return the current layout: the cluster's members, keyspaces and replica placement."""
        return self._node.layout

    def is_clock_in_sync(self) -> bool:
        """Return True if a majority of the members agrees with this node's wall clock."""
        return self._node.context.clock.monitor.in_sync

    def is_clock_suspect(self) -> bool:
        """Return True if the wall clock has jumped, or a majority disagrees with it."""
        return self._node.context.clock.monitor.is_suspect

    def may_have_old_layout(self) -> bool:
        """Return True if a newer layout exists, or the node has not reached a majority yet."""
        return self._node.context.may_have_old_layout()

    def former_clusters(self) -> Collection[int]:
        """Return the cluster's earlier IDs. A forced recovery from quorum loss changes the ID."""
        return metadata.former_clusters(self._node.context.store.persisted.metadata)

    def member_views(self) -> dict[str, MemberView]:
        """Return what this node knows about each member, such as its liveness, by node ID."""
        return self._node.member_views()

    async def flush(self) -> None:
        """Stop accepting peer requests, and checkpoint the Merkle trees before shutdown.

        If this takes longer than `SHUTDOWN_CHECKPOINT_MS`, the next start has to rebuild the trees.
        """
        self._flushing = True
        flushed: asyncio.Future[None] = self._loop.create_future()

        def done() -> None:
            if not flushed.done():
                flushed.set_result(None)

        self._node.drain(done, self._clocks())
        self.schedule()
        ends: list[asyncio.Future[Any]] = [flushed, self.halted]
        await asyncio.wait(
            ends,
            timeout=limits.server.SHUTDOWN_CHECKPOINT_MS / 1000,
            return_when=asyncio.FIRST_COMPLETED,
        )
        flushed.cancel()

    def now(self) -> Now:
        """Read the clocks that the node runs on."""
        return self._clocks()

    def uptime_ms(self) -> int:
        """Return the time since the driver was created."""
        return self._clocks().mono_ms - self._started_ms

    def request_load(self) -> RequestLoad:
        """Return the rates and latencies of the client requests of the last few seconds."""
        return self.request_stats.load(self._loop.time())

    def queue_stats(self) -> QueueStats:
        """Return the numbers of client keys and peer keys that are waiting for a response."""
        peer_keys = self._peers.unanswered()
        return QueueStats(self.unanswered(), peer_keys, limits.server.CLIENT_KEYS_MAX)

    def commit_latency(self) -> Histogram:
        """Return the durations of the storage transactions so far."""
        return self._disk_queue.commit_latency

    def find_problems(self) -> Iterator[Problem]:
        """Yield the problems that the node itself cannot see: a stalled disk and a shutdown."""
        yield from self._disk_queue.find_problems()
        if self._stopping:
            yield Problem(ProblemKind.SHUTTING_DOWN, "is shutting down")

    def unanswered(self) -> int:
        """Return the number of unanswered client keys. Large values count as additional keys."""
        return self._clients.unanswered()

    # --- Iterations --------------------------------------------------------------------------

    def schedule(self) -> None:
        """Schedule one pass over the message queues, unless a pass is already scheduled."""
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._iterate_or_halt)

    def _iterate_or_halt(self) -> None:
        """Process queued messages. An exception halts the node, whose state is then undefined."""
        self._scheduled = False
        if self.halted.done():
            return
        completed = False
        try:
            self._iterate()
            completed = True
        finally:
            if not completed:
                self.halt(
                    "unexpected exception in the node; this is a bug in DynaKV, see the "
                    "traceback in the log"
                )

    def _iterate(self) -> None:
        """Pass some messages from each queue to the node, then perform the I/O that it requests."""
        node = self._node
        now = self._clocks()
        node.set_disk_usage(self._disk_queue.usage)
        node.set_disk_space(self._disk_queue.space)
        node.set_disk_backlogged(backlogged=self._disk_queue.backlogged)
        wake_ms = node.wake_at()
        if wake_ms is not None and wake_ms <= now.mono_ms:
            node.tick(now)
        end_ns = time.monotonic_ns() + limits.server.ITERATION_MS_MAX * 1_000_000
        for queue in (self._store_results, self._peer_responses):
            if queue:
                for _ in range(min(len(queue), limits.server.ITERATION_MESSAGES_MAX)):
                    call_id, response = queue.popleft()
                    node.handle_response(call_id, response, now)
        for requests in (self._peers.control, self._peers.others):
            if requests:
                self._dispatch_requests(_pop_all(requests), now, end_ns)
        for batch in self._clients.due_batches(self._loop.time()):
            self._dispatch_requests(batch, now, end_ns)
        self._execute_effects(node.take_effects())
        if self._store_results or self._peer_responses or self._peers.control or self._peers.others:
            self.schedule()
        self._arm_batch_timer()
        self._arm_node_timer(now)

    def _dispatch_requests(self, requests: Iterator[QueuedRequest], now: Now, end_ns: int) -> None:
        """Pass queued requests to the node, and reject those whose deadline has passed."""
        now_s = self._loop.time()
        for taken in range(limits.server.ITERATION_MESSAGES_MAX):
            if taken >= limits.server.ITERATION_MESSAGES_MIN and time.monotonic_ns() > end_ns:
                break
            queued = next(requests, None)
            if queued is None:
                break
            call_id, message, sender, deadline_s = queued
            if deadline_s < now_s:
                self._respond(call_id, _reject_expired(message))
            else:
                if self.tracer is not None:
                    self.tracer.dispatch(call_id)
                remaining_s = min(deadline_s - now_s, limits.api.DEADLINE_MS_MAX / 1000)
                self._node.handle_request(
                    call_id, message, now, sender, now.mono_ms + int(remaining_s * 1000)
                )

    def _arm_batch_timer(self) -> None:
        """Set a timer that wakes the driver when the next batch of client requests is due."""
        now_s = self._loop.time()
        wait_s = self._clients.wait_s(now_s)
        if wait_s == 0.0:
            self.schedule()
        elif wait_s is not None and (
            self._batch_timer is None or now_s + wait_s < self._batch_due_s - 0.001
        ):
            if self._batch_timer is not None:
                # The timer was set for the other batcher, which is due later.
                self._batch_timer.cancel()
            self._batch_due_s = now_s + wait_s
            self._batch_timer = self._loop.call_later(wait_s, self._on_batch_timer)

    def _on_batch_timer(self) -> None:
        self._batch_timer = None
        self.schedule()

    def _arm_node_timer(self, now: Now) -> None:
        """Set a timer that wakes the driver when the node's earliest internal timer is due."""
        wake_ms = self._node.wake_at()
        if wake_ms is None or (self._timer is not None and self._timer_ms == wake_ms):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ms = wake_ms
        self._timer = self._loop.call_later(
            max(wake_ms - now.mono_ms, 0) / 1000, self._on_node_timer
        )

    def _on_node_timer(self) -> None:
        self._timer = None
        self.schedule()

    def _execute_effects(self, effects: list[Effect]) -> None:
        assert self._transport is not None
        if self.tracer is not None:
            self.tracer.trace_effects(effects)
        for effect in effects:
            if isinstance(effect, SendRequest):
                if effect.to != STORE:
                    self._transport.send(effect)
                else:
                    self._disk_queue.append(effect.call_id, effect.message, effect.deadline_ms)
            elif isinstance(effect, SendResponse):
                self._respond(effect.call_id, effect.response)
            elif isinstance(effect, LogEvent):
                write_log = log.warning if effect.event in WARNINGS else log.info
                write_log(effect.event, **effect.fields)
            else:
                assert isinstance(effect, Halt)
                self.halt(effect.reason)
        # Send to the peers first, so that they work while this node writes to its own disk.
        self._transport.flush()
        self._disk_queue.pump()

    def _on_store_results(self, results: Sequence[tuple[int, object]]) -> None:
        self._store_results.extend(results)
        if self.tracer is not None:
            for call_id, result in results:
                self.tracer.finish_effect(call_id, result)
        self.schedule()

    def _respond(self, call_id: int, response: object) -> None:
        if self.tracer is not None:
            self.tracer.respond(call_id, response)
        now_s = self._loop.time()
        if not self._clients.respond(call_id, response, now_s):  # type: ignore[arg-type]
            self._peers.respond(call_id, response)  # type: ignore[arg-type]

    def halt(self, reason: str) -> None:
        """Stop the node permanently, and log the reason. Later calls have no effect."""
        if not self.halted.done():
            # Set the result first, so that the node halts even if logging fails.
            self.halted.set_result(reason)
            log.critical("halted", reason=reason)


def _pop_all(queue: deque[QueuedRequest]) -> Iterator[QueuedRequest]:
    """Remove and yield the queued requests, oldest first."""
    while queue:
        yield queue.popleft()


def _reject_expired(message: ClientRequest | PeerRequest) -> ClientResponse | PeerResponse:
    """Return the rejection for a request that expired in the queue and was not executed."""
    if isinstance(message, ClientRequest):
        failure = Failure(
            ErrorKind.EXHAUSTED, "overloaded: the request's deadline passed while it was queued"
        )
        return ErrorResponse(list(range(count_entries(message))), failure)
    return PeerFailure(FailureReason.OVERLOADED)
