"""Tests of placement by consistent hashing with bounded loads (Mirrokni et al. 2016)."""

from collections import Counter
from fractions import Fraction
from math import ceil

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology.ring import _Placement, propose_placement, vnodes_of
from dynakv.core.topology.shares import CurrentPlacement, NodeCapacity, caps_of, shares_of

Placement = list[tuple[str, ...]]


def nodes(count: int, zones: int = 1, weight: int = 1, name: str = "node") -> list[NodeCapacity]:
    return [NodeCapacity(f"{name}-{i}", f"z{i % zones}", weight) for i in range(count)]


@st.composite
def rings(draw: st.DrawFn) -> tuple[list[NodeCapacity], int, int]:
    """Draw nodes (some with weight 0), a number of groups, and a feasible replica count."""
    drawn = draw(
        st.lists(
            st.tuples(st.integers(0, 500), st.integers(0, 3), st.sampled_from([0, 1, 1, 2, 5])),
            min_size=1,
            max_size=9,
            unique_by=lambda one: one[0],
        )
    )
    candidates = [NodeCapacity(f"n{number}", f"z{zone}", weight) for number, zone, weight in drawn]
    holders = sum(c.weight > 0 for c in candidates)
    assume(holders)
    n = draw(st.integers(1, min(holders, 6)))
    return candidates, 1 << draw(st.integers(0, 6)), n


def loads(placement: Placement) -> Counter[str]:
    return Counter(node_id for replicas in placement for node_id in replicas)


def moved(before: Placement, after: Placement) -> int:
    """Return the number of group replicas that must be copied to a new node."""
    return sum(len(set(new) - set(old)) for old, new in zip(before, after, strict=True))


def assert_spread(candidates: list[NodeCapacity], placement: Placement, n: int) -> None:
    """Assert that each group has n distinct nodes, spread as evenly as the zones allow."""
    zone_of = {c.node_id: c.zone for c in candidates if c.weight}
    sizes = Counter(zone_of.values())
    for replicas in placement:
        assert len(replicas) == len(set(replicas)) == n
        counts = Counter(zone_of[node_id] for node_id in replicas)
        assert len(counts) == min(n, len(sizes))
        for one in sizes:  # Zones may differ by two only if the smaller one has no more nodes.
            for other in sizes:
                assert counts[one] <= counts[other] + 1 or counts[other] == sizes[other]


@given(rings())
@pytest.mark.slow
def test_every_group_gets_n_distinct_nodes_with_weight(
    ring: tuple[list[NodeCapacity], int, int],
) -> None:
    candidates, groups, n = ring
    weighted = {c.node_id for c in candidates if c.weight}
    placement = propose_placement(candidates, groups, n)
    assert len(placement) == groups
    assert all(len(replicas) == len(set(replicas)) == n for replicas in placement)
    assert all(weighted.issuperset(replicas) for replicas in placement)


@given(rings())
@pytest.mark.slow
def test_no_node_is_above_its_cap(ring: tuple[list[NodeCapacity], int, int]) -> None:
    candidates, groups, n = ring
    caps = caps_of(candidates, groups, n)
    shares = shares_of(candidates, n)
    for node_id, load in loads(propose_placement(candidates, groups, n)).items():
        assert load <= caps[node_id] <= ceil(Fraction(110, 100) * shares[node_id] * groups)


@given(rings())
def test_the_replicas_of_a_group_are_spread_over_the_zones_as_evenly_as_possible(
    ring: tuple[list[NodeCapacity], int, int],
) -> None:
    candidates, groups, n = ring
    assert_spread(candidates, propose_placement(candidates, groups, n), n)


@given(rings())
@pytest.mark.slow
def test_the_order_of_the_candidates_does_not_matter(
    ring: tuple[list[NodeCapacity], int, int],
) -> None:
    candidates, groups, n = ring
    assert propose_placement(candidates[::-1], groups, n) == propose_placement(
        candidates, groups, n
    )
    assert propose_placement(
        sorted(candidates, key=lambda c: c.zone), groups, n
    ) == propose_placement(candidates, groups, n)


def naive(candidates: list[NodeCapacity], groups: int) -> Placement:
    """Return the placement for one replica, by scanning all vnodes for every group."""
    caps = caps_of(candidates, groups, 1)
    points = [(token, c.node_id) for c in candidates for token in vnodes_of(c.node_id, c.weight)]
    counts: Counter[str] = Counter()
    placement: Placement = []
    for group in range(groups):
        start = 2**64 // groups * group
        _, node_id = min(
            ((token - start) % 2**64, node_id)
            for token, node_id in points
            if counts[node_id] < caps[node_id]
        )
        counts[node_id] += 1
        placement.append((node_id,))
    return placement


