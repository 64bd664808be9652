"""The request dispatcher, which batches, sends and retries the client's reads and writes.

Each client has one `Dispatcher`. A caller submits an `Operation` and awaits its future. The
dispatcher gives a write a stamp (its HLC timestamp and writer ID) or, in a Raft keyspace, a request
ID. It appends the operation to a `BatchQueue`, sends the batch as one Pipeline request, and retries
failures when that is safe. There is one asyncio task per request, not per key. The decisions are
made by code without I/O: `cluster/routing.py` chooses the node, `BatchQueue` the time to send,
`retry.py` the retries, `cluster/clock.py` the stamp and `request_ids.py` the request ID.

Batching follows Nagle's algorithm (RFC 896). If a queue has no request in flight, its operations
are sent at the end of the current event loop iteration. Otherwise they wait until the response
arrives, a full batch has accumulated, or LINGER_MS has passed. Batches therefore grow only when the
node or the network is the bottleneck.

Invariant: every submitted operation ends with exactly one result or error, unless its caller was
cancelled.
"""

import asyncio
import os
import secrets
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple

from dynakv.client import codec, retry, settings
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.cluster.state import ClusterState
from dynakv.client.host import fork, threads
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.request_ids import RequestIds, window_full_error
from dynakv.client.retry import AttemptFailure, FailureCause, RetryDecision
from dynakv.client.settings import ClientSettings
from dynakv.errors import DynaKVError, RefusedError, UsageError
from dynakv.v1 import kvstore_pb2 as pb


class BatchKey(NamedTuple):
    """The properties that operations must have in common to be sent in the same request."""

    endpoint: str
    options: RequestOptions
    attempt_timeout_ms: int  # Timeout of this attempt.
    reads: bool  # Reads are batched separately, so that they do not wait for disk writes.
    parent_span: Any = None  # A request belongs to at most one trace.

    @property
    def returns_values(self) -> bool:
        """True if the responses contain values and can therefore be large."""
        return self.reads or self.options.previous


class BatchQueue:
    """A queue of operations with the same `BatchKey`, and the rules for when to send them."""

    __slots__ = (
        "_bytes",
        "_queue",
        "in_flight",
        "is_flushing",
        "is_lingering",
        "key",
        "keys_max",
        "partial_in_flight_max",
    )

    def __init__(
        self,
        key: BatchKey,
        keys_max: int = settings.BATCH_KEYS_MAX,
        partial_in_flight_max: int = settings.PARTIAL_IN_FLIGHT_MAX,
    ) -> None:
        """Create an empty queue. With `keys_max=1`, every operation is sent alone and at once."""
        self.key = key
        self.keys_max = keys_max
        self.partial_in_flight_max = partial_in_flight_max
        self.in_flight = 0
        # Set by the dispatcher while a flush is scheduled for the end of this loop iteration.
        self.is_flushing = False
        # Set by the dispatcher while a flush is scheduled for after LINGER_MS.
        self.is_lingering = False
        self._queue: deque[Operation] = deque()
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._queue)

    @property
    def is_idle(self) -> bool:
        """True if the queue is empty and has no request in flight."""
        return not self._queue and not self.in_flight

    def add(self, op: Operation) -> None:
        """Append an operation to the queue."""
        self._queue.append(op)
        self._bytes += op.size_bytes

    def take(self, keys_max: int, *, overdue: bool = False) -> list[Operation]:
        """Remove and return the next batch, oldest first, or an empty list if it should wait.

        The caller must call `finish_request` once for every non-empty batch.

        Args:
            keys_max: A limit for this batch, in addition to the queue's own limit.
            overdue: The oldest operation has waited for LINGER_MS.
        """
        queue = self._queue
        if not queue or not self._is_ready(keys_max, overdue=overdue):
            return []
        keys_limit = min(self.keys_max, keys_max)
        batch: list[Operation] = []
        size = 0
        while queue and len(batch) < keys_limit:
            op = queue[0]
            if op.batch_keys_max:
                keys_limit = min(keys_limit, op.batch_keys_max)
                if len(batch) >= keys_limit:
                    break
            if batch and size + op.size_bytes > settings.BATCH_BYTES_MAX:
                break
            size += op.size_bytes
            batch.append(queue.popleft())
        self._bytes -= size
        self.in_flight += 1
        return batch

    def _is_ready(self, keys_max: int, *, overdue: bool) -> bool:
        if self.keys_max == 1:
            return True
        if self.in_flight < self.partial_in_flight_max:
            return True
        keys_limit = min(self.keys_max, keys_max, self._queue[0].batch_keys_max or keys_max)
        is_full = len(self._queue) >= keys_limit or self._bytes >= settings.BATCH_BYTES_MAX
        return (is_full or overdue) and self.in_flight < settings.IN_FLIGHT_MAX

    def finish_request(self) -> None:
        """Record that a request in flight got its response or failed."""
        assert self.in_flight > 0
        self.in_flight -= 1

    def drain(self) -> list[Operation]:
        """Remove and return all queued operations."""
        waiting = list(self._queue)
        self._queue.clear()
        self._bytes = 0
        return waiting


