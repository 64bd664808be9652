"""Tests of the table of the members' statistics."""

from dynakv import limits
from dynakv.core.gossip.stats import NodeStats, StatsReport, StatsTable
from dynakv.core.gossip.suspicion import COUNTER_MAX


def report(node_id: str, sequence: int, age_ms: int = 0) -> StatsReport:
    return StatsReport(node_id, sequence, age_ms, NodeStats(requests_per_s=sequence))


def test_only_a_higher_sequence_number_replaces_statistics_or_resets_their_age() -> None:
    table = StatsTable("me", 0)
    table.merge([report("a", 5, age_ms=300)], ["a"], 1_000)
    table.merge([report("a", 4), report("a", 5)], ["a"], 2_000)
    assert table.reports(2_500) == (report("a", 5, age_ms=1_800),)
    table.merge([report("a", 6)], ["a"], 3_000)
    assert table.reports(3_000) == (report("a", 6),)


def test_statistics_of_nodes_that_are_not_members_are_ignored() -> None:
    table = StatsTable("me", 0)
    table.merge([report("x", 1)], ["a"], 0)
    assert table.reports(0) == ()


def test_a_node_continues_above_the_number_of_its_own_earlier_statistics() -> None:
    table = StatsTable("me", 10)
    table.publish(NodeStats(), 0)
    table.merge([report("me", 500)], [], 0)
    assert table.reports(0) == (StatsReport("me", 11, 0, NodeStats()),)
    table.publish(NodeStats(), 0)
    assert table.reports(0) == (StatsReport("me", 501, 0, NodeStats()),)


def test_numbers_and_ages_stay_within_the_limits_of_the_wire_format() -> None:
    table, age_ms_max = StatsTable("me", COUNTER_MAX), limits.membership.STATS_AGE_MS_MAX
    table.publish(NodeStats(), 0)
    assert table.take(2 * age_ms_max) == (StatsReport("me", COUNTER_MAX, age_ms_max, NodeStats()),)


def test_a_message_has_a_bounded_number_of_reports_and_all_members_take_turns() -> None:
    count_max = limits.membership.STATS_REPORTS_MAX
    peers = [f"m{i}" for i in range(3 * (count_max - 1))]
    table = StatsTable("me", 0)
    table.publish(NodeStats(), 0)
    relayed: list[str] = []
    for sequence in (1, 2, 3):
        table.merge([report(peer, sequence) for peer in peers], peers, 0)
        own, *others = table.take(0)
        assert (own.node_id, len(others)) == ("me", count_max - 1)
        relayed += [other.node_id for other in others]
    assert relayed == peers