def naive_replicas(candidates: list[NodeCapacity], groups: int, n: int) -> Placement | None:
    """Return the placement without zones, or None if a group finds too few nodes below the cap."""
    caps = caps_of(candidates, groups, n)
    points = [(token, c.node_id) for c in candidates for token in vnodes_of(c.node_id, c.weight)]
    counts: Counter[str] = Counter()
    placement: Placement = []
    for group in range(groups):
        start = 2**64 // groups * group
        replicas: list[str] = []
        for _, node_id in sorted(((token - start) % 2**64, node_id) for token, node_id in points):
            if node_id not in replicas and counts[node_id] < caps[node_id] and len(replicas) < n:
                replicas.append(node_id)
        if len(replicas) < n:
            return None
        counts.update(replicas)
        placement.append(tuple(replicas))
    return placement


@pytest.mark.parametrize("count", [1, 2, 5])
@pytest.mark.parametrize("weight", [1, 2])
def test_one_replica_is_placed_as_by_a_naive_scan_of_all_vnodes(count: int, weight: int) -> None:
    candidates = [*nodes(count, weight=weight), NodeCapacity("other", "z0", 1)]
    assert propose_placement(candidates, 64, 1) == naive(candidates, 64)


@pytest.mark.parametrize("count", [3, 4, 6])
@pytest.mark.parametrize("n", [2, 3])
def test_several_replicas_are_placed_as_by_a_naive_scan_of_all_vnodes(count: int, n: int) -> None:
    expected = naive_replicas(nodes(count), 32, n)
    assert expected is not None
    assert propose_placement(nodes(count), 32, n) == expected


@pytest.mark.parametrize(
    ("seed", "weights", "groups", "n"),
    [
        (2, (1, 1, 1), 4, 2),
        (9, (1, 1, 1), 16, 2),
        (2, (5, 1, 1, 1), 8, 3),
        (1, (5, 2, 1, 1), 32, 2),
        (4, (5, 2, 1, 1), 16, 3),
    ],
)
def test_groups_left_short_by_the_walk_are_completed_within_the_caps(
    seed: int, weights: tuple[int, ...], groups: int, n: int
) -> None:
    candidates = [NodeCapacity(f"{seed}-{i}", "", weight) for i, weight in enumerate(weights)]
    assert naive_replicas(candidates, groups, n) is None
    run = _Placement(candidates, groups, n, None)
    placement = run.run()
    assert all(len(set(replicas)) == n for replicas in placement)
    counts = loads(placement)
    assert run.free_slots == {
        node_id: cap - counts[node_id] for node_id, cap in caps_of(candidates, groups, n).items()
    }
    assert min(run.free_slots.values()) >= 0


def after(
    before: list[NodeCapacity], changed: list[NodeCapacity], groups: int, n: int
) -> tuple[Placement, Placement]:
    """Return the first placement, and the placement that follows it after the nodes change."""
    first = propose_placement(before, groups, n)
    return first, propose_placement(changed, groups, n, CurrentPlacement(before, n, first))


MOVEMENT_MAX = 1.3


@pytest.mark.parametrize("zones", [1, 2, 3])
@pytest.mark.parametrize("count", [3, 4, 5, 8, 16])
def test_a_join_and_a_leave_move_at_most_1_3_times_the_ideal_share(count: int, zones: int) -> None:
    large = nodes(count + 1, zones)
    first, joined = after(large[:-1], large, 256, 3)
    ideal = shares_of(large, 3)[large[-1].node_id] * 256
    assert Fraction(9, 10) * ideal <= moved(first, joined) <= MOVEMENT_MAX * ideal
    left = propose_placement(large[1:], 256, 3, CurrentPlacement(large, 3, joined))
    assert moved(joined, left) <= MOVEMENT_MAX * loads(joined)[large[0].node_id]


@given(rings(), rings())
@settings(max_examples=30)
@pytest.mark.slow
def test_a_change_keeps_every_rule_of_a_first_placement(
    ring: tuple[list[NodeCapacity], int, int], other: tuple[list[NodeCapacity], int, int]
) -> None:
    before, groups, n_before = ring
    changed, _, n = other
    first = propose_placement(before, groups, n_before)
    placement = propose_placement(changed, groups, n, CurrentPlacement(before, n_before, first))
    assert_spread(changed, placement, n)
    caps = caps_of(changed, groups, n)
    assert all(load <= caps[node_id] for node_id, load in loads(placement).items())
    again = propose_placement(
        changed[::-1], groups, n, CurrentPlacement(before[::-1], n_before, first)
    )
    assert again == placement


