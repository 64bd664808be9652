"""Tests that Raft groups follow ring changes while they serve requests."""

import pytest

from dynakv.core.statemachine.schema import data_keyspace, system_keyspaces
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.core.topology.layout import Join, Layout, Leave, Member, NodeId, Replace
from dynakv.node.messages.client import ChangeResponse, ErrorResponse
from dynakv.node.messages.raft import SnapshotChunkRequest
from dynakv.node.multiraft.group import RaftGroup
from tests.support.cluster import Disk, put_response_of
from tests.support.raft_cluster import RaftNodes

KEYS = [b"key%d" % i for i in range(40)]
GROUPS = 8


def new_member(node_id: str) -> Member:
    return Member(NodeId(node_id), f"127.0.0.1:{node_id[1:]}")


def filled_cluster(nodes: int = 3) -> RaftNodes:
    cluster = RaftNodes(nodes=nodes, groups=GROUPS)
    cluster.pass_ms(3_000)
    for key in KEYS:
        put_response_of(cluster.put(key, b"v" + key))
    return cluster


def apply(cluster: RaftNodes, *changes: object, at: str = "n1") -> None:
    (changed,) = cluster.request(ChangeRing(changes, apply=True), at)  # type: ignore[arg-type]
    assert isinstance(changed, ChangeResponse), changed


def finish(cluster: RaftNodes, at: str = "n1", seconds: int = 90) -> Layout:
    """Advance time until the ring change has finished on every running member."""
    for _ in range(seconds):
        layout = cluster.nodes[at].layout
        members = [m.node_id for m in layout.members if m.node_id in cluster.nodes]
        if layout.change is None and {cluster.nodes[m].layout.epoch for m in members} == {
            layout.epoch
        }:
            return layout
        cluster.pass_ms(1_000)
    raise AssertionError(f"the change has not finished after {seconds} s: {layout}")


def leaders(cluster: RaftNodes) -> dict[int, RaftGroup]:
    groups = [g for node in cluster.nodes for g in cluster.groups(node).values()]
    return {group.id[1]: group for group in groups if group.is_leader}


def assert_members_are_replicas(cluster: RaftNodes, at: str = "n1") -> None:
    """Assert that each group has a leader, exactly the layout's replicas, and all its data."""
    placement = cluster.nodes[at].context.topology.by_name["default"]
    led = leaders(cluster)
    assert sorted(led) == list(range(GROUPS))
    for number, group in led.items():
        membership = group.state.membership
        assert not membership.joint
        assert not membership.learners
        nodes = tuple(sorted(group.nodes[member] for member in membership.voters))
        assert nodes == placement.replicas[number]
    for node_id in cluster.nodes:
        groups = cluster.groups(node_id)
        assert sorted(groups) == [g for g, r in enumerate(placement.replicas) if node_id in r]
    for key in KEYS:
        assert cluster.value(key, at) == b"v" + key
        assert nodes_with(cluster, key) == set(cluster.replicas_of(key))


def nodes_with(cluster: RaftNodes, key: bytes) -> set[str]:
    keyspaces = [data_keyspace(cluster.keyspace_id, generation) for generation in (0, 1)]
    group = cluster.group_of(key)
    disks = cluster.disks.items()
    return {node for node, disk in disks if any((p, group, key) in disk.rows for p in keyspaces)}


def has_no_rows(cluster: RaftNodes, node_id: str) -> bool:
    keyspaces = (cluster.keyspace_id, *system_keyspaces(cluster.keyspace_id))
    return not any(where[0] in keyspaces for where in cluster.disks[node_id].rows)


def test_a_joining_node_becomes_a_voter_and_other_members_are_removed() -> None:
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    finish(cluster)
    cluster.pass_ms(2_000)
    assert len(cluster.groups("n4")) == GROUPS * 3 // 4
    removed = [n.fields["node"] for n in cluster.events if n.event == "raft_member_removed"]
    assert removed
    assert "n4" not in removed
    assert_members_are_replicas(cluster, "n4")


def test_a_leaving_node_transfers_leadership_and_deletes_its_rows() -> None:
    cluster = filled_cluster(4)
    apply(cluster, Leave(NodeId("n2")), at="n3")
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n3", "n4"]
    assert has_no_rows(cluster, "n2")
    del cluster.nodes["n2"]
    assert_members_are_replicas(cluster)


