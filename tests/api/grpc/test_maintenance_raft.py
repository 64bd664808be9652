"""The Maintenance methods that list Raft groups and transfer their leadership."""

import asyncio

import pytest

from dynakv.api.grpc.maintenance import RaftMethods
from dynakv.core.topology.layout import KeyspaceSettings, Member, Mode, NodeId, first_layout
from dynakv.errors import RefusedError, UsageError
from dynakv.node.status import FollowerStatus, RaftStatus
from dynakv.v1 import raft_pb2 as pb
from tests.support.rpc import FakeNodeHandle

FOLLOWER = FollowerStatus("n2", 8, "replicate", learner=False)


class FakeAdmin(FakeNodeHandle):
    """A fake node with one group in each of two Raft keyspaces, which records leadership calls."""

    def __init__(self) -> None:
        super().__init__()
        members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}") for i in (1, 2, 3)]
        raft = [KeyspaceSettings(name, Mode.RAFT, groups=4) for name in ("a", "b")]
        self.the_layout = first_layout(members, [KeyspaceSettings("default", groups=4), *raft])
        self.taken: list[tuple[int, int]] = []
        self.rejection = ""
        self.rebalanced: list[int | None] = []

    def raft_status(self) -> list[RaftStatus]:
        first = RaftStatus(
            "a", 1, "leader", 3, "n1", 7, 6, 9, 5, 99, active=True, followers=(FOLLOWER,)
        )
        second = RaftStatus("b", 0, "stopped", 0, "", 0, 0, 0, 0, 0, active=False, reason="corrupt")
        return [first, second]

    def take_leadership(self, keyspace_id: int, group: int) -> str:
        self.taken.append((keyspace_id, group))
        return self.rejection

    def rebalance_leaders(self, keyspace_id: int | None) -> int:
        self.rebalanced.append(keyspace_id)
        return 2


def test_every_group_is_listed_with_all_its_fields() -> None:
    raft = RaftMethods(FakeAdmin(), FakeAdmin())  # type: ignore[arg-type]
    response = asyncio.run(raft.list(pb.ListRaftGroupsRequest(), None))
    assert response.node_id == "n1"
    first, second = response.groups
    assert (first.keyspace, first.group, first.role, first.term) == ("a", 1, "leader", 3)
    assert (first.leader, first.commit, first.applied, first.last) == ("n1", 7, 6, 9)
    assert (first.entries, first.log_bytes, first.active) == (5, 99, True)
    (follower,) = first.followers
    assert (follower.node_id, follower.match, follower.state) == ("n2", 8, "replicate")
    assert (second.role, second.reason) == ("stopped", "corrupt")


def test_groups_can_be_filtered_by_keyspace() -> None:
    raft = RaftMethods(FakeAdmin(), FakeAdmin())  # type: ignore[arg-type]
    response = asyncio.run(raft.list(pb.ListRaftGroupsRequest(keyspace="b"), None))
    assert [one.keyspace for one in response.groups] == ["b"]


def test_take_leadership_validates_the_group_and_explains_rejections() -> None:
    node = FakeAdmin()
    raft = RaftMethods(node, node)  # type: ignore[arg-type]
    request = pb.TakeLeadershipRequest(keyspace="a", group=3)
    asyncio.run(raft.take(request, None))
    keyspace = node.the_layout.keyspace("a")
    assert keyspace is not None
    assert node.taken == [(int(keyspace.keyspace_id), 3)]
    node.rejection = "no leader is known that could hand over"
    with pytest.raises(RefusedError, match="n1 cannot lead group 3 of keyspace 'a': no leader"):
        asyncio.run(raft.take(request, None))
    for name, group, text in (
        ("", 0, "keyspace is empty"),
        ("c", 0, "'c' does not exist"),
        ("a", 4, "no group 4. Its groups are 0 to 3"),
        ("default", 0, "'default' is in leaderless mode, and only Raft keyspaces have leaders"),
    ):
        with pytest.raises(UsageError, match=text):
            asyncio.run(raft.take(pb.TakeLeadershipRequest(keyspace=name, group=group), None))


def test_leaders_of_all_or_of_one_keyspace_are_rebalanced() -> None:
    node = FakeAdmin()
    raft = RaftMethods(node, node)  # type: ignore[arg-type]
    response = asyncio.run(raft.rebalance(pb.RebalanceLeadersRequest(), None))
    assert (response.node_id, response.groups) == ("n1", 2)
    asyncio.run(raft.rebalance(pb.RebalanceLeadersRequest(keyspace="b"), None))
    keyspace = node.the_layout.keyspace("b")
    assert keyspace is not None
    assert node.rebalanced == [None, int(keyspace.keyspace_id)]
