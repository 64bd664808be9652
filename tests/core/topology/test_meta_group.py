"""Tests of the meta group's placement, its commits and its re-bootstrap."""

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
    ("nodes", "replica_count"), [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)]
)
def test_the_meta_group_has_an_odd_number_of_replicas(nodes: int, replica_count: int) -> None:
    assert len(meta_replicas(members(*[""] * nodes))) == replica_count


def test_the_replicas_are_spread_over_the_zones() -> None:
    assert meta_replicas(members("a", "a", "a", "b", "c")[:5])[:1] == ("n1",)
    assert meta_replicas(members("a", "a", "b", "c")) == ("n1", "n3", "n4")


def test_members_with_weight_zero_are_chosen_only_if_there_are_no_others() -> None:
    gateways = members("a", "a", weight=0)
    others = [Member(NodeId(f"d{i}"), f"d{i}:1") for i in (1, 2, 3)]
    assert meta_replicas([*gateways, *others]) == ("d1", "d2", "d3")
    assert meta_replicas(gateways) == ("n1",)


def test_current_replicas_are_kept_if_possible() -> None:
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


def test_an_epoch_is_committed_only_once() -> None:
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


def test_a_rebootstrapped_layout_conflicts_with_layouts_that_it_does_not_descend_from() -> None:
    first = layout_of("", "", "")
    known, newer = replace(first, epoch=5), replace(first, epoch=6)
    rebootstrapped = meta_group.rebootstrap(known, KeyspaceId(1))
    later = replace(rebootstrapped, epoch=rebootstrapped.epoch + 7)
    again = meta_group.rebootstrap(later, KeyspaceId(2))
    assert decode(encode(again)) == again
    for received, before, conflicts in (
        (newer, known, False),
        (rebootstrapped, known, False),
        (later, known, False),
        (later, rebootstrapped, False),
        (rebootstrapped, newer, True),
        (later, newer, True),
        (again, later, False),
        (again, known, False),  # two groups back, as after a restore from a snapshot
        (again, newer, True),
        (again, replace(later, epoch=later.epoch + 1), True),
        (
            meta_group.rebootstrap(known, KeyspaceId(3)),
            rebootstrapped,
            True,
        ),  # two independent re-bootstraps
    ):
        assert meta_group.conflicts_with(received, before) is conflicts
