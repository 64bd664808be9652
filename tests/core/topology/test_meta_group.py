"""Who decides layouts, and the batch that decides one."""

import pytest
from msgspec.structs import replace

from dynakv.core.record import Record
from dynakv.core.statemachine.apply import apply
from dynakv.core.statemachine.commands import Applied, ConditionFailed, RaftCommand
from dynakv.core.topology import meta_group, transition
from dynakv.core.topology.layout import (
    Join,
    KeyspaceId,
    KeyspaceSettings,
    Layout,
    Leave,
    Member,
    NodeId,
    decode,
    encode,
    first_layout,
    meta_replicas,
)
from dynakv.core.topology.planner import RingPlan, plan_ring_change


def members(*zones: str, weight: int = 1) -> list[Member]:
    return [
        Member(NodeId(f"n{i}"), f"n{i}:1", zone, weight=weight) for i, zone in enumerate(zones, 1)
    ]


def layout_of(*zones: str) -> Layout:
    return first_layout(members(*zones), [KeyspaceSettings("default", groups=4)])


@pytest.mark.parametrize(
    ("nodes", "deciding"), [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)]
)
def test_an_odd_number_of_members_decides(nodes: int, deciding: int) -> None:
    assert len(meta_replicas(members(*[""] * nodes))) == deciding


def test_those_who_decide_stand_in_different_zones() -> None:
    assert meta_replicas(members("a", "a", "a", "b", "c")[:5])[:1] == ("n1",)
    assert meta_replicas(members("a", "a", "b", "c")) == ("n1", "n3", "n4")


def test_who_holds_no_data_decides_only_where_nobody_else_could() -> None:
    doors = members("a", "a", weight=0)
    others = [Member(NodeId(f"d{i}"), f"d{i}:1") for i in (1, 2, 3)]
    assert meta_replicas([*doors, *others]) == ("d1", "d2", "d3")
    assert meta_replicas(doors) == ("n1",)


def test_as_few_change_as_possible() -> None:
    assert meta_replicas(members("", "", "", ""), [NodeId(n) for n in ("n2", "n3", "n4")]) == (
        "n2",
        "n3",
        "n4",
    )


def test_the_group_is_planned_and_moved_with_the_members() -> None:
    layout = layout_of("", "", "")
    joins = [Join(Member(NodeId(n), f"{n}:1")) for n in ("n4", "n5")]
    grown = plan_ring_change(layout, joins)
    assert isinstance(grown, RingPlan)
    assert len(grown.after.meta.placement[0]) == 5
    begun = transition.begin_change(layout, grown.after)
    assert begun.meta == layout.meta
    arrived = transition.final_layout(begun)
    assert arrived.meta.placement == grown.after.meta.placement
    same = plan_ring_change(layout, [Join(Member(NodeId("n4"), "n4:1"))])
    assert isinstance(same, RingPlan)
    assert same.after.meta == layout.meta
    fewer = plan_ring_change(layout, [Leave(NodeId("n2"))])
    assert isinstance(fewer, RingPlan)
    assert fewer.after.meta.placement == (("n1",),)


def test_an_epoch_is_decided_once() -> None:
    first, second = layout_of("", "", ""), layout_of("", "", "", "")
    rows: dict[bytes, Record] = {}

    def run(layout: Layout, last_epoch: int) -> tuple[object, ...]:
        done = apply(
            RaftCommand(1, 1, meta_group.commit_operations(layout, last_epoch)), 0, rows, None
        )
        rows.update({key: row for key, row in done.writes.items() if row is not None})
        return done.results

    assert all(isinstance(result, Applied) for result in run(first, 0))
    assert isinstance(run(second, 0)[0], ConditionFailed)
    raw = rows[meta_group.LAYOUT_KEY].value
    assert raw is not None
    assert decode(raw) == first
    assert all(isinstance(result, Applied) for result in run(second, first.epoch))


def test_a_layout_made_anew_forgets_what_its_makers_did_not_know() -> None:
    first = layout_of("", "", "")
    known, newer = replace(first, epoch=5), replace(first, epoch=6)
    made = meta_group.rebootstrap(known, KeyspaceId(1))
    later = replace(made, epoch=made.epoch + 7)
    again = meta_group.rebootstrap(later, KeyspaceId(2))
    assert decode(encode(again)) == again
    for then, before, forgets in (
        (newer, known, False),
        (made, known, False),
        (later, known, False),
        (later, made, False),
        (made, newer, True),
        (later, newer, True),
        (again, later, False),
        (again, known, False),  # of the group before the last one: it may have come from a snapshot
        (again, newer, True),
        (again, replace(later, epoch=later.epoch + 1), True),
        (
            meta_group.rebootstrap(known, KeyspaceId(3)),
            made,
            True,
        ),  # two went on without each other
    ):
        assert meta_group.conflicts_with(then, before) is forgets
