"""The gRPC form of a `Failure`: a status code with a google.rpc.ErrorInfo in its details.

A status code alone does not say if a request may be retried. The ErrorInfo therefore has a `retry`
entry in its metadata, so that clients need no table of DynaKV's errors.
"""

from collections.abc import Iterable
from typing import Final, Never

from google.protobuf.any_pb2 import Any as AnyMessage
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status
from grpc import StatusCode
from grpc.aio import ServicerContext

from dynakv.errors import ErrorKind, Failure
from dynakv.v1 import kvstore_pb2 as pb

DOMAIN: Final = "dynakv"
DETAILS_KEY: Final = "grpc-status-details-bin"  # The standard trailer for a google.rpc.Status.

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
    """Return a failure as a serialized google.rpc.Status.

    `leader`, if given, is the Raft leader to which the client should send its retry.
    """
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
    """End a gRPC call with a failure. This always raises gRPC's abort exception."""
    details = ((DETAILS_KEY, encode_status(failure, leader)),)
    await context.abort(CODES[failure.kind], failure.reason, details)


def entry_errors(entries: Iterable[int], failure: Failure, leader: str = "") -> pb.EntryErrors:
    """Encode a failure that affects only some keys or batches of a Pipeline request's step.

    `entries` holds their indexes in that step.
    """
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
