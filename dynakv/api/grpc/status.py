"""The gRPC form of a `Failure`: a status code with a google.rpc.ErrorInfo in its details.

A status code alone does not say if a request may be retried. The ErrorInfo therefore has a `retry`
entry in its metadata, so that clients need no table of DynaKV's errors.
"""

from collections.abc import Iterable
from typing import Final

from google.protobuf.any_pb2 import Any as AnyMessage
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status
from grpc import StatusCode

from dynakv import limits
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
    ErrorKind.UNAUTHENTICATED: StatusCode.UNAUTHENTICATED,
    ErrorKind.DENIED: StatusCode.PERMISSION_DENIED,
}

_RETRY_TO_PROTO: Final = {
    "never": pb.RETRY_NEVER,
    "safe": pb.RETRY_SAFE,
    "same-stamp": pb.RETRY_SAME_STAMP,
}


def status_of(
    failure: Failure, leader: str = "", *, code: StatusCode | None = None, request_id: str = ""
) -> tuple[StatusCode, str, tuple[tuple[str, bytes]]]:
    """Return the status code, the message and the trailing metadata that end a failed call.

    Args:
        failure: The error. A very long reason is shortened, because clients limit header sizes.
        leader: The Raft leader to which the client should send its retry, if any.
        code: Default: the code for the kind of the failure.
        request_id: The ID that the caller passed in, if any.
    """
    code = code or CODES[failure.kind]
    message = failure.reason
    if len(encoded := message.encode(errors="replace")) > limits.api.STATUS_BYTES_MAX:
        half = limits.api.STATUS_BYTES_MAX // 2
        message = (encoded[:half] + b" ... " + encoded[-half:]).decode(errors="ignore")
    metadata: dict[str, str] = {"retry": failure.kind.retry}
    if leader:
        metadata["leader"] = leader
    if request_id:
        metadata["request_id"] = request_id
    info = AnyMessage()
    info.Pack(ErrorInfo(reason=failure.kind.name, domain=DOMAIN, metadata=metadata))
    details = Status(code=_number(code), message=message, details=[info]).SerializeToString()
    return code, message, ((DETAILS_KEY, details),)


def entry_errors(entries: Iterable[int], failure: Failure, leader: str = "") -> pb.EntryErrors:
    """Encode a failure that affects only some keys or batches of a Pipeline request's step.

    `entries` holds their indexes in that step.
    """
    return pb.EntryErrors(
        entries=entries,
        code=_number(CODES[failure.kind]),
        reason=failure.kind.name,
        message=failure.reason,
        retry=_RETRY_TO_PROTO[failure.kind.retry],
        leader=leader,
    )


def _number(code: StatusCode) -> int:
    number: int = code.value[0]
    return number
