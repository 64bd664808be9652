"""One member's part in gossip, message by message; `tests/sim/scenarios/test_gossip.py` has many."""

from random import Random

from msgspec import Struct

from dynakv import limits
from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    GossipResponse,
    NodeMeta,
    NotAMember,
    Ping,
    PingReq,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.suspicion import Liveness, MemberState, Rumor
from dynakv.core.gossip.swim import GossipIntervals, ResponseCallback, Swim

CLUSTER = 7


class Sent(Struct):
    to: str
    question: GossipRequest
    timeout_ms: int
    then: ResponseCallback


class Member:
    """A gossip of `me` among others, whose messages are kept."""

    def __init__(self, *others: str) -> None:
        self.sent: list[Sent] = []
        self.gossip = Swim(
            "me",
            ["me", *others],
            CLUSTER,
            GossipIntervals(),
            Random(1),
            lambda to, question, ms, then: self.sent.append(Sent(to, question, ms, then)),
            0,
        )

    def take(self) -> list[Sent]:
        sent, self.sent = self.sent, []
        return sent

    def until(self, ms: int) -> list[Sent]:
        """Tick whenever it is due, answering syncs and tells with silence; return the probes."""
        while self.gossip.wake_at() <= ms:
            self.gossip.tick(self.gossip.wake_at())
        return self.take()

    def asked(self, sender: str, question: GossipRequest, now_ms: int) -> list[GossipResponse]:
        replies: list[GossipResponse] = []
        self.gossip.handle_request(sender, question, now_ms, replies.append)
        return replies

    def state(self, name: str) -> Liveness:
        return self.gossip.states()[name]

    def suspect(self, name: str) -> int:
        """Let probes of one member fail until it is suspected; return when."""
        while self.state(name) is Liveness.ALIVE:
            now_ms = self.gossip.wake_at()
            self.gossip.tick(now_ms)
            while sent := self.take():
                for one in sent:
                    silent = name in (one.to, getattr(one.question, "target", ""))
                    one.then(None if silent else reply(one.question), now_ms)
        return now_ms


def reply(question: GossipRequest) -> GossipResponse:
    match question:
        case Ping():
            return Ack(CLUSTER, NodeMeta(), ())
        case PingReq():
            return PingReqAck(CLUSTER, True, ())
        case PushPull():
            return PushPull(CLUSTER, ())


def rumor(name: str, state: Liveness, counter: int, accuser: str = "a") -> Rumor:
    return Rumor(name, MemberState(state, counter), accuser)


def told(*rumors: Rumor) -> Ping:
    return Ping(CLUSTER, NodeMeta(), rumors)


def test_every_member_is_probed_once_a_round() -> None:
    member = Member("a", "b", "c")
    probed = []
    while len(probed) < 12:
        member.gossip.tick(member.gossip.wake_at())
        probed += [s.to for s in member.take() if isinstance(s.question, Ping)]
    for i in range(0, 12, 3):
        assert sorted(probed[i : i + 3]) == ["a", "b", "c"]


def test_who_does_not_answer_is_probed_directly_and_through_others_before_it_is_suspected() -> None:
    member = Member("a", "b", "c", "d", "e")
    member.gossip.tick(999)
    first = next(s for s in member.take() if isinstance(s.question, Ping))
    assert first.timeout_ms == limits.PROBE_TIMEOUT_MS
    first.then(None, 1_499)
    again = member.take()
    assert [s.to for s in again if isinstance(s.question, Ping)] == [first.to]
    helpers = [s for s in again if isinstance(s.question, PingReq)]
    assert len(helpers) == limits.PROBE_HELPERS
    assert all(s.question == PingReq(CLUSTER, first.to, ()) for s in helpers)
    for one in again[:-1]:
        no = PingReqAck(CLUSTER, False, ())
        one.then(no if isinstance(one.question, PingReq) else None, 1_900)
        assert member.state(first.to) is Liveness.ALIVE
    again[-1].then(PingReqAck(CLUSTER, False, ()), 1_990)
    assert member.state(first.to) is Liveness.SUSPECT
    assert member.gossip.take_changes() == [(first.to, Liveness.SUSPECT)]
    assert member.gossip.health.score == 0  # all helpers answered: it is not this node


