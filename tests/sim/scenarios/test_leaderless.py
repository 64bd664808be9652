"""Leaderless simulations with ring changes violate no invariant and complete their changes."""

from dataclasses import replace

import pytest

from dynakv.sim.env.params import draw_ring
from dynakv.sim.scenarios.leaderless import simulate_ring

# The default test run uses the first seed. The slow tier uses the other ten.
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12))]
SECONDS = 20
LONG_SEEDS = range(101, 121)
EXPECTED_EVENTS = (
    "ring changes",
    "ring changes reverted",
    "machines admitted",
    "machines switched off",
    "machines destroyed",
    "rows handed off",
)


@pytest.mark.parametrize("seed", SEEDS)
def test_no_invariant_breaks_during_ring_changes(seed: int) -> None:
    result = simulate_ring(draw_ring(seed, SECONDS))
    assert "\n".join([result.violation, *result.last_lines] if result.violation else []) == ""


@pytest.mark.nightly
def test_long_runs_pass_and_reach_every_kind_of_ring_event() -> None:
    missing = dict.fromkeys(EXPECTED_EVENTS)
    for seed in LONG_SEEDS:
        result = simulate_ring(draw_ring(seed, 60))
        assert result.violation == "", seed
        missing = {
            description: None for description in missing if not result.counts.get(description)
        }
    assert not missing


@pytest.mark.slow
def test_ring_changes_complete_without_faults() -> None:
    params = replace(draw_ring(1, 15, 3), seed=2, faults=(), loss_share=0.0, ring_changes_per_s=1.0)
    params = replace(params, tail_share=0.0, overload_share=0.0, corrupt_share=0.0, groups=4)
    result = simulate_ring(replace(params, repair_duty_cycle_percent=100))
    assert result.violation == ""
    assert result.counts["ring changes"] >= 1
    assert result.counts["machines switched off"] >= 1


@pytest.mark.slow
def test_same_seed_gives_the_same_trace() -> None:
    first, second = (simulate_ring(draw_ring(3, 3)).trace_hash for _ in range(2))
    assert first == second
