"""Pipelines and transactions: operations that are collected first and then executed together.

A pipeline sends operations on any keys in one request, and the node executes them in order. It is
not atomic. `client/pipeline_runner.py` sends and retries it. A transaction is an atomic batch on
the keys of one shard group in a Raft keyspace.

Adding an operation returns a `PendingResult`. The methods that add operations are shared by both
clients. Only `execute` and the context manager differ between the sync and async classes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import datetime, timedelta
from functools import partial
from types import TracebackType
from typing import Any, ClassVar, Generic, Self, TypeVar

from dynakv.client import arguments, codec, retry, settings
from dynakv.client.dispatcher import STAMPED_KINDS, Dispatcher
from dynakv.client.operation import Operation, OperationKind, RequestOptions, window_full_error
from dynakv.client.results import BatchError, Entry, Stamp, WriteResult
from dynakv.client.retry import AttemptFailure, FailureCause, RetryDecision
from dynakv.client.session import mono_ms
from dynakv.errors import DynaKVError, UnknownOutcomeError, UsageError
from dynakv.v1 import kvstore_pb2 as pb

T = TypeVar("T")


class PendingResult(Generic[T]):
    """The result of an operation in a pipeline or transaction, available after execution."""

    __slots__ = ("_outcome", "_owner_name")

    def __init__(self, owner_name: str) -> None:
        """Create an unset result. `owner_name` is "pipeline" or "transaction", for error messages."""
        self._owner_name = owner_name
        self._outcome: Any = None

    def set_outcome(self, outcome: object) -> None:
        """Store the result or a DynaKVError. Only the pipeline or transaction calls this."""
        self._outcome = (outcome,)

    def result(self) -> T:
        """Return the result of the operation.

        Returns:
            The value that the method which added the operation documents.

        Raises:
            UsageError: The pipeline or transaction has not been executed yet.
            DynaKVError: The operation failed with this error.
        """
        if self._outcome is None:
            raise UsageError(f"the {self._owner_name} of this result has not been run yet")
        (outcome,) = self._outcome
        if isinstance(outcome, DynaKVError):
            raise outcome
        value: T = outcome
        return value


class DeferredBatch:
    """Base class for a list of operations that is executed once, with a result for each."""

    NAME: ClassVar[str]  # "pipeline" or "transaction", for error messages.

    def __init__(self) -> None:
        """Start with no operations."""
        self._results: list[PendingResult[Any]] = []
        self._bytes = 0
        self._is_executed = False

    def __len__(self) -> int:
        return len(self._results)

    async def run(self) -> list[Any]:
        """Execute the operations, fill in the pending results, and return them in order."""
        self._check_not_executed()
        self._is_executed = True
        # Callers see this error during execution, and permanently if it is cancelled.
        self._fail_all(
            UnknownOutcomeError(f"the {self.NAME} was not brought to its end; it may have happened")
        )
        try:
            outcomes = await self._send_operations() if self._results else []
        except DynaKVError as error:
            self._fail_all(error)
            raise
        for pending, outcome in zip(self._results, outcomes, strict=True):
            pending.set_outcome(outcome)
        return outcomes

    def _fail_all(self, error: DynaKVError) -> None:
        for pending in self._results:
            pending.set_outcome(error)

    async def _send_operations(self) -> list[Any]:
        """Send the operations and return a result or a DynaKVError for each."""
        raise NotImplementedError

    def _add_result(self, size_bytes: int) -> PendingResult[Any]:
        """Check the limits for one more operation with `size_bytes` of values, and add its result."""
        self._check_not_executed()
        if len(self._results) >= settings.PIPELINE_KEYS_MAX:
            raise UsageError(
                f"the {self.NAME} has {len(self._results)} requests: must have at most "
                f"{settings.PIPELINE_KEYS_MAX}; begin another one for the rest"
            )
        size_bytes += self._bytes
        if size_bytes > settings.PIPELINE_BYTES_MAX:
            raise UsageError(
                f"the values of the {self.NAME} have {size_bytes} bytes: must have at most "
                f"{settings.PIPELINE_BYTES_MAX}; begin another one for the rest"
            )
        self._bytes = size_bytes
        pending: PendingResult[Any] = PendingResult(self.NAME)
        self._results.append(pending)
        return pending

    def _check_not_executed(self) -> None:
        if self._is_executed:
            raise UsageError(f"this {self.NAME} has been run: begin a new one")


class AsyncBatchBase(DeferredBatch):
    """Base class for an async context manager that executes its operations on exit."""

    async def __aenter__(self) -> Self:
        """Return this object, so that the block can add operations to it."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Execute the operations, unless that has already happened or the block raised an error."""
        if kind is None and not self._is_executed:
            await self.run()


