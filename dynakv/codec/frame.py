"""Encoding and decoding of the frames that nodes exchange.

A frame is one network message: a header followed by requests or responses. Each request or response
is serialized on its own into a "part". The transport therefore knows its exact size before it
chooses a connection and a frame for it, and nothing is copied twice. Parts can be concatenated
because protobuf parses concatenated messages as their merge, in which repeated fields are appended
(Protocol Buffers, "Encoding", "Last One Wins").

Decoding assumes that peers may be faulty but are not malicious. Malformed input raises `PeerError`,
which closes the stream. The checksums of records are verified by the node, not here.
"""

from collections.abc import Iterable
from typing import Final

from google.protobuf.message import DecodeError
from msgspec import Struct

from dynakv import limits
from dynakv.codec import forwarding, membership, raft, repair, replica, topology
from dynakv.codec.parsing import parse
from dynakv.core.versions import SUPPORTED_VERSIONS
from dynakv.errors import PeerError
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.replica import ReplicaWriteResponse
from dynakv.v1 import node_internal_pb2 as pb

CODECS: Final = (
    *replica.CODECS,
    *membership.CODECS,
    *repair.CODECS,
    *topology.CODECS,
    *raft.CODECS,
    *forwarding.CODECS,
)
_BY_FIELD: Final = {codec.field: codec for codec in CODECS}
_BY_REQUEST_TYPE: Final = {codec.request.message_type: codec for codec in CODECS}
_BY_RESPONSE_TYPE: Final = {codec.response.message_type: codec for codec in CODECS}

TIMEOUT_MS_MAX: Final = (1 << 32) - 1

# A protobuf tag is the field number << 3 | the wire type, which is 2 for a submessage and 0 for an
# integer.
_REQUESTS_TAG: Final = bytes([pb.Frame.REQUESTS_FIELD_NUMBER << 3 | 2])
_RESPONSES_TAG: Final = bytes([pb.Frame.RESPONSES_FIELD_NUMBER << 3 | 2])
_CALL_ID_TAG: Final = bytes([pb.PeerResponse.CALL_ID_FIELD_NUMBER << 3])
_WRITE_OK: Final = pb.PeerResponse(replica_write=pb.ReplicaWriteResponse()).SerializeToString()

_REASON_TO_PROTO: Final[dict[FailureReason, pb.FailureReason]] = {
    reason: getattr(pb, f"FAILURE_REASON_{reason.name}") for reason in FailureReason
}
_REASON_FROM_PROTO: Final = {int(wire): reason for reason, wire in _REASON_TO_PROTO.items()}

# Stands in for a response that this node does not understand. The request may have been executed.
_OUTCOME_UNKNOWN: Final = PeerFailure(FailureReason.CONNECTION_LOST)


class Frame(Struct, frozen=True, gc=False):
    """A decoded message from another node, which holds a header and many requests or responses.

    Each request or response is paired with its call ID, and they are in sending order.

    A request is None if this node does not know its kind or the frame's protocol version.
    """

    header: Header
    requests: list[tuple[int, PeerRequest | None]]
    responses: list[tuple[int, PeerResponse]]
    timeouts_ms: list[int]  # The sender's timeout for each request.
    trace_contexts: dict[int, bytes] = {}  # By call ID, for the requests that are traced.


# --- Encoding --------------------------------------------------------------------------------


def encode_frame(header: Header, parts: Iterable[bytes] = ()) -> bytes:
    """Join a header and already encoded requests or responses into one message for a peer."""
    head = pb.Frame(header=encode_header(header)).SerializeToString()
    return b"".join((head, *parts))


def encode_request(call_id: int, timeout_ms: int, request: PeerRequest) -> bytes:
    """Encode a request into bytes that `encode_frame` can join with other requests.

    This takes about 0.2 us per record.
    """
    return wrap_request_body(call_id, timeout_ms, encode_request_body(request))


def encode_request_body(request: PeerRequest) -> bytes:
    """Encode a request without its call ID and timeout, so that it can be sent to many peers."""
    codec = _BY_REQUEST_TYPE[type(request)]
    envelope = pb.PeerRequest()
    out = getattr(envelope, codec.field)
    out.SetInParent()
    codec.request.fill(out, request)
    return envelope.SerializeToString()


def wrap_request_body(
    call_id: int, timeout_ms: int, body: bytes, trace_contexts: bytes = b""
) -> bytes:
    """Add a call ID, a timeout and trace contexts to the result of `encode_request_body`.

    The result can be passed to `encode_frame`.
    """
    timeout_ms = min(timeout_ms, TIMEOUT_MS_MAX)
    head = pb.PeerRequest(call_id=call_id, timeout_ms=timeout_ms).SerializeToString()
    if trace_contexts:
        head += pb.PeerRequest(trace_contexts=trace_contexts).SerializeToString()
    return b"".join((_REQUESTS_TAG, _varint(len(head) + len(body)), head, body))


