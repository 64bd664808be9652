"""Tests that a member deletes its rows only after its removal has been confirmed."""

from collections import deque
from copy import deepcopy

import pytest

from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType
from dynakv.core.raft.messages import MemberId
from dynakv.core.store import metadata
from dynakv.core.store.operations import PurgeRecords
from dynakv.core.topology.changes import RevertRing
from dynakv.core.topology.layout import Join, Leave, NodeId
from dynakv.node.messages.client import ChangeResponse
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.raft import (
    RaftBatchRequest,
    RaftJoinRequest,
    RaftJoinResponse,
    RaftJoinResult,
)
from dynakv.node.messages.topology import FetchLayoutRequest
from dynakv.node.multiraft.group import GroupId
from tests.node.multiraft.membership.test_reconciler import (
    apply,
    assert_members_are_replicas,
    filled_cluster,
    finish,
    has_no_rows,
    leaders,
    new_member,
)
from tests.support.cluster import Disk
from tests.support.raft_cluster import RaftNodes


def cluster_after_join() -> RaftNodes:
    """Return a cluster in which some groups have moved to the new node n4."""
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    finish(cluster)
    cluster.pass_ms(2_000)
    return cluster


def join_result_at(cluster: RaftNodes, node_id: str, request: RaftJoinRequest) -> RaftJoinResult:
    replies: list[object] = []
    cluster.nodes[node_id].raft.handle("n9", request, replies.append)
    (reply,) = replies
    assert isinstance(reply, RaftJoinResponse)
    return reply.results[0]


def test_only_a_member_that_has_applied_as_much_can_confirm_a_removal() -> None:
    cluster = filled_cluster()
    group = leaders(cluster)[0]
    applied, unknown_member = group.state.applied, MemberId(99)

    def removed(member: MemberId, index: int) -> bool:
        request = RaftJoinRequest([cluster.keyspace_id], [0], [member], 5, [index])
        return join_result_at(cluster, str(group.leader), request).removed

    assert removed(unknown_member, applied)
    assert not removed(unknown_member, applied + 1)
    assert not removed(group.raft.member.id, applied)


def test_a_rolled_back_node_does_not_report_a_newer_member_as_removed() -> None:
    cluster = filled_cluster()
    old = {where: group.state for where, group in cluster.nodes["n1"].raft.host.groups.items()}
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    finish(cluster)
    witnesses = cluster.nodes["n1"].raft.host.groups
    later = cluster.nodes["n4"].raft.host.groups
    both = [where for where in later if where in witnesses and where in old]
    assert both
    for where in both:
        witnesses[where].state = old[where]
        me, applied = later[where].raft.member.id, later[where].state.applied
        assert me not in old[where].membership.voters
        request = RaftJoinRequest([where[0]], [where[1]], [me], 5, [applied])
        assert not join_result_at(cluster, "n1", request).removed


def test_a_member_without_a_leader_learns_the_current_members() -> None:
    cluster = cluster_after_join()
    group = next(g for g in leaders(cluster).values() if g.state.replacements)
    name = next(n for n in group.nodes.values() if n != group.leader)
    behind = cluster.nodes[name].raft.host.groups[group.id]
    behind.update_members(())  # Simulate a member that has been down since the group was created.
    behind.raft.member.lead = MemberId(0)
    unknown = [m for m in group.nodes if m not in behind.nodes]
    assert unknown
    me = behind.raft.member.id
    request = RaftJoinRequest([group.id[0]], [group.id[1]], [me], 5, [1])
    outcome = join_result_at(cluster, str(group.leader), request)
    cluster.nodes[name].raft._removal._on_query_response(request, RaftJoinResponse([outcome]))
    assert behind.nodes == group.nodes