def test_one_helper_that_reaches_it_is_enough() -> None:
    member = Member("a", "b", "c")
    member.gossip.tick(999)
    first = next(s for s in member.take() if isinstance(s.question, Ping))
    first.then(None, 1_499)
    for one in member.take():
        helps = isinstance(one.question, PingReq)
        one.then(PingReqAck(CLUSTER, True, ()) if helps else None, 1_600)
    assert member.state(first.to) is Liveness.ALIVE


def test_helpers_that_stay_silent_make_a_node_doubt_itself_and_wait_longer() -> None:
    member = Member("a", "b", "c")
    member.gossip.tick(999)
    first = next(s for s in member.take() if isinstance(s.question, Ping))
    first.then(None, 1_499)
    for one in member.take():
        one.then(None, 1_999)
    assert member.gossip.health.score == 2
    member.gossip.tick(2_000)
    probes = [s for s in member.take() if isinstance(s.question, Ping)]
    assert probes[0].timeout_ms == 3 * limits.PROBE_TIMEOUT_MS
    probes[0].then(reply(probes[0].question), 2_050)
    assert member.gossip.health.score == 1


def test_a_suspect_that_does_not_refute_counts_as_dead() -> None:
    member = Member("a", "b")
    at_ms = member.suspect("a")
    member.asked("b", told(rumor("a", Liveness.SUSPECT, 0, "b")), at_ms)  # the one that can confirm
    member.until(at_ms + limits.SUSPICION_MS_MIN - 1)
    assert member.state("a") is Liveness.SUSPECT
    member.until(at_ms + limits.SUSPICION_MS_MIN)
    assert member.state("a") is Liveness.DEAD


def test_a_suspect_that_refutes_is_alive_and_old_accusations_do_not_count_again() -> None:
    member = Member("a", "b")
    at_ms = member.suspect("a")
    member.asked("b", told(rumor("a", Liveness.ALIVE, 1)), at_ms)
    assert member.state("a") is Liveness.ALIVE
    member.asked("b", told(rumor("a", Liveness.DEAD, 0)), at_ms)
    assert member.state("a") is Liveness.ALIVE
    member.until(at_ms + 2 * limits.SUSPICION_MS_MAX)
    assert member.state("a") is Liveness.ALIVE


def test_the_accused_is_told_first_and_refutes_by_a_higher_counter() -> None:
    member = Member("a", "b")
    at_ms = member.suspect("a")
    (answer,) = member.asked("a", told(), at_ms)
    assert isinstance(answer, Ack)
    assert answer.rumors[0] == rumor("a", Liveness.SUSPECT, 0, "me")
    accused = Member("a", "b")
    (answer,) = accused.asked("a", told(rumor("me", Liveness.DEAD, 4)), 10)
    assert isinstance(answer, Ack)
    assert answer.rumors == (rumor("me", Liveness.ALIVE, 5, "me"),)
    for _ in range(20):  # who still says so has missed it, however often it was told
        (answer,) = accused.asked("a", told(rumor("me", Liveness.SUSPECT, 3)), 20)
        assert isinstance(answer, Ack)
        assert answer.rumors == (rumor("me", Liveness.ALIVE, 5, "me"),)


def test_a_new_life_goes_on_from_the_counter_of_the_former_one() -> None:
    member = Member("a")
    claims = (
        ("me", MemberState(Liveness.ALIVE, 9), NodeMeta()),
        ("a", MemberState(Liveness.ALIVE, 0), NodeMeta()),
    )
    member.asked("a", PushPull(CLUSTER, claims), 10)
    (answer,) = member.asked("a", told(rumor("me", Liveness.SUSPECT, 9)), 20)
    assert isinstance(answer, Ack)
    assert answer.rumors == (rumor("me", Liveness.ALIVE, 10, "me"),)


