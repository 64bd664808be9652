"""The placement view follows the newest layout and computes the fault budget of a group."""

from msgspec.structs import replace

from dynakv.core.topology.layout import NodeId, ReplicaTransition
from tests.sim.layouts import machines, store_layout


def test_newest_layout_of_any_machine_that_is_not_switched_off_applies() -> None:
    layout, placement = machines()
    assert placement.layout == layout
    store_layout(placement.machines[1], replace(layout, epoch=5))
    assert placement.layout.epoch == 5
    placement.machines[1].off = True
    assert placement.layout.epoch == 1


def test_three_replicas_tolerate_one_loss_but_two_in_transition_none() -> None:
    _, placement = machines()
    assert placement.corrupt_replicas_max(0) == 1
    assert placement.is_recoverable("n1")
    layout, placement = machines("n1 n2")
    (keyspace,) = layout.keyspaces
    move = ReplicaTransition(0, 2, keyspace.placement[0], 1)
    store_layout(
        placement.machines[0],
        replace(layout, epoch=2, keyspaces=(replace(keyspace, transitions=(move,)),)),
    )
    assert placement.corrupt_replicas_max(0) == 0
    assert not placement.is_recoverable("n1")


def test_replica_with_an_outdated_layout_is_not_established() -> None:
    layout, placement = machines("n1 n2 n3 n4")
    first, second = placement.machines[0], placement.machines[1]
    (keyspace,) = layout.keyspaces
    alone = replace(keyspace, placement=((NodeId("n1"),),) * 4)
    both = replace(keyspace, placement=((NodeId("n1"), NodeId("n2")),) * 4)
    store_layout(second, replace(layout, epoch=2, keyspaces=(alone,)))
    store_layout(first, replace(layout, epoch=3, keyspaces=(both,)))
    assert placement.is_established_replica(first, 0)
    assert not placement.is_established_replica(second, 0)


def test_joining_replica_is_not_established() -> None:
    layout, placement = machines("n1 n2 n3 n4")
    (keyspace,) = layout.keyspaces
    both = (NodeId("n1"), NodeId("n2"))
    move = ReplicaTransition(0, 2, both[:1], 1)
    coming = replace(keyspace, placement=(both,) * 4, transitions=(move,))
    for machine in placement.machines[:2]:
        store_layout(machine, replace(layout, epoch=2, keyspaces=(coming,)))
    assert [placement.is_established_replica(machine, 0) for machine in placement.machines[:2]] == [
        True,
        False,
    ]
    assert placement.is_established_replica(placement.machines[1], 1)