class ResponseSizeEstimator:
    """An estimator of how many keys a request can have without its response being too large.

    The estimate is conservative, because gRPC discards an oversized response completely.
    """

    __slots__ = ("_value_bytes",)

    def __init__(self, first_keys: int = settings.BATCH_KEYS_MAX) -> None:
        """Start with an estimate that allows `first_keys` keys per request."""
        self._value_bytes = settings.RESPONSE_BYTES_MAX / first_keys

    def record_response(self, response_bytes: int, keys: int) -> None:
        """Record a response's size. The estimated value size rises at once and decays slowly."""
        mean = response_bytes / max(keys, 1)
        if mean >= self._value_bytes:
            self._value_bytes = mean
        else:
            self._value_bytes += (mean - self._value_bytes) / 16

    def record_too_large(self, keys: int) -> None:
        """Record that the response for `keys` keys exceeded the message size limit."""
        self.record_response(2 * settings.RESPONSE_BYTES_MAX, keys)

    def keys_max(self) -> int:
        """Return the maximum number of keys for the next request, at least 1."""
        return max(1, int(settings.RESPONSE_BYTES_MAX / max(self._value_bytes, 1.0)))


STAMPED_KINDS: Final = (OperationKind.PUT, OperationKind.DELETE)


class Dispatcher:
    """Batches, sends and retries one client's operations, in the first event loop that uses it."""

    def __init__(self, client_settings: ClientSettings, random: Random) -> None:
        """Create a dispatcher. It connects to the cluster when the first call is made."""
        self._settings = client_settings
        self.is_closed = False
        self._start(ClusterState(client_settings, random), random)

    def _start(self, cluster: ClusterState, random: Random) -> None:
        """Create the state that belongs to one process."""
        client_settings = self._settings
        self.cluster = cluster
        self._router = self.cluster.router
        self._random = random
        self._keys_max = settings.BATCH_KEYS_MAX if client_settings.coalesce else 1
        # A `fail_fast` client is short-lived, so its clock may rest on the handshake of a single
        # node. If that node's clock were slow, a write would silently lose to an earlier one. The
        # coordinator assigns the timestamp instead, and refuses if its own clock is out of sync.
        self.coordinator_stamps = client_settings.fail_fast
        self._request_ids = RequestIds(random)
        self._queues: dict[BatchKey, BatchQueue] = {}
        # Indexed by `BatchKey.reads`.
        self._response_sizes = (
            ResponseSizeEstimator(settings.PREVIOUS_VALUES_FIRST_BATCH),
            ResponseSizeEstimator(),
        )
        self.unfinished_max = settings.OPERATIONS_MAX
        self.unfinished = 0  # Operations that were admitted and have not finished.
        # Operations that wait for a retry. `close` fails them.
        self._awaiting_retry: set[Operation] = set()
        # The unfinished submitted operations, by their deadline in units of BUCKET_MS.
        self._by_deadline: dict[int, set[Operation]] = {}
        self._loop: asyncio.AbstractEventLoop | None = None
        self._owner_pid = os.getpid()

    # --- admitting operations ----------------------------------------------------------------

    def attach(self) -> asyncio.AbstractEventLoop:
        """Bind the dispatcher to the running event loop on first use, and return that loop.

        Raises:
            UsageError: The client is closed, belongs to another event loop, or cannot work in this
                process because of a fork, gevent or eventlet.
        """
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            fork.check_process()
            threads.check_current_thread()
            if os.getpid() != self._owner_pid:
                self._restart_in_child()
            if self._loop is not None:
                raise UsageError(
                    "this client belongs to another event loop: make one client per loop, "
                    "or use the synchronous Client, which has a loop of its own"
                )
            self._loop = loop
        if self.is_closed:
            raise UsageError("this client is closed; nothing was sent")
        return loop

    def _restart_in_child(self) -> None:
        """Drop the parent's operations, and take a new writer ID and new request IDs.

        If two processes shared these IDs, stamps would not be unique, and a write of one process
        could be mistaken for a retry of the other's.
        """
        fork.keep_forever(dict(vars(self)))
        random = Random(secrets.randbits(64))  # noqa: S311 - not used for security
        self._start(ClusterState(self._settings, random, parent=self.cluster), random)

    def submit(self, op: Operation) -> None:
        """Queue an operation for sending. The client must already have completed a handshake.

        Raises:
            RefusedError: The operation was not admitted, and nothing was sent.
        """
        self.admit(op)
        self._watch_deadline(op)
        if op.kind is OperationKind.EXECUTE:
            self._start_execute(op)
        else:
            self._route(op, mono_ms())

    def _watch_deadline(self, op: Operation) -> None:
        """Make sure that an operation ends soon after its deadline, even if it waits in a queue.

        Operations with similar deadlines share a timer, because one timer for each would be slow.
        """
        bucket = op.deadline_ms // settings.BUCKET_MS
        ops = self._by_deadline.get(bucket)
        if ops is None:
            assert self._loop is not None
            ops = self._by_deadline[bucket] = set()
            delay_s = retry.overrun_delay_s(bucket * settings.BUCKET_MS, mono_ms())
            self._loop.call_later(delay_s, self._fail_overdue, bucket)
        ops.add(op)

    def _fail_overdue(self, bucket: int) -> None:
        for op in self._by_deadline.pop(bucket):
            self.fail(op, retry.overrun_error(is_read=op.is_read))

    def admit(self, op: Operation) -> None:
        """Count an operation against the client's limit of unfinished operations, and prepare it.

        A put or delete in a leaderless keyspace gets its HLC timestamp. A write in a Raft keyspace
        becomes an atomic batch (EXECUTE), which later gets a request ID from `assign_request_id`.

        Raises:
            RefusedError: The deadline has passed, the limit is reached, or no timestamp can be
                issued.
        """
        retry.check_deadline(op, mono_ms())
        if self.unfinished >= self.unfinished_max:
            raise RefusedError(
                f"this client has {self.unfinished} unfinished requests, which is its limit; "
                "nothing was sent"
            )
        if self._router.is_raft(op.options.keyspace):
            codec.to_raft_batch(op)
        elif op.kind in STAMPED_KINDS and not op.timestamp:
            self.stamp(op)
        op.is_counted = True
        self.unfinished += 1

    def admit_all(self, ops: Sequence[Operation]) -> None:
        """Count all operations against the limit of unfinished ones, or none and raise
        RefusedError.
        """
        try:
            for op in ops:
                self.admit(op)
        except RefusedError:
            for op in ops:
                self._release(op)
            raise

    def stamp(self, op: Operation) -> None:
        """Assign a new HLC timestamp to a put or a delete, unless the client is `fail_fast`.

        The keyspace may have been recreated in another mode since the last attempt. In a Raft
        keyspace the write gets no timestamp and is converted to an atomic batch (EXECUTE) instead.
        In a leaderless keyspace an earlier conversion is undone.

        Raises:
            RefusedError: The cluster's clock is too far behind this client's earlier timestamps.
        """
        if self._router.is_raft(op.options.keyspace):
            op.timestamp = 0
            codec.to_raft_batch(op)
            return
        codec.from_raft_batch(op)
        if op.kind not in STAMPED_KINDS or self.coordinator_stamps:
            return
        time = self.cluster.clock.issue(mono_ms())
        if time is None:
            raise RefusedError(
                "the cluster's clock is behind the stamps that this client has already issued; "
                "nothing was changed, try again later"
            )
        op.timestamp = time

    # --- request ids -------------------------------------------------------------------------

    def _start_execute(self, op: Operation) -> None:
        """Queue a write to a Raft keyspace once it has a request ID, or fail it on timeout."""
        if self.assign_request_id(op, partial(self._on_window_space, op)):
            self._route(op, mono_ms())
        else:
            assert self._loop is not None
            remaining_ms = max(op.deadline_ms - mono_ms(), 0)
            self._loop.call_later(remaining_ms / 1000, self._on_window_timeout, op)

    def assign_request_id(self, op: Operation, on_space: Callable[[], None] | None) -> bool:
        """Give a write to a Raft keyspace the request ID by which its retries are deduplicated.

        Return False if the client has too many unfinished requests to the key's Raft group. In that
        case `on_space` is called once an ID is available or the client is closed. The callback may
        then take several IDs before other waiters get any.
        """
        keyspace = op.options.keyspace
        window = self._request_ids.window(keyspace, self._router.group_of(keyspace, op.key))
        if not window.can_issue:
            if on_space is not None:
                window.waiting.append(on_space)
            return False
        op.sequence_window = window
        op.sequence = window.issue()
        op.issued_ms = self.cluster.clock.wall_ms(mono_ms())
        return True

    def _on_window_space(self, op: Operation) -> None:
        """Queue an operation that waited for a request ID, unless it has already finished."""
        if op.future.done():
            self._release(op)
        elif self.is_closed:
            self.fail(op, retry.closed_error(op, is_sent=False))
        # This can fail again. If the layout was unknown when the operation started, it waited on a
        # different window than that of its shard group.
        elif self.assign_request_id(op, partial(self._on_window_space, op)):
            self._route(op, mono_ms())

    def _on_window_timeout(self, op: Operation) -> None:
        if not op.sequence and not op.future.done():
            self.fail(op, window_full_error())

    # --- finishing operations ----------------------------------------------------------------

    def succeed(self, op: Operation, result: Any) -> None:
        """Finish an operation with its result, or fail it if an atomic batch returned an error."""
        if op.kind is OperationKind.EXECUTE and isinstance(result, DynaKVError):
            self.fail(op, result)
            return
        if not op.future.done():
            op.future.set_result(result)
        self._release(op)

    def fail(self, op: Operation, error: BaseException) -> None:
        """Finish an operation with an error."""
        if not op.future.done():
            op.future.set_exception(error)
        self._release(op)

    def abandon(self, op: Operation) -> None:
        """Finish an operation whose caller was cancelled."""
        op.future.cancel()
        self._release(op)

    def _release(self, op: Operation) -> None:
        if op.is_counted:
            op.is_counted = False
            self.unfinished -= 1
            if ops := self._by_deadline.get(op.deadline_ms // settings.BUCKET_MS):
                ops.discard(op)
            if op.sequence_window is not None:
                op.sequence_window.finish(op.sequence)
                if op.sequence_window.waiting and not op.sequence_window.is_full:
                    # Wake the waiters in a separate callback, so that their errors do not reach
                    # this caller.
                    assert self._loop is not None
                    self._loop.call_soon(op.sequence_window.wake_waiters)

    async def close(self) -> None:
        """Fail all unfinished operations and close the connections.

        A write that may have reached a node fails with UnknownOutcomeError. All other operations
        fail with RefusedError.
        """
        was_closed, self.is_closed = self.is_closed, True
        if was_closed or os.getpid() != self._owner_pid:
            return
        for call in self._request_ids.take_waiting():
            call()
        waiting = [op for queue in self._queues.values() for op in queue.drain()]
        for op in (*waiting, *self._awaiting_retry):
            self.fail(op, retry.closed_error(op, is_sent=False))
        await self.cluster.close()  # This cancels the requests in flight.

    # --- batching and sending ----------------------------------------------------------------

    def _route(self, op: Operation, now_ms: int) -> None:
        """Choose the node for an operation's next attempt, and append it to that node's queue."""
        attempt_timeout_ms = op.attempt_timeout_ms
        remaining_ms = op.deadline_ms - now_ms
        if remaining_ms < attempt_timeout_ms:
            # Allow at least 1 ms, because the caller has already checked the deadline.
            attempt_timeout_ms = max(retry.next_timeout_ms(remaining_ms, attempt_timeout_ms), 1)
        any_replica = op.options.max_age_ms > 0
        endpoint = self._router.choose(
            op.options.keyspace, op.key, op.endpoints_to_avoid, now_ms, any_replica=any_replica
        )
        key = BatchKey(
            endpoint, op.options, attempt_timeout_ms, op.kind is OperationKind.GET, op.parent_span
        )
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = BatchQueue(key, self._keys_max)
        queue.add(op)
        if not queue.is_flushing:
            queue.is_flushing = True
            assert self._loop is not None
            self._loop.call_soon(self._flush, queue)

    def _reroute(self, ops: Iterable[Operation]) -> None:
        """Queue operations for another attempt, except those that have already finished."""
        now_ms = mono_ms()
        for op in ops:
            self._awaiting_retry.discard(op)
            if op.future.done():
                self._release(op)
            elif op.kind is OperationKind.EXECUTE and not op.sequence:
                self._start_execute(op)
            else:
                self._route(op, now_ms)

    def _flush(self, queue: BatchQueue, *, overdue: bool = False) -> None:
        """Send every batch of the queue that is ready, and set a timer to send the rest."""
        queue.is_flushing = False
        keys_limit = (
            self._response_sizes[queue.key.reads].keys_max()
            if queue.key.returns_values
            else self._keys_max
        )
        while batch := queue.take(keys_limit, overdue=overdue):
            task = self.cluster.spawn(self._send(queue, batch))
            task.add_done_callback(partial(self._on_send_done, queue, batch))
            overdue = False
        if len(queue) and not queue.is_lingering:
            queue.is_lingering = True
            assert self._loop is not None
            self._loop.call_later(settings.LINGER_MS / 1000, self._on_linger_timeout, queue)

    def _on_linger_timeout(self, queue: BatchQueue) -> None:
        queue.is_lingering = False
        self._flush(queue, overdue=True)

    async def _send(self, queue: BatchQueue, batch: list[Operation]) -> None:
        """Send one batch, finish its successful operations, and handle its failures."""
        batch = [op for op in batch if op.is_counted]  # The others timed out in the queue.
        if not batch:
            return
        steps = codec.group_into_steps(codec.sort_by_kind(batch))
        endpoint = queue.key.endpoint
        request = codec.encode_pipeline(steps, self.cluster.clock.writer)
        response = await self.cluster.channels.pipeline(
            endpoint, request, queue.key.attempt_timeout_ms, queue.key.parent_span
        )
        if isinstance(response, AttemptFailure):
            if response.cause is FailureCause.TOO_LARGE:
                self._response_sizes[queue.key.reads].record_too_large(len(batch))
            self._handle_failures(endpoint, [(op, response) for op in batch], len(batch))
            return
        self.cluster.observe_clock(response.hlc, mono_ms())
        failed = self._finish_successes(endpoint, steps, response)
        if queue.key.returns_values:
            self._response_sizes[queue.key.reads].record_response(
                response.ByteSize(), len(batch) - len(failed)
            )
        if failed:
            self._handle_failures(endpoint, failed, len(batch))

    def _on_send_done(
        self, queue: BatchQueue, batch: list[Operation], task: "asyncio.Task[None]"
    ) -> None:
        """Fail the batch if its task was cancelled or crashed, then flush the queue."""
        queue.finish_request()
        if task.cancelled():
            for op in batch:
                self.fail(op, retry.closed_error(op))
        # A bug in the client. Report it to every caller.
        elif (error := task.exception()) is not None:
            for op in batch:
                self.fail(op, error)
        if len(queue):
            self._flush(queue)
        elif queue.is_idle and (
            queue.key.parent_span is not None or len(self._queues) > settings.QUEUES_MAX
        ):
            self._queues.pop(queue.key, None)

    def _finish_successes(
        self, endpoint: str, steps: Sequence[Sequence[Operation]], response: pb.PipelineResponse
    ) -> list[tuple[Operation, AttemptFailure]]:
        """Finish the operations that succeeded, and return the others with their failures."""
        self.learn_leaders(steps, response)
        failed: list[tuple[Operation, AttemptFailure]] = []
        for op, result in zip(*codec.decode_pipeline(endpoint, steps, response), strict=True):
            if type(result) is AttemptFailure:
                failed.append((op, result))
            else:
                self.succeed(op, result)
        return failed

    def learn_leaders(
        self, steps: Sequence[Sequence[Operation]], response: pb.PipelineResponse
    ) -> None:
        """Pass the Raft leader hints in a response on to the router."""
        for step, result in zip(steps, response.results, strict=False):
            for index, node_id in codec.leader_hints(result):
                if index < len(step):
                    self._router.set_leader(step[index].options.keyspace, step[index].key, node_id)

    # --- failures ----------------------------------------------------------------------------

    def _handle_failures(
        self, endpoint: str, failed: Sequence[tuple[Operation, AttemptFailure]], batch_keys: int
    ) -> None:
        """Retry or fail each operation of a failed attempt."""
        now_ms = mono_ms()
        self._record_failures(endpoint, failed, now_ms)
        retries: dict[int, list[Operation]] = {}  # Operations to retry, by backoff in ms.
        restamped: list[Operation] = []
        for op, failure in failed:
            wait_ms: int | None = None
            match retry.decide(op, failure, batch_keys):
                case RetryDecision.FAIL:
                    op.attempts += 1
                    op.tried = (*op.tried, endpoint)
                case RetryDecision.SPLIT:
                    wait_ms = 0
                case RetryDecision.RETRY:
                    wait_ms = self.plan_retry(op, failure, endpoint, now_ms, retries)
                case RetryDecision.RESTAMP:
                    restamped.append(op)
                    continue
            if wait_ms is None:
                self.fail(op, retry.final_error(op, failure))
            else:
                retries.setdefault(wait_ms, []).append(op)
        self._schedule_retries(retries, restamped)

    def _record_failures(
        self, endpoint: str, failed: Sequence[tuple[Operation, AttemptFailure]], now_ms: int
    ) -> None:
        for failure in {id(failure): failure for _, failure in failed}.values():
            self.cluster.record_failure(endpoint, failure, now_ms)
            if failure.cause.is_node_down:
                self._reroute_queued(endpoint)

    def _schedule_retries(
        self, retries: dict[int, list[Operation]], restamped: list[Operation]
    ) -> None:
        assert self._loop is not None
        for wait_ms, ops in retries.items():
            self._awaiting_retry.update(ops)
            self._loop.call_later(wait_ms / 1000, self._reroute, ops)
        if restamped:
            self._awaiting_retry.update(restamped)
            self.cluster.spawn(self._restamp(restamped))

    def plan_retry(
        self,
        op: Operation,
        failure: AttemptFailure,
        endpoint: str,
        now_ms: int,
        waits: Iterable[int] = (),
    ) -> int | None:
        """Count a failed attempt and return the backoff in ms, or None if no retry is possible.

        `waits` are the backoffs already chosen for other operations. If one of them is in the
        allowed range, it is reused, so that operations that failed together are retried in the same
        batch.
        """
        op.attempts += 1
        op.tried = (*op.tried, endpoint)
        op.endpoints_to_avoid = (
            self._router.endpoints_except(endpoint)
            if failure.cause is FailureCause.RESULT_ON_NODE
            else op.tried
        )
        has_untried = self._router.has_untried(op.endpoints_to_avoid, now_ms)
        least_ms, most_ms = retry.backoff_ms(op.attempts, failure.cause, has_untried=has_untried)
        wait_ms = next((ms for ms in waits if least_ms <= ms <= most_ms), None)
        if wait_ms is None:
            wait_ms = self._random.randint(least_ms, most_ms)
        has_time = now_ms + wait_ms < op.deadline_ms and not self.is_closed
        return wait_ms if has_time and self.cluster.allows_retry(op.tried, failure.cause) else None

    def _reroute_queued(self, endpoint: str) -> None:
        """Reroute the operations that are queued for an unreachable node."""
        for queue in list(self._queues.values()):
            if queue.key.endpoint == endpoint and len(queue):
                self._reroute(queue.drain())

    async def _restamp(self, refused: Sequence[Operation]) -> None:
        """Resynchronize the clock, then retry writes that were rejected because of their
        timestamps.
        """
        await self.cluster.refresh()
        for op in refused:
            op.attempts += 1
            self.restamp(op)
        self._reroute(refused)

    def restamp(self, op: Operation) -> None:
        """Give a new timestamp to a write that a node rejected without applying it.

        Fail the write if its deadline has passed or no timestamp can be issued.
        """
        try:
            retry.check_deadline(op, mono_ms())
            self.stamp(op)
        except RefusedError as error:
            self.fail(op, error)
