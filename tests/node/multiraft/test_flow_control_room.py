"""Claims about `dynakv.node.multiraft.flow_control`: full disks stop a Raft group's growth, and
nothing else.
"""

from dynakv.core.statemachine.commands import Delete, Put
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Member, NodeId
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ExecuteRequest, ExecuteResponse
from tests.support.cluster import failure_of
from tests.support.raft_cluster import RaftNodes


def full(*names: str, fullness: DiskUsage = DiskUsage.ALMOST_FULL) -> RaftNodes:
    nodes = RaftNodes(groups=4)
    nodes.put(b"k", b"v")
    nodes.pass_ms(3_000)
    for name in names:
        nodes.nodes[name].set_disk_usage(fullness)
    nodes.pass_ms(3_000)
    return nodes


def run(nodes: RaftNodes, operation: Put | Delete, at: str) -> object:
    call = nodes.submit(ExecuteRequest("default", [(operation,)], timeout_ms=2_000), at)
    nodes.pass_ms(3_000)
    (part,) = nodes.responses_to(call)
    return part


def test_a_group_moves_to_where_there_is_room_though_most_disks_are_full() -> None:
    nodes = full("n1", "n2", "n3")
    nodes.request(ChangeRing((Join(Member(NodeId("n4"), "127.0.0.1:4")),), apply=True))
    nodes.admit("n4")
    for _ in range(30):
        nodes.pass_ms(1_000)
        if nodes.nodes["n1"].layout.change is None:
            break
    assert nodes.nodes["n1"].layout.change is None
    assert any("n4" in replicas for replicas in nodes.nodes["n1"].layout.keyspaces[0].placement)


def test_most_disks_being_full_a_group_lets_clients_delete_and_no_more() -> None:
    nodes = full("n2", "n3")
    failure = failure_of([run(nodes, Put(b"k", b"more"), "n1")])
    assert failure.kind is ErrorKind.EXHAUSTED
    assert "disks that it needs are nearly full" in failure.reason
    assert isinstance(run(nodes, Delete(b"k"), "n1"), ExecuteResponse)
    assert isinstance(run(nodes, Delete(b"j"), "n2"), ExecuteResponse)
    assert nodes.value(b"k") is None


def test_a_delete_is_not_done_before_a_refused_put_of_its_key_that_came_first() -> None:
    """The put is tried again, and would bring back what was deleted."""
    for leads in (True, False):
        nodes = full()
        at = nodes.leader(b"k") if leads else nodes.others(b"k")[0]
        for name, node in nodes.nodes.items():
            node.set_disk_usage(DiskUsage.NORMAL if name == at else DiskUsage.ALMOST_FULL)
        nodes.pass_ms(3_000)
        both = [(Put(b"k", b"more"),), (Delete(b"k"),)]
        call = nodes.submit(ExecuteRequest("default", both, timeout_ms=5_000), at)
        nodes.pass_ms(500)
        for node in nodes.nodes.values():
            node.set_disk_usage(DiskUsage.NORMAL)
        nodes.pass_ms(3_000)
        assert all(isinstance(part, ExecuteResponse) for part in nodes.responses_to(call))
        assert nodes.value(b"k") is None


def test_where_most_disks_are_brimful_clients_may_not_even_delete() -> None:
    for names in (("n1", "n2"), ("n2", "n3")):  # the leader of some group is among them, or none is
        nodes = full(*names, fullness=DiskUsage.FULL)
        for at in ("n1", "n2", "n3"):
            assert failure_of([run(nodes, Delete(b"k"), at)]).kind is ErrorKind.EXHAUSTED
        assert nodes.value(b"k") == b"v"


def test_one_full_disk_does_not_stop_its_group() -> None:
    nodes = full("n3")
    assert isinstance(run(nodes, Put(b"k", b"more"), "n1"), ExecuteResponse)


def test_a_full_disk_takes_what_a_group_cannot_do_without_it() -> None:
    """Of three nodes one is down: the full one has to hold what is committed."""
    nodes = full("n2")
    nodes.cut_off("n3")
    nodes.pass_ms(10_000)
    assert failure_of([run(nodes, Put(b"k", b"more"), "n1")]).kind is ErrorKind.EXHAUSTED
    assert isinstance(run(nodes, Delete(b"k"), "n1"), ExecuteResponse)
    assert nodes.value(b"k") is None


def test_a_group_whose_disks_are_full_still_finds_a_leader_that_can_read() -> None:
    nodes = full("n1", "n2", "n3")
    leader, (other, _) = nodes.leader(b"k"), nodes.others(b"k")
    nodes.cut_off(leader)
    nodes.pass_ms(5_000)
    assert nodes.value(b"k", at=other) == b"v"