def test_a_member_that_misses_its_removal_queries_the_others_and_deletes_its_rows() -> None:
    cluster = cluster_after_join()
    cluster.hold("n2", RaftBatchRequest)  # The member does not see its removal in the log.
    apply(cluster, Leave(NodeId("n2")))
    finish(cluster)
    assert has_no_rows(cluster, "n2")
    cluster.held_requests.pop("n2")
    del cluster.nodes["n2"]
    assert_members_are_replicas(cluster)


@pytest.mark.slow
def test_deleting_former_groups_resumes_after_a_restart() -> None:
    cluster = cluster_after_join()
    apply(cluster, Leave(NodeId("n2")))
    began: list[SendRequest] = []
    while not began:
        cluster.pass_ms(10)
        began = [a for n, a in cluster.sent if n == "n2" and isinstance(a.message, PurgeRecords)]
    cluster.hold_disk("n2")
    cluster.pass_ms(300)
    cluster.restart("n2")
    finish(cluster)
    assert has_no_rows(cluster, "n2")
    assert not any(name.startswith("former_group/") for name in cluster.disks["n2"].metadata)


def test_a_member_that_was_removed_by_mistake_rejoins() -> None:
    cluster = cluster_after_join()
    group = next(
        g for g in leaders(cluster).values() if g.leader != "n4" and "n4" in g.nodes.values()
    )
    (member,) = [m for m, node in group.nodes.items() if node == "n4"]
    cluster.pass_ms(1_000)
    group.raft.propose_conf_change(ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, member),)))
    cluster.nodes[str(group.leader)].raft.host.schedule(group.id)
    cluster.run()
    cluster.pass_ms(500)
    assert member not in group.nodes
    cluster.pass_ms(20_000)
    assert_members_are_replicas(cluster)


def test_a_new_replica_can_leave_before_it_is_admitted() -> None:
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    for node in ("n1", "n2", "n3"):
        cluster.hold(node, RaftJoinRequest)
    while not cluster.nodes["n4"].raft.host.stopped:
        cluster.pass_ms(10)
    cluster.pass_ms(500)
    (changed,) = cluster.request(RevertRing())
    assert isinstance(changed, ChangeResponse)
    raft = cluster.nodes["n4"].raft
    while not raft.former_groups():
        cluster.pass_ms(10)
    raft._rejoin._send_join_requests()  # The rejoin timer fires before the removal timer.
    finish(cluster)
    assert [m.node_id for m in cluster.nodes["n1"].layout.members] == ["n1", "n2", "n3"]


def test_the_rows_of_a_stopped_member_are_deleted_when_its_node_leaves() -> None:
    cluster = cluster_after_join()
    # Its join requests are lost, but it still responds to requests.
    cluster.cut_pairs = {("n2", name) for name in ("n1", "n3", "n4")}
    cluster.incarnations["n2"] = 77  # Simulate a restore.
    cluster.restart("n2")
    cluster.pass_ms(500)
    assert not cluster.nodes["n2"].raft.host.groups
    apply(cluster, Leave(NodeId("n2")), at="n3")
    finish(cluster, "n3")
    assert has_no_rows(cluster, "n2")


def test_a_stale_former_group_marker_is_ignored_for_a_current_replica() -> None:
    cluster = cluster_after_join()
    group_ids = [*cluster.nodes["n3"].raft.host.groups]
    for where in group_ids:
        cluster.disks["n3"].metadata[metadata.group_key(metadata.FORMER_GROUP, *where)] = b""
    cluster.restart("n3")
    assert cluster.nodes["n3"].raft.former_groups() == []
    cluster.pass_ms(5_000)
    assert [*cluster.nodes["n3"].raft.host.groups] == group_ids
    assert_members_are_replicas(cluster)


