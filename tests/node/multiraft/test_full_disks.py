"""Tests that full disks stop a Raft group from growing, but not from working otherwise."""

from dynakv.core.statemachine.commands import Delete, Operation, Put
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Member, NodeId
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ExecuteRequest, ExecuteResponse
from tests.support.cluster import failure_of
from tests.support.raft_cluster import RaftNodes


def cluster_with_full_disks(*names: str, usage: DiskUsage = DiskUsage.ALMOST_FULL) -> RaftNodes:
    nodes = RaftNodes(groups=4)
    nodes.put(b"k", b"v")
    nodes.pass_ms(3_000)
    for name in names:
        nodes.nodes[name].set_disk_usage(usage)
    nodes.pass_ms(3_000)
    return nodes


def run(nodes: RaftNodes, operation: Put | Delete, at: str) -> object:
    call = nodes.submit(ExecuteRequest("default", [(operation,)], timeout_ms=2_000), at)
    nodes.pass_ms(3_000)
    (part,) = nodes.responses_to(call)
    return part


def test_a_group_can_move_to_a_new_node_while_most_disks_are_full() -> None:
    nodes = cluster_with_full_disks("n1", "n2", "n3")
    nodes.request(ChangeRing((Join(Member(NodeId("n4"), "127.0.0.1:4")),), apply=True))
    nodes.admit("n4")
    for _ in range(30):
        nodes.pass_ms(1_000)
        if nodes.nodes["n1"].layout.change is None:
            break
    assert nodes.nodes["n1"].layout.change is None
    assert any("n4" in replicas for replicas in nodes.nodes["n1"].layout.keyspaces[0].placement)


def test_only_deletes_are_accepted_when_most_disks_are_almost_full() -> None:
    nodes = cluster_with_full_disks("n2", "n3")
    failure = failure_of([run(nodes, Put(b"k", b"more"), "n1")])
    assert failure.kind is ErrorKind.EXHAUSTED
    assert "disks are almost full" in failure.reason
    assert isinstance(run(nodes, Delete(b"k"), "n1"), ExecuteResponse)
    assert isinstance(run(nodes, Delete(b"j"), "n2"), ExecuteResponse)
    assert nodes.value(b"k") is None


def test_a_delete_does_not_overtake_a_rejected_put_of_the_same_key() -> None:
    """Otherwise the retried put would bring back the deleted key."""
    for leads in (True, False):
        nodes = cluster_with_full_disks()
        at = nodes.leader(b"k") if leads else nodes.followers(b"k")[0]
        for name, node in nodes.nodes.items():
            node.set_disk_usage(DiskUsage.NORMAL if name == at else DiskUsage.ALMOST_FULL)
        nodes.pass_ms(3_000)
        both: list[tuple[Operation, ...]] = [(Put(b"k", b"more"),), (Delete(b"k"),)]
        call = nodes.submit(ExecuteRequest("default", both, timeout_ms=5_000), at)
        nodes.pass_ms(500)
        for node in nodes.nodes.values():
            node.set_disk_usage(DiskUsage.NORMAL)
        nodes.pass_ms(3_000)
        assert all(isinstance(part, ExecuteResponse) for part in nodes.responses_to(call))
        assert nodes.value(b"k") is None


def test_deletes_are_rejected_when_most_disks_are_completely_full() -> None:
    # Test with different nodes, so that the leader is full in some cases.
    for names in (("n1", "n2"), ("n2", "n3")):
        nodes = cluster_with_full_disks(*names, usage=DiskUsage.FULL)
        for at in ("n1", "n2", "n3"):
            assert failure_of([run(nodes, Delete(b"k"), at)]).kind is ErrorKind.EXHAUSTED
        assert nodes.value(b"k") == b"v"


def test_one_full_disk_does_not_stop_its_group() -> None:
    nodes = cluster_with_full_disks("n3")
    assert isinstance(run(nodes, Put(b"k", b"more"), "n1"), ExecuteResponse)


def test_a_full_disk_accepts_entries_if_the_quorum_needs_it() -> None:
    """One of three nodes is down, so the full one has to store every committed entry."""
    nodes = cluster_with_full_disks("n2")
    nodes.cut_off("n3")
    nodes.pass_ms(10_000)
    assert failure_of([run(nodes, Put(b"k", b"more"), "n1")]).kind is ErrorKind.EXHAUSTED
    assert isinstance(run(nodes, Delete(b"k"), "n1"), ExecuteResponse)
    assert nodes.value(b"k") is None


def test_a_group_with_full_disks_still_elects_a_leader_and_serves_reads() -> None:
    nodes = cluster_with_full_disks("n1", "n2", "n3")
    leader, (other, _) = nodes.leader(b"k"), nodes.followers(b"k")
    nodes.cut_off(leader)
    nodes.pass_ms(5_000)
    assert nodes.value(b"k", at=other) == b"v"
