"""The topology checker reports an invalid layout as soon as a disk stores it."""

import pytest
from msgspec.structs import replace

from dynakv.core.topology import transition
from dynakv.core.topology.layout import Join, Layout, NodeId
from dynakv.core.topology.planner import RingPlan, plan_ring_change
from dynakv.core.topology.transition import ClusterObservation
from dynakv.sim.checkers.history import Violation
from dynakv.sim.checkers.topology import TopologyChecker
from tests.sim.layouts import machines, member, store_layout


def joined(layout: Layout) -> list[Layout]:
    """Return the sequence of layouts through which n4 joins the ring."""
    planned = plan_ring_change(layout, [Join(member("n4"))])
    assert isinstance(planned, RingPlan)
    layouts = [layout, transition.begin_change(layout, planned.after)]
    nodes = frozenset(m.node_id for m in layouts[-1].members)
    row_key = {(int(k.keyspace_id), g): nodes for k in layout.keyspaces for g in range(4)}
    while layouts[-1].change is not None:
        found = transition.advance_change(
            layouts[-1], ClusterObservation(nodes, nodes, row_key, {})
        )
        assert found is not None
        layouts.append(found)
    return layouts


def test_a_join_step_by_step_passes() -> None:
    layout, placement = machines("n1 n2 n3 n4")
    layout = replace(layout, members=layout.members[:3])
    checker = TopologyChecker(placement)
    first = [m.node_id for m in layout.members]
    keyspace = replace(layout.keyspaces[0], placement=(tuple(first),) * 4)
    for one in joined(replace(layout, epoch=2, keyspaces=(keyspace,))):
        for machine in placement.machines:
            store_layout(machine, one)
    checker.check_final_state()
    assert checker.counts["ring changes"] == 1
    assert checker.counts["replicas copied"] == 3


def test_two_layouts_of_one_epoch_are_a_violation() -> None:
    layout, placement = machines()
    TopologyChecker(placement)
    store_layout(placement.machines[0], replace(layout, epoch=2))
    with pytest.raises(Violation, match=r"L10.*different layout for epoch 2"):
        store_layout(placement.machines[1], replace(layout, epoch=2, members=layout.members[:2]))


def test_two_replicas_that_change_at_once_are_a_violation() -> None:
    layout, placement = machines()
    TopologyChecker(placement)
    store_layout(placement.machines[0], replace(layout, epoch=2))
    (keyspace,) = layout.keyspaces
    one = (NodeId("n1"),)
    moved = replace(keyspace, placement=(one, *keyspace.placement[1:]))
    with pytest.raises(Violation, match=r"L11.*group 0"):
        store_layout(placement.machines[0], replace(layout, epoch=3, keyspaces=(moved,)))


def test_a_group_without_all_its_replicas_is_a_violation_at_the_end() -> None:
    layout, placement = machines()
    (keyspace,) = layout.keyspaces
    less = tuple(replicas[:2] for replicas in keyspace.placement)
    store_layout(
        placement.machines[0],
        replace(layout, epoch=2, keyspaces=(replace(keyspace, placement=less),)),
    )
    with pytest.raises(Violation, match=r"L11"):
        TopologyChecker(placement).check_final_state()
