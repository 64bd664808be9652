"""Tests of member state precedence, suspicion timeouts and local health.

See SWIM (2002), section 4.2, and Lifeguard (2018), section III.
"""

import math
from itertools import product

import pytest

from dynakv import limits
from dynakv.core.gossip.suspicion import (
    TRANSITIONS,
    Liveness,
    LocalHealth,
    MemberState,
    Suspicion,
    overrides,
)

MEMBER_STATES = [MemberState(state, counter) for state in Liveness for counter in range(3)]
RANK = {state: rank for rank, state in enumerate(Liveness)}


def test_the_precedence_table_covers_every_pair_of_states() -> None:
    assert set(TRANSITIONS) == set(product(Liveness, Liveness))


@pytest.mark.parametrize("current", MEMBER_STATES, ids=str)
def test_states_are_ordered_by_counter_and_then_by_liveness(current: MemberState) -> None:
    """The order is total, so nodes that have received the same states agree on the result."""
    for received in MEMBER_STATES:
        later = (received.counter, RANK[received.liveness]) > (
            current.counter,
            RANK[current.liveness],
        )
        assert overrides(received, current) is later


def test_only_a_higher_counter_makes_a_member_alive_again() -> None:
    for state in (Liveness.SUSPECT, Liveness.DEAD, Liveness.LEFT):
        assert overrides(MemberState(state, 4), MemberState(Liveness.ALIVE, 4))
        assert not overrides(MemberState(Liveness.ALIVE, 4), MemberState(state, 4))
        assert overrides(MemberState(Liveness.ALIVE, 5), MemberState(state, 4))


@pytest.mark.parametrize("k", [1, 2, 3])
def test_confirmations_shorten_a_suspicion_by_lifeguards_formula(k: int) -> None:
    suspicion = Suspicion("a0", k, 1_000, (4_000, 12_000))
    for confirmations in range(k + 1):
        expected_ms = 12_000 - 8_000 * math.log(confirmations + 1) / math.log(k + 1)
        assert abs(suspicion.deadline_ms - 1_000 - expected_ms) <= 8
        assert not suspicion.confirm("a0")  # a repeated reporter does not count
        assert suspicion.confirm(f"a{confirmations + 1}") is (confirmations < k)


def test_a_suspicion_is_short_if_no_other_member_can_confirm_it() -> None:
    assert Suspicion("a", 0, 0, (4_000, 12_000)).deadline_ms == 4_000
    assert Suspicion("a", -1, 0, (4_000, 12_000)).deadline_ms == 4_000
    assert Suspicion("a", 100, 0, (4_000, 12_000)).deadline_ms == 12_000


def test_a_local_pause_extends_a_suspicion() -> None:
    suspicion = Suspicion("a", 0, 0, (4_000, 12_000))
    suspicion.extend(30_000)
    assert suspicion.deadline_ms == 34_000


def test_the_health_score_is_bounded_and_scales_timeouts() -> None:
    health = LocalHealth()
    health.improve()
    assert (health.score, health.scale(500)) == (0, 500)
    health.degrade(2)
    assert health.scale(500) == 1_500
    health.degrade(1_000)
    assert health.score == limits.membership.LOCAL_HEALTH_MAX
    health.improve()
    assert health.score == limits.membership.LOCAL_HEALTH_MAX - 1
