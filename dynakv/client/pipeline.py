"""Pipelines: operations that are collected first and then sent in one request.

The node executes the operations of a pipeline in order, but not atomically. Adding an operation
returns a `PendingResult`. `client/pipeline_runner.py` sends and retries the request.

The methods that add operations are shared by both clients. Only `execute` and the context manager
differ. `client/transaction.py` uses the same base classes.
"""

import asyncio
from collections.abc import Callable
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import Any, ClassVar, Generic, Self, TypeVar

from dynakv.client import arguments, settings
from dynakv.client.arguments import Duration, Key
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.pipeline_runner import run_pipeline
from dynakv.client.results import BatchError, Entry, WriteResult
from dynakv.client.submitter import is_live, live_entry, seconds_left
from dynakv.errors import DynaKVError, UnknownOutcomeError, UsageError

T = TypeVar("T")


class PendingResult(Generic[T]):
    """The result of an operation in a pipeline or transaction, available after execution."""

    __slots__ = ("_outcome", "_owner_name")

    def __init__(self, owner_name: str) -> None:
        """Create an unset result. `owner_name` is "pipeline" or "transaction"."""
        self._owner_name = owner_name
        self._outcome: Any = None

    def set_outcome(self, outcome: object) -> None:
        """Store the result or a DynaKVError. Only the pipeline or transaction calls this."""
        self._outcome = (outcome,)

    def result(self) -> T:
        """Return the result of the operation.

        Returns:
            The same kind of value as the corresponding method of the client.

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

    async def _run(self) -> list[Any]:
        """Execute the operations, fill in the pending results, and return them in order."""
        self._check_not_executed()
        self._is_executed = True
        # Callers see this error during execution, and permanently if it is cancelled.
        self._fail_all(UnknownOutcomeError(f"the {self.NAME} did not finish; it may have happened"))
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
        """Return the pending result for a new operation whose values have `size_bytes` bytes.

        Raise UsageError if the pipeline or transaction is full or has already run.
        """
        self._check_not_executed()
        if len(self._results) >= settings.PIPELINE_KEYS_MAX:
            raise UsageError(
                f"the {self.NAME} has {len(self._results)} requests: must have at most "
                f"{settings.PIPELINE_KEYS_MAX}; use another one for the rest"
            )
        size_bytes += self._bytes
        if size_bytes > settings.PIPELINE_BYTES_MAX:
            raise UsageError(
                f"the values of the {self.NAME} have {size_bytes} bytes: must have at most "
                f"{settings.PIPELINE_BYTES_MAX}; use another one for the rest"
            )
        self._bytes = size_bytes
        pending: PendingResult[Any] = PendingResult(self.NAME)
        self._results.append(pending)
        return pending

    def _check_not_executed(self) -> None:
        if self._is_executed:
            raise UsageError(f"this {self.NAME} has been run; create a new one")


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
            await self._run()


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


class PipelineBase(DeferredBatch):
    """The methods that add operations to a pipeline, shared by both clients."""

    NAME = "pipeline"

    def __init__(
        self,
        dispatcher: Dispatcher,
        options: RequestOptions,
        timeout_ms: int,
        attempt_timeout_ms: int,
    ) -> None:
        """Create an empty pipeline whose operations share the options and one deadline."""
        super().__init__()
        self._dispatcher = dispatcher
        self._options = options
        self._timeout_ms = timeout_ms
        self._attempt_ms = attempt_timeout_ms
        self._queued: list[dict[str, Any]] = []

    def constructor_arguments(self) -> tuple[Dispatcher, RequestOptions, int, int]:
        """Return the constructor arguments, from which `Client` builds its synchronous pipeline."""
        return self._dispatcher, self._options, self._timeout_ms, self._attempt_ms

    def get(self, key: Key) -> PendingResult[bytes | None]:
        """Add a read of a key's value.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: the value, or None if the key does not exist.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
        return self._add(OperationKind.GET, key)

    def get_entry(self, key: Key) -> PendingResult[Entry | None]:
        """Add a read of a key's value, stamp (version) and expiry.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: the entry, or None if the key does not exist.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
        return self._add(OperationKind.GET, key, convert_entry=live_entry)

    def exists(self, key: Key) -> PendingResult[bool]:
        """Add a read of whether a key exists.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: True if the key exists.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
        return self._add(OperationKind.GET, key, convert_entry=is_live)

    def ttl(self, key: Key) -> PendingResult[float | None]:
        """Add a read of the time until a key expires.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: seconds, `math.inf` if the key has no expiry, or None if the key does
            not exist.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
        return self._add(
            OperationKind.GET, key, convert_entry=partial(seconds_left, self._dispatcher)
        )

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
    ) -> PendingResult[WriteResult]:
        """Add a write of a value.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            value: Up to 1 MiB, unless the cluster sets another limit.
            ttl: Seconds or a timedelta, 1 ms to 100 years. Default: the keyspace's TTL.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.
            keep_ttl: Keep the key's current expiry, instead of `ttl` or `expires_at`.

        Returns:
            A pending result: the stamp (version) of the write.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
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
        """Add a delete of a key.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: the stamp (version) of the delete.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
        return self._add(OperationKind.DELETE, key)

    def expire(
        self, key: Key, ttl: Duration | None = None, *, expires_at: datetime | None = None
    ) -> PendingResult[bool]:
        """Add an operation that sets the expiry of a key. Give either `ttl` or `expires_at`.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.
            ttl: Seconds or a timedelta, 1 ms to 100 years.
            expires_at: Absolute expiry with a time zone, instead of `ttl`.

        Returns:
            A pending result: True if the expiry was set, False if the key does not exist.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
        ttl_ms, expires_at_ms = arguments.required_expiry(ttl, expires_at)
        return self._add(OperationKind.EXPIRE, key, ttl_ms=ttl_ms, expires_at_ms=expires_at_ms)

    def persist(self, key: Key) -> PendingResult[bool]:
        """Add an operation that removes the expiry of a key.

        Args:
            key: 1 to 4,096 bytes. A str is encoded as UTF-8.

        Returns:
            A pending result: False if the key does not exist or, in a Raft keyspace, had no expiry.

        Raises:
            UsageError: An argument is invalid, or the pipeline is full or has already run.
        """
        return self._add(OperationKind.PERSIST, key)

    def _add(self, kind: OperationKind, key: Key, **fields: Any) -> PendingResult[Any]:
        raw = arguments.key(key)
        pending = self._add_result(len(fields.get("value", b"")))
        self._queued.append({"kind": kind, "key": raw, **fields})
        return pending

    async def _run(self) -> list[Any]:
        """Execute the pipeline and return the results in order, or raise BatchError."""
        outcomes = await super()._run()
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
        return [op.future.exception() or op.future.result() for op in ops]