class BatchBase(DeferredBatch):
    """Base class for a context manager that executes its operations on exit."""

    def execute(self) -> list[Any]:
        """Execute the operations and return their results in order."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        """Return this object, so that the block can add operations to it."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Execute the operations, unless that has already happened or the block raised an error."""
        if kind is None and not self._is_executed:
            self.execute()


async def run_pipeline(dispatcher: Dispatcher, ops: Sequence[Operation]) -> None:
    """Send and retry a pipeline's operations until each has a result or an error.

    The operations must have been admitted by `dispatcher` and have the same options and deadline.
    """
    pending = list(ops)
    try:
        while pending:
            pending = await _attempt(dispatcher, pending)
    finally:
        for op in pending:  # Operations remain only if the caller was cancelled.
            dispatcher.abandon(op)


async def _attempt(dispatcher: Dispatcher, pending: list[Operation]) -> list[Operation]:
    """Make one attempt, wait for the backoff, and return the operations that remain to be sent."""
    batch_size = min((op.batch_max for op in pending if op.batch_max), default=len(pending))
    ready = await _wait_for_request_ids(dispatcher, pending[:batch_size])
    if not ready:
        for op in pending:
            closed = retry.closed_error(op, is_sent=False)
            dispatcher.fail(op, closed if dispatcher.is_closed else window_full_error())
        return []
    pending, rest = pending[:ready], pending[ready:]
    cluster = dispatcher.cluster
    now_ms = mono_ms()
    first = pending[0]
    avoided = max((op.avoided for op in pending), key=len)
    endpoint = cluster.router.choose(first.options.keyspace, first.key, avoided, now_ms)
    attempt_ms = max(retry.attempt_timeout_ms(first.deadline_ms - now_ms, first.attempt_ms), 1)
    steps = codec.group_into_steps(pending)
    request = codec.encode_pipeline(steps, cluster.clock.writer)
    response = await cluster.channels.pipeline(endpoint, request, attempt_ms)
    if isinstance(response, AttemptFailure):
        outcomes: list[object] = [response] * len(pending)
        cluster.record_failure(endpoint, response, mono_ms())
    else:
        cluster.observe_clock(response.hlc, mono_ms())
        dispatcher.learn_leaders(steps, response)
        outcomes = codec.decode_pipeline(endpoint, steps, response)[1]
        for outcome in outcomes:
            if isinstance(outcome, AttemptFailure):
                cluster.record_failure(endpoint, outcome, mono_ms())
    retries, wait_ms, restamped = _process_outcomes(dispatcher, pending, outcomes, endpoint)
    if restamped:
        await cluster.refresh()
        for op in restamped:
            dispatcher.restamp(op)
        retries = [op for op in retries if not op.done.done()]
    if retries:
        await cluster.pause(wait_ms)
    return retries + rest


async def _wait_for_request_ids(dispatcher: Dispatcher, pending: Sequence[Operation]) -> int:
    """Assign request IDs and return how many leading operations can be sent now.

    Return 0 if the first operation gets no ID before the deadline, or if the client is closed.
    """
    ready_count: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    _assign_request_ids(dispatcher, pending, ready_count)
    try:
        async with asyncio.timeout(max(pending[0].deadline_ms - mono_ms(), 0) / 1000):
            return await ready_count
    # An operation without an ID has never been sent, and neither have those after it.
    except TimeoutError:
        return 0


def _assign_request_ids(
    dispatcher: Dispatcher, pending: Sequence[Operation], ready_count: "asyncio.Future[int]"
) -> None:
    """Assign IDs to as many leading operations as possible, and set `ready_count` to their number.

    Only the first operation waits for window space. A later one must not wait, because the window
    may be full of the earlier operations of this pipeline, which have not been sent yet.
    """
    if ready_count.done():  # The caller timed out or was cancelled.
        return
    if dispatcher.is_closed:
        ready_count.set_result(0)
        return
    on_space = partial(_assign_request_ids, dispatcher, pending, ready_count)
    for index, op in enumerate(pending):
        needs_id = op.kind is OperationKind.EXECUTE and not op.sequence
        if needs_id and not dispatcher.assign_request_id(op, None if index else on_space):
            if index:
                ready_count.set_result(index)
            return
    ready_count.set_result(len(pending))


