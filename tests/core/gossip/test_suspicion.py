"""Rumours: told a bounded number of times, within a budget of bytes, the least told first.

Claims, suspicions and local health: SWIM (2002) section 4.2, Lifeguard (2018) section III.
"""

import math
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.gossip.suspicion import (
    TRANSITIONS,
    Liveness,
    LocalHealth,
    MemberState,
    Rumor,
    RumorQueue,
    Suspicion,
    overrides,
)


def rumor(name: str, counter: int = 0, state: Liveness = Liveness.SUSPECT) -> Rumor:
    return Rumor(name, MemberState(state, counter), "me")


def test_a_rumour_is_told_in_proportion_to_the_logarithm_of_the_members() -> None:
    for members, times in ((3, 2), (10, 4), (200, 8)):
        rumors = RumorQueue()
        rumors.add(rumor("a"))
        told = 0
        while rumors.take(members):
            told += 1
        assert told == limits.RUMOR_TIMES * times
        assert len(rumors) == 0


def test_newer_news_of_a_member_replaces_the_older_one_and_is_told_anew() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("a"))
    for _ in range(3):
        rumors.take(3)
    rumors.add(rumor("a", 1, Liveness.ALIVE))
    assert [rumors.take(3) for _ in range(4)] == [(rumor("a", 1, Liveness.ALIVE),)] * 4
    assert rumors.take(3) == ()


def test_the_least_told_goes_first() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("old"))
    rumors.take(3)
    rumors.add(rumor("new"))
    assert [one.node_id for one in rumors.take(3)] == ["new", "old"]


@given(st.lists(st.text("ab", min_size=1, max_size=60), unique=True, max_size=40))
def test_a_message_stays_within_its_budget_and_everything_is_told(names: list[str]) -> None:
    rumors = RumorQueue()
    for name in names:
        rumors.add(rumor(name))
    told: dict[str, int] = dict.fromkeys(names, 0)
    while taken := rumors.take(3):
        assert sum(one.size_bytes for one in taken) <= limits.RUMOR_BYTES_MAX
        for one in taken:
            told[one.node_id] += 1
    assert set(told.values()) <= {limits.RUMOR_TIMES * 2}


def test_what_must_be_said_goes_first_and_is_not_counted() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("a"))
    rumors.add(rumor("b"))
    accused = rumor("b", 7)
    assert rumors.take(3, [accused]) == (accused, rumor("a"))
    assert len(rumors) == 2
    assert RumorQueue().take(3, [accused]) == (accused,)


def test_what_is_forgotten_is_told_no_more() -> None:
    rumors = RumorQueue()
    rumors.add(rumor("a"))
    rumors.remove("a")
    rumors.remove("b")
    assert rumors.take(3) == ()


CLAIMS = [MemberState(state, counter) for state in Liveness for counter in range(3)]
RANK = {state: rank for rank, state in enumerate(Liveness)}


def test_the_table_names_every_pair_of_states() -> None:
    assert set(TRANSITIONS) == set(product(Liveness, Liveness))


@pytest.mark.parametrize("held", CLAIMS, ids=str)
def test_a_higher_counter_wins_and_of_equal_ones_the_later_state(held: MemberState) -> None:
    """So claims are totally ordered: all members that heard the same ones believe the same."""
    for heard in CLAIMS:
        later = (heard.counter, RANK[heard.liveness]) > (held.counter, RANK[held.liveness])
        assert overrides(heard, held) is later


def test_only_a_higher_counter_takes_an_accusation_back() -> None:
    for state in (Liveness.SUSPECT, Liveness.DEAD, Liveness.LEFT):
        assert overrides(MemberState(state, 4), MemberState(Liveness.ALIVE, 4))
        assert not overrides(MemberState(Liveness.ALIVE, 4), MemberState(state, 4))
        assert overrides(MemberState(Liveness.ALIVE, 5), MemberState(state, 4))


@pytest.mark.parametrize("k", [1, 2, 3])
def test_confirmations_shorten_a_suspicion_as_lifeguard_says(k: int) -> None:
    suspicion = Suspicion("a0", k, 1_000, (4_000, 12_000))
    for confirmations in range(k + 1):
        expected_ms = 12_000 - 8_000 * math.log(confirmations + 1) / math.log(k + 1)
        assert abs(suspicion.deadline_ms - 1_000 - expected_ms) <= 8
        assert not suspicion.confirm("a0")  # the same one again
        assert suspicion.confirm(f"a{confirmations + 1}") is (confirmations < k)


def test_where_nobody_else_could_confirm_a_suspicion_is_short() -> None:
    assert Suspicion("a", 0, 0, (4_000, 12_000)).deadline_ms == 4_000
    assert Suspicion("a", -1, 0, (4_000, 12_000)).deadline_ms == 4_000
    assert Suspicion("a", 100, 0, (4_000, 12_000)).deadline_ms == 12_000


def test_time_in_which_nobody_listened_does_not_count() -> None:
    suspicion = Suspicion("a", 0, 0, (4_000, 12_000))
    suspicion.extend(30_000)
    assert suspicion.deadline_ms == 34_000


def test_health_is_bounded_on_both_sides_and_stretches_times() -> None:
    health = LocalHealth()
    health.improve()
    assert (health.score, health.scale(500)) == (0, 500)
    health.degrade(2)
    assert health.scale(500) == 1_500
    health.degrade(1_000)
    assert health.score == limits.HEALTH_MAX
    health.improve()
    assert health.score == limits.HEALTH_MAX - 1
