"""Raft simulations with ring changes violate no invariant."""

import pytest

from dynakv.sim.env.params import draw_raft_ring
from dynakv.sim.scenarios.raft import simulate_raft_ring

# The default test run uses the first seed. The slow tier uses the other ten.
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12))]
LONG_SEEDS = range(101, 111)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_invariant_breaks_during_ring_changes(seed: int) -> None:
    result = simulate_raft_ring(draw_raft_ring(seed, 15))
    assert "\n".join([result.violation, *result.last_lines] if result.violation else []) == ""


@pytest.mark.nightly
@pytest.mark.parametrize("seed", LONG_SEEDS)
def test_no_invariant_breaks_in_a_minute(seed: int) -> None:
    result = simulate_raft_ring(draw_raft_ring(seed, 60))
    assert result.violation == ""
    assert result.counts["ring steps"] > 0