def _process_outcomes(
    dispatcher: Dispatcher, pending: Sequence[Operation], outcomes: Sequence[object], endpoint: str
) -> tuple[list[Operation], int, list[Operation]]:
    """Finish the operations that need no retry.

    Returns:
        The operations to retry, the backoff in ms, and the subset that needs a new stamp.
    """
    now_ms = mono_ms()
    retries: list[Operation] = []
    restamped: list[Operation] = []
    waits_ms = [0]
    # Keys with an operation to retry, and the failure that caused it.
    retried_keys: dict[bytes, AttemptFailure] = {}
    attempted = list(zip(pending, outcomes, strict=True))
    any_write_succeeded = any(
        op.kind in STAMPED_KINDS and not isinstance(outcome, AttemptFailure)
        for op, outcome in attempted
    )
    last_applied, last_possibly_applied = _last_writes(attempted)
    for index, (op, outcome) in enumerate(attempted):
        last_writes = last_possibly_applied if op.is_read else last_applied
        is_overtaken = last_writes.get(op.key, -1) > index
        if not isinstance(outcome, AttemptFailure):
            if op.key not in retried_keys or not (op.is_read or op.time):
                dispatcher.succeed(op, outcome)
            elif is_overtaken:
                dispatcher.fail(op, retry.final_error(op, _overtaken_failure(retried_keys[op.key])))
            else:
                op.may_be_applied = not op.is_read
                retries.append(op)
            continue
        can_split = outcome.cause is FailureCause.TOO_LARGE and not is_overtaken
        decision = retry.decide(op, outcome, len(pending) if can_split else 1)
        if decision is RetryDecision.SPLIT:
            retried_keys[op.key] = outcome
            retries.append(op)
            continue
        # Do not restamp if any write succeeded. The new stamp would be higher than that of a later
        # write in the pipeline, and would overwrite it.
        if decision is RetryDecision.RESTAMP and not any_write_succeeded:
            restamped.append(op)
        elif decision is not RetryDecision.RETRY or is_overtaken:
            op.attempts += 1
            op.tried = (*op.tried, endpoint)
            reason = _overtaken_failure(outcome) if decision is RetryDecision.RETRY else outcome
            dispatcher.fail(op, retry.final_error(op, reason))
            continue
        wait_ms = dispatcher.plan_retry(op, outcome, endpoint, now_ms)
        if wait_ms is None:
            dispatcher.fail(op, retry.final_error(op, outcome))
        else:
            waits_ms.append(wait_ms)
            retried_keys[op.key] = outcome
            retries.append(op)
    return retries, max(waits_ms), [op for op in restamped if op in retries]


def _last_writes(
    attempted: Iterable[tuple[Operation, object]],
) -> tuple[dict[bytes, int], dict[bytes, int]]:
    """Return two maps from a key to the index of its last write in the pipeline.

    The first covers Raft writes that were applied. The second covers all writes that were or may
    have been applied.
    """
    last_applied: dict[bytes, int] = {}
    last_possibly_applied: dict[bytes, int] = {}
    for index, (op, outcome) in enumerate(attempted):
        if op.is_read:
            continue
        if not isinstance(outcome, AttemptFailure):
            last_possibly_applied[op.key] = index
            if op.kind is OperationKind.EXECUTE:
                last_applied[op.key] = index
        elif outcome.cause.is_outcome_unknown:
            last_possibly_applied[op.key] = index
    return last_applied, last_possibly_applied


def _overtaken_failure(failure: AttemptFailure) -> AttemptFailure:
    text = f"{failure.text}; a later write of the key in the pipeline may be done, so no retry"
    return AttemptFailure(failure.cause, text)


Key = bytes | str


