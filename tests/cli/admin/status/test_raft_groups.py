"""Raft groups that stand still show in the verdict, however many nodes are up."""

from msgspec.structs import replace

from dynakv.cli.admin.status.cluster import ClusterStatus, Health, build_status
from dynakv.v1 import raft_pb2, ring_pb2
from tests.support.admin_nodes import healthy, survey_of

LOST = "its directory was empty"


def shown(
    leader: str,
    stopped: tuple[str, ...] = (),
    moving: tuple[int, ...] = (),
    silent: tuple[str, ...] = (),
) -> ClusterStatus:
    """Return the status of three nodes with a Raft keyspace, all of whose groups `leader` leads.

    Who is `silent` does not tell of them in time.
    """
    replies = healthy()
    for address, reply in replies.items():
        assert reply.state is not None
        name, keyspace = reply.state.answered_by, reply.state.keyspaces[0]
        keyspace.mode = ring_pb2.MODE_RAFT
        keyspace.groups_in_transition[:] = moving
        role = "leader" if name == leader else "stopped" if name in stopped else "follower"
        groups = [
            raft_pb2.RaftGroup(
                keyspace="default",
                group=i,
                role=role,
                leader="" if name in stopped else leader,
                reason=LOST if name in stopped else "",
            )
            for i in range(len(keyspace.groups))
        ]
        told = raft_pb2.ListRaftGroupsResponse(node_id=name, groups=groups)
        replies[address] = replace(reply, raft=None if name in silent else told)
    return build_status(survey_of(replies))


def test_groups_that_have_a_leader_and_all_members_are_healthy() -> None:
    found = shown("n2")
    assert (found.health, found.problems) == (Health.HEALTHY, [])


def test_groups_without_a_leader_are_unavailable_although_all_nodes_are_up() -> None:
    found = shown("", stopped=("n1", "n3"))
    assert (found.health, found.exit_code) == (Health.UNAVAILABLE, 3)
    assert found.problems == [
        "256 of 256 Raft groups of keyspace default have no leader",
        f"n1 is not participating in 256 of its Raft groups: {LOST}",
        f"n3 is not participating in 256 of its Raft groups: {LOST}",
    ]


def test_a_leader_that_is_out_of_reach_from_here_serves_others() -> None:
    found = shown("n2", silent=("n2",))
    assert (found.health, found.problems) == (Health.HEALTHY, [])


def test_groups_that_no_node_knows_have_no_leader() -> None:
    replies = healthy()
    for reply in replies.values():
        assert reply.state is not None
        reply.state.keyspaces[0].mode = ring_pb2.MODE_RAFT
    assert build_status(survey_of(replies)).health is Health.UNAVAILABLE


def test_a_member_that_stopped_degrades_but_for_a_newcomer_on_its_way() -> None:
    assert shown("n1", stopped=("n3",)).health is Health.DEGRADED
    found = shown("n1", stopped=("n3",), moving=tuple(range(256)))
    assert (found.health, found.problems) == (Health.HEALTHY, [])
