"""Helpers that all unary gRPC methods share: parsing, deadlines and error handling.

A method returns its protobuf response, a `Failure` or the node's `ErrorResponse`. It may also raise
`UsageError` for an invalid client request, or `PeerError` for an invalid peer request. `unary`
turns each of these errors into a gRPC status. The most frequent methods use `callback_unary`
instead, which avoids the cost of a task for each call.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Generic, Protocol, TypeAlias, TypeVar, cast

from google.protobuf.message import DecodeError, Message
from grpc import RpcMethodHandler, unary_unary_rpc_method_handler
from grpc.aio import AbortError, InternalError, ServicerContext

from dynakv import limits
from dynakv.api.common.submit import HANDLER_FAULT
from dynakv.api.grpc.status import status_of
from dynakv.codec.parsing import TooManyFieldsError, parse
from dynakv.core.auth.rights import Rights
from dynakv.core.caller import (
    REQUEST_ID_HEADER,
    TRACEPARENT_HEADER,
    Api,
    Caller,
    caller_from_headers,
)
from dynakv.errors import ErrorKind, Failure, PeerError, RefusedError, UsageError
from dynakv.faults import log_fault
from dynakv.interfaces import AccessControl, ClientHandler
from dynakv.node.messages.client import ErrorResponse
from dynakv.transport.connection import start_task

Context = ServicerContext[Any, Any]
Method: TypeAlias = "RpcMethodHandler[Any, Any]"  # It is generic only in the type stubs.
Request = TypeVar("Request", bound=Message)
ErrorResult = Failure | ErrorResponse
Serve = Callable[[Request, Context], Awaitable[Message | ErrorResult]]


class Deadline(Protocol):
    """The deadline of a call. Both a `Context` and a `UnaryCall` provide it."""

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None if the call has no deadline."""


class UnaryCall(Deadline, Protocol):
    """A call that waits for one answer. It ignores later answers and those after a cancel."""

    caller: Caller

    def respond(self, message: bytes, *, read_only: bool = False) -> None:
        """Answer with a serialized response. `read_only` means that the call changed nothing."""

    def require_room(self, size: int, *, read_only: bool = False) -> bool:
        """Return True if a response of `size` bytes can be sent, and otherwise fail the call."""

    def fail(self, failure: Failure, leader: str = "") -> None:
        """Answer with an error. `leader` is the Raft leader to which a retry should go."""


def unary(
    method: Serve[Request], request_type: type[Request], node: ClientHandler | None = None
) -> Method:
    """Wrap an async method as a unary gRPC handler that reports errors as gRPC statuses.

    A method that reads or writes keys passes its `node`, which then counts the calls that end in an
    exception.
    """

    async def run(raw: bytes, context: Context) -> Message | ErrorResult:
        return await method(_parse(raw, request_type), context)

    async def serve(raw: bytes, context: Context) -> bytes:
        return await _send_result(context, await _result_of(run(raw, context), context, node))

    return unary_unary_rpc_method_handler(serve)


class CallbackHandler(Generic[Request]):
    """A unary gRPC handler for a method that answers its `UnaryCall` later, from a callback.

    The `nghttp2` engine calls `start`, so that a call needs no task or future. grpcio uses the
    other attributes, which are those of `grpc.RpcMethodHandler`.
    """

    request_streaming = response_streaming = False
    request_deserializer = response_serializer = None
    unary_stream = stream_unary = stream_stream = None

    def __init__(
        self,
        method: Callable[[Request, UnaryCall], None],
        request_type: type[Request],
        node: ClientHandler | None,
    ) -> None:
        """Wrap a method, which may raise the same exceptions as one that is given to `unary`."""
        self._method = method
        self._node = node
        self._request_type = request_type

    def start(self, raw: bytes, call: UnaryCall) -> None:
        """Parse a request and pass it to the method."""
        try:
            self._method(_parse(raw, self._request_type), call)
        except Exception as error:  # noqa: BLE001
            call.fail(_report(error, call.caller, self._node))

    async def unary_unary(self, raw: bytes, context: Context) -> bytes:
        """Serve a call through grpcio."""
        call = _FutureCall(context)
        self.start(raw, call)
        return await _send_result(context, await call.result)


def callback_unary(
    method: Callable[[Request, UnaryCall], None],
    request_type: type[Request],
    node: ClientHandler | None = None,
) -> Method:
    """Wrap a method that answers its call from a callback as a unary gRPC handler."""
    return cast("Method", CallbackHandler(method, request_type, node))


def answer_later(
    call: UnaryCall, work: Awaitable[Message | ErrorResult], node: ClientHandler
) -> None:
    """Run an async method in a task, and answer a call with its result."""

    async def answer() -> None:
        result = await _result_of(work, call, node)
        if isinstance(result, bytes):
            call.respond(result)
        else:
            call.fail(result.failure, result.leader)

    start_task(answer())


