"""Tests of one node's SWIM state machine, message by message.

The simulator's gossip scenario tests whole clusters.
"""

from random import Random

from msgspec import Struct

from dynakv import limits
from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    GossipResponse,
    NotAMember,
    Ping,
    PingReq,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.stats import NodeStats, StatsReport
from dynakv.core.gossip.suspicion import Liveness, MemberState
from dynakv.core.gossip.swim import GossipIntervals, ResponseCallback, Swim

CLUSTER = 7


class SentRequest(Struct):
    to: str
    request: GossipRequest
    timeout_ms: int
    callback: ResponseCallback


class GossipNode:
    """A `Swim` instance for the node "me", which records the requests that it sends."""

    def __init__(self, *others: str) -> None:
        self.sent: list[SentRequest] = []
        self.gossip = Swim(
            "me",
            ["me", *others],
            CLUSTER,
            GossipIntervals(),
            Random(1),
            lambda to, request, ms, callback: self.sent.append(
                SentRequest(to, request, ms, callback)
            ),
            0,
        )

    def take_sent(self) -> list[SentRequest]:
        sent, self.sent = self.sent, []
        return sent

    def run_until(self, ms: int) -> list[SentRequest]:
        """Run all ticks up to time `ms` without responding, and return the sent requests."""
        while self.gossip.wake_at() <= ms:
            self.gossip.tick(self.gossip.wake_at())
        return self.take_sent()

    def receive(self, sender: str, request: GossipRequest, now_ms: int) -> list[GossipResponse]:
        responses: list[GossipResponse] = []
        self.gossip.handle_request(sender, request, now_ms, responses.append)
        return responses

    def liveness(self, name: str) -> Liveness:
        return self.gossip.states()[name]

    def suspect(self, name: str) -> int:
        """Fail all probes of one member until it is suspected, and return that time."""
        while self.liveness(name) is Liveness.ALIVE:
            now_ms = self.gossip.wake_at()
            self.gossip.tick(now_ms)
            while sent := self.take_sent():
                for message in sent:
                    silent = name in (message.to, getattr(message.request, "target", ""))
                    message.callback(
                        None if silent else successful_response(message.request), now_ms
                    )
        return now_ms


def successful_response(request: GossipRequest) -> GossipResponse:
    match request:
        case Ping():
            return Ack(CLUSTER, ())
        case PingReq():
            return PingReqAck(CLUSTER, True, ())
        case PushPull():
            return PushPull(CLUSTER, ())


def rumor(name: str, state: Liveness, counter: int, accuser: str = "a") -> Rumor:
    return Rumor(name, MemberState(state, counter), accuser)


def ping_with(*rumors: Rumor) -> Ping:
    return Ping(CLUSTER, rumors)


def test_every_member_is_probed_once_a_round() -> None:
    member = GossipNode("a", "b", "c")
    probed: list[str] = []
    while len(probed) < 12:
        member.gossip.tick(member.gossip.wake_at())
        probed += [s.to for s in member.take_sent() if isinstance(s.request, Ping)]
    for i in range(0, 12, 3):
        assert sorted(probed[i : i + 3]) == ["a", "b", "c"]


def test_a_silent_member_is_probed_directly_and_indirectly_before_it_is_suspected() -> None:
    member = GossipNode("a", "b", "c", "d", "e")
    member.gossip.tick(999)
    first = next(s for s in member.take_sent() if isinstance(s.request, Ping))
    assert first.timeout_ms == limits.membership.PROBE_TIMEOUT_MS
    first.callback(None, 1_499)
    again = member.take_sent()
    assert [s.to for s in again if isinstance(s.request, Ping)] == [first.to]
    helpers = [s for s in again if isinstance(s.request, PingReq)]
    assert len(helpers) == limits.membership.INDIRECT_PROBES
    assert all(s.request == PingReq(CLUSTER, first.to, ()) for s in helpers)
    for message in again[:-1]:
        nack = PingReqAck(CLUSTER, False, ())
        message.callback(nack if isinstance(message.request, PingReq) else None, 1_900)
        assert member.liveness(first.to) is Liveness.ALIVE
    again[-1].callback(PingReqAck(CLUSTER, False, ()), 1_990)
    assert member.liveness(first.to) is Liveness.SUSPECT
    assert member.gossip.take_changes() == [(first.to, Liveness.SUSPECT)]
    assert member.gossip.health.score == 0  # all helpers responded, so this node is healthy


