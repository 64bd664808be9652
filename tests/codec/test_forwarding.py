"""Forwarded Raft requests and snapshot chunks round-trip, and malformed ones are rejected."""

import pytest

from dynakv.codec.frame import response_matches
from dynakv.core.raft.messages import MemberId
from dynakv.core.record import make_record
from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    ConditionFailed,
    IfStamp,
    Put,
    RaftCommand,
    SessionExpired,
)
from dynakv.core.statemachine.sessions import ClientSession, encode_session
from dynakv.errors import PeerError
from dynakv.node.messages.peer import PeerRequest, PeerResponse
from dynakv.node.messages.raft import (
    ForwardCountRequest,
    ForwardCountResponse,
    ForwardExportRequest,
    ForwardExportResponse,
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftBatchRequest,
    RaftBatchResponse,
    RaftResult,
    SnapshotChunkRequest,
    SnapshotChunkResponse,
    TermAck,
)
from dynakv.v1 import node_internal_pb2 as pb
from tests.support.frames import (
    decode_request,
    round_trip_request,
    round_trip_response,
)

RECORD = make_record(b"k", b"v", 0, 1, 1)


COMMANDS = [
    RaftCommand(1, 2, (Put(b"k", b"v", 5, 6, IfStamp(7, 8)), Append(b"k", b"w")), 9, 10, 11, 12),
    RaftCommand(0, 0, (), 1),
]


def test_requests_and_responses_round_trip() -> None:
    requests: list[PeerRequest] = [
        ForwardProposeRequest(1, 2, 3, COMMANDS),
        ForwardReadRequest(1, 2, 3, [b"k"]),
        ForwardReadRequest(1, 2, 3, [b"k"], TermAck(MemberId(4), 5, 6)),
        ForwardCountRequest(1, 2, 3, b"a", None),
        ForwardCountRequest(1, 2, 3, b"", b"c"),
        ForwardScanRequest(1, 2, 3, b"a", b"b", None, 10, True),
        ForwardScanRequest(1, 2, 3, b"a", None, b"c", 10, False),
        ForwardExportRequest(1, 2, 3, 4),
        SnapshotChunkRequest(1, 2, 3, 4),
    ]
    responses: list[PeerResponse] = [
        ForwardProposeResponse(
            [RaftResult.OK, RaftResult.UNKNOWN], [(Applied(True, 1, 2, RECORD, 3),), ()], "n1", 9
        ),
        ForwardReadResponse(RaftResult.OK, [RECORD, None], "n1"),
        ForwardCountResponse(RaftResult.OK, 0, ""),
        ForwardCountResponse(RaftResult.NOT_LEADER, None, "n2"),
        ForwardScanResponse(RaftResult.BUSY, [RECORD], b"k", ""),
        ForwardScanResponse(RaftResult.OK, [], None, ""),
        ForwardExportResponse(RaftResult.OK, "n1", 1, 2, [RECORD], last=True),
        ForwardExportResponse(RaftResult.NOT_LEADER),
        SnapshotChunkResponse(
            False, [RECORD], [(5, encode_session(ClientSession(1, 2, ())))], True
        ),
        RaftBatchResponse(),
        ForwardProposeResponse([RaftResult.OK], [(ConditionFailed(None), SessionExpired())], ""),
    ]
    for request in requests:
        assert round_trip_request(request) == request
    for response in responses:
        assert round_trip_response(response) == response


def test_every_raft_result_round_trips() -> None:
    statuses = list(RaftResult)
    response = ForwardProposeResponse(statuses, [()] * len(statuses))
    out = round_trip_response(response)
    assert isinstance(out, ForwardProposeResponse)
    assert out.statuses == statuses
    assert all(received is sent for received, sent in zip(out.statuses, statuses, strict=True))


def test_a_response_must_match_the_type_and_size_of_its_request() -> None:
    forward = ForwardProposeRequest(1, 2, 3, COMMANDS)
    done = Applied(True, 1, 2)
    assert response_matches(
        forward, ForwardProposeResponse([RaftResult.OK] * 2, [(done, done), ()])
    )
    assert response_matches(
        forward, ForwardProposeResponse([RaftResult.RESULT_TOO_LARGE, RaftResult.OK], [(), ()])
    )
    assert not response_matches(forward, ForwardProposeResponse([RaftResult.OK] * 2, [(done,), ()]))
    assert not response_matches(forward, ForwardProposeResponse([RaftResult.OK], [()]))
    assert not response_matches(forward, RaftBatchResponse())
    read = ForwardReadRequest(1, 2, 3, [b"k"])
    assert response_matches(read, ForwardReadResponse(RaftResult.NOT_LEADER, []))
    assert not response_matches(read, ForwardReadResponse(RaftResult.OK, []))
    assert response_matches(RaftBatchRequest([], [], []), RaftBatchResponse())
    assert response_matches(
        SnapshotChunkRequest(1, 2, 3, 4), SnapshotChunkResponse(True, [], [], False)
    )


def test_an_undecodable_command_is_rejected() -> None:
    with pytest.raises(PeerError, match="not a valid command"):
        decode_request(forward_propose=pb.ForwardProposeRequest(commands=[b"\xc1"]))


def test_a_command_without_a_client_id_is_rejected() -> None:
    with pytest.raises(PeerError, match="without a client"):
        round_trip_request(ForwardProposeRequest(1, 2, 3, [RaftCommand(1, 0, ())]))


def test_a_snapshot_chunk_with_an_undecodable_session_is_rejected() -> None:
    with pytest.raises(PeerError, match="not a valid client session"):
        round_trip_response(SnapshotChunkResponse(False, [], [(5, b"\xc1")], True))
