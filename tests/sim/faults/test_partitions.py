"""Each shape of partition leaves the expected nodes connected."""

import pytest

from dynakv.sim.faults import partitions
from dynakv.sim.faults.partitions import Pairs


def reachable_sets(pairs: Pairs, count: int) -> list[set[int]]:
    """Return, for each node, the nodes that it can still reach, including itself."""
    cut = set(pairs)
    assert all((b, a) in cut for a, b in cut), "both directions"
    names = [str(i) for i in range(count)]
    return [{j for j in range(count) if (names[i], names[j]) not in cut} for i in range(count)]


def names(count: int) -> list[str]:
    return [str(i) for i in range(count)]


def test_each_half_reaches_only_itself() -> None:
    assert reachable_sets(partitions.halves(names(5)), 5) == [{0, 1}, {0, 1}, *[{2, 3, 4}] * 3]


def test_isolated_node_reaches_no_other() -> None:
    assert reachable_sets(partitions.isolate(names(3)), 3) == [{0}, {1, 2}, {1, 2}]


@pytest.mark.parametrize("count", [5, 7])
def test_majorities_ring_gives_each_node_a_different_majority(count: int) -> None:
    reachable = reachable_sets(partitions.majorities_ring(names(count)), count)
    assert all(2 * len(seen) > count for seen in reachable)
    assert len({tuple(sorted(seen)) for seen in reachable}) == count


def test_only_the_bridge_node_reaches_both_halves() -> None:
    reachable = reachable_sets(partitions.bridge(names(5)), 5)
    assert reachable[0] == {0, 1, 2, 3, 4}
    assert reachable[1] == {0, 1, 2}
    assert reachable[4] == {0, 3, 4}
