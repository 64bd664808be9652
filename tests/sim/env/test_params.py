"""The parameters that seeds draw are reproducible, varied and within the fault budget."""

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


def test_long_runs_scale_the_maximum_downtime_and_related_times_by_five() -> None:
    assert DOWNTIME_MS_MAX == 12_000
    for seed in SEEDS:
        short, long = draw(seed, 60), draw(seed, 300)
        assert (short.outage_ms, long.outage_ms) == (12_000, 60_000)
        for name in ("downtime_ms_max", "gc_grace_ms", "hint_age_ms", "stamp_age_ms"):
            assert getattr(long, name) == 5 * getattr(short, name)
        assert long.heartbeat_interval_ms == short.heartbeat_interval_ms


def test_only_runs_without_corruption_can_exceed_the_maximum_downtime() -> None:
    damaging = [set(CORRUPTION_FAULTS) & set(draw(seed, 60).faults) != set() for seed in SEEDS]
    assert 0.3 < sum(damaging) / len(damaging) < 0.6
    for seed, damages in zip(SEEDS, damaging, strict=True):
        assert draw(seed, 60).downtime_ms_max == (120_000 if damages else 12_000)


def test_every_kind_of_fault_is_drawn_by_some_seed() -> None:
    assert {fault for seed in SEEDS for fault in draw(seed, 60).faults} == set(FAULTS)


def test_raft_parameters_are_reproducible_and_vary_by_seed() -> None:
    assert draw_raft(5, 60) == draw_raft(5, 60)
    drawn = [draw_raft(seed, 60) for seed in range(60)]
    assert {params.nodes for params in drawn} == {1, 3, 4, 5}
    assert {params.groups for params in drawn} == {1, 2}
    assert not any(fault in params.faults for params in drawn for fault in FAULTS_EXCLUDED_IN_RAFT)
    assert draw_raft(5, 60, 3).nodes == 3


def test_only_ring_simulations_have_spares_and_ring_changes() -> None:
    assert (draw(7, 60).spares, draw(7, 60).ring_changes_per_s) == (0, 0.0)
    assert draw_ring(7, 60).spares > 0
    assert draw_ring(7, 60).ring_changes_per_s > 0


def test_ring_simulations_with_two_replicas_have_no_data_loss_faults() -> None:
    simulations = [draw_ring(seed, 60) for seed in range(60)]
    two = [params for params in simulations if params.replicas == 2 or params.nodes == 1]
    assert two
    assert not {fault for params in two for fault in params.faults}.intersection(DATA_LOSS_FAULTS)
    assert {fault for params in simulations for fault in params.faults}.issuperset(DATA_LOSS_FAULTS)
