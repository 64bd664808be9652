"""Groups of a Raft keyspace move to other nodes while they serve."""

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


def new(node_id: str) -> Member:
    return Member(NodeId(node_id), f"127.0.0.1:{node_id[1:]}")


def filled(nodes: int = 3) -> RaftNodes:
    cluster = RaftNodes(nodes=nodes, groups=GROUPS)
    cluster.pass_ms(3_000)
    for key in KEYS:
        put_response_of(cluster.put(key, b"v" + key))
    return cluster


def apply(cluster: RaftNodes, *changes: object, at: str = "n1") -> None:
    (changed,) = cluster.request(ChangeRing(changes, apply=True), at)  # type: ignore[arg-type]
    assert isinstance(changed, ChangeResponse), changed


def finish(cluster: RaftNodes, at: str = "n1", seconds: int = 90) -> Layout:
    """Let time pass until the change has ended for every member that is there."""
    for _ in range(seconds):
        layout = cluster.nodes[at].layout
        members = [m.node_id for m in layout.members if m.node_id in cluster.nodes]
        if layout.change is None and {cluster.nodes[m].layout.epoch for m in members} == {
            layout.epoch
        }:
            return layout
        cluster.pass_ms(1_000)
    raise AssertionError(f"not over after {seconds} s: {layout}")


def leaders(cluster: RaftNodes) -> dict[int, RaftGroup]:
    groups = [g for node in cluster.nodes for g in cluster.groups(node).values()]
    return {group.id[1]: group for group in groups if group.is_leader}


def members_are_replicas(cluster: RaftNodes, at: str = "n1") -> None:
    """Every group is led, by and with exactly those whom the layout names, and all is there."""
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
        held = cluster.groups(node_id)
        assert sorted(held) == [g for g, r in enumerate(placement.replicas) if node_id in r]
    for key in KEYS:
        assert cluster.value(key, at) == b"v" + key
        assert nodes_with(cluster, key) == set(cluster.replicas_of(key))


def nodes_with(cluster: RaftNodes, key: bytes) -> set[str]:
    places = [data_keyspace(cluster.keyspace_id, generation) for generation in (0, 1)]
    group = cluster.group_of(key)
    disks = cluster.disks.items()
    return {node for node, disk in disks if any((p, group, key) in disk.rows for p in places)}


def nothing_left(cluster: RaftNodes, node_id: str) -> bool:
    places = (cluster.keyspace_id, *system_keyspaces(cluster.keyspace_id))
    return not any(where[0] in places for where in cluster.disks[node_id].rows)


def test_a_node_that_joins_becomes_a_voter_and_others_give_their_groups_away() -> None:
    cluster = filled()
    apply(cluster, Join(new("n4")))
    cluster.admit("n4")
    finish(cluster)
    cluster.pass_ms(2_000)
    assert len(cluster.groups("n4")) == GROUPS * 3 // 4
    removed = [n.fields["node"] for n in cluster.events if n.event == "raft_member_removed"]
    assert removed
    assert "n4" not in removed
    members_are_replicas(cluster, "n4")


def test_a_node_that_leaves_hands_over_leadership_and_keeps_nothing() -> None:
    cluster = filled(4)
    apply(cluster, Leave(NodeId("n2")), at="n3")
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n3", "n4"]
    assert nothing_left(cluster, "n2")
    del cluster.nodes["n2"]
    members_are_replicas(cluster)


def test_a_dead_node_is_replaced_while_the_others_serve() -> None:
    cluster = filled()
    cluster.cut_off("n3")
    cluster.nodes.pop("n3")
    cluster.pass_ms(6_000)
    apply(cluster, Replace(NodeId("n3"), new("n4")))
    cluster.admit("n4")
    for i in range(30):
        key = b"during%d" % i
        cluster.submit_until_done(key, b"x", "n4" if i % 2 else "n1")
        assert cluster.value(key, "n4") == b"x"
    finish(cluster)
    cluster.disks.pop("n3")
    members_are_replicas(cluster, "n4")


def test_a_change_is_reverted_half_way() -> None:
    cluster = filled()
    apply(cluster, Join(new("n4")))
    cluster.admit("n4")
    while not cluster.groups("n4"):
        cluster.pass_ms(100)
    cluster.pass_ms(700)
    (changed,) = cluster.request(RevertRing())
    assert isinstance(changed, ChangeResponse)
    layout = finish(cluster)
    assert [m.node_id for m in layout.members] == ["n1", "n2", "n3"]
    assert nothing_left(cluster, "n4")
    del cluster.nodes["n4"]
    members_are_replicas(cluster)


def test_a_newcomer_that_dies_before_it_votes_is_taken_back() -> None:
    cluster = filled()
    apply(cluster, Join(new("n4")))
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
    members_are_replicas(cluster)


def test_a_group_moves_from_one_node_to_three_and_back() -> None:
    cluster = filled(1)
    apply(cluster, Join(new("n2")), Join(new("n3")))
    cluster.admit("n2")
    cluster.admit("n3")
    finish(cluster)
    members_are_replicas(cluster)
    apply(cluster, Leave(NodeId("n3")), Leave(NodeId("n2")))
    finish(cluster)
    assert nothing_left(cluster, "n2")
    assert nothing_left(cluster, "n3")
    del cluster.nodes["n2"], cluster.nodes["n3"]
    members_are_replicas(cluster)
    apply(cluster, Join(new("n2")))  # it comes back, as somebody new
    cluster.admit("n2")
    finish(cluster)
    cluster.disks.pop("n3")
    members_are_replicas(cluster)


@pytest.mark.parametrize("late_ms", range(0, 500, 100))
def test_a_growth_that_is_reverted_at_any_moment_leaves_every_group_with_a_leader(
    late_ms: int,
) -> None:
    """A newcomer that has just become a voter must not be emptied: the other one needs it."""
    cluster = filled(1)
    apply(cluster, Join(new("n2")))
    cluster.admit("n2")
    while not any(len(g.state.membership.voters) == 2 for g in leaders(cluster).values()):
        cluster.pass_ms(50)
    cluster.pass_ms(late_ms)
    call = cluster.submit(RevertRing())
    cluster.pass_ms(2_000)
    # it may be over
    assert isinstance(cluster.responses_to(call)[0], ChangeResponse | ErrorResponse)
    finish(cluster)
    for key in KEYS:
        assert cluster.value(key) == b"v" + key


def test_a_dead_node_that_had_begun_to_come_back_can_be_replaced() -> None:
    cluster = filled()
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
    apply(cluster, Replace(NodeId("n3"), new("n4")))
    for node in ("n1", "n2"):
        cluster.release(node)
    cluster.admit("n4")
    finish(cluster)
    members_are_replicas(cluster)