def encode_response(call_id: int, response: PeerResponse) -> bytes:
    """Encode a response into bytes that `encode_frame` can join with other responses.

    This takes about 0.2 us per record.
    """
    if (
        isinstance(response, ReplicaWriteResponse)
        and response.statuses is None
        and response.previous is None
    ):
        # Most responses acknowledge a successful write, so their bytes are precomputed.
        head = _CALL_ID_TAG + _varint(call_id)
        return b"".join((_RESPONSES_TAG, _varint(len(head) + len(_WRITE_OK)), head, _WRITE_OK))
    frame = pb.Frame()
    envelope = frame.responses.add(call_id=call_id)
    if isinstance(response, PeerFailure):
        fill_failure(envelope.failure, response)
    else:
        codec = _BY_RESPONSE_TYPE[type(response)]
        out = getattr(envelope, codec.field)
        out.SetInParent()
        codec.response.fill(out, response)
    return frame.SerializeToString()


def encode_header(header: Header) -> pb.Header:
    """Return the protobuf form of a frame header."""
    return pb.Header(
        version=header.version,
        node_id=header.node_id,
        cluster_id=header.cluster_id,
        incarnation=header.incarnation,
        commit_sequence=header.commit_sequence,
        epoch=header.epoch,
        hlc=header.hlc,
        run_id=header.run_id,
        newest_version=header.newest_version,
    )


def fill_failure(out: pb.PeerFailure, failure: PeerFailure) -> None:
    """Write the failure of a request into its protobuf form."""
    out.reason = _REASON_TO_PROTO[failure.reason]


def _varint(number: int) -> bytes:
    """Encode a non-negative integer as a protobuf varint."""
    if number < 0x80:
        return number.to_bytes(1, "little")
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


# --- Decoding --------------------------------------------------------------------------------


def decode_frame(raw: bytes) -> Frame:
    """Decode a frame. If its version is not supported, only the header and call IDs are used.

    Raises:
        PeerError: The frame or one of its messages is malformed.
    """
    try:
        wire = parse(raw, pb.Frame, limits.transport.FRAME_FIELDS_MAX)
    except DecodeError as error:
        raise PeerError(f"a peer sent {len(raw)} bytes that are not a valid frame") from error
    header = decode_header(wire.header)
    if (parts := len(wire.requests) + len(wire.responses)) > limits.transport.FRAME_PARTS_MAX:
        raise PeerError(
            f"a peer sent a frame with {parts} requests and responses: at most"
            f" {limits.transport.FRAME_PARTS_MAX} are allowed"
        )
    timeouts_ms = [request.timeout_ms for request in wire.requests]
    if header.version not in SUPPORTED_VERSIONS:
        return Frame(
            header,
            [(request.call_id, None) for request in wire.requests],
            [(response.call_id, _OUTCOME_UNKNOWN) for response in wire.responses],
            timeouts_ms,
        )
    return Frame(
        header,
        [(request.call_id, _decode_request(request)) for request in wire.requests],
        [(response.call_id, _decode_response(response)) for response in wire.responses],
        timeouts_ms,
        {r.call_id: r.trace_contexts for r in wire.requests if r.trace_contexts},
    )


def decode_header(wire: pb.Header) -> Header:
    """Decode a frame header. The node, not this function, rejects unsupported versions.

    Raises:
        PeerError: The header has no version or no node ID.
    """
    if wire.version == 0 or not wire.node_id:
        raise PeerError(
            f"a peer sent a frame without a valid header: version {wire.version}, "
            f"node ID {wire.node_id!r}"
        )
    return Header(
        wire.version,
        wire.node_id,
        wire.cluster_id,
        wire.incarnation,
        wire.commit_sequence,
        wire.epoch,
        wire.hlc,
        wire.run_id,
        max(wire.newest_version, wire.version),
    )


def _decode_request(envelope: pb.PeerRequest) -> PeerRequest | None:
    field = envelope.WhichOneof("kind")
    if field is None:  # The request is of a kind that only a newer version knows.
        return None
    return _BY_FIELD[field].request.decode(getattr(envelope, field))


def _decode_response(envelope: pb.PeerResponse) -> PeerResponse:
    field = envelope.WhichOneof("kind")
    if field is None:
        return _OUTCOME_UNKNOWN
    if field == "failure":
        reason = _REASON_FROM_PROTO.get(envelope.failure.reason)
        return _OUTCOME_UNKNOWN if reason is None else PeerFailure(reason)
    response: PeerResponse | None = _BY_FIELD[field].response.decode(getattr(envelope, field))
    assert response is not None
    return response


def response_matches(request: object, response: PeerResponse) -> bool:
    """Return True if a response has the right type for a request, and one result per item.

    The items are, for example, the request's keys or shard groups.

    A `PeerFailure` matches every request. Any mismatch is a violation of the protocol.
    """
    if isinstance(response, PeerFailure):
        return True
    codec = _BY_RESPONSE_TYPE[type(response)]
    if type(request) is not codec.request.message_type:
        return False
    return codec.shape_matches is None or codec.shape_matches(request, response)
