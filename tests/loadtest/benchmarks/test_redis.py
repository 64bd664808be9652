"""`loadtest.benchmarks.redis`: its arithmetic, and that a failure is never a figure."""

import shutil

import pytest

from loadtest.benchmarks.redis import Run, run, summary
from loadtest.harness import systems


def test_a_ratio_is_the_median_of_those_of_the_rounds() -> None:
    ours = [Run(10, 1, 1), Run(30, 1, 1), Run(20, 1, 1)]
    theirs = [Run(10, 1, 4), Run(20, 2, 5), Run(5, 3, 9)]
    assert summary(ours, theirs) == [10, 2, 5, "1.50 (1.00 to 4.00)"]


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("redis-benchmark"), reason="redis-benchmark is not installed")
def test_what_is_answered_is_measured_and_what_is_refused_is_an_error() -> None:
    with systems.dynakv(1) as (system, _):
        assert run(system, "SET", (2, 1), 100).per_second > 0
        with pytest.raises(systems.NotThereError, match="needs a Raft keyspace"):
            run(system, "INCR", (2, 1), 100)
