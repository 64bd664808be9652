"""Claims about `dynakv.sim.checkers.topology`: a wrong layout is found as soon as a disk has it."""

import pytest
from msgspec.structs import replace

from dynakv.core.topology import transition
from dynakv.core.topology.layout import Join, Layout, NodeId
from dynakv.core.topology.planner import RingPlan, plan_ring_change
from dynakv.core.topology.transition import ClusterObservation
from dynakv.sim.checkers.history import Violation
from dynakv.sim.checkers.topology import RingJudge
from tests.sim.ring import keep, machines, member


def joined(layout: Layout) -> list[Layout]:
    """Return the layouts by which n4 joins."""
    planned = plan_ring_change(layout, [Join(member("n4"))])
    assert isinstance(planned, RingPlan)
    layouts = [layout, transition.begin_change(layout, planned.after)]
    nodes = frozenset(m.node_id for m in layouts[-1].members)
    where = {(int(k.keyspace_id), g): nodes for k in layout.keyspaces for g in range(4)}
    while layouts[-1].change is not None:
        found = transition.advance_change(layouts[-1], ClusterObservation(nodes, nodes, where, {}))
        assert found is not None
        layouts.append(found)
    return layouts


def test_a_join_step_by_step_passes() -> None:
    layout, placing = machines("n1 n2 n3 n4")
    layout = replace(layout, members=layout.members[:3])
    judge = RingJudge(placing)
    first = [m.node_id for m in layout.members]
    keyspace = replace(layout.keyspaces[0], placement=(tuple(first),) * 4)
    for one in joined(replace(layout, epoch=2, keyspaces=(keyspace,))):
        for machine in placing.machines:
            keep(machine, one)
    judge.judge_the_end()
    assert judge.counts["ring changes"] == 1
    assert judge.counts["replicas copied"] == 3


def test_two_layouts_of_one_epoch_are_found() -> None:
    layout, placing = machines()
    RingJudge(placing)
    keep(placing.machines[0], replace(layout, epoch=2))
    with pytest.raises(Violation, match=r"L10.*another layout of epoch 2"):
        keep(placing.machines[1], replace(layout, epoch=2, members=layout.members[:2]))


def test_two_replicas_that_change_at_once_are_found() -> None:
    layout, placing = machines()
    RingJudge(placing)
    keep(placing.machines[0], replace(layout, epoch=2))
    (keyspace,) = layout.keyspaces
    one = (NodeId("n1"),)
    moved = replace(keyspace, placement=(one, *keyspace.placement[1:]))
    with pytest.raises(Violation, match=r"L11.*group 0"):
        keep(placing.machines[0], replace(layout, epoch=3, keyspaces=(moved,)))


def test_a_group_without_all_its_replicas_is_found_at_the_end() -> None:
    layout, placing = machines()
    (keyspace,) = layout.keyspaces
    less = tuple(replicas[:2] for replicas in keyspace.placement)
    keep(
        placing.machines[0],
        replace(layout, epoch=2, keyspaces=(replace(keyspace, placement=less),)),
    )
    with pytest.raises(Violation, match=r"L11"):
        RingJudge(placing).judge_the_end()
