"""Raft batches and join messages round-trip, and malformed ones are rejected."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack
from msgspec.structs import replace

from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType, encode_change
from dynakv.core.raft.messages import (
    APPLY_THREAD,
    ConfState,
    Entry,
    EntryType,
    MemberId,
    Message,
    MessageType,
    Snapshot,
)
from dynakv.core.raft.validation import NUMBER_MAX, PEER_MESSAGE_TYPES
from dynakv.core.statemachine.commands import Put, RaftCommand, encode_all
from dynakv.core.statemachine.schema import ReplacementMember
from dynakv.errors import PeerError
from dynakv.node.messages.raft import (
    RaftBatchRequest,
    RaftBatchResponse,
    RaftCopyRequest,
    RaftCopyResponse,
    RaftHashRequest,
    RaftHashResponse,
    RaftJoinRequest,
    RaftJoinResponse,
    RaftJoinResult,
    RaftRestartRequest,
    RaftRestartResponse,
)
from dynakv.v1 import node_internal_pb2 as pb
from tests.support.frames import (
    decode_request,
    decode_response,
    round_trip_request,
    round_trip_response,
)

JOIN = RaftJoinRequest([7, 8], [0, 3], [MemberId(1 << 63), MemberId(5)], 77)
KNOWN = (ReplacementMember(MemberId(9), "n2", 1 << 63), ReplacementMember(MemberId(10), "n3", 4))
REMOVAL_CHECK = RaftJoinRequest([7], [0], [MemberId(5)], 77, [1_000])
JOINED = RaftJoinResponse([RaftJoinResult(True, KNOWN), RaftJoinResult(False, (), removed=True)])


def test_join_requests_and_responses_round_trip() -> None:
    for request in (JOIN, REMOVAL_CHECK):
        assert round_trip_request(request) == request
    assert round_trip_response(JOINED) == JOINED


def test_the_messages_of_consistency_checks_and_restarts_round_trip() -> None:
    for request in (
        RaftHashRequest(7, 3, 1 << 63),
        RaftCopyRequest(7, 2, 3),
        RaftRestartRequest(7, 2, 3, MemberId(5), KNOWN, is_source=True),
    ):
        assert round_trip_request(request) == request
    for response in (
        RaftHashResponse(0),
        RaftHashResponse(None, is_scanning=True),
        RaftCopyResponse(MemberId(5), (MemberId(5), MemberId(6)), (MemberId(7),), 4, 9, 100),
        RaftRestartResponse(accepted=True),
    ):
        assert round_trip_response(response) == response


@pytest.mark.parametrize("members", [[0, 1], [1, 1]])
def test_a_restart_with_invalid_member_ids_is_rejected(members: list[int]) -> None:
    request = pb.RaftRestartRequest(members=members, nodes=["n1", "n2"], incarnations=[1, 2])
    with pytest.raises(PeerError):
        decode_request(raft_restart=request)


def test_stale_members_round_trip() -> None:
    for response in (
        RaftBatchResponse(),
        RaftBatchResponse([(7, 0, MemberId(5)), (8, 2, MemberId(6))]),
    ):
        assert round_trip_response(response) == response
    with pytest.raises(PeerError, match="1 groups, but 2 were expected"):
        decode_response(raft_batch=pb.RaftBatchResponse(keyspaces=[1, 2], groups=[1]))


def test_join_columns_of_unequal_length_are_rejected() -> None:
    with pytest.raises(PeerError, match="1 groups, but 2 were expected"):
        decode_request(raft_join=pb.RaftJoinRequest(keyspaces=[1, 2], groups=[1], members=[1]))
    join = pb.RaftJoinRequest(keyspaces=[1], groups=[1], members=[1], applied=[1, 2])
    with pytest.raises(PeerError, match="2 applied indexes, but 1 were expected"):
        decode_request(raft_join=join)
    result = pb.RaftJoinResult(members=[1], nodes=["n1"], incarnations=[])
    with pytest.raises(PeerError, match="0 incarnations, but 1 were expected"):
        decode_response(raft_join=pb.RaftJoinResponse(results=[result]))


ids = st.integers(1, APPLY_THREAD - 1).map(MemberId)
numbers = st.integers(0, NUMBER_MAX)
uint64s = st.integers(0, (1 << 64) - 1)
COMMANDS = encode_all([RaftCommand(5, 6, (Put(b"k", b"v"),), 7, 8)])
REMOVAL = encode_change(ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, MemberId(3)),)))
CONTENTS = [
    (EntryType.NORMAL, b""),
    (EntryType.NORMAL, COMMANDS),
    (EntryType.CONF_CHANGE, b""),
    (EntryType.CONF_CHANGE_V1, REMOVAL),
]
memberships = st.builds(
    lambda voters, others, learns: ConfState(
        tuple(sorted(voters)),
        tuple(sorted(others)),
        (MemberId(APPLY_THREAD - 1),),
        tuple(sorted(others))[:learns],
        bool(others),
    ),
    st.sets(st.integers(1, 9).map(MemberId), min_size=1, max_size=3),
    st.sets(st.integers(1, 9).map(MemberId), max_size=3),
    st.integers(0, 2),
)
plain_messages = st.builds(
    Message,
    kind=st.sampled_from(sorted(PEER_MESSAGE_TYPES - {MessageType.SNAPSHOT})),
    to=ids,
    sender=ids,
    term=st.integers(1, NUMBER_MAX),
    log_term=numbers,
    index=numbers,
    commit=numbers,
    reject=st.booleans(),
    reject_hint=numbers,
    read_round=numbers,
    context=st.binary(max_size=9),
)


def with_entries(message: Message, contents: list[tuple[EntryType, bytes]]) -> Message:
    """Turn a message into an append whose entries follow its index and have its term."""
    first, term = message.index % (1 << 40) + 1, message.term
    entries = tuple(Entry(term, first + i, *content) for i, content in enumerate(contents))
    return replace(message, kind=MessageType.APPEND, log_term=1, index=first - 1, entries=entries)


def with_snapshot(message: Message, index: int, membership: ConfState) -> Message:
    """Turn a message into a snapshot announcement."""
    snapshot = Snapshot(index, message.term, membership, msgpack.encode((9, ())))
    return replace(message, kind=MessageType.SNAPSHOT, snapshot=snapshot)


messages = (
    plain_messages
    | st.builds(with_entries, plain_messages, st.lists(st.sampled_from(CONTENTS), max_size=3))
    | st.builds(with_snapshot, plain_messages, st.integers(1, NUMBER_MAX), memberships)
)


@given(st.lists(st.tuples(uint64s, st.integers(0, 4095), messages), max_size=4), st.booleans())
@pytest.mark.slow
def test_a_batch_for_many_groups_round_trips(
    rows: list[tuple[int, int, Message]], quiesced: bool
) -> None:
    step = RaftBatchRequest(
        [keyspace for keyspace, _, _ in rows],
        [group for _, group, _ in rows],
        [message for _, _, message in rows],
        [(1, 2, 3)] if quiesced else [],
        1 << 63,
    )
    assert round_trip_request(step) == step


def decode_batch(**columns: object) -> object:
    """Decode a batch with one heartbeat, after replacing the given columns."""
    step = {
        "keyspaces": [1],
        "groups": [1],
        "kinds": [int(MessageType.HEARTBEAT)],
        "receivers": [1],
        "senders": [1],
        "terms": [1],
        "log_terms": [1],
        "indexes": [1],
        "commits": [1],
    } | columns
    return decode_request(raft_batch=step)


@pytest.mark.parametrize(
    ("columns", "words"),
    [
        ({"terms": []}, "a peer sent 0 terms, but 1 were expected"),
        ({"reject_hints": [1, 2]}, "a peer sent 2 reject_hints, but 1 were expected"),
        ({"entry_counts": [2]}, "a peer sent 0 entry_terms, but 2 were expected"),
        ({"kinds": [int(MessageType.CAMPAIGN)]}, "a Raft message of the unsupported type 0"),
        ({"kinds": [int(MessageType.PROPOSE)]}, "a Raft message of the unsupported type 2"),
        (
            {"kinds": [int(MessageType.SNAPSHOT)]},
            "a Raft message of type SNAPSHOT without a snapshot",
        ),
        ({"senders": [0]}, "a Raft message from member 0 to 1"),
        ({"snapshot_positions": [0]}, "a peer sent 0 snapshots, but 1 were expected"),
        ({"snapshot_positions": [5], "snapshots": [pb.RaftSnapshot()]}, "not in the batch"),
        ({"quiesced_keyspaces": [1]}, "a peer sent 0 quiesced_groups, but 1 were expected"),
    ],
)
def test_a_malformed_batch_is_rejected(columns: dict[str, object], words: str) -> None:
    assert decode_batch()
    with pytest.raises(PeerError, match=words):
        decode_batch(**columns)


@pytest.mark.parametrize(
    ("kind", "content"),
    [
        (EntryType.NORMAL, b"\xc1"),
        (EntryType.NORMAL, encode_all([RaftCommand(-1, 0, ())])),
        (EntryType.NORMAL, encode_all([RaftCommand(1 << 63, 0, ())])),
        (EntryType.NORMAL, encode_all([RaftCommand(0, 0, (Put(b"k", b"v", ttl_ms=1 << 62),))])),
        (EntryType.CONF_CHANGE, COMMANDS),
        (EntryType.CONF_CHANGE, encode_change(ConfChange(context=b"garbage"))),
    ],
)
def test_an_undecodable_log_entry_is_rejected(kind: EntryType, content: bytes) -> None:
    message = Message(
        MessageType.APPEND, MemberId(1), MemberId(2), 1, 1, 1, (Entry(1, 2, kind, content),)
    )
    with pytest.raises(PeerError, match="neither valid commands nor a membership change"):
        round_trip_request(RaftBatchRequest([1], [1], [message]))


def test_a_snapshot_with_undecodable_metadata_is_rejected() -> None:
    snapshot = Snapshot(1, 1, ConfState((MemberId(1),)), b"\xc1")
    message = Message(MessageType.SNAPSHOT, MemberId(1), MemberId(2), 1, snapshot=snapshot)
    with pytest.raises(PeerError, match="metadata cannot be decoded"):
        round_trip_request(RaftBatchRequest([1], [1], [message]))
