"""Tests for the prediction of the data that a membership change moves."""

import json

import pytest

from dynakv.cli.admin.ring import plan
from dynakv.cli.admin.ring.plan import ChangeOptions, parse_changes
from dynakv.core.topology.layout import Join, Leave, Member, NodeId, Replace, SetWeight, SetZone
from dynakv.errors import UsageError
from dynakv.reports.plan import add_estimates, build_plan
from dynakv.reports.text import format_duration
from tests.cli.admin.ring.test_report import FIVE, member, state_of

STATE = state_of([member(1, "a"), member(2, "b"), member(3, "c"), member(4, "a", weight=2)])


def test_options_are_parsed_into_changes_in_a_fixed_order() -> None:
    options = ChangeOptions(
        join=["n7", "n8:b:3"],
        leave=["n1, n2"],
        replace=["n4=n9"],
        weight=["n3=5"],
        zone=["n3="],
    )
    assert parse_changes(options, STATE) == [
        Leave(NodeId("n1")),
        Leave(NodeId("n2")),
        Replace(NodeId("n4"), Member(NodeId("n9"), "", "a", weight=2)),
        Join(Member(NodeId("n7"), "")),
        Join(Member(NodeId("n8"), "", "b", weight=3)),
        SetWeight(NodeId("n3"), 5),
        SetZone(NodeId("n3"), ""),
    ]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (ChangeOptions(join=[""]), "--join '': must be NODE"),
        (ChangeOptions(join=["a:b:c:d"]), "--join 'a:b:c:d': must be NODE"),
        (ChangeOptions(join=["a:b:x"]), "the weight 'x' is not a whole number"),
        (ChangeOptions(weight=["n1"]), "--set-weight 'n1': must be NODE=WEIGHT"),
        (ChangeOptions(weight=["n1=-1"]), "the weight '-1' is not a whole number"),
        (ChangeOptions(zone=["=a"]), "--set-zone '=a': must be NODE=ZONE"),
        (ChangeOptions(replace=["n1"]), "--replace 'n1': must be OLD=NODE"),
    ],
)
def test_a_malformed_option_is_a_usage_error(options: ChangeOptions, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        parse_changes(options, STATE)


def test_a_change_that_the_planner_rejects_is_a_usage_error() -> None:
    with pytest.raises(UsageError, match="'n1' is already a member"):
        build_plan(STATE, parse_changes(ChangeOptions(join=["n1"]), STATE))


def test_a_join_shows_what_moves_for_every_keyspace_and_node() -> None:
    state = state_of(FIVE)
    change_plan = build_plan(state, parse_changes(ChangeOptions(join=["n6"]), state))
    default, small = change_plan.keyspaces
    assert (default.keyspace, default.n, default.n_after) == ("default", 3, 3)
    assert (default.copies, default.replicas, default.ideal_copies) == (128, 768, 128.0)
    assert (small.copies, small.replicas) == (3, 16)
    new = change_plan.nodes[-1]
    assert (new.node, new.groups, new.groups_after, new.groups_to_receive) == ("n6", 0, 131, 131)
    assert sum(n.groups_to_receive for n in change_plan.nodes) == default.copies + small.copies
    assert change_plan.summary.startswith("this change copies 131 of 784 shard group replicas (1.0")


def test_the_summary_says_that_the_duration_is_for_idle_nodes() -> None:
    state = state_of(FIVE)
    joining = build_plan(state, parse_changes(ChangeOptions(join=["n6"]), state))
    change_plan = add_estimates(joining, {f"n{i}": 1 << 30 for i in range(1, 6)})
    assert change_plan.duration_ms is not None
    duration = format_duration(change_plan.duration_ms)
    end = f", which takes {duration} on idle nodes and several times as long under load"
    assert change_plan.summary.endswith(end)


def test_a_leave_shows_the_smaller_quorums_and_the_emptied_node() -> None:
    state = state_of(FIVE[:3])
    change_plan = build_plan(state, parse_changes(ChangeOptions(leave=["n3"]), state))
    lines = plan.format_table(change_plan).splitlines()
    assert " ".join(lines[2].split()) == "KEYSPACE N R W REPLICAS TO COPY TOTAL REPLICAS MINIMUM"
    assert lines[3].split()[:7] == ["default", "3", "->", "2", "2", "->", "1"]
    assert lines[-1].split() == ["n3", "-", "1", "262", "0", "0.0", "0"]
    assert json.loads(plan.format_json(change_plan))["nodes"][2]["groups_after"] == 0
