"""The origin of a client request: its API, its user, its request ID and its trace context.

Every API passes a `Caller` to the node together with each request. The node uses it to authorize
and audit the request, and to label statistics, logs and traces.

The request ID here is a text for finding a request in the logs. It is unrelated to the client ID
and sequence number that make a Raft command safe to retry (`core/statemachine/sessions.py`).
"""

import re
from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.auth.model import Identity

# The names of the HTTP headers, which are also the keys in gRPC metadata.
REQUEST_ID_HEADER: Final = "x-request-id"
TRACEPARENT_HEADER: Final = "traceparent"

_REQUEST_ID: Final = re.compile(rb"[\w.:/+=@-]{1,%d}" % limits.api.REQUEST_ID_BYTES_MAX)
_TRACEPARENT: Final = re.compile(rb"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


class Api(StrEnum):
    """The interface through which a request arrived."""

    GRPC = "grpc"
    REDIS = "redis"
    HTTP = "http"
    INTERNAL = "internal"  # The node made the request itself, or received it on the peer port.


class Caller(Struct, frozen=True, gc=False):
    """The origin of one request to the node.

    Attributes:
        api: The interface through which the request arrived.
        request_id: The ID that logs and errors carry, or empty. A request that combines several
            calls has their IDs, separated by commas.
        traceparent: The caller's W3C trace context, or empty.
        identity: The authenticated user, or None.
        source: The client's host:port, if authentication is on. A request that combines several
            calls has their addresses, separated by commas.
        is_combined: True if the request combines the calls of several callers. If the node rejects
            it as invalid or denied, the API submits each call again on its own.
    """

    api: Api
    request_id: str = ""
    traceparent: str = ""
    identity: Identity | None = None
    source: str = ""
    is_combined: bool = False

    @property
    def trace_id(self) -> str:
        """The ID of the caller's trace as 32 hex digits, or empty."""
        return self.traceparent[3:35]

    @property
    def is_sampled(self) -> bool:
        """True if the caller records a trace of this request."""
        return bool(self.traceparent) and self.traceparent[-1] in "13579bdf"


# The callers that have neither a request ID nor a trace context.
GRPC_CALLER: Final = Caller(Api.GRPC)
REDIS_CALLER: Final = Caller(Api.REDIS)
INTERNAL_CALLER: Final = Caller(Api.INTERNAL)


def is_request_id(text: bytes) -> bool:
    """Return True if the text has 1 to `REQUEST_ID_BYTES_MAX` letters, digits or `_.:/+=@-`."""
    return _REQUEST_ID.fullmatch(text) is not None


def caller_from_headers(api: Api, request_id: bytes | None, traceparent: bytes | None) -> Caller:
    """Return the caller that the values of the two headers describe.

    A malformed value is ignored, because a proxy may have added it without the client's knowledge.
    The result is therefore safe to write to a log or to a response header.
    """
    return Caller(
        api,
        request_id.decode() if request_id and is_request_id(request_id) else "",
        traceparent.decode() if traceparent and _TRACEPARENT.fullmatch(traceparent) else "",
    )


def merge_callers(callers: Sequence[Caller]) -> Caller:
    """Return the caller of a request that combines the calls of one or more callers of one API.

    It has the first `BATCH_REQUEST_IDS_MAX` request IDs and addresses. It has a trace context only
    if there is one caller, so an API must not combine a sampled call with others. All callers must
    have the same identity.
    """
    if len(callers) == 1:
        return callers[0]
    request_ids = [caller.request_id for caller in callers if caller.request_id]
    listed = ",".join(request_ids[: limits.api.BATCH_REQUEST_IDS_MAX])
    api, identity = callers[0].api, callers[0].identity
    if identity is None:
        return Caller(api, listed, is_combined=True)
    if [caller.identity for caller in callers].count(identity) != len(callers):
        raise ValueError("the calls of different users must not be combined")
    sources = list({caller.source: None for caller in callers})[: limits.api.BATCH_REQUEST_IDS_MAX]
    return Caller(api, listed, identity=identity, source=",".join(sources), is_combined=True)
