"""Tests that Raft groups without a leader affect the cluster's health."""

from msgspec.structs import replace

from dynakv.reports.cluster import ClusterStatus, Health, build_status
from dynakv.v1 import raft_pb2, ring_pb2
from tests.support.admin_nodes import cluster_replies, healthy

STOP_REASON = "its directory was empty"


def raft_status(
    leader: str,
    stopped: tuple[str, ...] = (),
    unresponsive: tuple[str, ...] = (),
) -> ClusterStatus:
    """Return the status of three nodes with a Raft keyspace in which `leader` leads all groups.

    The nodes in `unresponsive` do not report their Raft groups in time.
    """
    replies = healthy()
    for address, reply in replies.items():
        assert reply.state is not None
        name, keyspace = reply.state.answered_by, reply.state.keyspaces[0]
        keyspace.mode = ring_pb2.MODE_RAFT
        role = "leader" if name == leader else "stopped" if name in stopped else "follower"
        groups = [
            raft_pb2.RaftGroup(
                keyspace="default",
                group=i,
                role=role,
                leader="" if name in stopped else leader,
                reason=STOP_REASON if name in stopped else "",
            )
            for i in range(len(keyspace.groups))
        ]
        response = raft_pb2.ListRaftGroupsResponse(node_id=name, groups=groups)
        replies[address] = replace(reply, raft=None if name in unresponsive else response)
    return build_status(cluster_replies(replies))


def test_groups_that_have_a_leader_and_all_members_are_healthy() -> None:
    result = raft_status("n2")
    assert (result.health, result.problems) == (Health.HEALTHY, [])


def test_groups_without_a_leader_are_unavailable_although_all_nodes_are_up() -> None:
    result = raft_status("", stopped=("n1", "n3"))
    assert (result.health, result.exit_code) == (Health.UNAVAILABLE, 3)
    assert result.problems == ["256 of 256 Raft groups of keyspace default have no leader"]


def test_a_leader_counts_even_if_the_command_cannot_reach_it() -> None:
    result = raft_status("n2", unresponsive=("n2",))
    assert (result.health, result.problems) == (Health.HEALTHY, [])


def test_groups_that_no_node_reports_have_no_leader() -> None:
    replies = healthy()
    for reply in replies.values():
        assert reply.state is not None
        reply.state.keyspaces[0].mode = ring_pb2.MODE_RAFT
    assert build_status(cluster_replies(replies)).health is Health.UNAVAILABLE
