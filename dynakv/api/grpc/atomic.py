"""The KVStore methods that need a Raft keyspace.

These are Append, Increment and Execute, and any write with a condition or a request ID. Each call
is submitted to the node as one batch: a list of operations that a Raft group applies atomically.
The batch has a single operation unless the method is Execute.
"""

from collections.abc import Callable
from typing import TypeVar

from dynakv.api.common.submit import QUEUE_FULL, default_ttl_ms, submit
from dynakv.api.grpc import convert
from dynakv.api.grpc.handler import Deadline, ErrorResult, Method, caller_of, timeout_ms, unary
from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    ConditionFailed,
    Delete,
    Expire,
    Increment,
    InvalidOperation,
    Operation,
    SessionExpired,
)
from dynakv.core.topology.layout import DEFAULT_KEYSPACE
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    SESSION_EXPIRED,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
)
from dynakv.v1 import kvstore_pb2 as pb

_WriteResponse = TypeVar("_WriteResponse", pb.PutResponse, pb.DeleteResponse)
_ExpiryResponse = TypeVar("_ExpiryResponse", pb.ExpireResponse, pb.PersistResponse)


class AtomicMethods:
    """The KVStore methods that run as commands of a Raft group."""

    def __init__(self, node: ClientHandler, hlc: Callable[[], int]) -> None:
        """Create the methods for one node. `hlc` returns the node's current HLC timestamp."""
        self._node = node
        self._hlc = hlc

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handlers of Append, Increment and Execute, by method name.

        Put, Delete, Expire and Persist are registered by `KVStore`, which calls this class if a
        request has a condition or a request ID.
        """
        return {
            "Append": unary(self.append, pb.AppendRequest, self._node),
            "Increment": unary(self.increment, pb.IncrementRequest, self._node),
            "Execute": unary(self.execute, pb.ExecuteRequest, self._node),
        }

    async def put(self, request: pb.PutRequest, context: Deadline) -> pb.PutResponse | ErrorResult:
        """Run a Put that has a condition or a request ID."""
        _reject_leaderless_options("put", request)
        operation = convert.decode_put(
            "put",
            request.key,
            request.value,
            (request.ttl_ms, request.expires_at_ms),
            self._default_ttl_ms(request),
            convert.decode_condition("put", request),
            keep=request.keep_ttl,
        )
        return await self._run_write(request, operation, context, pb.PutResponse)

    async def delete(
        self, request: pb.DeleteRequest, context: Deadline
    ) -> pb.DeleteResponse | ErrorResult:
        """Run a Delete that has a condition or a request ID."""
        _reject_leaderless_options("delete", request)
        operation = Delete(request.key, convert.decode_condition("delete", request))
        return await self._run_write(request, operation, context, pb.DeleteResponse)

    async def expire(
        self, request: pb.ExpireRequest, context: Deadline
    ) -> pb.ExpireResponse | ErrorResult:
        """Run an Expire that has a request ID or a condition on the current expiry (`when`)."""
        _reject_leaderless_options("expire", request)
        times_ms = (request.ttl_ms, request.expires_at_ms)
        operation = convert.decode_expire("expire", request.key, times_ms, request.when)
        return await self._run_expiry_change(request, operation, context, pb.ExpireResponse)

    async def persist(
        self, request: pb.PersistRequest, context: Deadline
    ) -> pb.PersistResponse | ErrorResult:
        """Run a Persist that has a request ID."""
        _reject_leaderless_options("persist", request)
        return await self._run_expiry_change(
            request, Expire(request.key), context, pb.PersistResponse
        )

    async def append(
        self, request: pb.AppendRequest, context: Deadline
    ) -> pb.AppendResponse | ErrorResult:
        """Append bytes to a value and return its new length."""
        operation = Append(request.key, request.suffix, self._default_ttl_ms(request))
        outcome = await self._run_operation(request, operation, context)
        if isinstance(outcome, ErrorResult):
            return outcome
        result, leader = outcome
        assert isinstance(result, Applied)
        stamp = pb.Stamp(time=result.time, writer=result.writer)
        return pb.AppendResponse(hlc=self._hlc(), stamp=stamp, length=result.number, leader=leader)

    async def increment(
        self, request: pb.IncrementRequest, context: Deadline
    ) -> pb.IncrementResponse | ErrorResult:
        """Add an amount to a decimal integer value and return the result."""
        operation = Increment(request.key, request.amount, self._default_ttl_ms(request))
        outcome = await self._run_operation(request, operation, context)
        if isinstance(outcome, ErrorResult):
            return outcome
        result, leader = outcome
        assert isinstance(result, Applied)
        stamp = pb.Stamp(time=result.time, writer=result.writer)
        return pb.IncrementResponse(
            hlc=self._hlc(), stamp=stamp, number=result.number, leader=leader
        )

    def _default_ttl_ms(
        self, request: pb.PutRequest | pb.AppendRequest | pb.IncrementRequest
    ) -> int:
        return default_ttl_ms(self._node, request.keyspace or DEFAULT_KEYSPACE)

    async def execute(
        self, request: pb.ExecuteRequest, context: Deadline
    ) -> pb.ExecuteResponse | ErrorResult:
        """Run a batch of operations atomically and return one result per operation."""
        message = convert.decode_execute(
            self._node,
            "batch",
            request.keyspace,
            [request.batch],
            previous=request.previous,
            timeout_ms=timeout_ms(context),
        )
        part = await self._run(message, context)
        if isinstance(part, ErrorResult):
            return part
        return pb.ExecuteResponse(
            hlc=self._hlc(),
            result=convert.encode_batch_result(part.results[0], previous=request.previous),
            leader=part.leader,
        )

    async def _run_write(
        self,
        request: pb.PutRequest | pb.DeleteRequest,
        operation: Operation,
        context: Deadline,
        response_type: Callable[..., _WriteResponse],
    ) -> _WriteResponse | ErrorResult:
        wants_old_value = not request.skip_old_value
        outcome = await self._run_operation(request, operation, context, previous=wants_old_value)
        if isinstance(outcome, ErrorResult):
            return outcome
        result, leader = outcome
        response = response_type(hlc=self._hlc(), leader=leader)
        if isinstance(result, ConditionFailed):
            response.condition_failed = True
            previous = result.current
        else:
            response.stamp.time = result.time
            response.stamp.writer = result.writer
            previous = result.previous
        if wants_old_value:
            convert.set_old_value(response, previous)
        return response

    async def _run_expiry_change(
        self,
        request: pb.ExpireRequest | pb.PersistRequest,
        operation: Operation,
        context: Deadline,
        response_type: Callable[..., _ExpiryResponse],
    ) -> _ExpiryResponse | ErrorResult:
        outcome = await self._run_operation(request, operation, context)
        if isinstance(outcome, ErrorResult):
            return outcome
        result, leader = outcome
        applied = isinstance(result, Applied) and result.took_effect
        return response_type(hlc=self._hlc(), applied=applied, leader=leader)

    async def _run_operation(
        self,
        request: pb.PutRequest
        | pb.DeleteRequest
        | pb.ExpireRequest
        | pb.PersistRequest
        | pb.AppendRequest
        | pb.IncrementRequest,
        operation: Operation,
        context: Deadline,
        *,
        previous: bool = False,
    ) -> tuple[Applied | ConditionFailed, str] | ErrorResult:
        """Run one operation. Return its result and the Raft leader's node ID, or an error."""
        request_id = request.request_id
        message = ExecuteRequest(
            request.keyspace or DEFAULT_KEYSPACE,
            [(operation,)],
            [request_id.client],
            [request_id.sequence],
            [request_id.settled_below],
            [request_id.issued_ms],
            previous,
            timeout_ms(context),
            [request_id.first_attempt],
        )
        part = await self._run(message, context)
        if isinstance(part, ErrorResult):
            return part
        result, *others = part.results[0]
        has_no_condition = isinstance(operation, Append | Increment)
        has_negative_length = (
            isinstance(operation, Append) and isinstance(result, Applied) and result.number < 0
        )
        if (
            others
            or has_negative_length
            or (has_no_condition and isinstance(result, ConditionFailed))
        ):
            # These are the stored results of an earlier request, which cannot have been this one.
            raise UsageError(
                f"nothing was done: request_id (client {request_id.client}, sequence"
                f" {request_id.sequence}) was already used for a different request"
            )
        match result:
            case Applied() | ConditionFailed():
                return result, part.leader
            case InvalidOperation():
                return ErrorResponse(
                    [0], Failure(ErrorKind.PRECONDITION, result.reason), part.leader
                )
            case SessionExpired():
                return ErrorResponse([0], SESSION_EXPIRED, part.leader)
            case _:
                raise AssertionError(result)

    async def _run(
        self, message: ExecuteRequest, context: Deadline
    ) -> ExecuteResponse | ErrorResult:
        collector = submit(self._node, message, caller_of(context))
        if collector is None:
            return QUEUE_FULL
        part = (await collector.parts())[0]
        assert isinstance(part, ExecuteResponse | ErrorResponse)
        return part


def _reject_leaderless_options(
    name: str,
    request: pb.PutRequest | pb.DeleteRequest | pb.ExpireRequest | pb.PersistRequest,
) -> None:
    """Raise `UsageError` if a request sets an option that only leaderless keyspaces accept.

    These options are the consistency level, the write quorum `w` and a client-assigned write
    timestamp (`stamp`).
    """
    chosen = [field for field in ("level", "w") if getattr(request, field)]
    if isinstance(request, pb.PutRequest | pb.DeleteRequest) and request.HasField("stamp"):
        chosen.append("stamp")
    if chosen:
        raise UsageError(
            f"{name}: {' and '.join(chosen)} cannot be combined with a condition or a request ID, "
            "because these need a keyspace in Raft mode"
        )
