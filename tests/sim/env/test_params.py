"""Claims about `dynakv.sim.env.params`: times that belong together stay so, whatever a run's
length.

Claims about `dynakv.sim.env.params`: what a seed draws is always the same, and varies.

Claims about `dynakv.sim.env.params`.
"""

from dynakv.sim.env.params import (
    CORRUPTION_FAULTS,
    DATA_LOSS_FAULTS,
    DOWNTIME_MS_MAX,
    FAULTS,
    FAULTS_EXCLUDED_IN_RAFT,
    draw,
    draw_raft,
    draw_ring,
)

SEEDS = range(1, 60)


def test_in_long_runs_the_horizon_and_what_goes_with_it_are_five_times_as_long() -> None:
    assert DOWNTIME_MS_MAX == 12_000
    for seed in SEEDS:
        short, long = draw(seed, 60), draw(seed, 300)
        assert (short.outage_ms, long.outage_ms) == (12_000, 60_000)
        for name in ("downtime_ms_max", "gc_grace_ms", "hint_age_ms", "stamp_age_ms"):
            assert getattr(long, name) == 5 * getattr(short, name)
        assert long.heartbeat_interval_ms == short.heartbeat_interval_ms


def test_half_of_the_runs_damage_nothing_and_have_a_horizon_that_nodes_are_away_for() -> None:
    damaging = [set(CORRUPTION_FAULTS) & set(draw(seed, 60).faults) != set() for seed in SEEDS]
    assert 0.3 < sum(damaging) / len(damaging) < 0.6
    for seed, damages in zip(SEEDS, damaging, strict=True):
        assert draw(seed, 60).downtime_ms_max == (120_000 if damages else 12_000)


def test_every_kind_of_fault_is_drawn_by_some_seed() -> None:
    assert {fault for seed in SEEDS for fault in draw(seed, 60).faults} == set(FAULTS)


def test_a_seed_draws_the_same_and_seeds_differ() -> None:
    assert draw_raft(5, 60) == draw_raft(5, 60)
    drawn = [draw_raft(seed, 60) for seed in range(60)]
    assert {params.nodes for params in drawn} == {1, 3, 4, 5}
    assert {params.groups for params in drawn} == {1, 2}
    assert not any(fault in params.faults for params in drawn for fault in FAULTS_EXCLUDED_IN_RAFT)
    assert draw_raft(5, 60, 3).nodes == 3


def test_only_universes_of_their_own_have_members_that_come_and_go() -> None:
    assert (draw(7, 60).spares, draw(7, 60).ring_changes_per_s) == (0, 0.0)
    assert draw_ring(7, 60).spares > 0
    assert draw_ring(7, 60).ring_changes_per_s > 0


def test_no_disk_forgets_where_one_may_hold_the_only_copy() -> None:
    simulations = [draw_ring(seed, 60) for seed in range(60)]
    two = [params for params in simulations if params.replicas == 2 or params.nodes == 1]
    assert two
    assert not {fault for params in two for fault in params.faults}.intersection(DATA_LOSS_FAULTS)
    assert {fault for params in simulations for fault in params.faults}.issuperset(DATA_LOSS_FAULTS)
