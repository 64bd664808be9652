"""Tests of staging, applying and reverting layout changes."""

import pytest

from dynakv.core.topology import transition
from dynakv.core.topology.changes import (
    ChangeRing,
    LayoutChange,
    RevertRing,
    apply_layout_change,
    describe_subject,
    validate_layout_change,
)
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import (
    Join,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    NodeId,
    SetAddress,
    SetWeight,
    first_layout,
)

LAYOUT = first_layout(
    [Member(NodeId(name), f"{name}:1") for name in ("a", "b", "c")],
    [KeyspaceSettings("default", groups=4), KeyspaceSettings("other", groups=4)],
)
NEW = Join(Member(NodeId("d"), "d:1"))


def after(layout: Layout, *changes: LayoutChange) -> Layout:
    for change in changes:
        assert validate_layout_change(layout, change) is None
        layout = apply_layout_change(layout, change, KeyspaceId(7))
    return layout


def test_staged_changes_move_nothing_until_they_are_applied() -> None:
    staged = after(LAYOUT, ChangeRing((NEW,)), ChangeRing((SetWeight(NodeId("a"), 2),)))
    assert (staged.epoch, staged.change, staged.members) == (3, None, LAYOUT.members)
    applied = after(staged, ChangeRing(apply=True))
    assert applied.staged == ()
    assert applied.change is not None
    assert [m.node_id for m in applied.change.target_members] == ["a", "b", "c", "d"]
    assert applied.keyspaces == LAYOUT.keyspaces


def test_more_changes_can_be_applied_during_a_ring_change() -> None:
    first = after(LAYOUT, ChangeRing((NEW,), apply=True))
    second = after(first, ChangeRing((Leave(NodeId("d")),), apply=True))
    assert second.change is not None
    assert [m.node_id for m in second.change.target_members] == ["a", "b", "c"]
    assert transition.final_layout(second).members == LAYOUT.members


def test_if_staged_rejects_a_request_after_a_concurrent_change() -> None:
    weight = SetWeight(NodeId("a"), 2)
    moving = after(LAYOUT, ChangeRing((NEW,), apply=True))
    for request, layout, others in (
        (RevertRing(if_staged=()), moving, ChangeRing((weight,))),  # would discard the new change
        (RevertRing(if_staged=(NEW,)), after(LAYOUT, ChangeRing((NEW,))), ChangeRing(apply=True)),
        (
            ChangeRing(apply=True, if_staged=(NEW,)),
            after(LAYOUT, ChangeRing((NEW,))),
            ChangeRing((weight,)),
        ),
    ):
        assert validate_layout_change(layout, request) is None
        failure = validate_layout_change(after(layout, others), request)
        assert failure is not None
        assert "modified by another request" in failure.reason


def test_applying_a_change_alone_keeps_other_staged_changes() -> None:
    staged = after(LAYOUT, ChangeRing((NEW, SetWeight(NodeId("a"), 2))))
    applied = after(staged, ChangeRing((NEW,), apply=True, skip_staged=True))
    assert applied.staged == (SetWeight(NodeId("a"), 2),)
    assert applied.change is not None
    assert [m.weight for m in applied.change.target_members] == [1, 1, 1, 1]


@pytest.mark.parametrize(
    ("layout", "change", "reason"),
    [
        (LAYOUT, ChangeRing(apply=True), "nothing is staged"),
        (LAYOUT, ChangeRing((Join(Member(NodeId("d"), "")),)), "address '' must be host:port"),
        (LAYOUT, ChangeRing((SetAddress(NodeId("a"), "a:x"),)), "'a:x' must have a port"),
        (LAYOUT, ChangeRing((Join(Member(NodeId("d"), "d:1", region="r" * 65)),)), "region has 65"),
        (LAYOUT, ChangeRing((Leave(NodeId("x")),)), "'x' is not a member; the members are a, b, c"),
        (LAYOUT, ChangeRing((NEW,), if_epoch=9), "if_epoch is 9, but the layout has epoch 1"),
        (LAYOUT, ChangeRing((NEW,), skip_staged=True), "requires apply = true"),
        (LAYOUT, RevertRing(), "no ring change is staged or in progress"),
        (
            after(LAYOUT, ChangeRing((NEW,), apply=True), RevertRing()),
            RevertRing(),
            "is already being reverted",
        ),
        (
            after(LAYOUT, ChangeRing((NEW,), apply=True)),
            CreateKeyspace(KeyspaceSettings("x")),
            "while a ring change is in progress",
        ),
    ],
)
def test_an_invalid_request_is_rejected_with_a_reason(
    layout: Layout, change: LayoutChange, reason: str
) -> None:
    failure = validate_layout_change(layout, change)
    assert failure is not None
    assert reason in failure.reason


def test_a_keyspace_can_be_dropped_while_its_groups_move() -> None:
    layout = after(LAYOUT, ChangeRing((NEW,), apply=True), DropKeyspace("other"))
    nodes = frozenset(member.node_id for member in layout.members)
    while layout.change is not None:
        places = {
            (int(k.keyspace_id), group): nodes for k in layout.all_keyspaces for group in range(4)
        }
        found = transition.advance_change(
            layout, transition.ClusterObservation(nodes, nodes, places, {})
        )
        assert found is not None
        layout = found
    assert [k.settings.name for k in layout.keyspaces] == ["default"]


def test_describe_subject_names_the_ring_or_the_keyspace() -> None:
    assert describe_subject(RevertRing()) == "the ring"
    assert describe_subject(DropKeyspace("k")) == "keyspace 'k'"


def test_an_address_change_keeps_the_other_staged_changes_of_its_member() -> None:
    moves_away, leaves = SetAddress(NodeId("b"), "b:2"), Leave(NodeId("b"))
    staged = after(LAYOUT, ChangeRing((moves_away, leaves)))
    moved = after(
        staged, ChangeRing((SetAddress(NodeId("b"), "b:3"),), apply=True, skip_staged=True)
    )
    assert moved.staged == (leaves,)
