"""Tests of the rumor queue: its transmit limit, its size limit and its order."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.gossip.rumors import Rumor, RumorQueue
from dynakv.core.gossip.suspicion import Liveness, MemberState


def rumor(name: str, counter: int = 0, state: Liveness = Liveness.SUSPECT) -> Rumor:
    return Rumor(name, MemberState(state, counter), "me")


def test_the_number_of_transmits_grows_with_the_logarithm_of_the_cluster_size() -> None:
    for members, times in ((3, 2), (10, 4), (200, 8)):
        rumors = RumorQueue()
        rumors.add(rumor("a"))
        transmits = 0
        while rumors.take(members):
            transmits += 1
        assert transmits == limits.membership.RETRANSMIT_MULTIPLIER * times
        assert len(rumors) == 0


def test_a_newer_rumor_replaces_the_older_one_and_resets_the_transmit_count() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("a"))
    for _ in range(3):
        rumors.take(3)
    rumors.add(rumor("a", 1, Liveness.ALIVE))
    assert [rumors.take(3) for _ in range(4)] == [(rumor("a", 1, Liveness.ALIVE),)] * 4
    assert rumors.take(3) == ()


def test_the_least_transmitted_rumor_goes_first() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("old"))
    rumors.take(3)
    rumors.add(rumor("new"))
    assert [item.node_id for item in rumors.take(3)] == ["new", "old"]


@given(st.lists(st.text("ab", min_size=1, max_size=60), unique=True, max_size=40))
def test_messages_stay_within_the_size_limit_and_every_rumor_is_sent(names: list[str]) -> None:
    rumors = RumorQueue()
    for name in names:
        rumors.add(rumor(name))
    transmits: dict[str, int] = dict.fromkeys(names, 0)
    while taken := rumors.take(3):
        assert sum(item.size_bytes for item in taken) <= limits.membership.RUMOR_BYTES_MAX
        for item in taken:
            transmits[item.node_id] += 1
    assert set(transmits.values()) <= {limits.membership.RETRANSMIT_MULTIPLIER * 2}


def test_a_priority_rumor_goes_first_and_supersedes_the_queued_one() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("a"))
    rumors.add(rumor("b"))
    accused = rumor("b", 7)
    assert rumors.take(3, [accused]) == (accused, rumor("a"))
    assert len(rumors) == 2
    assert RumorQueue().take(3, [accused]) == (accused,)


def test_a_removed_rumor_is_not_sent() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("a"))
    rumors.remove("a")
    rumors.remove("b")
    assert rumors.take(3) == ()
