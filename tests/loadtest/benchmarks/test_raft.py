"""What is counted of increments while leaders are killed."""

from loadtest.benchmarks.raft import miscounted, seconds_to_go_on


def test_lost_and_doubled_increments_do_not_hide_each_other() -> None:
    assert miscounted([(10, 10), (10, 9), (10, 11), (5, 2)]) == (4, 1)
    assert miscounted([(10, 10)]) == (0, 0)


def test_a_writer_that_has_not_gone_on_counts_until_now() -> None:
    went_on, stands = [99.0, 100.001, 100.5, 101.0], [99.0]
    assert seconds_to_go_on([went_on], 100.0, 103.0) == 0.5
    assert seconds_to_go_on([went_on, stands], 100.0, 103.0) == 3.0
