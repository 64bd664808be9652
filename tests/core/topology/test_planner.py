"""Tests of the layouts that are planned when members join, leave or change."""

from fractions import Fraction

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology import planner
from dynakv.core.topology.layout import (
    Join,
    Keyspace,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    MemberChange,
    NodeId,
    Replace,
    SetAddress,
    SetWeight,
    SetZone,
    first_layout,
    quorums_of,
)
from dynakv.core.topology.planner import (
    PlanRejected,
    RingPlan,
    count_copies,
    groups_per_node,
    ideal_copies,
    ideal_loads,
    list_moves,
    plan_ring_change,
)


def member(number: int, zone: str = "z0", weight: int = 1) -> Member:
    return Member(NodeId(f"n{number}"), f"127.0.0.1:{50150 + number}", zone, weight=weight)


def layout(count: int, zones: int = 1, groups: int = 64) -> Layout:
    members = [member(i, f"z{i % zones}") for i in range(count)]
    return first_layout(members, [KeyspaceSettings("default", groups=groups)])


def planned(before: Layout, *changes: MemberChange) -> RingPlan:
    result = plan_ring_change(before, changes)
    assert isinstance(result, RingPlan), result
    return result


def default(of: Layout) -> Keyspace:
    return of.keyspaces[0]


def test_effective_n_and_quorums_follow_the_members_from_1_to_3_to_5_to_3() -> None:
    at = layout(1)
    seen = [(default(at).n, default(at).read_quorum, default(at).write_quorum)]
    steps: list[list[MemberChange]] = [
        [Join(member(1))],
        [Join(member(2))],
        [Join(member(3)), Join(member(4))],
        [Leave(NodeId("n0")), Leave(NodeId("n1"))],
        [Leave(NodeId("n2"))],
    ]
    for changes in steps:
        at = planned(at, *changes).after
        keyspace = default(at)
        assert all(len(set(replicas)) == keyspace.n for replicas in keyspace.placement)
        seen.append((keyspace.n, keyspace.read_quorum, keyspace.write_quorum))
    assert seen == [(1, 1, 1), (2, 1, 2), (3, 2, 2), (3, 2, 2), (3, 2, 2), (2, 1, 2)]
    assert [m.node_id for m in at.members] == ["n3", "n4"]


@pytest.mark.parametrize("n", range(1, limits.topology.REPLICAS_MAX + 1))
def test_a_read_quorum_overlaps_every_write_quorum(n: int) -> None:
    read_quorum, write_quorum = quorums_of(n)
    assert read_quorum + write_quorum == n + 1
    assert 2 * write_quorum > n  # Two write quorums overlap as well.


def test_a_join_advances_the_epoch_and_moves_the_share_of_the_new_node() -> None:
    change = planned(layout(4), Join(member(4)))
    before, after = default(change.before), default(change.after)
    assert change.after.epoch == after.epoch == change.before.epoch + 1 == 2
    assert ideal_copies(change, "default") == Fraction(3 * 64, 5)
    assert count_copies(before, after) == groups_per_node(after)[NodeId("n4")] == 38
    assert sum(len(m.lost) for m in list_moves(before, after)) == 38
    assert ideal_loads(change.after.members, after)[NodeId("n4")] == Fraction(3 * 64, 5)


def test_a_leave_moves_only_the_groups_of_the_leaving_node() -> None:
    change = planned(layout(5), Leave(NodeId("n2")))
    before, after = default(change.before), default(change.after)
    assert count_copies(before, after) == groups_per_node(before)[NodeId("n2")]
    assert "n2" not in groups_per_node(after)
    assert all(move.lost == ("n2",) for move in list_moves(before, after))


def test_a_replacement_takes_exactly_the_groups_of_the_replaced_node() -> None:
    change = planned(layout(6, zones=3), Replace(NodeId("n2"), member(9, "z2")))
    expected = [
        tuple("n9" if r == "n2" else r for r in replicas)
        for replicas in default(change.before).placement
    ]
    assert list(default(change.after).placement) == expected
    # In a chain of replacements, only the last one counts.
    chained = planned(
        layout(6, zones=3),
        Replace(NodeId("n2"), member(8, "z2")),
        Replace(NodeId("n8"), member(9, "z2")),
    )
    assert chained.after == change.after


def test_changing_a_weight_or_a_zone_changes_the_shares() -> None:
    at = layout(6, zones=2)
    heavy = planned(at, SetWeight(NodeId("n0"), 2))
    assert (
        groups_per_node(default(heavy.after))[NodeId("n0")]
        > groups_per_node(default(at))[NodeId("n0")]
    )
    none = planned(at, SetWeight(NodeId("n0"), 0))
    assert "n0" not in groups_per_node(default(none.after))
    assert len(none.after.members) == 6
    zoned = planned(at, SetZone(NodeId("n0"), "z9"))
    assert groups_per_node(default(zoned.after))[NodeId("n0")] == 64  # one replica of each group
    assert zoned.after.members[0].zone == "z9"


def test_a_keyspace_that_does_not_change_keeps_its_epoch() -> None:
    change = planned(layout(3), Join(member(3, weight=0)))
    assert default(change.after) == default(change.before)
    assert change.after.epoch == 2