def test_one_successful_indirect_probe_prevents_suspicion() -> None:
    member = GossipNode("a", "b", "c")
    member.gossip.tick(999)
    first = next(s for s in member.take_sent() if isinstance(s.request, Ping))
    first.callback(None, 1_499)
    for message in member.take_sent():
        helps = isinstance(message.request, PingReq)
        message.callback(PingReqAck(CLUSTER, True, ()) if helps else None, 1_600)
    assert member.liveness(first.to) is Liveness.ALIVE


def test_silent_helpers_degrade_local_health_and_lengthen_timeouts() -> None:
    member = GossipNode("a", "b", "c")
    member.gossip.tick(999)
    first = next(s for s in member.take_sent() if isinstance(s.request, Ping))
    first.callback(None, 1_499)
    for message in member.take_sent():
        message.callback(None, 1_999)
    assert member.gossip.health.score == 2
    member.gossip.tick(2_000)
    probes = [s for s in member.take_sent() if isinstance(s.request, Ping)]
    assert probes[0].timeout_ms == 3 * limits.membership.PROBE_TIMEOUT_MS
    probes[0].callback(successful_response(probes[0].request), 2_050)
    assert member.gossip.health.score == 1


def test_a_suspect_that_does_not_refute_is_declared_dead() -> None:
    member = GossipNode("a", "b")
    at_ms = member.suspect("a")
    # b is the only other member that can confirm it
    member.receive("b", ping_with(rumor("a", Liveness.SUSPECT, 0, "b")), at_ms)
    member.run_until(at_ms + limits.membership.SUSPICION_MS_MIN - 1)
    assert member.liveness("a") is Liveness.SUSPECT
    member.run_until(at_ms + limits.membership.SUSPICION_MS_MIN)
    assert member.liveness("a") is Liveness.DEAD


def test_a_refutation_overrides_the_suspicion_and_older_rumors() -> None:
    member = GossipNode("a", "b")
    at_ms = member.suspect("a")
    member.receive("b", ping_with(rumor("a", Liveness.ALIVE, 1)), at_ms)
    assert member.liveness("a") is Liveness.ALIVE
    member.receive("b", ping_with(rumor("a", Liveness.DEAD, 0)), at_ms)
    assert member.liveness("a") is Liveness.ALIVE
    member.run_until(at_ms + 2 * limits.membership.SUSPICION_MS_MAX)
    assert member.liveness("a") is Liveness.ALIVE


def test_a_suspect_is_sent_the_rumor_first_and_refutes_it_with_a_higher_counter() -> None:
    member = GossipNode("a", "b")
    at_ms = member.suspect("a")
    (response,) = member.receive("a", ping_with(), at_ms)
    assert isinstance(response, Ack)
    assert response.rumors[0] == rumor("a", Liveness.SUSPECT, 0, "me")
    accused = GossipNode("a", "b")
    (response,) = accused.receive("a", ping_with(rumor("me", Liveness.DEAD, 4)), 10)
    assert isinstance(response, Ack)
    assert response.rumors == (rumor("me", Liveness.ALIVE, 5, "me"),)
    for _ in range(20):  # every repeat of the old rumor triggers the refutation again
        (response,) = accused.receive("a", ping_with(rumor("me", Liveness.SUSPECT, 3)), 20)
        assert isinstance(response, Ack)
        assert response.rumors == (rumor("me", Liveness.ALIVE, 5, "me"),)


def test_a_restarted_node_adopts_its_previous_counter() -> None:
    member = GossipNode("a")
    states = (
        ("me", MemberState(Liveness.ALIVE, 9)),
        ("a", MemberState(Liveness.ALIVE, 0)),
    )
    member.receive("a", PushPull(CLUSTER, states), 10)
    (response,) = member.receive("a", ping_with(rumor("me", Liveness.SUSPECT, 9)), 20)
    assert isinstance(response, Ack)
    assert response.rumors == (rumor("me", Liveness.ALIVE, 10, "me"),)


