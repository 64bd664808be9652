"""Frames round-trip, malformed frames are rejected, and responses must match their requests."""

import contextlib
from collections import Counter
from typing import get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynakv.codec import frame
from dynakv.codec.frame import response_matches
from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record
from dynakv.core.store.operations import CountLiveResult
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import PeerError
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
    KeyDigestsRequest,
    KeyDigestsResponse,
    MerkleCompareRequest,
    MerkleCompareResponse,
    ReplicaCountRequest,
    TreeComparison,
)
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    FetchLayoutResponse,
    PushLayoutResponse,
)
from dynakv.v1 import node_internal_pb2 as pb

MAX = (1 << 64) - 1
HEADER = Header(PROTOCOL_VERSION, "n1", MAX, 7, 8, 9, 10)

uint64s = st.integers(0, MAX)
clocks = st.integers(0, (1 << 48) - 1)
uint32s = st.integers(0, (1 << 32) - 1)
keys_or_none = st.none() | st.binary(max_size=9)
values = st.none() | st.binary(max_size=20)
records = st.builds(
    Record, st.binary(max_size=20), values, uint64s, uint64s, uint64s, uint64s, uint64s, uint64s
) | st.builds(make_record, st.binary(max_size=20), values, st.just(0), uint64s, uint64s)
record_lists = st.lists(records, max_size=8)
rows = st.lists(st.none() | records, max_size=8)
statuses = st.none() | st.lists(st.sampled_from(KeyStatus), min_size=1, max_size=8)
watermarks = st.lists(uint64s, max_size=8).map(lambda column: column or None)


def or_none(column: list[int]) -> list[int] | None:
    """Return None for an empty column, as decoding does."""
    return column or None


compares = st.lists(st.tuples(uint32s, uint64s)).flatmap(
    lambda pairs: st.builds(
        MerkleCompareRequest,
        *(uint64s, uint64s, st.just([g for g, _ in pairs]), st.just([r for _, r in pairs])),
    )
)
messages = st.one_of(
    record_lists.flatmap(
        lambda written: st.builds(
            ReplicaWriteRequest,
            *(uint64s, uint64s, st.just(written), st.booleans()),
            st.none()
            | st.lists(uint64s, min_size=len(written), max_size=len(written)).map(or_none),
            st.booleans(),
        )
    ),
    compares,
    st.builds(
        KeyDigestsRequest,
        *(uint64s, uint64s, uint32s, st.lists(uint32s), keys_or_none, uint32s),
    ),
    st.builds(GCFenceRequest, uint64s, uint64s, st.lists(uint32s), uint64s),
    st.builds(GCWatermarkRequest, uint64s, uint64s, st.lists(uint32s), uint64s),
    st.builds(
        ReplicaReadRequest,
        uint64s,
        uint64s,
        st.lists(st.binary(max_size=20), max_size=8),
        st.booleans(),
    ),
    st.builds(
        ReplicaScanRequest,
        *(uint64s, uint64s, st.lists(uint32s), st.binary(max_size=9)),
        *(keys_or_none, keys_or_none, uint32s, st.booleans()),
    ),
    st.builds(ReplicaCountRequest, uint64s, uint64s, st.lists(uint32s), uint64s),
    st.builds(PeerHeartbeatRequest, uint64s, uint64s, clocks, st.text(max_size=9)),
)
responses = st.one_of(
    st.builds(ReplicaWriteResponse, statuses, st.none() | rows),
    rows.flatmap(
        lambda loaded: st.builds(
            ReplicaReadResponse,
            *(statuses, st.just(loaded)),
            st.none() | st.lists(uint64s, min_size=len(loaded), max_size=len(loaded)).map(or_none),
        )
    ),
    st.builds(ReplicaScanResponse, record_lists, keys_or_none, watermarks),
    st.builds(CountLiveResult, st.lists(uint64s), st.lists(uint64s), st.lists(uint64s)),
    st.builds(
        MerkleCompareResponse,
        st.lists(st.sampled_from(TreeComparison)),
        st.lists(uint64s),
        st.lists(uint64s),
    ),
    st.builds(KeyDigestsResponse, record_lists, keys_or_none, uint64s),
    st.builds(GCFenceResponse, st.lists(st.booleans())),
    st.builds(GCWatermarkResponse, st.lists(st.booleans())),
    st.builds(PeerHeartbeatResponse, uint64s, uint64s, clocks, st.text(max_size=9)),
    st.builds(PeerFailure, st.sampled_from(FailureReason)),
)


def write_frame(*records: Record) -> bytes:
    return frame.encode_frame(
        HEADER, [frame.encode_request(1, 2, ReplicaWriteRequest(3, 4, list(records)))]
    )