class PipelineBase(DeferredBatch):
    """The methods that add operations to a pipeline, shared by both clients."""

    NAME = "pipeline"

    def __init__(
        self, dispatcher: Dispatcher, options: RequestOptions, timeout_ms: int, attempt_ms: int
    ) -> None:
        """Create an empty pipeline whose operations share the options and one deadline."""
        super().__init__()
        self._dispatcher = dispatcher
        self._options = options
        self._timeout_ms = timeout_ms
        self._attempt_ms = attempt_ms
        self._queued: list[dict[str, Any]] = []

    def parameters(self) -> tuple[Dispatcher, RequestOptions, int, int]:
        """Return the constructor arguments, from which `Client` builds its synchronous pipeline."""
        return self._dispatcher, self._options, self._timeout_ms, self._attempt_ms

    def get(self, key: Key) -> PendingResult[bytes | None]:
        """Read a value; None where there is none."""
        return self._add(OperationKind.GET, key)

    def get_entry(self, key: Key) -> PendingResult[Entry]:
        """Read value, stamp and deadline."""
        return self._add(OperationKind.GET, key, wants_entry=True)

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> PendingResult[WriteResult]:
        """Write a key, as `put` of the client does."""
        ttl_ms, expires_at_ms = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
        raw = arguments.value(value)
        return self._add(
            OperationKind.PUT,
            key,
            value=raw,
            ttl_ms=ttl_ms,
            expires_at_ms=expires_at_ms,
            keep_ttl=keep_ttl,
        )

    def delete(self, key: Key) -> PendingResult[WriteResult]:
        """Delete a key."""
        return self._add(OperationKind.DELETE, key)

    def expire(
        self, key: Key, ttl: timedelta | None = None, *, expires_at: datetime | None = None
    ) -> PendingResult[bool]:
        """Set the deadline of an existing key; False where it is absent."""
        ttl_ms, expires_at_ms = arguments.required_expiry(ttl, expires_at)
        return self._add(OperationKind.EXPIRE, key, ttl_ms=ttl_ms, expires_at_ms=expires_at_ms)

    def persist(self, key: Key) -> PendingResult[bool]:
        """Take the deadline off an existing key; False where it is absent."""
        return self._add(OperationKind.PERSIST, key)

    def _add(self, kind: OperationKind, key: Key, **fields: Any) -> PendingResult[Any]:
        raw = arguments.key(key)
        pending = self._add_result(len(fields.get("value", b"")))
        self._queued.append({"kind": kind, "key": raw, **fields})
        return pending

    async def run(self) -> list[Any]:
        """Execute the pipeline and return the results in order, or raise BatchError."""
        outcomes = await super().run()
        if any(isinstance(outcome, DynaKVError) for outcome in outcomes):
            raise BatchError(outcomes)
        return outcomes

    async def _send_operations(self) -> list[Any]:
        dispatcher = self._dispatcher
        loop = dispatcher.attach()
        deadline_ms = mono_ms() + self._timeout_ms
        await dispatcher.cluster.wait_ready(self._options.keyspace, deadline_ms)
        ops = [
            _make_operation(
                fields, self._options, loop.create_future(), deadline_ms, self._attempt_ms
            )
            for fields in self._queued
        ]
        dispatcher.admit_all(ops)
        await run_pipeline(dispatcher, ops)
        return [op.done.exception() or op.done.result() for op in ops]


def _make_operation(
    fields: dict[str, Any],
    options: RequestOptions,
    done: "asyncio.Future[Any]",
    deadline_ms: int,
    attempt_ms: int,
) -> Operation:
    rest = dict(fields)
    op = Operation(rest.pop("kind"), rest.pop("key"), options, done, deadline_ms, attempt_ms)
    for name, given in rest.items():
        setattr(op, name, given)
    return op


