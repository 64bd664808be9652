"""Claims about `dynakv.sim.env.placement`."""

from msgspec.structs import replace

from dynakv.core.topology.layout import NodeId, ReplicaTransition
from tests.sim.ring import keep, machines


def test_the_newest_layout_on_any_disk_counts_but_not_on_one_that_is_lost() -> None:
    layout, placing = machines()
    assert placing.layout == layout
    keep(placing.machines[1], replace(layout, epoch=5))
    assert placing.layout.epoch == 5
    placing.machines[1].off = True
    assert placing.layout.epoch == 1


def test_three_replicas_spare_one_and_two_on_the_move_none() -> None:
    _, placing = machines()
    assert placing.damages_max(0) == 1
    assert placing.recoverable("n1")
    layout, placing = machines("n1 n2")
    (keyspace,) = layout.keyspaces
    move = ReplicaTransition(0, 2, keyspace.placement[0], 1)
    keep(
        placing.machines[0],
        replace(layout, epoch=2, keyspaces=(replace(keyspace, transitions=(move,)),)),
    )
    assert placing.damages_max(0) == 0
    assert not placing.recoverable("n1")


def test_who_does_not_know_yet_that_it_comes_to_a_group_takes_no_part() -> None:
    layout, placing = machines("n1 n2 n3 n4")
    first, second = placing.machines[0], placing.machines[1]
    (keyspace,) = layout.keyspaces
    alone = replace(keyspace, placement=((NodeId("n1"),),) * 4)
    both = replace(keyspace, placement=((NodeId("n1"), NodeId("n2")),) * 4)
    keep(second, replace(layout, epoch=2, keyspaces=(alone,)))
    keep(first, replace(layout, epoch=3, keyspaces=(both,)))
    assert placing.takes_part(first, 0)
    assert not placing.takes_part(second, 0)


def test_who_came_to_a_group_by_the_present_step_takes_no_part_yet() -> None:
    layout, placing = machines("n1 n2 n3 n4")
    (keyspace,) = layout.keyspaces
    both = (NodeId("n1"), NodeId("n2"))
    move = ReplicaTransition(0, 2, both[:1], 1)
    coming = replace(keyspace, placement=(both,) * 4, transitions=(move,))
    for machine in placing.machines[:2]:
        keep(machine, replace(layout, epoch=2, keyspaces=(coming,)))
    assert [placing.takes_part(machine, 0) for machine in placing.machines[:2]] == [True, False]
    assert placing.takes_part(placing.machines[1], 1)
