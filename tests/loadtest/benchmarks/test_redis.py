"""Tests of the statistics and error handling of the redis-benchmark wrapper."""

import shutil

import pytest

from loadtest.benchmarks.redis import RunResult, run_redis_benchmark, summarize
from loadtest.harness import systems


def test_ratio_is_the_median_of_the_per_round_ratios() -> None:
    ours = [RunResult(10, 1, 1), RunResult(30, 1, 1), RunResult(20, 1, 1)]
    theirs = [RunResult(10, 1, 4), RunResult(20, 2, 5), RunResult(5, 3, 9)]
    assert summarize(ours, theirs) == [10, 2, 5, "1.50 (1.00 to 4.00)"]


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("redis-benchmark"), reason="redis-benchmark is not installed")
def test_accepted_command_is_measured_and_rejected_command_raises() -> None:
    with systems.run_dynakv(1) as (system, _):
        assert run_redis_benchmark(system, "SET", (2, 1), 100).per_second > 0
        with pytest.raises(systems.SystemUnavailableError, match="needs a Raft keyspace"):
            run_redis_benchmark(system, "INCR", (2, 1), 100)