def test_a_counter_as_high_as_the_wire_allows_rises_no_further() -> None:
    accused = Member("a", "b")
    highest = (1 << 64) - 1
    (answer,) = accused.asked("a", told(rumor("me", Liveness.DEAD, highest)), 10)
    assert isinstance(answer, Ack)
    assert answer.rumors == (rumor("me", Liveness.ALIVE, highest, "me"),)


def test_who_leaves_says_so_is_not_probed_any_more_and_does_not_refute() -> None:
    member = Member("a", "b")
    member.asked("b", told(rumor("a", Liveness.LEFT, 0, "a")), 10)
    assert member.state("a") is Liveness.LEFT
    assert {s.to for s in member.until(20_000) if isinstance(s.question, Ping)} == {"b"}
    member.asked("b", told(rumor("a", Liveness.ALIVE, 1, "a")), 20_000)  # started again
    assert member.state("a") is Liveness.ALIVE
    leaving = Member("a")
    leaving.gossip.leave()
    (answer,) = leaving.asked("a", told(rumor("me", Liveness.DEAD, 3)), 10)
    assert isinstance(answer, Ack)
    assert answer.rumors == (rumor("me", Liveness.LEFT, 0, "me"),)


def test_the_dead_are_still_probed_so_that_they_hear_of_it() -> None:
    member = Member("a")
    member.asked("a", told(rumor("a", Liveness.DEAD, 0)), 0)
    probes = [s for s in member.until(2_000) if isinstance(s.question, Ping)]
    assert probes[-1].question == told(rumor("a", Liveness.DEAD, 0, "me"))
    probes[-1].then(None, 2_400)
    assert member.take() == []  # nobody is troubled for it
    probes[-1].then(Ack(CLUSTER, NodeMeta(), (rumor("a", Liveness.ALIVE, 1),)), 2_450)
    assert member.state("a") is Liveness.ALIVE


def test_members_of_another_cluster_and_strangers_learn_nothing_and_count_as_silent() -> None:
    member = Member("a", "b")
    lie = (rumor("b", Liveness.DEAD, 5),)
    assert member.asked("a", Ping(8, NodeMeta(), lie), 10) == [NotAMember(CLUSTER)]
    assert member.asked("x", Ping(CLUSTER, NodeMeta(), lie), 10) == [NotAMember(CLUSTER)]
    assert member.state("b") is Liveness.ALIVE
    member.gossip.tick(999)
    first = next(s for s in member.take() if isinstance(s.question, Ping))
    first.then(Ack(8, NodeMeta(), lie), 1_010)
    assert any(isinstance(s.question, PingReq) for s in member.take())
    assert member.state("b") is Liveness.ALIVE


def test_a_removed_member_cannot_gossip_itself_back() -> None:
    member = Member("a", "b")
    member.suspect("b")
    member.gossip.remove_member("b")
    assert set(member.gossip.states()) == {"a"}
    member.asked("a", told(rumor("b", Liveness.ALIVE, 99)), 5_000)
    claims = (("b", MemberState(Liveness.ALIVE, 100), NodeMeta()),)
    member.asked("a", PushPull(CLUSTER, claims), 5_000)
    assert member.asked("b", told(), 5_000) == [NotAMember(CLUSTER)]
    assert set(member.gossip.states()) == {"a"}
    member.until(60_000)
    member.gossip.add_member("c")
    assert member.state("c") is Liveness.ALIVE
    assert "c" in {s.to for s in member.until(64_000) if isinstance(s.question, Ping)}


