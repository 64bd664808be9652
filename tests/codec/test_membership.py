"""Claims about `dynakv.codec.membership`: heartbeats say on the wire all that they say.

The messages of gossip survive their wire form, and what does not fit together is refused.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynakv.codec import membership
from dynakv.codec.frame import response_matches
from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    NodeMeta,
    Ping,
    PingReq,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.suspicion import Liveness, MemberState
from dynakv.core.store.disk_space import DiskUsage
from dynakv.errors import PeerError
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import PeerResponse
from dynakv.v1 import node_internal_pb2 as pb
from tests.support.frames import (
    decode_request,
    round_trip_request,
    round_trip_response,
)

uint64s = st.integers(0, (1 << 64) - 1)
clocks = st.integers(0, (1 << 48) - 1)
texts = st.text(max_size=9)
fullnesses = st.sampled_from(DiskUsage)


@given(
    st.builds(
        *(PeerHeartbeatRequest, uint64s, uint64s, clocks, texts, uint64s, uint64s, uint64s),
        shared_settings=st.dictionaries(texts, uint64s, max_size=3),
    )
)
def test_a_beat_survives(beat: PeerHeartbeatRequest) -> None:
    wire = pb.PeerHeartbeatRequest()
    membership.fill_heartbeat_request(wire, beat)
    assert (
        membership.decode_heartbeat_request(
            pb.PeerHeartbeatRequest.FromString(wire.SerializeToString())
        )
        == beat
    )


@given(
    st.builds(PeerHeartbeatResponse, uint64s, uint64s, clocks, texts, *[uint64s] * 6, fullnesses)
)
def test_its_answer_survives(beaten: PeerHeartbeatResponse) -> None:
    wire = pb.PeerHeartbeatResponse()
    membership.fill_heartbeat_response(wire, beaten)
    assert (
        membership.decode_heartbeat_response(
            pb.PeerHeartbeatResponse.FromString(wire.SerializeToString())
        )
        == beaten
    )


def test_a_clock_beyond_the_bits_of_a_stamp_is_refused() -> None:
    with pytest.raises(PeerError, match=r"281474976710656 ms, but the maximum is 281474976710655"):
        membership.decode_heartbeat_request(pb.PeerHeartbeatRequest(wall_ms=1 << 48))
    with pytest.raises(PeerError, match="clock"):
        membership.decode_heartbeat_response(pb.PeerHeartbeatResponse(wall_ms=(1 << 64) - 1))


counters = st.integers(0, 2**64 - 1)
names = st.text(min_size=1, max_size=8)
claims = st.builds(MemberState, st.sampled_from(Liveness), counters)
vitals = st.builds(
    NodeMeta,
    counters,
    st.text(max_size=8),
    st.integers(0, 2**32 - 1),
    st.integers(-(2**63), 2**63 - 1),
    counters,
    counters,
)
rumors = st.lists(st.builds(Rumor, names, claims, names), max_size=4).map(tuple)
members = st.lists(st.tuples(names, claims, vitals), max_size=4).map(tuple)
questions = st.one_of(
    st.builds(Ping, counters, vitals, rumors),
    st.builds(PingReq, counters, names, rumors),
    st.builds(PushPull, counters, members),
)
replies = st.one_of(
    st.builds(Ack, counters, vitals, rumors),
    st.builds(PingReqAck, counters, st.booleans(), rumors),
    st.builds(PushPull, counters, members),
)


@given(questions, replies)
@settings(max_examples=50)
def test_messages_come_out_of_a_frame_as_they_went_in(
    question: GossipRequest, reply: PeerResponse
) -> None:
    assert round_trip_request(question) == question
    assert round_trip_response(reply) == reply


def test_columns_that_do_not_fit_together_and_unknown_states_are_refused() -> None:
    good = pb.GossipEntries(node_ids=["a"], states=[1], counters=[1], reporters=["b"])
    short, shorter, newer = pb.GossipEntries(), pb.GossipEntries(), pb.GossipEntries()
    for wrong in (short, shorter, newer):
        wrong.CopyFrom(good)
    del short.reporters[:]
    del shorter.counters[:]
    newer.states[0] = 9  # type: ignore[call-overload]
    for wrong, why in (
        (short, "1 rumors with 0 reporters"),
        (shorter, "columns differ in length"),
        (newer, "unknown gossip state 9"),
    ):
        with pytest.raises(PeerError, match=why):
            decode_request(ping=pb.Ping(rumors=wrong))
    with pytest.raises(PeerError, match="1 member states with 0 metadata entries"):
        decode_request(push_pull=pb.PushPull(members=good))


def test_a_reply_fits_only_the_question_of_its_kind() -> None:
    probe, wanted, sync = Ping(1, NodeMeta(), ()), PingReq(1, "a", ()), PushPull(1, ())
    probed, tried = Ack(1, NodeMeta(), ()), PingReqAck(1, True, ())
    fitting = [(probe, probed), (wanted, tried), (sync, sync)]
    for question in (probe, wanted, sync):
        for reply in (probed, tried, sync):
            assert response_matches(question, reply) is ((question, reply) in fitting)