def test_changes_in_one_plan_move_less_than_one_after_the_other() -> None:
    at = layout(5, groups=256)
    together = planned(at, Leave(NodeId("n0")), Join(member(7)))
    first = planned(at, Leave(NodeId("n0")))
    second = planned(first.after, Join(member(7)))
    apart = sum(count_copies(default(c.before), default(c.after)) for c in (first, second))
    assert count_copies(default(together.before), default(together.after)) < apart


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (Join(member(1)), "'n1' is already a member, or is staged to join or to be replaced"),
        (Leave(NodeId("n7")), "'n7' is not a member; the members are n0, n1, n2"),
        (SetWeight(NodeId("n1"), 65), "'n1': the weight must be between 0 and 64, not 65"),
        (SetWeight(NodeId("n1"), -1), "'n1': the weight must be between 0 and 64, not -1"),
        (SetZone(NodeId("n1"), "z" * 65), "'n1': the zone has 65 bytes, but the limit is 64"),
        (SetZone(NodeId("n9"), ""), "'n9' is not a member; the members are n0, n1, n2"),
        (Replace(NodeId("n9"), member(4)), "'n9' is not a member; the members are n0, n1, n2"),
        (
            Replace(NodeId("n0"), member(1)),
            "'n1' is already a member, or is staged to join or to be replaced",
        ),
        (Join(Member(NodeId(""), "h:1")), "the node ID must not be empty"),
    ],
)
def test_an_invalid_change_is_rejected_with_a_reason(change: MemberChange, reason: str) -> None:
    assert plan_ring_change(layout(3), [change]) == PlanRejected(reason)


def test_a_joining_node_must_have_a_unique_address() -> None:
    same = replace(member(7), address=member(1).address)
    reason = "is already the address of 'n1'. Give 'n7' another address, or let it replace 'n1'."
    assert plan_ring_change(layout(3), [Join(same)]) == PlanRejected(
        f"'n7': {same.address} {reason}"
    )
    assert plan_ring_change(layout(3), [Replace(NodeId("n0"), same)]) == PlanRejected(
        f"'n7': {same.address} {reason}"
    )
    planned(layout(3), Replace(NodeId("n1"), same))
    planned(layout(3), Leave(NodeId("n1")), Join(same))
    staged = Join(replace(member(8), address=same.address))
    result = plan_ring_change(layout(3), [Leave(NodeId("n1")), Join(same), staged])
    assert isinstance(result, PlanRejected)
    assert "is already the address of 'n7'" in result.reason


def test_error_messages_account_for_members_that_leave_in_the_same_plan() -> None:
    leaves = Leave(NodeId("n0"))
    assert plan_ring_change(layout(2), [leaves, Leave(NodeId("n7"))]) == PlanRejected(
        "'n7' is not a member; the members are n0, n1"
    )
    assert plan_ring_change(layout(2), [leaves, leaves]) == PlanRejected(
        "'n0' is already staged to leave or to be replaced"
    )


def test_members_may_exchange_their_addresses() -> None:
    zero, one = member(0), member(1)
    change = planned(
        layout(2), SetAddress(zero.node_id, one.address), SetAddress(one.node_id, zero.address)
    )
    assert [m.address for m in change.after.members] == [one.address, zero.address]


def test_a_plan_needs_a_data_node_and_respects_the_member_limit() -> None:
    gone = [Leave(NodeId(f"n{i}")) for i in range(3)]
    assert plan_ring_change(layout(3), gone) == PlanRejected(
        "no member with a positive weight would be left to store data"
    )
    many = [Join(member(i)) for i in range(3, limits.topology.MEMBERS_MAX + 1)]
    assert plan_ring_change(layout(3), many) == PlanRejected(
        "the cluster would have 257 members, but the limit is 256"
    )
    there_and_back = [Replace(NodeId("n0"), member(9)), Replace(NodeId("n9"), member(0))]
    assert plan_ring_change(layout(3), there_and_back) == PlanRejected(
        "'n0' is already a member, or is staged to join or to be replaced"
    )


@given(st.lists(st.integers(0, 5), min_size=1, max_size=6), st.integers(1, 3), st.data())
@settings(max_examples=30)
def test_any_series_of_plans_keeps_the_rules_of_a_layout(
    kinds: list[int], zones: int, data: st.DataObject
) -> None:
    at = layout(3, zones, groups=16)
    for number, kind in enumerate(kinds):
        name = data.draw(st.sampled_from([m.node_id for m in at.members]))
        fresh = member(10 + number, f"z{number % 3}")
        change: MemberChange = (
            Join(fresh),
            Join(replace(fresh, weight=3)),
            Leave(name),
            Replace(name, fresh),
            SetWeight(name, number % 3),
            SetZone(name, f"z{number % 3}"),
        )[kind]
        result = plan_ring_change(at, [change])
        if isinstance(result, PlanRejected):
            continue
        at = result.after
        keyspace = default(at)
        weighted = [m.node_id for m in at.members if m.weight]
        assert keyspace.n == min(3, len(weighted))
        assert (keyspace.read_quorum, keyspace.write_quorum) == quorums_of(keyspace.n)
        for replicas in keyspace.placement:
            assert len(set(replicas)) == len(replicas) == keyspace.n
            assert set(replicas) <= set(weighted)
        caps = planner.ideal_loads(at.members, keyspace)
        counts = groups_per_node(keyspace)
        assert all(counts.get(k, 0) <= -(-ideal * 110 // 100) for k, ideal in caps.items())
