"""Heartbeats and gossip messages round-trip, and malformed ones are rejected."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynakv import limits
from dynakv.codec import membership
from dynakv.codec.frame import response_matches
from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    Ping,
    PingReq,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.stats import NodeStats, StatsReport
from dynakv.core.gossip.suspicion import Liveness, MemberState
from dynakv.core.store.disk_space import DiskUsage
from dynakv.errors import PeerError
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import PeerResponse
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1.ring_pb2 import MemberStats
from tests.support.frames import (
    decode_request,
    round_trip_request,
    round_trip_response,
)

uint64s = st.integers(0, (1 << 64) - 1)
clocks = st.integers(0, (1 << 48) - 1)
texts = st.text(max_size=9)
disk_usages = st.sampled_from(DiskUsage)


@given(
    st.builds(
        *(PeerHeartbeatRequest, uint64s, uint64s, clocks, texts, uint64s, uint64s, uint64s),
        shared_settings=st.dictionaries(texts, uint64s, max_size=3),
    )
)
def test_a_heartbeat_round_trips(heartbeat: PeerHeartbeatRequest) -> None:
    wire = pb.PeerHeartbeatRequest()
    membership.fill_heartbeat_request(wire, heartbeat)
    assert (
        membership.decode_heartbeat_request(
            pb.PeerHeartbeatRequest.FromString(wire.SerializeToString())
        )
        == heartbeat
    )


@given(
    st.builds(PeerHeartbeatResponse, uint64s, uint64s, clocks, texts, *[uint64s] * 6, disk_usages)
)
def test_a_heartbeat_response_round_trips(response: PeerHeartbeatResponse) -> None:
    wire = pb.PeerHeartbeatResponse()
    membership.fill_heartbeat_response(wire, response)
    assert (
        membership.decode_heartbeat_response(
            pb.PeerHeartbeatResponse.FromString(wire.SerializeToString())
        )
        == response
    )


def test_a_wall_clock_beyond_48_bits_is_rejected() -> None:
    with pytest.raises(PeerError, match=r"281474976710656 ms, but the maximum is 281474976710655"):
        membership.decode_heartbeat_request(pb.PeerHeartbeatRequest(wall_ms=1 << 48))
    with pytest.raises(PeerError, match="clock"):
        membership.decode_heartbeat_response(pb.PeerHeartbeatResponse(wall_ms=(1 << 64) - 1))


counters = st.integers(0, 2**64 - 1)
names = st.text(min_size=1, max_size=8)
states = st.builds(MemberState, st.sampled_from(Liveness), counters)
stats = st.builds(NodeStats, counters, counters, counters, clocks, st.integers(1 << 48, 1 << 63))
ages = st.integers(0, limits.membership.STATS_AGE_MS_MAX)
reports = st.lists(st.builds(StatsReport, names, counters, ages, stats), max_size=2).map(tuple)
rumors = st.lists(st.builds(Rumor, names, states, names), max_size=4).map(tuple)
members = st.lists(st.tuples(names, states), min_size=2, max_size=4).map(tuple)
requests = st.one_of(
    st.builds(Ping, counters, rumors, reports),
    st.builds(PingReq, counters, names, rumors),
    st.builds(PushPull, counters, members, reports),
)
replies = st.one_of(
    st.builds(Ack, counters, rumors, reports),
    st.builds(PingReqAck, counters, st.booleans(), rumors),
    st.builds(PushPull, counters, members, reports),
)


@given(requests, replies)
@settings(max_examples=50)
def test_gossip_messages_round_trip(request: GossipRequest, reply: PeerResponse) -> None:
    assert round_trip_request(request) == request
    assert round_trip_response(reply) == reply


def test_inconsistent_columns_and_unknown_states_are_rejected() -> None:
    good = pb.GossipEntries(node_ids=["a"], states=[1], counters=[1], reporters=["b"])  # type: ignore[list-item]
    short, shorter, newer = pb.GossipEntries(), pb.GossipEntries(), pb.GossipEntries()
    for wrong in (short, shorter, newer):
        wrong.CopyFrom(good)
    del short.reporters[:]
    del shorter.counters[:]
    newer.states[0] = 9  # type: ignore[call-overload]
    for wrong, message in (
        (short, "1 rumors with 0 reporters"),
        (shorter, "columns differ in length"),
        (newer, "unknown gossip state 9"),
    ):
        with pytest.raises(PeerError, match=message):
            decode_request(ping=pb.GossipPing(rumors=wrong))


def test_too_many_or_impossible_statistics_are_rejected() -> None:
    too_old = MemberStats(age_ms=limits.membership.STATS_AGE_MS_MAX + 1)
    too_free = MemberStats(disk_free_bytes=2, disk_total_bytes=1)
    for wrong, message in (
        ([pb.StatsReport()] * (limits.membership.STATS_REPORTS_MAX + 1), "9 statistics reports"),
        ([pb.StatsReport(stats=too_old)], "age_ms"),
        ([pb.StatsReport(stats=too_free)], "disk_free_bytes is 2"),
    ):
        with pytest.raises(PeerError, match=message):
            decode_request(ping=pb.GossipPing(reports=wrong))
    with pytest.raises(PeerError, match="the maximum is 0"):
        decode_request(push_pull=pb.PushPull(reports=[pb.StatsReport()]))


def test_a_gossip_response_matches_only_its_own_request_type() -> None:
    ping, ping_req, push_pull = Ping(1, ()), PingReq(1, "a", ()), PushPull(1, ())
    ack, ping_req_ack = Ack(1, ()), PingReqAck(1, True, ())
    matching = [(ping, ack), (ping_req, ping_req_ack), (push_pull, push_pull)]
    for request in (ping, ping_req, push_pull):
        for reply in (ack, ping_req_ack, push_pull):
            assert response_matches(request, reply) is ((request, reply) in matching)
