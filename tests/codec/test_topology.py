"""The peer messages about layouts and rebalancing round-trip through a frame."""

import pytest

from dynakv.codec import frame
from dynakv.core.auth import changes
from dynakv.core.auth.model import Grant, Permission, TokenKey
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import ConsistencyLevel, KeyspaceSettings, Mode
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    FetchLayoutResponse,
    ProposeLayoutRequest,
    ProposeLayoutResponse,
    PushLayoutRequest,
    PushLayoutResponse,
    RebalanceStatusRequest,
    RebalanceStatusResponse,
)
from dynakv.v1 import node_internal_pb2 as pb
from tests.codec.test_layout import CHANGES

HEADER = Header(PROTOCOL_VERSION, "n1", 1, 2, 3, 4, 5)
EVERYTHING = KeyspaceSettings(
    "k",
    Mode.RAFT,
    5,
    16,
    hash_tags=True,
    default_level=ConsistencyLevel.ALL,
    default_ttl_ms=9,
    redis_db=3,
)


@pytest.mark.parametrize(
    "message",
    [
        ProposeLayoutRequest(CreateKeyspace(EVERYTHING, 7, 1_000)),
        ProposeLayoutRequest(CreateKeyspace(KeyspaceSettings(""))),
        ProposeLayoutRequest(CreateKeyspace(KeyspaceSettings("k", replicas=0, groups=0))),
        ProposeLayoutRequest(AlterKeyspace("k")),
        ProposeLayoutRequest(AlterKeyspace("k", ConsistencyLevel.ONE, 0, 5, 2, 3)),
        ProposeLayoutRequest(AlterKeyspace("k", redis_db=None)),
        ProposeLayoutRequest(AlterKeyspace("k", redis_db=0)),
        ProposeLayoutRequest(DropKeyspace("k", 4, 5)),
        ProposeLayoutRequest(DropKeyspace("k", force=True)),
        ProposeLayoutRequest(changes.InitializeAuth("hash", TokenKey("k", b"\xff"), timeout_ms=5)),
        ProposeLayoutRequest(changes.AlterUser("bob", ("a",), password_hash="")),
        ProposeLayoutRequest(changes.AlterRole("r", (Grant(Permission.READ, "k", b"\xff"),))),
        PushLayoutRequest(b"layout"),
        FetchLayoutRequest(),
        RebalanceStatusRequest(),
        ProposeLayoutRequest(ChangeRing(CHANGES, apply=True, force=True, if_epoch=3, timeout_ms=9)),
        ProposeLayoutRequest(ChangeRing(apply=True, if_staged=CHANGES)),
        ProposeLayoutRequest(RevertRing(3, 9)),
        ProposeLayoutRequest(RevertRing()),
        ProposeLayoutRequest(RevertRing(if_staged=())),
    ],
)
def test_a_request_round_trips(message: PeerRequest) -> None:
    raw = frame.encode_frame(HEADER, [frame.encode_request(1, 500, message)])
    assert frame.decode_frame(raw).requests == [(1, message)]


@pytest.mark.parametrize(
    "reply",
    [
        ProposeLayoutResponse(2, 3),
        ProposeLayoutResponse(0, 0, Failure(ErrorKind.UNAVAILABLE, "n3 is down")),
        PushLayoutResponse(7),
        FetchLayoutResponse(b"layout"),
        RebalanceStatusResponse(7, [1 << 63, 2], [0, 9], [3], [4]),
    ],
)
def test_a_response_round_trips(reply: PeerResponse) -> None:
    raw = frame.encode_frame(HEADER, [frame.encode_response(1, reply)])
    assert frame.decode_frame(raw).responses == [(1, reply)]


def test_a_change_from_a_newer_version_decodes_to_none() -> None:
    wire = pb.Frame(header=frame.encode_header(HEADER))
    wire.requests.add(call_id=1).propose_layout.create.mode = 9  # type: ignore[assignment]
    wire.requests.add(call_id=2).propose_layout.timeout_ms = 5
    assert frame.decode_frame(wire.SerializeToString()).requests == [(1, None), (2, None)]


def test_an_error_kind_from_a_newer_version_counts_as_an_unknown_outcome() -> None:
    wire = pb.Frame(header=frame.encode_header(HEADER))
    wire.responses.add(call_id=1).propose_layout.kind = "NEWER"
    ((_, reply),) = frame.decode_frame(wire.SerializeToString()).responses
    assert reply == ProposeLayoutResponse(0, 0, Failure(ErrorKind.UNKNOWN, ""))
    assert not isinstance(reply, PeerFailure)
    assert FailureReason.CONNECTION_LOST is not None
