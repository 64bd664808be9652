"""Tests that a member that lost its state rejoins under a new ID, and votes once caught up."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from dynakv.core.raft.messages import NO_MEMBER, MemberId
from dynakv.core.record import Record, RowKey
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    state_from_row,
    state_keyspace,
    state_to_row,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.client import PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.raft import (
    RaftJoinRequest,
    RaftJoinResponse,
    RaftJoinResult,
    SnapshotChunkRequest,
)
from tests.support.cluster import Disk
from tests.support.raft_cluster import RaftNodes

KEY = b"k"
REJOIN_TIMEOUT_MS = 60_000


def wipe(nodes: RaftNodes, node_id: str, incarnation: int = 77) -> None:
    nodes.disks[node_id] = Disk()
    nodes.incarnations[node_id] = incarnation
    nodes.restart(node_id, starts=1)


def voters(nodes: RaftNodes, at: str) -> dict[int, str]:
    group = nodes.member(at, KEY)
    assert not group.state.membership.joint
    return {member: group.nodes[member] for member in group.state.membership.voters}


def is_voter(nodes: RaftNodes, node_id: str) -> bool:
    where = (nodes.keyspace_id, nodes.group_of(KEY))
    host = nodes.nodes[node_id].raft.host
    group = host.groups.get(where)
    if group is None or where in host.stopped:
        return False
    return group.raft.member.id in group.state.membership.voters


def wait_until_voter(nodes: RaftNodes, node_id: str) -> None:
    for _ in range(REJOIN_TIMEOUT_MS // 100):
        if is_voter(nodes, node_id):
            return
        nodes.pass_ms(100)
    raise AssertionError(f"{node_id} is not a voter again after {REJOIN_TIMEOUT_MS} ms")


@pytest.mark.slow
def test_a_node_that_lost_its_directory_becomes_a_voter_again_under_a_new_id() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    before = voters(nodes, "n1")
    wipe(nodes, "n3")
    nodes.pass_ms(1_000)
    nodes.put(KEY, b"w", at="n1")
    wait_until_voter(nodes, "n3")
    nodes.pass_ms(2_000)
    after = voters(nodes, "n1")
    assert sorted(after.values()) == ["n1", "n2", "n3"]
    gone = before.keys() - after.keys()
    assert [before[member] for member in gone] == ["n3"]
    assert not any(entry.event == "raft_member_removed" for entry in nodes.events)
    assert voters(nodes, "n3") == after
    # The group tolerates another failure again.
    nodes.cut_off("n2")
    nodes.pass_ms(5_000)
    assert nodes.value(KEY, at="n3") == b"w"
    nodes.put(KEY, b"x", at="n3")
    assert nodes.value(KEY) == b"x"


def test_a_member_with_a_corrupt_row_rejoins_and_keeps_its_new_id_after_a_restart() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    follower = nodes.followers(KEY)[0]
    nodes.corrupt_row(follower, KEY)
    nodes.put(KEY, b"w", at=nodes.leader(KEY), previous=True)
    nodes.pass_ms(300)
    assert not is_voter(nodes, follower)
    wait_until_voter(nodes, follower)
    mine = nodes.member(follower, KEY).raft.member.id
    nodes.restart(follower)
    nodes.pass_ms(3_000)
    assert nodes.member(follower, KEY).raft.member.id == mine
    assert nodes.value(KEY, at=follower) == b"w"


@pytest.mark.slow
def test_without_a_majority_no_member_is_admitted_and_no_rows_are_deleted() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    leader = nodes.leader(KEY)
    rest = nodes.followers(KEY)
    nodes.corrupt_row(rest[0], KEY)
    rows = len(nodes.disks[rest[0]].rows)
    nodes.cut_off(rest[1])
    nodes.submit(PutRequest("default", [KEY], [b"w"], previous=True, timeout_ms=8_000), leader)
    nodes.pass_ms(20_000)
    assert not is_voter(nodes, rest[0])
    assert len(nodes.disks[rest[0]].rows) >= rows
    nodes.reconnect(rest[1])
    wait_until_voter(nodes, rest[0])


@pytest.mark.slow
def test_a_node_that_restarts_while_rejoining_uses_a_new_id_and_leaves_no_learner() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    wipe(nodes, "n3")
    for other in ("n1", "n2"):
        nodes.hold(other, SnapshotChunkRequest)
    groups = nodes.nodes["n3"].raft.host.groups
    for _ in range(3_000):
        uninitialized = [group for group in groups.values() if group.state.uninitialized]
        if uninitialized:
            break
        nodes.pass_ms(10)
    else:
        raise AssertionError("no uninitialized member was started")
    group = uninitialized[0]
    first = group.raft.member.id
    for other in ("n1", "n2"):
        nodes.fail_held(other, FailureReason.CONNECTION_LOST)
    nodes.restart("n3")
    wait_until_voter(nodes, "n3")
    nodes.pass_ms(10_000)
    members = nodes.nodes["n1"].raft.host.groups[group.id].state.membership
    assert first not in members.voters
    assert members.learners == ()
    assert len(members.voters) == 3


@pytest.mark.slow
def test_a_learner_that_restarts_keeps_its_id() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    wipe(nodes, "n3")
    where = (nodes.keyspace_id, nodes.group_of(KEY))
    for _ in range(3_000):
        group = nodes.nodes["n3"].raft.host.groups.get(where)
        if group is not None and group.raft.member.id in group.state.membership.learners:
            break
        nodes.pass_ms(10)
    else:
        raise AssertionError("the member never became a learner")
    first = group.raft.member.id
    nodes.restart("n3")
    wait_until_voter(nodes, "n3")
    assert nodes.member("n3", KEY).raft.member.id == first


def test_a_member_that_lost_its_state_stays_stopped_even_if_it_is_never_admitted() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    nodes.hold("n1", RaftJoinRequest)
    nodes.hold("n2", RaftJoinRequest)
    wipe(nodes, "n3")
    nodes.pass_ms(3_000)
    nodes.cut_off("n3")
    nodes.restart("n3")
    nodes.pass_ms(1_000)
    assert not is_voter(nodes, "n3")
    own = nodes.nodes["n3"].raft.host
    assert not own.groups
    assert set(own.stopped.values()) == {"this replica had not caught up yet when the node stopped"}


def test_a_stopped_member_keeps_the_generation_of_its_rows_in_its_state() -> None:
    """If it is never admitted, its rows may be the last copy (`storage/unsafe_recovery.py`)."""
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    where = (state_keyspace(nodes.keyspace_id), nodes.group_of(KEY), STATE_KEY)
    disk = nodes.disks["n3"]
    disk.rows[where] = state_to_row(replace(_state(disk, where), generation=3))
    nodes.cut_off("n1")
    nodes.cut_off("n2")
    nodes.incarnations["n3"] = 77
    for starts in (1, 2):
        nodes.restart("n3", starts=starts)
        nodes.pass_ms(1_000)
        assert _state(disk, where).uninitialized
        assert _state(disk, where).generation == 3


def _state(disk: Disk, where: RowKey) -> GroupState:
    row = disk.rows[where]
    assert isinstance(row, Record)
    return state_from_row(row)


def test_a_join_for_a_keyspace_dropped_in_the_same_iteration_is_rejected() -> None:
    nodes = RaftNodes()
    node = nodes.nodes["n1"]
    layout = replace(node.layout, epoch=node.layout.epoch + 1, keyspaces=())
    node.context.apply_layout(layout)
    replies: list[object] = []
    for applied in ([], [5]):
        join = RaftJoinRequest([nodes.keyspace_id], [0], [MemberId(99)], 5, applied)
        node.raft.handle("n2", join, replies.append)
    assert replies == [RaftJoinResponse([RaftJoinResult(admitted=False, replacements=())])] * 2


def test_only_a_replica_of_the_group_is_admitted() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    leader = nodes.leader(KEY)
    join = RaftJoinRequest([nodes.keyspace_id], [nodes.group_of(KEY)], [99], 5)  # type: ignore[list-item]
    replies: list[object] = []
    nodes.nodes[leader].raft.handle("n9", join, replies.append)
    nodes.run()
    nodes.pass_ms(500)
    assert 99 not in nodes.member(leader, KEY).state.membership.learners
    assert len(replies) == 1


def test_a_learner_requested_in_the_name_of_a_healthy_node_is_removed() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    leader, follower = nodes.leader(KEY), nodes.followers(KEY)[0]
    where, learner = (nodes.keyspace_id, nodes.group_of(KEY)), MemberId(99)
    before = voters(nodes, leader)
    pending = nodes.nodes[leader].raft.handle
    pending(NodeId(follower), RaftJoinRequest([where[0]], [where[1]], [learner], 5), lambda _: None)
    nodes.run()
    nodes.pass_ms(500)
    assert nodes.member(leader, KEY).state.membership.learners == (learner,)
    nodes.pass_ms(60_000)
    assert nodes.member(leader, KEY).state.membership.learners == ()
    assert voters(nodes, leader) == before
    assert all(node.raft.host.is_quiesced(where) for node in nodes.nodes.values())


def test_a_node_is_not_admitted_while_it_is_suspected_of_a_rollback() -> None:
    nodes = RaftNodes()
    nodes.pass_ms(3_000)
    leader, follower = nodes.leader(KEY), nodes.followers(KEY)[0]
    node, learner = nodes.nodes[leader], MemberId(99)
    join = RaftJoinRequest([nodes.keyspace_id], [nodes.group_of(KEY)], [learner], 5)
    for suspected in (True, False):
        if suspected:
            node.context.peers.suspect_rollback(follower)
        else:
            node.context.peers.clear_rollback_suspicion(follower)
        node.raft.handle(NodeId(follower), join, lambda _: None)
        nodes.run()
        nodes.pass_ms(200)
        assert (learner in nodes.member(leader, KEY).state.membership.learners) is not suspected


def test_a_returning_member_follows_a_leader_that_rejoined_under_a_new_id() -> None:
    nodes = RaftNodes(nodes=5, replicas=5, groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(6_000)
    first = nodes.leader(b"k")
    away = nodes.followers(b"k")[0]
    nodes.cut_off(away)
    nodes.pass_ms(6_000)
    wipe(nodes, first)
    wait_until_voter(nodes, first)
    while nodes.leader(b"k") != first:
        nodes.pass_ms(1_000)
    nodes.reconnect(away)
    nodes.pass_ms(15_000)
    assert nodes.member(away, b"k").leader == first


def test_a_member_that_loses_its_state_right_after_a_snapshot_gets_another_one() -> None:
    small = {"raft_log_entries_max": 10, "raft_log_entries_kept": 2}
    nodes = RaftNodes(groups=1, config=small)
    leader, other = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.cut_off(other)
    for i in range(40):
        nodes.put(b"k", b"%d" % i, at=leader)
    nodes.reconnect(other)
    nodes.pass_ms(1_500)
    wipe(nodes, other)
    nodes.pass_ms(5_000)
    assert is_voter(nodes, other)


@pytest.mark.slow
def test_groups_that_cannot_rejoin_do_not_block_the_others() -> None:
    nodes = RaftNodes(groups=64)
    nodes.pass_ms(3_000)
    others = [node for name, node in nodes.nodes.items() if name != "n3"]
    without_majority = [where for where in others[0].raft.host.groups if where[1] < 40]
    for node in others:  # These groups lose their majority.
        for where in without_majority:
            node.raft.host.groups[where].stop()
    wipe(nodes, "n3")
    nodes.pass_ms(30_000)
    stopped = nodes.nodes["n3"].raft.host.stopped
    assert {where for where in stopped if where[0] == nodes.keyspace_id} <= set(without_majority)


@pytest.mark.parametrize("manual", [False, True])
@pytest.mark.slow
def test_an_aborted_transfer_does_not_leave_an_idle_group_in_joint_consensus(
    manual: bool,
) -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(15_000)
    leader, (to, lost) = nodes.leader(KEY), nodes.followers(KEY)
    group = nodes.member(leader, KEY)
    member = group.raft.member
    wipe(nodes, lost)
    pass_until(nodes, lambda: any(p.learner and p.match for p in member.tracker.progress.values()))
    nodes.hold_disk(to)
    pass_until(nodes, lambda: member.log.last > group.state.applied)
    group.raft.transfer_leader(nodes.member(to, KEY).raft.member.id)
    nodes.release_disk(to)
    if manual:
        pass_until(nodes, lambda: group.state.membership.joint)
        group.raft.transfer_leader(member.id)
        assert member.transferee == NO_MEMBER
        nodes.pass_ms(500)
        assert not group.state.membership.joint
    nodes.pass_ms(30_000)
    assert sorted(voters(nodes, leader).values()) == ["n1", "n2", "n3"]


def pass_until(nodes: RaftNodes, condition: Callable[[], bool]) -> None:
    for _ in range(3_000):
        if condition():
            return
        nodes.pass_ms(10)
    raise AssertionError("the condition did not become true in time")
