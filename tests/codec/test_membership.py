"""Claims about `dynakv.codec.membership`: heartbeats say on the wire all that they say.

The messages of gossip survive their wire form, and what does not fit together is refused.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynakv.codec import frame as codec_frame
from dynakv.codec import membership
from dynakv.codec.membership import fits_gossip, gossip_message_of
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
from dynakv.node.messages.peer import PROTOCOL_VERSION, Header, PeerResponse
from dynakv.v1 import node_internal_pb2 as pb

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
    wire = pb.Beat()
    membership.fill_heartbeat_request(wire, beat)
    assert membership.decode_heartbeat_request(pb.Beat.FromString(wire.SerializeToString())) == beat


@given(
    st.builds(PeerHeartbeatResponse, uint64s, uint64s, clocks, texts, *[uint64s] * 6, fullnesses)
)
def test_its_answer_survives(beaten: PeerHeartbeatResponse) -> None:
    wire = pb.Beaten()
    membership.fill_heartbeat_response(wire, beaten)
    assert (
        membership.decode_heartbeat_response(pb.Beaten.FromString(wire.SerializeToString()))
        == beaten
    )


def test_a_clock_beyond_the_bits_of_a_stamp_is_refused() -> None:
    with pytest.raises(PeerError, match=r"281474976710656 ms: at most 281474976710655"):
        membership.decode_heartbeat_request(pb.Beat(wall_ms=1 << 48))
    with pytest.raises(PeerError, match="clock"):
        membership.decode_heartbeat_response(pb.Beaten(wall_ms=(1 << 64) - 1))


HEADER = Header(PROTOCOL_VERSION, "n1", 7, 2, 3, 4, 5)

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
    parts = [codec_frame.encode_request(1, 500, question), codec_frame.encode_response(2, reply)]
    frame = codec_frame.decode_frame(codec_frame.encode_frame(HEADER, parts))
    assert frame.requests == [(1, question)]
    assert frame.responses == [(2, reply)]


def test_columns_that_do_not_fit_together_and_unknown_states_are_refused() -> None:
    good = pb.Claims(node_ids=["a"], states=[1], counters=[1], accusers=["b"])
    short, shorter, newer = pb.Claims(), pb.Claims(), pb.Claims()
    for wrong in (short, shorter, newer):
        wrong.CopyFrom(good)
    del short.accusers[:]
    del shorter.counters[:]
    newer.states[0] = 9  # type: ignore[call-overload]
    for wrong, why in (
        (short, "1 rumours of 0 accusers"),
        (shorter, "columns differ in length"),
        (newer, "claims state 9"),
    ):
        with pytest.raises(PeerError, match=why):
            gossip_message_of("probe", pb.Ask(probe=pb.Probe(rumors=wrong)))
    with pytest.raises(PeerError, match="1 claims and 0 vitals"):
        gossip_message_of("sync", pb.Ask(sync=pb.Sync(claims=good)))


def test_a_reply_fits_only_the_question_of_its_kind() -> None:
    probe, wanted, sync = Ping(1, NodeMeta(), ()), PingReq(1, "a", ()), PushPull(1, ())
    probed, tried = Ack(1, NodeMeta(), ()), PingReqAck(1, True, ())
    fitting = [(probe, probed), (wanted, tried), (sync, sync)]
    for question in (probe, wanted, sync):
        for reply in (probed, tried, sync):
            assert fits_gossip(question, reply) is ((question, reply) in fitting)
