"""Helpers that all unary gRPC methods share: submitting requests, deadlines and error handling.

A method returns its protobuf response, a `Failure` or the node's `ErrorResponse`. It may also raise
`UsageError` for an invalid client request, or `PeerError` for an invalid peer request. `unary`
turns each of these errors into a gRPC status.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias, TypeVar, cast

from google.protobuf.message import DecodeError, Message
from grpc import RpcMethodHandler, unary_unary_rpc_method_handler
from grpc.aio import ServicerContext

from dynakv import limits
from dynakv.api.grpc.status import abort
from dynakv.errors import ErrorKind, Failure, PeerError, RefusedError, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import ClientRequest, ClientResponse, ErrorResponse

Context = ServicerContext[Any, Any]
Method: TypeAlias = "RpcMethodHandler[Any, Any]"  # It is generic only in the type stubs.
Request = TypeVar("Request", bound=Message)
ErrorResult = Failure | ErrorResponse
Serve = Callable[[Request, Context], Awaitable[Message | ErrorResult]]

QUEUE_FULL = Failure(
    ErrorKind.EXHAUSTED, "this node has too many unfinished requests. Retry later."
)


class ResponseCollector:
    """Collects the node's responses to one request, until every key has been answered.

    The node may answer a request in several partial responses ("parts"). Each part covers some of
    the request's entries, which are its keys or its atomic batches.

    It uses one future per request, not one per key. A cancelled call needs no cleanup, because the
    node drops its reference to the collector after the last part.
    """

    __slots__ = ("_complete", "_missing", "_parts")

    def __init__(self, entries: int) -> None:
        """Create a collector that waits for `entries` keys or batches, at least one."""
        assert entries > 0
        self._missing = entries
        self._parts: list[ClientResponse] = []
        self._complete: asyncio.Future[list[ClientResponse]] = (
            asyncio.get_running_loop().create_future()
        )

    def add(self, part: ClientResponse) -> None:
        """Store a response that answers some of the request's keys. The node calls this."""
        self._parts.append(part)
        self._missing -= len(part.entries)
        # The future is done already if the call was cancelled.
        if self._missing <= 0 and not self._complete.done():
            self._complete.set_result(self._parts)

    async def parts(self) -> list[ClientResponse]:
        """Wait until every key of the request is answered, and return the partial responses."""
        return await self._complete


def submit(
    node: ClientHandler, message: ClientRequest, entries: int = 1
) -> ResponseCollector | None:
    """Submit a request with `entries` keys or batches to the node.

    Return the object that collects the responses, or None if the node's queue is full.
    """
    collector = ResponseCollector(entries)
    return collector if node.submit(message, collector.add) else None


def unary(method: Serve[Request], request_type: type[Request]) -> Method:
    """Wrap an async method as a unary gRPC handler that reports errors as gRPC statuses.

    The handler parses the request itself. gRPC would report unparsable bytes as UNKNOWN, which
    tells a client that its write may have been applied.
    """

    async def serve(raw: bytes, context: Context) -> bytes:
        try:
            request = request_type.FromString(raw)
        except DecodeError:
            name = request_type.DESCRIPTOR.full_name
            reason = f"the {len(raw)} bytes of the request are not a valid {name}"
            await abort(context, Failure(ErrorKind.INVALID, reason))
        try:
            response = await method(request, context)
        except (UsageError, PeerError) as error:
            response = Failure(ErrorKind.INVALID, str(error))
        except RefusedError as error:
            response = Failure(ErrorKind.UNAVAILABLE, str(error))
        if isinstance(response, ErrorResponse):
            await abort(context, response.failure, response.leader)
        if isinstance(response, Failure):
            await abort(context, response)
        return response.SerializeToString()

    return unary_unary_rpc_method_handler(serve)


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


def timeout_ms(context: Context) -> int:
    """Return the node's time budget for a call in milliseconds, or 0 if the call has no deadline.

    The budget is at most `DEADLINE_MS_MAX` and slightly shorter than the caller's remaining time.
    The caller then receives the node's error, which says what failed and if a retry is safe,
    instead of a bare gRPC timeout. The margin also covers gRPC's rounding up of deadlines by up to
    1%.
    """
    remaining_s = cast("float | None", context.time_remaining())  # The type stubs omit None.
    if remaining_s is None:
        return 0
    remaining_ms = int(remaining_s * 1000)
    remaining_ms -= min(limits.api.RESPONSE_MARGIN_MS + remaining_ms // 100, remaining_ms // 4)
    return min(max(1, remaining_ms), limits.api.DEADLINE_MS_MAX)
