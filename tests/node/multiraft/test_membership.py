"""Members that forgot come back as new ones, step by step, and vote only once they know all.

Members of Raft groups learn that they are out, and only then forget what they held.
"""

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
    filled,
    finish,
    leaders,
    members_are_replicas,
    new,
    nothing_left,
)
from tests.support.cluster import Disk
from tests.support.raft_cluster import RaftNodes

KEY = b"k"
BACK_MS = 60_000


def wipe(nodes: RaftNodes, node_id: str, incarnation: int = 77) -> None:
    nodes.disks[node_id] = Disk()
    nodes.incarnations[node_id] = incarnation
    nodes.restart(node_id, starts=1)


def voters(nodes: RaftNodes, at: str) -> dict[int, str]:
    group = nodes.member(at, KEY)
    assert not group.state.membership.joint
    return {member: group.nodes[member] for member in group.state.membership.voters}


def is_back(nodes: RaftNodes, node_id: str) -> bool:
    where = (nodes.keyspace_id, nodes.group_of(KEY))
    consensus = nodes.nodes[node_id].raft.host
    group = consensus.groups.get(where)
    if group is None or where in consensus.stopped:
        return False
    return group.raft.member.id in group.state.membership.voters


def until_back(nodes: RaftNodes, node_id: str) -> None:
    for _ in range(BACK_MS // 100):
        if is_back(nodes, node_id):
            return
        nodes.pass_ms(100)
    raise AssertionError(f"{node_id} is no voter again after {BACK_MS} ms")


def test_a_node_that_lost_its_directory_is_a_full_voter_again_under_another_id() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    before = voters(nodes, "n1")
    wipe(nodes, "n3")
    nodes.pass_ms(1_000)
    nodes.put(KEY, b"w", at="n1")
    until_back(nodes, "n3")
    nodes.pass_ms(2_000)
    after = voters(nodes, "n1")
    assert sorted(after.values()) == ["n1", "n2", "n3"]
    gone = before.keys() - after.keys()
    assert [before[member] for member in gone] == ["n3"]
    assert not any(note.event == "raft_member_removed" for note in nodes.events)
    assert voters(nodes, "n3") == after
    # Now another one may be lost.
    nodes.cut_off("n2")
    nodes.pass_ms(5_000)
    assert nodes.value(KEY, at="n3") == b"w"
    nodes.put(KEY, b"x", at="n3")
    assert nodes.value(KEY) == b"x"


def test_a_damaged_member_comes_back_and_goes_on_after_a_restart() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    follower = nodes.others(KEY)[0]
    nodes.corrupt_row(follower, KEY)
    nodes.put(KEY, b"w", at=nodes.leader(KEY), previous=True)
    nodes.pass_ms(300)
    assert not is_back(nodes, follower)
    until_back(nodes, follower)
    mine = nodes.member(follower, KEY).raft.member.id
    nodes.restart(follower)
    nodes.pass_ms(3_000)
    assert nodes.member(follower, KEY).raft.member.id == mine
    assert nodes.value(KEY, at=follower) == b"w"


def test_without_a_majority_nobody_is_admitted_and_nothing_is_removed() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    leader = nodes.leader(KEY)
    rest = nodes.others(KEY)
    nodes.corrupt_row(rest[0], KEY)
    rows = len(nodes.disks[rest[0]].rows)
    nodes.cut_off(rest[1])
    nodes.submit(PutRequest("default", [KEY], [b"w"], previous=True, timeout_ms=8_000), leader)
    nodes.pass_ms(20_000)
    assert not is_back(nodes, rest[0])
    assert len(nodes.disks[rest[0]].rows) >= rows
    nodes.join_again(rest[1])
    until_back(nodes, rest[0])


def test_a_node_that_ends_on_its_way_back_draws_another_id_and_leaves_no_learner() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    wipe(nodes, "n3")
    for other in ("n1", "n2"):
        nodes.hold(other, SnapshotChunkRequest)
    groups = nodes.nodes["n3"].raft.host.groups
    for _ in range(3_000):
        blank = [group for group in groups.values() if group.state.uninitialized]
        if blank:
            break
        nodes.pass_ms(10)
    else:
        raise AssertionError("it never began anew")
    group = blank[0]
    first = group.raft.member.id
    for other in ("n1", "n2"):
        nodes.fail_held(other, FailureReason.CONNECTION_LOST)
    nodes.restart("n3")
    until_back(nodes, "n3")
    nodes.pass_ms(10_000)
    members = nodes.nodes["n1"].raft.host.groups[group.id].state.membership
    assert first not in members.voters
    assert members.learners == ()
    assert len(members.voters) == 3


def test_a_learner_that_restarts_goes_on_with_its_id() -> None:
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
        raise AssertionError("it never was a learner")
    first = group.raft.member.id
    nodes.restart("n3")
    until_back(nodes, "n3")
    assert nodes.member("n3", KEY).raft.member.id == first


def test_who_forgot_is_not_who_it_was_even_if_nobody_ever_admits_it() -> None:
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
    assert not is_back(nodes, "n3")
    own = nodes.nodes["n3"].raft.host
    assert not own.groups
    assert set(own.stopped.values()) == {"it had not caught up yet when its node ended"}


def test_who_forgot_still_says_where_what_it_holds_lies() -> None:
    """Nobody may ever admit it: then that is perhaps the last copy (`storage/unsafe_recovery.py`)."""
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


def test_a_keyspace_that_was_dropped_in_the_same_turn_admits_nobody() -> None:
    nodes = RaftNodes()
    node = nodes.nodes["n1"]
    layout = replace(node.layout, epoch=node.layout.epoch + 1, keyspaces=())
    node.context.apply_layout(layout)
    replies: list[object] = []
    for applied in ([], [5]):
        join = RaftJoinRequest([nodes.keyspace_id], [0], [MemberId(99)], 5, applied)
        node.raft.handle("n2", join, replies.append)
    assert replies == [RaftJoinResponse([RaftJoinResult(admitted=False, replacements=())])] * 2


def test_only_a_node_of_the_group_is_admitted() -> None:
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


def test_a_learner_that_another_process_asked_for_in_the_name_of_a_healthy_node_goes() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    leader, follower = nodes.leader(KEY), nodes.others(KEY)[0]
    where, learner = (nodes.keyspace_id, nodes.group_of(KEY)), MemberId(99)
    before = voters(nodes, leader)
    asked = nodes.nodes[leader].raft.handle
    asked(NodeId(follower), RaftJoinRequest([where[0]], [where[1]], [learner], 5), lambda _: None)
    nodes.run()
    nodes.pass_ms(500)
    assert nodes.member(leader, KEY).state.membership.learners == (learner,)
    nodes.pass_ms(60_000)
    assert nodes.member(leader, KEY).state.membership.learners == ()
    assert voters(nodes, leader) == before
    assert all(node.raft.host.is_quiesced(where) for node in nodes.nodes.values())


def test_nobody_is_admitted_before_it_is_known_whether_its_node_forgot() -> None:
    nodes = RaftNodes()
    nodes.pass_ms(3_000)
    leader, follower = nodes.leader(KEY), nodes.others(KEY)[0]
    node, learner = nodes.nodes[leader], MemberId(99)
    join = RaftJoinRequest([nodes.keyspace_id], [nodes.group_of(KEY)], [learner], 5)
    for unsure in (True, False):
        if unsure:
            node.context.peers.suspect_rollback(follower)
        else:
            node.context.peers.clear_rollback_suspicion(follower)
        node.raft.handle(NodeId(follower), join, lambda _: None)
        nodes.run()
        nodes.pass_ms(200)
        assert (learner in nodes.member(leader, KEY).state.membership.learners) is not unsure


def test_one_that_was_away_hears_a_leader_that_came_back_under_another_id_meanwhile() -> None:
    nodes = RaftNodes(nodes=5, replicas=5, groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(6_000)
    first = nodes.leader(b"k")
    away = nodes.others(b"k")[0]
    nodes.cut_off(away)
    nodes.pass_ms(6_000)
    wipe(nodes, first)
    until_back(nodes, first)
    while nodes.leader(b"k") != first:
        nodes.pass_ms(1_000)
    nodes.join_again(away)
    nodes.pass_ms(15_000)
    assert nodes.member(away, b"k").leader == first


def test_a_member_that_forgets_soon_after_a_snapshot_gets_the_next_one_at_once() -> None:
    small = {"raft_log_entries_max": 10, "raft_log_entries_kept": 2}
    nodes = RaftNodes(groups=1, config=small)
    leader, other = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.cut_off(other)
    for i in range(40):
        nodes.put(b"k", b"%d" % i, at=leader)
    nodes.join_again(other)
    nodes.pass_ms(1_500)
    wipe(nodes, other)
    nodes.pass_ms(5_000)
    assert is_back(nodes, other)


def test_groups_that_cannot_come_back_do_not_hold_up_the_others() -> None:
    nodes = RaftNodes(groups=64)
    nodes.pass_ms(3_000)
    others = [node for name, node in nodes.nodes.items() if name != "n3"]
    hopeless = [where for where in others[0].raft.host.groups if where[1] < 40]
    for node in others:  # no majority is left of them
        for where in hopeless:
            node.raft.host.groups[where].stop()
    wipe(nodes, "n3")
    nodes.pass_ms(30_000)
    stopped = nodes.nodes["n3"].raft.host.stopped
    assert {where for where in stopped if where[0] == nodes.keyspace_id} <= set(hopeless)


@pytest.mark.parametrize("by_hand", [False, True])
def test_a_transfer_that_is_given_up_leaves_no_idle_group_between_two_memberships(
    by_hand: bool,
) -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(15_000)
    leader, (to, lost) = nodes.leader(KEY), nodes.others(KEY)
    group = nodes.member(leader, KEY)
    member = group.raft.member
    wipe(nodes, lost)
    pass_until(nodes, lambda: any(p.learner and p.match for p in member.tracker.progress.values()))
    nodes.hold_disk(to)
    pass_until(nodes, lambda: member.log.last > group.state.applied)
    group.raft.transfer_leader(nodes.member(to, KEY).raft.member.id)
    nodes.release_disk(to)
    if by_hand:
        pass_until(nodes, lambda: group.state.membership.joint)
        group.raft.transfer_leader(member.id)
        assert member.transferee == NO_MEMBER
        nodes.pass_ms(500)
        assert not group.state.membership.joint
    nodes.pass_ms(30_000)
    assert sorted(voters(nodes, leader).values()) == ["n1", "n2", "n3"]


def pass_until(nodes: RaftNodes, so: Callable[[], bool]) -> None:
    for _ in range(3_000):
        if so():
            return
        nodes.pass_ms(10)
    raise AssertionError("it never came to that")


def moved() -> RaftNodes:
    """Return a cluster whose groups have moved: n4 came to it."""
    cluster = filled()
    apply(cluster, Join(new("n4")))
    cluster.admit("n4")
    finish(cluster)
    cluster.pass_ms(2_000)
    return cluster


def outcome_at(cluster: RaftNodes, node_id: str, ask: RaftJoinRequest) -> RaftJoinResult:
    replies: list[object] = []
    cluster.nodes[node_id].raft.handle("n9", ask, replies.append)  # type: ignore[arg-type]
    (reply,) = replies
    assert isinstance(reply, RaftJoinResponse)
    return reply.results[0]


def test_only_who_has_applied_as_much_can_say_that_a_member_is_out() -> None:
    cluster = filled()
    group = leaders(cluster)[0]
    applied, nobody = group.state.applied, MemberId(99)

    def removed(member: MemberId, index: int) -> bool:
        ask = RaftJoinRequest([cluster.keyspace_id], [0], [member], 5, [index])
        return outcome_at(cluster, str(group.leader), ask).removed

    assert removed(nobody, applied)
    assert not removed(nobody, applied + 1)
    assert not removed(group.raft.member.id, applied)


def test_who_was_set_back_says_of_no_later_member_that_it_is_out() -> None:
    cluster = filled()
    old = {where: group.state for where, group in cluster.nodes["n1"].raft.host.groups.items()}
    apply(cluster, Join(new("n4")))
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
        ask = RaftJoinRequest([where[0]], [where[1]], [me], 5, [applied])
        assert not outcome_at(cluster, "n1", ask).removed


def test_a_member_without_a_leader_learns_who_the_others_are_now() -> None:
    cluster = moved()
    group = next(g for g in leaders(cluster).values() if g.state.replacements)
    name = next(n for n in group.nodes.values() if n != group.leader)
    behind = cluster.nodes[name].raft.host.groups[group.id]
    behind.update_members(())  # as if it had been away since the group began
    behind.raft.member.lead = MemberId(0)
    strangers = [m for m in group.nodes if m not in behind.nodes]
    assert strangers
    me = behind.raft.member.id
    ask = RaftJoinRequest([group.id[0]], [group.id[1]], [me], 5, [1])
    outcome = outcome_at(cluster, str(group.leader), ask)
    cluster.nodes[name].raft._removal._on_query_response(ask, RaftJoinResponse([outcome]))
    assert behind.nodes == group.nodes


def test_a_member_that_hears_nothing_of_its_removal_asks_and_then_empties_its_groups() -> None:
    cluster = moved()
    cluster.hold("n2", RaftBatchRequest)  # so it is not told by the log
    apply(cluster, Leave(NodeId("n2")))
    finish(cluster)
    assert nothing_left(cluster, "n2")
    cluster.held_requests.pop("n2")
    del cluster.nodes["n2"]
    members_are_replicas(cluster)


def test_a_node_that_ends_while_it_empties_its_groups_goes_on_with_that() -> None:
    cluster = moved()
    apply(cluster, Leave(NodeId("n2")))
    began: list[SendRequest] = []
    while not began:
        cluster.pass_ms(10)
        began = [a for n, a in cluster.sent if n == "n2" and isinstance(a.message, PurgeRecords)]
    cluster.hold_disk("n2")
    cluster.pass_ms(300)
    cluster.restart("n2")
    finish(cluster)
    assert nothing_left(cluster, "n2")
    assert not any(name.startswith("former_group/") for name in cluster.disks["n2"].metadata)


def test_a_member_that_was_removed_by_mistake_comes_back() -> None:
    cluster = moved()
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
    members_are_replicas(cluster)


def test_a_newcomer_that_nobody_has_admitted_yet_can_go_again() -> None:
    cluster = filled()
    apply(cluster, Join(new("n4")))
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
    raft._rejoin._send_join_requests()  # its next look comes before that of those who leave
    finish(cluster)
    assert [m.node_id for m in cluster.nodes["n1"].layout.members] == ["n1", "n2", "n3"]


def test_a_member_that_had_stopped_is_emptied_all_the_same() -> None:
    cluster = moved()
    # Nobody hears that it wants to be admitted again; it answers what it is asked.
    cluster.cut_pairs = {("n2", name) for name in ("n1", "n3", "n4")}
    cluster.incarnations["n2"] = 77  # as after a restore
    cluster.restart("n2")
    cluster.pass_ms(500)
    assert not cluster.nodes["n2"].raft.host.groups
    apply(cluster, Leave(NodeId("n2")), at="n3")
    finish(cluster, "n3")
    assert nothing_left(cluster, "n2")


def test_a_group_that_is_held_is_not_taken_for_left_though_the_directory_says_so() -> None:
    cluster = moved()
    held = [*cluster.nodes["n3"].raft.host.groups]
    for where in held:
        cluster.disks["n3"].metadata[metadata.group_key(metadata.FORMER_GROUP, *where)] = b""
    cluster.restart("n3")
    assert cluster.nodes["n3"].raft.former_groups() == []
    cluster.pass_ms(5_000)
    assert [*cluster.nodes["n3"].raft.host.groups] == held
    members_are_replicas(cluster)


def came_back() -> tuple[RaftNodes, str, Disk, GroupId]:
    """Return a node that holds a group again, with its disk of the time when it had left it."""
    cluster = moved()
    disks: dict[tuple[str, int], Disk] = {}
    for change in (Join(new("n5")), Leave(NodeId("n5"))):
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
    members_are_replicas(cluster)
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


def test_a_directory_that_was_set_back_empties_no_group_before_its_leader_has_admitted_it() -> None:
    cluster, node, disk, where = came_back()
    kept = rows_of(cluster, disk, where[1])
    cluster.disks[node] = disk
    others = [other for other in cluster.nodes if other != node]
    for other in others:
        cluster.hold(other, RaftJoinRequest, FetchLayoutRequest)
    cluster.restart(node)
    cluster.pass_ms(2_000)  # by its own layout the group is still somebody else's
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
    members_are_replicas(cluster)


def test_a_group_that_comes_back_while_it_is_emptied_begins_afterwards() -> None:
    cluster, node, disk, where = came_back()
    cluster.disks[node] = disk
    cluster.incarnations[node] = 77  # as after a restore: it takes part in nothing by itself
    cluster.cut_off(node)
    cluster.restart(node)
    raft = cluster.nodes[node].raft
    looks = 0
    for i in range(1_200):
        cluster.held_disks.setdefault(node, deque())
        cluster.pass_ms(10)
        if i == 60:
            assert where not in raft.host.stopped  # it is being emptied
            cluster.join_again(node)
        if i % 45 == 0:  # a disk that takes its time
            asked, cluster.held_disks[node] = cluster.held_disks[node], deque()
            for ask in asked:
                cluster._serve(node, ask)
            cluster.run()
        if i > 60 and where in raft.former_groups():
            looks += cluster.nodes[node].context.topology.by_id[where[0]].is_replica[where[1]]
            assert where not in raft.host.stopped
            assert where not in raft.host.groups
    assert looks
    cluster.release_disk(node)
    cluster.pass_ms(10_000)
    members_are_replicas(cluster, next(other for other in cluster.nodes if other != node))