class AsyncPipeline(AsyncBatchBase, PipelineBase):
    """A pipeline from `AsyncClient.pipeline`. It is executed when its `async with` block ends."""

    async def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises BatchError where some failed."""
        return await self.run()


class Pipeline(BatchBase, PipelineBase):
    """A pipeline from `Client.pipeline`. It is executed when its `with` block ends."""

    def __init__(self, template: AsyncPipeline, wait: Callable[[Any], Any]) -> None:
        """Copy the settings of `template`. `wait` runs a coroutine in the client's event loop."""
        super().__init__(*template.parameters())
        self._wait = wait

    def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises BatchError where some failed."""
        results: list[Any] = self._wait(self.run())
        return results


# Sends an atomic batch: (operations, decode, keyspace, timeout, previous=...) -> results.
SendBatch = Callable[..., Awaitable[Any]]


class TransactionBase(DeferredBatch):
    """The methods that add operations to a transaction, shared by both clients."""

    NAME = "transaction"

    def __init__(self, send: SendBatch, keyspace: str, timeout: float | timedelta | None) -> None:
        """Create an empty transaction that is sent to the cluster with `send`."""
        super().__init__()
        self._send = send
        self._keyspace = keyspace
        self._timeout = timeout
        self._operations: list[pb.Operation] = []
        self._decoders: list[Callable[[pb.OperationResult], Any]] = []

    def parameters(self) -> tuple[SendBatch, str, float | timedelta | None]:
        """Return the constructor arguments, from which `Client` builds its synchronous transaction."""
        return self._send, self._keyspace, self._timeout

    def get(self, key: Key) -> PendingResult[bytes | None]:
        """Read a value as the transaction finds it; None where there is none."""
        return self._add(key, pb.Operation(read=pb.ReadOperation()), codec.decode_value)

    def get_entry(self, key: Key) -> PendingResult[Entry]:
        """Read value, stamp and deadline."""
        decode = partial(codec.decode_entry, arguments.key(key))
        return self._add(key, pb.Operation(read=pb.ReadOperation()), decode)

    def check(self, key: Key, expected: bytes | str | Stamp | None) -> None:
        """Hold the transaction to a key's value or stamp, or (None) to its having no value."""
        condition = codec.encode_condition(arguments.expected(expected))
        operation = pb.Operation(read=pb.ReadOperation(), condition=condition)
        self._add(key, operation, codec.decode_check)

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> PendingResult[WriteResult]:
        """Write a key, as `put` of the client does; the result shows what was there before."""
        ttl_ms, expires_at_ms = arguments.expiry(ttl, expires_at, keep_ttl=keep_ttl)
        put = pb.PutOperation(
            value=arguments.value(value),
            ttl_ms=ttl_ms,
            expires_at_ms=expires_at_ms,
            keep_ttl=keep_ttl,
        )
        decode = partial(codec.decode_write, arguments.key(key), previous=True)
        return self._add(key, pb.Operation(put=put), decode)

    def delete(self, key: Key) -> PendingResult[WriteResult]:
        """Delete a key; the result shows what was there before."""
        decode = partial(codec.decode_write, arguments.key(key), previous=True)
        return self._add(key, pb.Operation(delete=pb.DeleteOperation()), decode)

    def append(self, key: Key, suffix: bytes | str) -> PendingResult[int]:
        """Put bytes behind a value; the result is its new length."""
        operation = pb.Operation(append=arguments.value(suffix, "suffix"))
        return self._add(key, operation, codec.decode_number)

    def increment(self, key: Key, amount: int = 1) -> PendingResult[int]:
        """Add to a number in decimal digits; the result is what it came to."""
        operation = pb.Operation(increment=arguments.amount(amount))
        return self._add(key, operation, codec.decode_number)

    def expire(
        self, key: Key, ttl: timedelta | None = None, *, expires_at: datetime | None = None
    ) -> PendingResult[bool]:
        """Set the deadline of an existing key; False where it is absent."""
        ttl_ms, expires_at_ms = arguments.required_expiry(ttl, expires_at)
        expire = pb.ExpireOperation(ttl_ms=ttl_ms, expires_at_ms=expires_at_ms)
        return self._add(key, pb.Operation(expire=expire), codec.decode_applied)

    def persist(self, key: Key) -> PendingResult[bool]:
        """Take the deadline off a key; False where it has none."""
        return self._add(key, pb.Operation(expire=pb.ExpireOperation()), codec.decode_applied)

    def _add(
        self, key: Key, operation: pb.Operation, decode: Callable[[pb.OperationResult], Any]
    ) -> PendingResult[Any]:
        operation.key = arguments.key(key)
        payloads = (operation.put.value, operation.append, operation.condition.value)
        # The node counts the same fields against its size limit.
        pending = self._add_result(sum(map(len, payloads)))
        self._operations.append(operation)
        self._decoders.append(decode)
        return pending

    async def _send_operations(self) -> list[Any]:
        keys = [operation.key for operation in self._operations]
        decode = codec.transaction_decoder(keys, self._decoders)
        results: list[Any] = await self._send(
            self._operations, decode, self._keyspace, self._timeout, previous=True
        )
        return results


class AsyncTransaction(AsyncBatchBase, TransactionBase):
    """A transaction from `AsyncClient.transaction`. It commits when its `async with` block ends."""

    async def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises ConditionError."""
        return await self.run()


class Transaction(BatchBase, TransactionBase):
    """A transaction from `Client.transaction`. It commits when its `with` block ends."""

    def __init__(self, template: AsyncTransaction, wait: Callable[[Any], Any]) -> None:
        """Copy the settings of `template`. `wait` runs a coroutine in the client's event loop."""
        super().__init__(*template.parameters())
        self._wait = wait

    def execute(self) -> list[Any]:
        """Run it and return the results, in order. Raises ConditionError."""
        results: list[Any] = self._wait(self.run())
        return results
