"""Classify failed gRPC requests, so that the Locust test can count them by category.

The categories match `dynakv/errors.py`: `usage` (the request is invalid), `refused` (nothing was
done) and `unknown` (the write may have happened). The `retry` field of the node's ErrorInfo
determines the category. A transport failure has no ErrorInfo; it counts as `refused` for a read and
as `unknown` for a write.
"""

from typing import Any, Final

import grpc
import grpc.aio
from google.rpc import error_details_pb2, status_pb2

_CATEGORY_BY_RETRY_FIELD: Final = {"never": "usage", "safe": "refused", "same-stamp": "unknown"}
_USAGE_CODES: Final = (
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.UNIMPLEMENTED,
)


def classify_rpc_error(error: grpc.RpcError, *, is_write: bool) -> str:
    """Return the category and status code of a failed call, such as `refused UNAVAILABLE`."""
    code: grpc.StatusCode = error.code()
    category = _CATEGORY_BY_RETRY_FIELD.get(_retry_field(error))
    if category is None:
        category = "usage" if code in _USAGE_CODES else "unknown" if is_write else "refused"
        return f"{category} {code.name} (transport)"
    return f"{category} {code.name}"


def _retry_field(error: grpc.RpcError) -> str:
    """Return the `retry` field of the error's ErrorInfo, or "" if there is none."""
    metadata: Any = error.trailing_metadata() or ()  # works for both the async and the blocking API
    for header, raw in metadata:
        if header == "grpc-status-details-bin":
            for detail in status_pb2.Status.FromString(bytes(raw)).details:
                info = error_details_pb2.ErrorInfo()
                if detail.Unpack(info):
                    return str(info.metadata.get("retry", ""))
    return ""
