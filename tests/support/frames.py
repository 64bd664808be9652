"""Helpers that pass one request or response through a complete frame."""

from typing import Any

from dynakv.codec import frame
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.peer import Header, PeerRequest, PeerResponse
from dynakv.v1 import node_internal_pb2 as pb

HEADER = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)
_CALL_ID = 7


def round_trip_request(request: PeerRequest) -> PeerRequest | None:
    """Encode a request into a frame, and return the request that is decoded from it."""
    return _only_request(frame.encode_request(_CALL_ID, 100, request))


def round_trip_response(response: PeerResponse) -> PeerResponse:
    """Encode a response into a frame, and return the response that is decoded from it."""
    return _only_response(frame.encode_response(_CALL_ID, response))


def decode_request(**kind: Any) -> PeerRequest | None:
    """Decode a hand-built protobuf request, given as a field of `PeerRequest.kind`."""
    wire = pb.Frame(requests=[pb.PeerRequest(call_id=_CALL_ID, **kind)])
    return _only_request(wire.SerializeToString())


def decode_response(**kind: Any) -> PeerResponse:
    """Decode a hand-built protobuf response, given as a field of `PeerResponse.kind`."""
    wire = pb.Frame(responses=[pb.PeerResponse(call_id=_CALL_ID, **kind)])
    return _only_response(wire.SerializeToString())


def _only_request(part: bytes) -> PeerRequest | None:
    ((call_id, request),) = frame.decode_frame(frame.encode_frame(HEADER, [part])).requests
    assert call_id == _CALL_ID
    return request


def _only_response(part: bytes) -> PeerResponse:
    ((call_id, response),) = frame.decode_frame(frame.encode_frame(HEADER, [part])).responses
    assert call_id == _CALL_ID
    return response
