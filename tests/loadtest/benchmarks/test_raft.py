"""Tests of how the failover benchmark counts lost writes and outages."""

from loadtest.benchmarks.raft import count_lost_and_duplicated, longest_write_outage_s


def test_lost_and_duplicated_increments_of_different_keys_do_not_cancel() -> None:
    assert count_lost_and_duplicated([(10, 10), (10, 9), (10, 11), (5, 2)]) == (4, 1)
    assert count_lost_and_duplicated([(10, 10)]) == (0, 0)


def test_outage_of_a_blocked_writer_lasts_until_now() -> None:
    resumed, blocked = [99.0, 100.001, 100.5, 101.0], [99.0]
    assert longest_write_outage_s([resumed], 100.0, 103.0) == 0.5
    assert longest_write_outage_s([resumed, blocked], 100.0, 103.0) == 3.0