def test_a_dead_node_is_replaced_while_the_others_serve() -> None:
    cluster = filled_cluster()
    cluster.cut_off("n3")
    cluster.nodes.pop("n3")
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n3"), new_member("n4")))
    cluster.admit("n4")
    for i in range(30):
        key = b"during%d" % i
        cluster.put_and_wait(key, b"x", "n4" if i % 2 else "n1")
        assert cluster.value(key, "n4") == b"x"
    finish(cluster)
    cluster.disks.pop("n3")
    assert_members_are_replicas(cluster, "n4")


def test_a_change_is_reverted_half_way() -> None:
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    while not cluster.groups("n4"):
        cluster.pass_ms(100)
    cluster.pass_ms(700)
    (changed,) = cluster.request(RevertRing())
    assert isinstance(changed, ChangeResponse)
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3"]
    assert has_no_rows(cluster, "n4")
    del cluster.nodes["n4"]
    assert_members_are_replicas(cluster)


@pytest.mark.slow
def test_a_join_can_be_reverted_if_the_new_node_dies_before_it_votes() -> None:
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    for node in ("n1", "n2", "n3"):
        cluster.hold(node, SnapshotChunkRequest)
    while not any(group.state.membership.learners for group in leaders(cluster).values()):
        cluster.pass_ms(100)
    cluster.nodes.pop("n4")
    cluster.disks.pop("n4")
    cluster.pass_ms(20_000)
    assert cluster.nodes["n1"].layout.change is not None
    (changed,) = cluster.request(RevertRing())
    assert isinstance(changed, ChangeResponse)
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3"]
    cluster.pass_ms(2_000)
    assert_members_are_replicas(cluster)


def test_a_group_moves_from_one_node_to_three_and_back() -> None:
    cluster = filled_cluster(1)
    apply(cluster, Join(new_member("n2")), Join(new_member("n3")))
    cluster.admit("n2")
    cluster.admit("n3")
    finish(cluster)
    assert_members_are_replicas(cluster)
    apply(cluster, Leave(NodeId("n3")), Leave(NodeId("n2")))
    finish(cluster)
    assert has_no_rows(cluster, "n2")
    assert has_no_rows(cluster, "n3")
    del cluster.nodes["n2"], cluster.nodes["n3"]
    assert_members_are_replicas(cluster)
    apply(cluster, Join(new_member("n2")))  # The node joins again as a new member.
    cluster.admit("n2")
    finish(cluster)
    cluster.disks.pop("n3")
    assert_members_are_replicas(cluster)


@pytest.mark.parametrize("late_ms", range(0, 500, 100))
def test_reverting_a_join_at_any_moment_leaves_every_group_with_a_leader(
    late_ms: int,
) -> None:
    """A new voter must not delete its rows early, because the other voter needs it for a quorum."""
    cluster = filled_cluster(1)
    apply(cluster, Join(new_member("n2")))
    cluster.admit("n2")
    while not any(len(g.state.membership.voters) == 2 for g in leaders(cluster).values()):
        cluster.pass_ms(50)
    cluster.pass_ms(late_ms)
    call = cluster.submit(RevertRing())
    cluster.pass_ms(2_000)
    # The change may already have finished.
    assert isinstance(cluster.responses_to(call)[0], ChangeResponse | ErrorResponse)
    finish(cluster)
    for key in KEYS:
        assert cluster.value(key) == b"v" + key


@pytest.mark.slow
def test_a_node_that_died_while_rejoining_can_be_replaced() -> None:
    cluster = filled_cluster()
    cluster.nodes.pop("n3")
    cluster.pass_ms(6_000)
    cluster.disks["n3"], cluster.incarnations["n3"] = Disk(), 4711
    for node in ("n1", "n2"):
        cluster.hold(node, SnapshotChunkRequest)
    cluster.restart("n3")
    while not any(group.state.membership.learners for group in leaders(cluster).values()):
        cluster.pass_ms(10)
    cluster.nodes.pop("n3")
    cluster.pass_ms(10_000)
    apply(cluster, Replace(NodeId("n3"), new_member("n4")))
    for node in ("n1", "n2"):
        cluster.release(node)
    cluster.admit("n4")
    finish(cluster)
    assert_members_are_replicas(cluster)