@given(rings())
@settings(max_examples=25)
def test_unchanged_nodes_keep_their_placement(ring: tuple[list[NodeCapacity], int, int]) -> None:
    candidates, groups, n = ring
    first, again = after(candidates, candidates, groups, n)
    assert again == first


@given(rings(), st.integers(0, 8), st.sampled_from([1, 2, 5]))
@settings(max_examples=25)
def test_the_number_of_copies_is_close_to_the_total_increase_in_load(
    ring: tuple[list[NodeCapacity], int, int], which: int, weight: int
) -> None:
    before, groups, n = [replace(c, zone="") for c in ring[0]], *ring[1:]
    joined = [*before, NodeCapacity("new", "", weight)]
    reweighed = [replace(c, weight=weight) if i == which else c for i, c in enumerate(before)]
    for changed in (joined, reweighed):
        first, placement = after(before, changed, groups, n)
        counts, counts_after = loads(first), loads(placement)
        least = sum(max(0, counts_after[k] - counts[k]) for k in counts_after)
        assert least <= moved(first, placement) <= MOVEMENT_MAX * least + 2


@pytest.mark.parametrize("heavy", [0, 1])
def test_an_incomplete_group_takes_a_node_below_its_cap_before_moving_other_groups(
    heavy: int,
) -> None:
    """In a small cluster, the nodes with most free slots already have the leaver's groups."""
    before = [NodeCapacity(f"n{i}", "", 5 if i < heavy else 1) for i in range(5)]
    first, placement = after(before, before[1:], 64, 3)
    assert moved(first, placement) == loads(first)["n0"]


def test_a_new_zone_takes_one_replica_of_every_group_and_nothing_else_moves() -> None:
    before = nodes(4, zones=2)
    first, placement = after(before, [*before, NodeCapacity("lone", "z2", 1)], 256, 3)
    assert loads(placement)["lone"] == moved(first, placement) == 256


def test_no_cap_is_exceeded_if_a_move_must_go_through_a_third_node() -> None:
    """The zones allow no direct move from the overloaded node to the one with free slots."""
    before = [NodeCapacity(f"{z}{i}", z, 1) for z in "ab" for i in range(3)]
    changed = [replace(c, weight=4) if c.node_id == "a0" else c for c in before]
    first, placement = after(before, changed, 64, 3)
    assert_spread(changed, placement, 3)
    caps, counts_after = caps_of(changed, 64, 3), loads(placement)
    assert all(counts_after[node_id] <= caps[node_id] for node_id in counts_after)
    assert counts_after["a0"] > loads(first)["a0"]


def test_adding_a_node_with_weight_zero_moves_nothing() -> None:
    candidates = nodes(5)
    idle = [*candidates, NodeCapacity("idle", "z9", 0)]
    assert propose_placement(idle, 256, 3) == propose_placement(candidates, 256, 3)


def test_vnodes_are_in_proportion_to_weight_and_the_first_ones_stay() -> None:
    assert len(vnodes_of("n1", 1)) == limits.topology.VNODES_PER_WEIGHT
    assert vnodes_of("n1", 3)[: limits.topology.VNODES_PER_WEIGHT] == vnodes_of("n1", 1)
    assert vnodes_of("n1", 0) == []
    points = [p for i in range(50) for p in vnodes_of(f"n{i}", 2)]
    assert len(set(points)) == len(points)
    assert all(0 <= p < 2**64 for p in points)


def test_too_few_nodes_or_duplicate_node_ids_fail_an_assertion() -> None:
    with pytest.raises(AssertionError):
        propose_placement([*nodes(2), NodeCapacity("idle", "", 0)], 4, 3)
    with pytest.raises(AssertionError):
        propose_placement([*nodes(2), replace(nodes(1)[0], zone="again")], 4, 1)


def test_placement_starts_from_scratch_if_the_kept_replicas_allow_no_solution() -> None:
    zones = {"n1": "a", "n2": "a", "n3": "b", "n4": "b", "n5": "b", "n6": "a"}
    before = [NodeCapacity(node_id, zone, 1) for node_id, zone in zones.items()]
    placed = CurrentPlacement(before, 3, [("n2", "n6", "n5"), ("n4", "n1", "n3")])
    left = [candidate for candidate in before if candidate.node_id != "n5"]
    assert propose_placement(left, 2, 3, placed) == propose_placement(left, 2, 3)