def test_a_paused_node_distrusts_itself_first() -> None:
    member = Member("a", "b", "c")
    at_ms = member.suspect("a")
    gap_ms = 2 * limits.SUSPICION_MS_MAX
    member.gossip.tick(at_ms + gap_ms)
    assert all(state is not Liveness.DEAD for state in member.gossip.states().values())
    assert member.gossip.health.score == limits.HEALTH_MAX
    # The suspicion goes on where it stood.
    member.until(at_ms + gap_ms + limits.SUSPICION_MS_MIN - limits.PROBE_MS)
    assert member.state("a") is Liveness.SUSPECT
    member.until(at_ms + gap_ms + limits.SUSPICION_MS_MAX + limits.PROBE_MS)
    assert member.state("a") is Liveness.DEAD


def test_probes_that_were_under_way_in_a_pause_show_nothing() -> None:
    member = Member("a", "b", "c")
    member.gossip.tick(999)
    first = next(s for s in member.take() if isinstance(s.question, Ping))
    first.then(None, 30_000)  # its own timer, after the pause
    assert [s for s in member.take() if isinstance(s.question, PingReq)] == []
    member.gossip.tick(30_000)
    second = next(s for s in member.take() if isinstance(s.question, Ping))
    second.then(None, 30_500)
    for one in member.take():
        one.then(None, 60_000)
    assert set(member.gossip.states().values()) == {Liveness.ALIVE}


def test_vitals_travel_with_probes_and_syncs_and_the_newest_stay() -> None:
    member = Member("a", "b")
    member.gossip.set_meta(NodeMeta(load=5))
    assert member.gossip.meta == NodeMeta(sequence=1, load=5)
    (answer,) = member.asked("a", Ping(CLUSTER, NodeMeta(sequence=3, load=1), ()), 10)
    assert answer == Ack(CLUSTER, NodeMeta(sequence=1, load=5), ())
    old, new = NodeMeta(sequence=2, load=9), NodeMeta(sequence=4, load=7)
    born = MemberState(Liveness.ALIVE, 0)
    member.asked("b", PushPull(CLUSTER, (("a", born, old), ("b", born, new))), 20)
    assert member.gossip.meta_of("a").load == 1
    assert member.gossip.meta_of("b").load == 7
    member.asked("a", Ping(CLUSTER, NodeMeta(sequence=1, load=2), ()), 30)  # a new life
    assert member.gossip.meta_of("a").load == 2


def test_what_was_only_heard_in_a_sync_confirms_no_suspicion() -> None:
    member = Member("a", "b", "c")
    at_ms = member.suspect("a")
    claims = (("a", MemberState(Liveness.SUSPECT, 0), NodeMeta()),)
    for other in ("b", "c"):
        member.asked(other, PushPull(CLUSTER, claims), at_ms)
    member.until(at_ms + limits.SUSPICION_MS_MIN + 1_000)
    assert member.state("a") is Liveness.SUSPECT


def test_who_is_asked_to_probe_says_in_time_what_came_of_it() -> None:
    for outcome, reached in ((Ack(CLUSTER, NodeMeta(), ()), True), (None, False)):
        member = Member("a", "b")
        replies: list[GossipResponse] = []
        member.gossip.handle_request("a", PingReq(CLUSTER, "b", ()), 10, replies.append)
        (probe,) = member.take()
        assert (probe.to, replies) == ("b", [])
        assert probe.timeout_ms < limits.PROBE_TIMEOUT_MS
        probe.then(outcome, 100)
        assert replies == [PingReqAck(CLUSTER, reached, ())]
    member.gossip.handle_request("a", PingReq(CLUSTER, "b", ()), 200, replies.append)
    (probe,) = member.take()
    member.gossip.remove_member("a")  # whoever asked is removed before the answer comes
    probe.then(None, 300)
    assert replies[1:] == [PingReqAck(CLUSTER, False, ())]
    member.gossip.add_member("a")
    assert member.asked("a", PingReq(CLUSTER, "x", ()), 400) == [PingReqAck(CLUSTER, False, ())]
