"""Randomized runs of whole Raft groups. No fault may violate an invariant of `checks.py`."""

from collections import Counter

import pytest

from tests.core.raft.cluster import Cluster

STEPS = 3_000


def run(seed: int) -> Cluster:
    cluster = Cluster(seed)
    try:
        cluster.run(STEPS)
    except AssertionError as error:
        error.add_note(f"seed {seed}")
        raise
    return cluster


@pytest.mark.slow
def test_random_faults_violate_no_invariant() -> None:
    total: Counter[str] = Counter()
    for seed in range(48):
        total.update(run(seed).checks.counts)
    # Make sure that the runs exercised each feature often enough.
    assert total["elections"] > 100, total
    assert total["commits"] > 1_500, total
    assert total["changes"] > 40, total
    assert total["reads"] > 50, total
    assert total["snapshots"] > 15, total


def test_applying_a_conf_change_does_not_alter_a_newer_snapshots_configuration() -> None:
    run(1545)


def test_the_same_seed_gives_the_same_run() -> None:
    first, second = run(3), run(3)
    assert first.states() == second.states()
    assert first.checks.counts == second.checks.counts


@pytest.mark.slow
@pytest.mark.parametrize("start", range(1_000, 1_600, 50))
def test_hundreds_of_seeds_violate_no_invariant(start: int) -> None:
    for seed in range(start, start + 50):
        run(seed)
