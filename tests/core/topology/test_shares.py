"""Tests of the fair shares, caps and load targets of nodes."""

from fractions import Fraction
from itertools import combinations

from hypothesis import given, settings

from dynakv.core.topology.ring import propose_placement
from dynakv.core.topology.shares import (
    CurrentPlacement,
    NodeCapacity,
    caps_of,
    shares_of,
    targets_of,
)
from tests.core.topology.test_ring import loads, nodes, rings


@given(rings())
def test_shares_add_up_to_n_and_no_node_has_more_than_every_group(
    ring: tuple[list[NodeCapacity], int, int],
) -> None:
    candidates, _, n = ring
    shares = shares_of(candidates, n)
    assert sum(shares.values()) == n
    assert all(0 < share <= 1 for share in shares.values())
    for one, other in combinations(candidates, 2):
        if one.zone == other.zone and 0 < one.weight <= other.weight:
            assert shares[one.node_id] <= shares[other.node_id]


def test_shares_follow_weights_as_far_as_zones_allow() -> None:
    even = shares_of(nodes(4), 3)
    assert set(even.values()) == {Fraction(3, 4)}
    heavy = shares_of([*nodes(4), NodeCapacity("big", "z0", 2)], 2)
    assert heavy["big"] == 2 * heavy["node-0"] == Fraction(2, 3)
    lone = shares_of([*nodes(4, zones=2), NodeCapacity("lone", "z2", 1)], 3)
    assert lone["lone"] == 1
    assert lone["node-0"] == Fraction(1, 2)


def test_the_cap_is_a_tenth_above_the_share_rounded_up() -> None:
    assert caps_of(nodes(5), 256, 3) == {f"node-{i}": 169 for i in range(5)}  # 168.96
    assert caps_of(nodes(3), 256, 3) == {f"node-{i}": 256 for i in range(3)}


def test_a_new_node_gets_its_share_from_the_most_loaded_nodes() -> None:
    before, existing = nodes(3), [("node-0", "node-1"), ("node-0", "node-2")] * 6
    targets = targets_of(nodes(4), 12, 2, CurrentPlacement(before, 2, existing))
    assert targets == {"node-0": 6, "node-1": 6, "node-2": 6, "node-3": 6}


def test_a_join_does_not_top_up_nodes_that_were_below_their_share() -> None:
    """Otherwise the first join after an uneven start would move several shares."""
    before = nodes(30)
    first = propose_placement(before, 256, 3)
    existing = loads(first)
    low = min(existing, key=lambda node_id: existing[node_id])
    targets = targets_of(nodes(31), 256, 3, CurrentPlacement(before, 3, first))
    assert existing[low] < Fraction(9, 10) * shares_of(before, 3)[low] * 256
    assert targets[low] == existing[low]
    assert targets["node-30"] == 25  # 24.8


@given(rings(), rings())
@settings(max_examples=30)
def test_targets_add_up_and_stay_within_the_caps(
    ring: tuple[list[NodeCapacity], int, int], other: tuple[list[NodeCapacity], int, int]
) -> None:
    before, groups, n_before = ring
    changed, _, n = other
    first = propose_placement(before, groups, n_before)
    targets = targets_of(changed, groups, n, CurrentPlacement(before, n_before, first))
    assert sum(targets.values()) == groups * n
    caps = caps_of(changed, groups, n)
    assert targets.keys() == caps.keys()
    assert all(0 <= targets[node_id] <= caps[node_id] for node_id in caps)