def group_that_moved_back() -> tuple[RaftNodes, str, Disk, GroupId]:
    """Return a node to which a group has moved back, and its disk from when it had left it."""
    cluster = cluster_after_join()
    disks: dict[tuple[str, int], Disk] = {}
    for change in (Join(new_member("n5")), Leave(NodeId("n5"))):
        apply(cluster, change)
        if isinstance(change, Join):
            cluster.admit("n5")
        while cluster.nodes["n1"].layout.change is not None:
            cluster.pass_ms(20)
            for node, disk in cluster.disks.items():
                for _, group, _ in metadata.group_entries(disk.metadata, metadata.FORMER_GROUP):
                    if (node, group) not in disks and rows_of(cluster, disk, group):
                        disks[node, group] = deepcopy(disk)
    del cluster.nodes["n5"], cluster.disks["n5"]
    cluster.pass_ms(2_000)
    assert_members_are_replicas(cluster)
    groups = {node: cluster.nodes[node].raft.host.groups for node in cluster.nodes}
    return next(
        (cluster, node, disk, (cluster.keyspace_id, group))
        for (node, group), disk in disks.items()
        if (cluster.keyspace_id, group) in groups.get(node, {})
    )


def rows_of(cluster: RaftNodes, disk: Disk, group: int) -> list[bytes]:
    return [
        key for keyspace, of, key in disk.rows if (keyspace, of) == (cluster.keyspace_id, group)
    ]


@pytest.mark.slow
def test_a_rolled_back_node_deletes_no_rows_before_it_is_readmitted() -> None:
    cluster, node, disk, where = group_that_moved_back()
    kept = rows_of(cluster, disk, where[1])
    cluster.disks[node] = disk
    others = [other for other in cluster.nodes if other != node]
    for other in others:
        cluster.hold(other, RaftJoinRequest, FetchLayoutRequest)
    cluster.restart(node)
    cluster.pass_ms(2_000)  # In its own layout, the group still belongs to other nodes.
    assert rows_of(cluster, disk, where[1]) == kept
    for other in others:
        cluster.release(other)
        cluster.hold(other, RaftJoinRequest)
    cluster.pass_ms(3_000)
    assert cluster.nodes[node].layout.epoch == cluster.nodes[others[0]].layout.epoch
    assert rows_of(cluster, disk, where[1]) == kept
    for other in others:
        cluster.release(other)
    cluster.pass_ms(15_000)
    assert_members_are_replicas(cluster)


@pytest.mark.slow
def test_a_group_that_moves_back_during_deletion_starts_only_afterwards() -> None:
    cluster, node, disk, where = group_that_moved_back()
    cluster.disks[node] = disk
    cluster.incarnations[node] = 77  # Simulate a restore, which stops all members.
    cluster.cut_off(node)
    cluster.restart(node)
    raft = cluster.nodes[node].raft
    checks = 0
    for i in range(1_200):
        cluster.held_disks.setdefault(node, deque())
        cluster.pass_ms(10)
        if i == 60:
            assert where not in raft.host.stopped  # Its rows are being deleted.
            cluster.reconnect(node)
        if i % 45 == 0:  # Simulate a slow disk.
            pending, cluster.held_disks[node] = cluster.held_disks[node], deque()
            for request in pending:
                cluster._serve(node, request)
            cluster.run()
        if i > 60 and where in raft.former_groups():
            checks += cluster.nodes[node].context.topology.by_id[where[0]].is_replica[where[1]]
            assert where not in raft.host.stopped
            assert where not in raft.host.groups
    assert checks
    cluster.release_disk(node)
    cluster.pass_ms(10_000)
    assert_members_are_replicas(cluster, next(other for other in cluster.nodes if other != node))


def test_an_ordinary_ring_change_logs_no_warning_about_lost_data() -> None:
    cluster = filled_cluster()
    apply(cluster, Join(new_member("n4")))
    cluster.admit("n4")
    finish(cluster)
    apply(cluster, Leave(NodeId("n2")))
    finish(cluster)
    cluster.pass_ms(2_000)
    losses = ("raft_group_stopped", "raft_member_lost_state", "data_loss_detected", "recovering")
    assert [entry for entry in cluster.events if entry.event in losses] == []
