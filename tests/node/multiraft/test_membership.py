"""Tests for members that rejoin after losing their state, and for the removal of members."""

from collections import deque
from collections.abc import Callable
from copy import deepcopy

import pytest
from msgspec.structs import replace

from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType
from dynakv.core.raft.messages import NO_MEMBER, MemberId
from dynakv.core.record import Record, RowKey
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    state_from_row,
    state_keyspace,
    state_to_row,
)
from dynakv.core.store import metadata
from dynakv.core.store.operations import PurgeRecords
from dynakv.core.topology.changes import RevertRing
from dynakv.core.topology.layout import Join, Leave, NodeId
from dynakv.node.messages.client import ChangeResponse, PutRequest
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.raft import (
    RaftBatchRequest,
    RaftJoinRequest,
    RaftJoinResponse,
    RaftJoinResult,
    SnapshotChunkRequest,
)
from dynakv.node.messages.topology import FetchLayoutRequest
from dynakv.node.multiraft.group import GroupId
from tests.node.multiraft.test_membership_following import (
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
    assert set(own.stopped.values()) == {"it had not caught up yet when its node stopped"}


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
    nodes.nodes[leader].raft.handle("n9", join, replies.append)  # type: ignore[arg-type]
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
    cluster.nodes[node_id].raft.handle("n9", request, replies.append)  # type: ignore[arg-type]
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