class _FutureCall:
    """A `UnaryCall` whose answer completes the future `result`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.caller = caller_of(context)
        self.result: asyncio.Future[bytes | ErrorResponse] = (
            asyncio.get_running_loop().create_future()
        )

    def time_remaining(self) -> float | None:
        return self._context.time_remaining()

    def require_room(self, size: int, *, read_only: bool = False) -> bool:
        del size, read_only
        return not self.result.done()

    def respond(self, message: bytes, *, read_only: bool = False) -> None:
        del read_only
        if not self.result.done():
            self.result.set_result(message)

    def fail(self, failure: Failure, leader: str = "") -> None:
        if not self.result.done():
            self.result.set_result(ErrorResponse([], failure, leader))


def _parse(raw: bytes, request_type: type[Request]) -> Request:
    """Parse a request, or raise `UsageError`.

    grpcio would report unparsable bytes as UNKNOWN, which tells a client that its write may have
    been applied.
    """
    try:
        return parse(raw, request_type, limits.api.REQUEST_FIELDS_MAX)
    except TooManyFieldsError as error:
        raise UsageError(str(error)) from None
    except DecodeError:
        name = request_type.DESCRIPTOR.full_name
        raise UsageError(f"the {len(raw)} bytes of the request are not a valid {name}") from None


async def parse_or_abort(raw: bytes, request_type: type[Request], context: Context) -> Request:
    """Parse a request of a streaming method, or abort the call with INVALID_ARGUMENT.

    If grpcio parsed the request, it would log a traceback for every malformed one.
    """
    try:
        return _parse(raw, request_type)
    except UsageError as error:
        await context.abort(*status_of(Failure(ErrorKind.INVALID, str(error))))


def _report(error: Exception, caller: Caller, node: ClientHandler | None) -> Failure:
    """Return the failure for an exception of a method, and count it if there is a `node`."""
    failure = failure_of(error, caller)
    if node is not None:
        node.count_rejection(caller, failure.kind)
    return failure


def failure_of(error: Exception, caller: Caller) -> Failure:
    """Return the failure that reports an exception of a method. An unexpected one is logged."""
    if isinstance(error, UsageError | PeerError):
        return Failure(ErrorKind.INVALID, str(error))
    if isinstance(error, RefusedError):
        return Failure(ErrorKind.UNAVAILABLE, str(error))
    log_fault("serving a gRPC call", error, caller.request_id)
    return HANDLER_FAULT


async def _result_of(
    work: Awaitable[Message | ErrorResult], context: Deadline, node: ClientHandler | None
) -> bytes | ErrorResponse:
    """Wait for a method, and return its serialized response or its error."""
    try:
        result = await work
    except (AbortError, InternalError):  # The method has ended its call itself.
        raise
    except Exception as error:  # noqa: BLE001
        result = _report(error, caller_of(context), node)
    if isinstance(result, Failure):
        return ErrorResponse([], result)
    return result if isinstance(result, ErrorResponse) else result.SerializeToString()


async def _send_result(context: Context, result: bytes | ErrorResponse) -> bytes:
    if isinstance(result, ErrorResponse):
        request_id = caller_of(context).request_id
        await context.abort(*status_of(result.failure, result.leader, request_id=request_id))
    return result


def require_room(context: Context, size: int, *, read_only: bool) -> None:
    """Abort a call unless the memory budget has room for `size` bytes of its response.

    Call this before building a large response. The engine `grpcio` has no memory budget.
    """
    if size > limits.api.SMALL_RESPONSE_BYTES_MAX and hasattr(context, "require_room"):
        context.require_room(size, read_only=read_only)


def require_cluster(node: ClientHandler, method: Serve[Request]) -> Serve[Request]:
    """Wrap a method so that it rejects requests whose `cluster_id` names another cluster.

    An ID of 0 is always accepted. So is an ID that this cluster had before an unsafe recovery,
    because the client may not know the new ID yet.
    """

    async def serve(request: Request, context: Context) -> Message | ErrorResult:
        requested = cast("Any", request).cluster_id
        cluster_id = node.layout().cluster_id
        if requested and requested != cluster_id and requested not in node.former_clusters():
            return _wrong_cluster(node, requested)
        return await method(request, context)

    return serve


def _wrong_cluster(node: ClientHandler, requested: int) -> Failure:
    header = node.header()
    return Failure(
        ErrorKind.UNAVAILABLE,
        f"nothing was done: the request is for cluster {requested:016x}, and node {header.node_id}"
        f" belongs to cluster {header.cluster_id:016x}",
    )


def caller_of(context: Deadline) -> Caller:
    """Return the origin of a `Context` or a call, with its identity if authentication is on."""
    caller: Caller | None = getattr(context, "caller", None)
    if caller is not None:
        return caller
    # Only the contexts of the engine `grpcio` have no such attribute.
    metadata = {
        key: value.encode(errors="replace")
        for key, value in cast("Context", context).invocation_metadata() or ()
        if isinstance(value, str)
    }
    return caller_from_headers(
        Api.GRPC, metadata.get(REQUEST_ID_HEADER), metadata.get(TRACEPARENT_HEADER)
    )


def rights_of(access: AccessControl | None, context: Deadline) -> Rights | Failure | None:
    """Return the current rights of a call's user, or None if authentication is off."""
    return None if access is None else access.rights_of(caller_of(context))


def timeout_ms(context: Deadline) -> int:
    """Return the node's time budget for a call in milliseconds, or 0 if the call has no deadline.

    The budget is at most `DEADLINE_MS_MAX` and slightly shorter than the caller's remaining time.
    The caller then receives the node's error, which says what failed and if a retry is safe,
    instead of a bare gRPC timeout. The margin also covers gRPC's rounding up of deadlines by up to
    1%.
    """
    remaining_s = context.time_remaining()
    if remaining_s is None:
        return 0
    remaining_ms = int(remaining_s * 1000)
    remaining_ms -= min(limits.api.RESPONSE_MARGIN_MS + remaining_ms // 100, remaining_ms // 4)
    return min(max(1, remaining_ms), limits.api.DEADLINE_MS_MAX)