def malformed_write_frame(**columns: list[object]) -> bytes:
    """Return a frame with a write of two records, in which the given columns are replaced."""
    raw = write_frame(make_record(b"a", b"1", 5, 6, 7), make_value_record(b"b", b"2", 8, 9))
    wire = pb.Frame.FromString(raw)
    for name, column in columns.items():
        wire.requests[0].replica_write.records.ClearField(name)
        getattr(wire.requests[0].replica_write.records, name).extend(column)
    return wire.SerializeToString()


@given(st.lists(st.tuples(uint64s, messages), max_size=4), st.lists(st.tuples(uint64s, responses)))
@settings(max_examples=200, deadline=None)
def test_requests_and_responses_round_trip(
    requests: list[tuple[int, PeerRequest]], sent_responses: list[tuple[int, PeerResponse]]
) -> None:
    parts = [frame.encode_request(call_id, 5, message) for call_id, message in requests]
    parts += [frame.encode_response(call_id, reply) for call_id, reply in sent_responses]
    assert frame.decode_frame(frame.encode_frame(HEADER, parts)) == frame.Frame(
        HEADER, [*requests], sent_responses, [5] * len(requests)
    )


@given(st.binary(max_size=200))
@settings(max_examples=200, deadline=None)
def test_arbitrary_bytes_are_a_frame_or_a_peer_error(raw: bytes) -> None:
    with contextlib.suppress(PeerError):
        frame.decode_frame(raw)


@given(st.data())
@settings(max_examples=300, deadline=None)
def test_a_frame_with_flipped_bytes_is_a_frame_or_a_peer_error(data: st.DataObject) -> None:
    raw = bytearray(frame.encode_frame(HEADER, [frame.encode_request(1, 2, data.draw(messages))]))
    raw += frame.encode_frame(HEADER, [frame.encode_response(1, data.draw(responses))])
    for _ in range(3):
        raw[data.draw(st.integers(0, len(raw) - 1))] = data.draw(st.integers(0, 255))
    with contextlib.suppress(PeerError):
        frame.decode_frame(bytes(raw))


def test_an_empty_value_is_not_a_tombstone() -> None:
    sent = [make_record(b"a", b"", 0, 1, 2), make_record(b"b", None, 0, 3, 4)]
    ((_, message),) = frame.decode_frame(write_frame(*sent)).requests
    assert isinstance(message, ReplicaWriteRequest)
    assert [record.value for record in message.records] == [b"", None]


def test_expiry_columns_are_omitted_without_expiries() -> None:
    columns = (
        pb.Frame.FromString(write_frame(make_record(b"a", b"1", 0, 6, 7)))
        .requests[0]
        .replica_write.records
    )
    assert not columns.expiries_ms
    assert not columns.expiry_times
    assert not columns.expiry_writers


def test_expiry_stamps_are_omitted_if_they_equal_the_value_stamps() -> None:
    columns = (
        pb.Frame.FromString(write_frame(make_record(b"a", b"1", 99, 6, 7)))
        .requests[0]
        .replica_write.records
    )
    assert columns.expiries_ms == [99]
    assert not columns.expiry_times
    assert not columns.expiry_writers


def test_one_differing_expiry_stamp_includes_the_stamps_of_all_records() -> None:
    sent = [make_record(b"a", b"1", 99, 6, 7), make_expiry_record(b"b", 5, 8, 9)]
    columns = pb.Frame.FromString(write_frame(*sent)).requests[0].replica_write.records
    assert columns.expiry_times == [6, 8]
    assert columns.expiry_writers == [7, 9]


COLUMNS = (
    *("values", "value_times", "value_writers", "checksums"),
    *("expiries_ms", "expiry_times", "expiry_writers"),
)


@pytest.mark.parametrize("name", COLUMNS)
@pytest.mark.parametrize("count", [1, 3])
def test_a_column_of_the_wrong_length_is_rejected(name: str, count: int) -> None:
    entry: object = b"" if name == "values" else 1
    with pytest.raises(PeerError, match="record columns of the lengths"):
        frame.decode_frame(malformed_write_frame(**{name: [entry] * count}))


@pytest.mark.parametrize("name", ["expiry_times", "expiry_writers"])
def test_expiry_times_and_writers_are_rejected_without_each_other(name: str) -> None:
    with pytest.raises(PeerError, match="record columns of the lengths"):
        frame.decode_frame(malformed_write_frame(**{name: []}))


def test_a_tombstone_index_out_of_range_is_rejected() -> None:
    with pytest.raises(PeerError, match="tombstone index 2 for 2 records"):
        frame.decode_frame(malformed_write_frame(tombstones=[2]))


