"""Collects the parts of the node's answer to one message.

How a failure shows on the wire: a gRPC status with google.rpc.ErrorInfo.

The status code says what went wrong in gRPC's words; the metadata `retry` of the ErrorInfo says
what the caller may do next, which the code alone does not: a client needs no table of ours.

One way to serve a unary method: what is wrong with a call becomes its status, no stack trace.

A method returns its response or why there is none (a Failure, or the node's Refused), or raises
UsageError for a request that contradicts itself, PeerError for one that no member of a cluster
sends. Bytes that are no request at all are
refused here as well: left to gRPC they would become UNKNOWN, which tells a writer that the write
may have happened.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, Never, TypeAlias, TypeVar, cast

from google.protobuf.any_pb2 import Any as AnyMessage
from google.protobuf.message import DecodeError, Message
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status
from grpc import RpcMethodHandler, StatusCode, unary_unary_rpc_method_handler
from grpc.aio import ServicerContext

from dynakv import limits
from dynakv.errors import ErrorKind, Failure, PeerError, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import ClientRequest, ClientResponse, ErrorResponse
from dynakv.v1 import kvstore_pb2 as pb

QUEUE_FULL = Failure(
    ErrorKind.EXHAUSTED, "this node has too many unfinished requests; come back later"
)


class ResponseCollector:
    """Waits until every entry of a message is answered: one future a message, none a key.

    A caller that goes away leaves nothing behind but this object, which the node lets go of with
    the last part.
    """

    __slots__ = ("_complete", "_missing", "_parts")

    def __init__(self, entries: int) -> None:
        """Wait for so many entries; at least one."""
        assert entries > 0
        self._missing = entries
        self._parts: list[ClientResponse] = []
        self._complete: asyncio.Future[list[ClientResponse]] = (
            asyncio.get_running_loop().create_future()
        )

    def add(self, part: ClientResponse) -> None:
        """Add a part; called by the node."""
        self._parts.append(part)
        self._missing -= len(part.entries)
        if self._missing <= 0 and not self._complete.done():  # done: the caller has gone away
            self._complete.set_result(self._parts)

    async def parts(self) -> list[ClientResponse]:
        """Return the answer once it is complete."""
        return await self._complete


def submit(
    inbox: ClientHandler, message: ClientRequest, entries: int = 1
) -> ResponseCollector | None:
    """Hand a message of so many entries to the node; None where its queue is full."""
    collector = ResponseCollector(entries)
    return collector if inbox.submit(message, collector.add) else None


DOMAIN: Final = "dynakv"
DETAILS_KEY: Final = "grpc-status-details-bin"  # where grpc_status.rpc_status looks for it

CODES: Final[dict[ErrorKind, StatusCode]] = {
    ErrorKind.INVALID: StatusCode.INVALID_ARGUMENT,
    ErrorKind.PRECONDITION: StatusCode.FAILED_PRECONDITION,
    ErrorKind.UNAVAILABLE: StatusCode.UNAVAILABLE,
    ErrorKind.EXHAUSTED: StatusCode.RESOURCE_EXHAUSTED,
    ErrorKind.TIMEOUT: StatusCode.DEADLINE_EXCEEDED,
    ErrorKind.UNKNOWN: StatusCode.UNKNOWN,
}

_NEVER, _SAFE, _SAME_STAMP = "never", "safe", "same-stamp"
_RETRIES: Final[dict[ErrorKind, str]] = {
    ErrorKind.INVALID: _NEVER,
    ErrorKind.PRECONDITION: _NEVER,
    ErrorKind.UNAVAILABLE: _SAFE,
    ErrorKind.EXHAUSTED: _SAFE,
    ErrorKind.TIMEOUT: _SAFE,
    ErrorKind.UNKNOWN: _SAME_STAMP,
}
_RETRY_TO_PROTO: Final = {
    _NEVER: pb.RETRY_NEVER,
    _SAFE: pb.RETRY_SAFE,
    _SAME_STAMP: pb.RETRY_SAME_STAMP,
}


def encode_status(failure: Failure, leader: str = "") -> bytes:
    """Return the serialised google.rpc.Status of a failure; `leader` is the node to ask instead."""
    info = AnyMessage()
    metadata = {"retry": _RETRIES[failure.kind]}
    if leader:
        metadata["leader"] = leader
    info.Pack(
        ErrorInfo(
            reason=failure.kind.name,
            domain=DOMAIN,
            metadata=metadata,
        )
    )
    code = _number(CODES[failure.kind])
    raw: bytes = Status(code=code, message=failure.reason, details=[info]).SerializeToString()
    return raw


async def abort(
    context: ServicerContext,  # type: ignore[type-arg]
    failure: Failure,
    leader: str = "",
) -> Never:
    """End a call with a failure; raises what gRPC ends calls with."""
    details = ((DETAILS_KEY, encode_status(failure, leader)),)
    await context.abort(CODES[failure.kind], failure.reason, details)


def entry_errors(entries: Iterable[int], failure: Failure, leader: str = "") -> pb.EntryErrors:
    """Return the failure of some entries of a step."""
    return pb.EntryErrors(
        entries=entries,
        code=_number(CODES[failure.kind]),
        reason=failure.kind.name,
        message=failure.reason,
        retry=_RETRY_TO_PROTO[_RETRIES[failure.kind]],
        leader=leader,
    )


def _number(code: StatusCode) -> int:
    number: int = code.value[0]
    return number


Context = ServicerContext[Any, Any]
Method: TypeAlias = "RpcMethodHandler[Any, Any]"  # generic for the type checker only
Request = TypeVar("Request", bound=Message)
ErrorResult = Failure | ErrorResponse
Serve = Callable[[Request, Context], Awaitable[Message | ErrorResult]]


def unary(method: Serve[Request], request_type: type[Request]) -> Method:
    """Return the gRPC handler that serves `method`."""

    async def serve(raw: bytes, context: Context) -> bytes:
        try:
            request = request_type.FromString(raw)
        except DecodeError:
            name = request_type.DESCRIPTOR.full_name
            reason = f"the {len(raw)} bytes of the request are no {name}"
            await abort(context, Failure(ErrorKind.INVALID, reason))
        try:
            response = await method(request, context)
        except (UsageError, PeerError) as error:
            response = Failure(ErrorKind.INVALID, str(error))
        if isinstance(response, ErrorResponse):
            await abort(context, response.failure, response.leader)
        if isinstance(response, Failure):
            await abort(context, response)
        return response.SerializeToString()

    return unary_unary_rpc_method_handler(serve)


def require_cluster(inbox: ClientHandler, method: Serve[Request]) -> Serve[Request]:
    """Let `method` serve only requests for this cluster, and those that do not say for which.

    Who has not heard yet that the cluster was recovered names a former one.
    """

    async def serve(request: Request, context: Context) -> Message | ErrorResult:
        wanted = cast("Any", request).cluster_id
        own = inbox.layout().cluster_id
        if wanted and wanted != own and wanted not in inbox.former_clusters():
            return _wrong_cluster(inbox, wanted)
        return await method(request, context)

    return serve


def _wrong_cluster(inbox: ClientHandler, wanted: int) -> Failure:
    header = inbox.header()
    return Failure(
        ErrorKind.UNAVAILABLE,
        f"nothing was done: the request is for cluster {wanted:016x}, and node {header.node_id}"
        f" belongs to cluster {header.cluster_id:016x}",
    )


def timeout_ms(context: Context) -> int:
    """Return how long the node may take, at most DEADLINE_MS_MAX; 0 where the caller sets no end.

    It is a little less than what is left of the caller's deadline, so that the caller is told what
    was wrong and whether anything was done: its own end of waiting says neither. On the way gRPC
    has rounded that up, by as much as a hundredth.
    """
    left = cast("float | None", context.time_remaining())  # the published type forgets None
    if left is None:
        return 0
    left_ms = int(left * 1000)
    left_ms -= min(limits.api.RESPONSE_MARGIN_MS + left_ms // 100, left_ms // 4)
    return min(max(1, left_ms), limits.api.DEADLINE_MS_MAX)