def test_the_counter_stops_at_the_wire_formats_maximum() -> None:
    accused = GossipNode("a", "b")
    highest = (1 << 64) - 1
    (response,) = accused.receive("a", ping_with(rumor("me", Liveness.DEAD, highest)), 10)
    assert isinstance(response, Ack)
    assert response.rumors == (rumor("me", Liveness.ALIVE, highest, "me"),)


def test_a_member_that_left_is_not_probed_and_does_not_refute() -> None:
    member = GossipNode("a", "b")
    member.receive("b", ping_with(rumor("a", Liveness.LEFT, 0, "a")), 10)
    assert member.liveness("a") is Liveness.LEFT
    assert {s.to for s in member.run_until(20_000) if isinstance(s.request, Ping)} == {"b"}
    member.receive("b", ping_with(rumor("a", Liveness.ALIVE, 1, "a")), 20_000)  # a has restarted
    assert member.liveness("a") is Liveness.ALIVE
    leaving = GossipNode("a")
    leaving.gossip.leave()
    (response,) = leaving.receive("a", ping_with(rumor("me", Liveness.DEAD, 3)), 10)
    assert isinstance(response, Ack)
    assert response.rumors == (rumor("me", Liveness.LEFT, 0, "me"),)


def test_dead_members_are_still_probed_so_that_they_can_refute() -> None:
    member = GossipNode("a")
    member.receive("a", ping_with(rumor("a", Liveness.DEAD, 0)), 0)
    probes = [s for s in member.run_until(2_000) if isinstance(s.request, Ping)]
    assert probes[-1].request == ping_with(rumor("a", Liveness.DEAD, 0, "me"))
    probes[-1].callback(None, 2_400)
    assert member.take_sent() == []  # a dead member gets no indirect probes
    probes[-1].callback(Ack(CLUSTER, (rumor("a", Liveness.ALIVE, 1),)), 2_450)
    assert member.liveness("a") is Liveness.ALIVE


def test_messages_from_other_clusters_and_unknown_nodes_are_rejected() -> None:
    member = GossipNode("a", "b")
    false_rumor = (rumor("b", Liveness.DEAD, 5),)
    assert member.receive("a", Ping(8, false_rumor), 10) == [NotAMember(CLUSTER)]
    assert member.receive("x", Ping(CLUSTER, false_rumor), 10) == [NotAMember(CLUSTER)]
    assert member.liveness("b") is Liveness.ALIVE
    member.gossip.tick(999)
    first = next(s for s in member.take_sent() if isinstance(s.request, Ping))
    first.callback(Ack(8, false_rumor), 1_010)
    assert any(isinstance(s.request, PingReq) for s in member.take_sent())
    assert member.liveness("b") is Liveness.ALIVE


def test_a_removed_member_cannot_rejoin_through_gossip() -> None:
    member = GossipNode("a", "b")
    member.suspect("b")
    member.gossip.remove_member("b")
    assert set(member.gossip.states()) == {"a"}
    member.receive("a", ping_with(rumor("b", Liveness.ALIVE, 99)), 5_000)
    states = (("b", MemberState(Liveness.ALIVE, 100)),)
    member.receive("a", PushPull(CLUSTER, states), 5_000)
    assert member.receive("b", ping_with(), 5_000) == [NotAMember(CLUSTER)]
    assert set(member.gossip.states()) == {"a"}
    member.run_until(60_000)
    member.gossip.add_member("c")
    assert member.liveness("c") is Liveness.ALIVE
    assert "c" in {s.to for s in member.run_until(64_000) if isinstance(s.request, Ping)}


def test_a_local_pause_degrades_health_and_extends_suspicions() -> None:
    member = GossipNode("a", "b", "c")
    at_ms = member.suspect("a")
    gap_ms = 2 * limits.membership.SUSPICION_MS_MAX
    member.gossip.tick(at_ms + gap_ms)
    assert all(state is not Liveness.DEAD for state in member.gossip.states().values())
    assert member.gossip.health.score == limits.membership.LOCAL_HEALTH_MAX
    # The suspicion timer resumes where it was before the pause.
    member.run_until(
        at_ms + gap_ms + limits.membership.SUSPICION_MS_MIN - limits.membership.PROBE_INTERVAL_MS
    )
    assert member.liveness("a") is Liveness.SUSPECT
    member.run_until(
        at_ms + gap_ms + limits.membership.SUSPICION_MS_MAX + limits.membership.PROBE_INTERVAL_MS
    )
    assert member.liveness("a") is Liveness.DEAD