@pytest.mark.parametrize("absent", [[5], [1, 1], [2, 0], [(1 << 32) - 1]])
def test_absent_indices_out_of_order_or_range_are_rejected(absent: list[int]) -> None:
    raw = frame.encode_frame(
        HEADER,
        [frame.encode_response(1, ReplicaReadResponse(None, [make_record(b"a", b"", 0, 1, 2)]))],
    )
    wire = pb.Frame.FromString(raw)
    wire.responses[0].replica_read.records.absent.extend(absent)
    with pytest.raises(PeerError, match="invalid absent index"):
        frame.decode_frame(wire.SerializeToString())


def test_a_write_with_absent_records_is_rejected() -> None:
    with pytest.raises(PeerError, match="absent"):
        frame.decode_frame(malformed_write_frame(absent=[0]))


def test_a_frame_without_a_header_is_rejected() -> None:
    with pytest.raises(PeerError, match="header"):
        frame.decode_frame(frame.encode_request(1, 2, PeerHeartbeatRequest(1, 2, 3)))


def test_an_unknown_key_status_is_rejected() -> None:
    wire = pb.Frame.FromString(
        frame.encode_frame(HEADER, [frame.encode_response(1, ReplicaWriteResponse(None, None))])
    )
    wire.responses[0].replica_write.statuses.append(99)  # type: ignore[arg-type]
    with pytest.raises(PeerError, match="99"):
        frame.decode_frame(wire.SerializeToString())


def test_a_request_of_an_unknown_kind_decodes_to_none() -> None:
    unknown = pb.Frame(requests=[pb.PeerRequest(call_id=5, timeout_ms=1)]).SerializeToString()
    assert frame.decode_frame(frame.encode_frame(HEADER, [unknown])).requests == [(5, None)]


@pytest.mark.parametrize("version", [PROTOCOL_VERSION - 1, PROTOCOL_VERSION + 1])
def test_requests_of_another_version_decode_to_none(version: int) -> None:
    header = Header(version, "n1", 1, 2, 3, 4, 5, 0, version)
    raw = frame.encode_frame(header, [frame.encode_request(5, 1, PeerHeartbeatRequest(1, 2, 3))])
    assert frame.decode_frame(raw).requests == [(5, None)]


@pytest.mark.parametrize(
    "reply", [pb.PeerResponse(call_id=5), pb.PeerResponse(call_id=5, failure=pb.PeerFailure())]
)
def test_an_unknown_response_counts_as_a_lost_connection(reply: pb.PeerResponse) -> None:
    raw = frame.encode_frame(HEADER, [pb.Frame(responses=[reply]).SerializeToString()])
    assert frame.decode_frame(raw).responses == [(5, PeerFailure(FailureReason.CONNECTION_LOST))]


def test_proto_enums_have_the_names_of_the_python_enums() -> None:
    assert pb.KeyStatus.keys()[1:] == [f"KEY_STATUS_{outcome.name}" for outcome in KeyStatus]
    assert pb.FailureReason.keys()[1:] == [
        f"FAILURE_REASON_{reason.name}" for reason in FailureReason
    ]


@pytest.mark.parametrize(
    ("message", "reply", "fitting"),
    [
        (ReplicaReadRequest(1, 2, [b"a", b"b"]), ReplicaReadResponse(None, [None, None]), True),
        (ReplicaReadRequest(1, 2, [b"a", b"b"]), ReplicaReadResponse(None, [None]), False),
        (ReplicaReadRequest(1, 2, [b"a"]), ReplicaWriteResponse(None, None), False),
        (FetchLayoutRequest(), FetchLayoutResponse(b""), True),
        (FetchLayoutRequest(), PushLayoutResponse(1), False),
        (FetchLayoutRequest(), PeerFailure(FailureReason.CLUSTER_MISMATCH), True),
    ],
)
def test_a_response_must_match_the_type_and_size_of_its_request(
    message: object, reply: PeerResponse, fitting: bool
) -> None:
    assert response_matches(message, reply) is fitting


def test_every_peer_message_has_exactly_one_codec() -> None:
    def fields(envelope: type[pb.PeerRequest | pb.PeerResponse]) -> list[str]:
        return sorted(field.name for field in envelope.DESCRIPTOR.oneofs_by_name["kind"].fields)

    declared = [codec.field for codec in frame.CODECS]
    assert sorted(declared) == fields(pb.PeerRequest)
    assert sorted([*declared, "failure"]) == fields(pb.PeerResponse)
    requests = [codec.request.message_type for codec in frame.CODECS]
    responses = [codec.response.message_type for codec in frame.CODECS]
    assert Counter(requests) == Counter(get_args(PeerRequest))
    assert Counter([*responses, PeerFailure]) == Counter(get_args(PeerResponse))