def _make_operation(
    fields: dict[str, Any],
    options: RequestOptions,
    future: "asyncio.Future[Any]",
    deadline_ms: int,
    attempt_timeout_ms: int,
) -> Operation:
    rest = dict(fields)
    op = Operation(
        rest.pop("kind"), rest.pop("key"), options, future, deadline_ms, attempt_timeout_ms
    )
    for name, given in rest.items():
        setattr(op, name, given)
    return op


class AsyncPipeline(AsyncBatchBase, PipelineBase):
    """A pipeline from `AsyncClient.pipeline`. It is executed when its `async with` block ends."""

    async def execute(self) -> list[Any]:
        """Send the pipeline and wait for its results. A pipeline can be executed only once.

        Returns:
            The results, in the order in which the operations were added.

        Raises:
            UsageError: The pipeline has already run, or the client is closed.
            RefusedError: Nothing was sent. It is safe to retry with a new pipeline.
            BatchError: Some operations failed. It holds the result or error of each operation.
        """
        return await self._run()


class Pipeline(BatchBase, PipelineBase):
    """A pipeline from `Client.pipeline`. It is executed when its `with` block ends."""

    def __init__(self, template: AsyncPipeline, wait: Callable[[Any], Any]) -> None:
        """Copy the settings of `template`. `wait` runs a coroutine in the client's event loop."""
        super().__init__(*template.constructor_arguments())
        self._wait = wait

    def execute(self) -> list[Any]:
        """Send the pipeline and wait for its results. A pipeline can be executed only once.

        Returns:
            The results, in the order in which the operations were added.

        Raises:
            UsageError: The pipeline has already run, or the client is closed.
            RefusedError: Nothing was sent. It is safe to retry with a new pipeline.
            BatchError: Some operations failed. It holds the result or error of each operation.
        """
        results: list[Any] = self._wait(self._run())
        return results