def test_probes_that_span_a_local_pause_cause_no_suspicion() -> None:
    member = GossipNode("a", "b", "c")
    member.gossip.tick(999)
    first = next(s for s in member.take_sent() if isinstance(s.request, Ping))
    first.callback(None, 30_000)  # the timeout fires after the pause
    assert [s for s in member.take_sent() if isinstance(s.request, PingReq)] == []
    member.gossip.tick(30_000)
    second = next(s for s in member.take_sent() if isinstance(s.request, Ping))
    second.callback(None, 30_500)
    for message in member.take_sent():
        message.callback(None, 60_000)
    assert set(member.gossip.states().values()) == {Liveness.ALIVE}


def test_statistics_travel_in_pings_acks_and_push_pulls_and_cause_no_rumors() -> None:
    member = GossipNode("a", "b", "c")
    of_a, of_b, of_c = (StatsReport(name, 3, 0, NodeStats(epoch=2)) for name in "abc")
    member.gossip.stats.publish(NodeStats(epoch=1), 0)
    own = StatsReport("me", 1, 0, NodeStats(epoch=1))
    assert member.receive("a", Ping(CLUSTER, (), (of_a,)), 0) == [Ack(CLUSTER, (), (own, of_a))]
    member.receive("a", PushPull(CLUSTER, (), (of_b,)), 0)
    sent = member.run_until(999)
    (probe,) = [s for s in sent if isinstance(s.request, Ping)]
    (push_pull,) = [s.request for s in sent if isinstance(s.request, PushPull)]
    assert isinstance(probe.request, Ping)
    assert probe.request.rumors == ()
    assert {report.node_id for report in probe.request.reports} == {"me", "a", "b"}
    assert {report.node_id for report in push_pull.reports} == {"me", "a", "b"}
    assert {state for _, state in push_pull.members} == {MemberState(Liveness.ALIVE, 0)}
    probe.callback(Ack(CLUSTER, (), (of_c,)), 999)
    member.gossip.remove_member("b")
    assert {report.node_id for report in member.gossip.stats.reports(999)} == {"me", "a", "c"}


def test_a_push_pull_does_not_confirm_a_suspicion() -> None:
    member = GossipNode("a", "b", "c")
    at_ms = member.suspect("a")
    states = (("a", MemberState(Liveness.SUSPECT, 0)),)
    for other in ("b", "c"):
        member.receive(other, PushPull(CLUSTER, states), at_ms)
    member.run_until(at_ms + limits.membership.SUSPICION_MS_MIN + 1_000)
    assert member.liveness("a") is Liveness.SUSPECT


def test_a_ping_req_is_answered_in_time_with_the_result_of_the_ping() -> None:
    for outcome, reached in ((Ack(CLUSTER, ()), True), (None, False)):
        member = GossipNode("a", "b")
        responses: list[GossipResponse] = []
        member.gossip.handle_request("a", PingReq(CLUSTER, "b", ()), 10, responses.append)
        (probe,) = member.take_sent()
        assert (probe.to, responses) == ("b", [])
        assert probe.timeout_ms < limits.membership.PROBE_TIMEOUT_MS
        probe.callback(outcome, 100)
        assert responses == [PingReqAck(CLUSTER, reached, ())]
    member.gossip.handle_request("a", PingReq(CLUSTER, "b", ()), 200, responses.append)
    (probe,) = member.take_sent()
    member.gossip.remove_member("a")  # the requester is removed before the ping completes
    probe.callback(None, 300)
    assert responses[1:] == [PingReqAck(CLUSTER, False, ())]
    member.gossip.add_member("a")
    assert member.receive("a", PingReq(CLUSTER, "x", ()), 400) == [PingReqAck(CLUSTER, False, ())]
