"""Members that forgot come back as new ones, step by step, and vote only once they know all."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from dynakv.core.raft.messages import NOBODY, MemberId
from dynakv.core.record import Record, RowKey
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    state_keyspace,
    state_of,
    state_row,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages import Put, Reason
from dynakv.node.raft_messages import FetchSnapshot, JoinOutcome, RaftJoin, RaftJoined
from tests.node.cluster import Disk
from tests.node.raft_nodes import RaftNodes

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
    consensus = nodes.nodes[node_id].raft.consensus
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
    assert not any(note.event == "raft_member_removed" for note in nodes.notes)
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
    nodes.flip(follower, KEY)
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
    nodes.flip(rest[0], KEY)
    rows = len(nodes.disks[rest[0]].rows)
    nodes.cut_off(rest[1])
    nodes.submit(Put("default", [KEY], [b"w"], previous=True, timeout_ms=8_000), leader)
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
        nodes.hold(other, FetchSnapshot)
    groups = nodes.nodes["n3"].raft.consensus.groups
    for _ in range(3_000):
        blank = [group for group in groups.values() if group.state.blank]
        if blank:
            break
        nodes.pass_ms(10)
    else:
        raise AssertionError("it never began anew")
    group = blank[0]
    first = group.raft.member.id
    for other in ("n1", "n2"):
        nodes.fail_held(other, Reason.BROKEN)
    nodes.restart("n3")
    until_back(nodes, "n3")
    nodes.pass_ms(10_000)
    members = nodes.nodes["n1"].raft.consensus.groups[group.where].state.membership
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
        group = nodes.nodes["n3"].raft.consensus.groups.get(where)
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
    nodes.hold("n1", RaftJoin)
    nodes.hold("n2", RaftJoin)
    wipe(nodes, "n3")
    nodes.pass_ms(3_000)
    nodes.cut_off("n3")
    nodes.restart("n3")
    nodes.pass_ms(1_000)
    assert not is_back(nodes, "n3")
    own = nodes.nodes["n3"].raft.consensus
    assert not own.groups
    assert set(own.stopped.values()) == {"it had not caught up yet when its node ended"}


def test_who_forgot_still_says_where_what_it_holds_lies() -> None:
    """Nobody may ever admit it: then that is perhaps the last copy (`storage/recover.py`)."""
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    where = (state_keyspace(nodes.keyspace_id), nodes.group_of(KEY), STATE_KEY)
    disk = nodes.disks["n3"]
    disk.rows[where] = state_row(replace(_state(disk, where), generation=3))
    nodes.cut_off("n1")
    nodes.cut_off("n2")
    nodes.incarnations["n3"] = 77
    for starts in (1, 2):
        nodes.restart("n3", starts=starts)
        nodes.pass_ms(1_000)
        assert _state(disk, where).blank
        assert _state(disk, where).generation == 3


def _state(disk: Disk, where: RowKey) -> GroupState:
    row = disk.rows[where]
    assert isinstance(row, Record)
    return state_of(row)


def test_a_keyspace_that_was_dropped_in_the_same_turn_admits_nobody() -> None:
    nodes = RaftNodes()
    node = nodes.nodes["n1"]
    layout = replace(node.layout, epoch=node.layout.epoch + 1, keyspaces=())
    node.context.adopt(layout)
    replies: list[object] = []
    for applied in ([], [5]):
        join = RaftJoin([nodes.keyspace_id], [0], [MemberId(99)], 5, applied)
        node.raft.asked("n2", join, replies.append)
    assert replies == [RaftJoined([JoinOutcome(admitted=False, replacements=())])] * 2


def test_only_a_node_of_the_group_is_admitted() -> None:
    nodes = RaftNodes()
    nodes.put(KEY, b"v")
    nodes.pass_ms(3_000)
    leader = nodes.leader(KEY)
    join = RaftJoin([nodes.keyspace_id], [nodes.group_of(KEY)], [99], 5)  # type: ignore[list-item]
    replies: list[object] = []
    nodes.nodes[leader].raft.asked("n9", join, replies.append)  # type: ignore[arg-type]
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
    asked = nodes.nodes[leader].raft.asked
    asked(NodeId(follower), RaftJoin([where[0]], [where[1]], [learner], 5), lambda _: None)
    nodes.run()
    nodes.pass_ms(500)
    assert nodes.member(leader, KEY).state.membership.learners == (learner,)
    nodes.pass_ms(60_000)
    assert nodes.member(leader, KEY).state.membership.learners == ()
    assert voters(nodes, leader) == before
    assert all(node.raft.consensus.asleep(where) for node in nodes.nodes.values())


def test_nobody_is_admitted_before_it_is_known_whether_its_node_forgot() -> None:
    nodes = RaftNodes()
    nodes.pass_ms(3_000)
    leader, follower = nodes.leader(KEY), nodes.others(KEY)[0]
    node, learner = nodes.nodes[leader], MemberId(99)
    join = RaftJoin([nodes.keyspace_id], [nodes.group_of(KEY)], [learner], 5)
    for unsure in (True, False):
        node.context.unsure = {follower: None} if unsure else {}
        node.raft.asked(NodeId(follower), join, lambda _: None)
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
    hopeless = [where for where in others[0].raft.consensus.groups if where[1] < 40]
    for node in others:  # no majority is left of them
        for where in hopeless:
            node.raft.consensus.groups[where].drop()
    wipe(nodes, "n3")
    nodes.pass_ms(30_000)
    stopped = nodes.nodes["n3"].raft.consensus.stopped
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
        assert member.transferee == NOBODY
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
