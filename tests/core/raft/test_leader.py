"""Tests of the leader: proposals, replication, heartbeats, leadership transfer and reads.

See the dissertation, sections 3.5, 3.10, 4.1 and 6.4.
"""

from collections.abc import Iterable

from dynakv.core.raft.confchange import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
)
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import (
    Entry,
    MemberId,
    Message,
    MessageType,
    ReadState,
    Refusal,
    Snapshot,
)
from dynakv.core.raft.tracker import ProgressState
from tests.core.raft.describe import parse_changes
from tests.core.raft.group import ids, make_group, make_node

ADD = ConfChange(parse_changes("v4"))


def test_uncommitted_bytes_are_limited_except_for_the_first_proposal() -> None:
    g = make_group(1, 2, 3, uncommitted_bytes_max=100)
    node = g.nodes[1]
    assert node.propose([bytes(200)]) is None
    assert node.propose([b"x"]) is Refusal.TOO_MUCH_UNCOMMITTED
    assert node.propose([b""]) is None
    g.stabilize()
    assert node.member.uncommitted_bytes == 0
    assert node.propose([b"x"]) is None


def test_only_one_conf_change_can_be_pending() -> None:
    g = make_group(1, 2, 3)
    node = g.nodes[1]
    assert node.propose_conf_change(ADD) is None
    assert node.propose_conf_change(ConfChange(parse_changes("v5"))) is Refusal.CHANGE_REFUSED
    g.nodes[4] = make_node(4, ())
    g.stabilize()
    assert node.member.tracker.membership.voters == ids(1, 2, 3, 4)


def test_a_conf_change_is_rejected_before_the_leaders_first_commit() -> None:
    node = make_node(1, (1,), pre_vote=False)
    node.campaign()
    node.ready()
    node.advance()
    assert node.member.role is Role.LEADER
    assert node.propose_conf_change(ADD) is Refusal.CHANGE_REFUSED


def test_a_joint_configuration_accepts_only_leave_joint_and_others_reject_it() -> None:
    g = make_group(1, 2, 3)
    node = g.nodes[1]
    assert node.propose_conf_change(ConfChange()) is Refusal.CHANGE_REFUSED
    g.stabilize()
    node.propose_conf_change(ConfChange(parse_changes("l3"), ConfChangeTransition.JOINT_EXPLICIT))
    g.stabilize()
    assert node.member.tracker.membership.joint
    assert node.propose_conf_change(ADD) is Refusal.CHANGE_REFUSED
    g.stabilize()
    assert node.propose_conf_change(ConfChange()) is None
    g.stabilize()
    assert node.member.tracker.membership.learners == ids(3)


def test_proposals_are_rejected_without_a_leader_or_forwarding_and_during_a_transfer() -> None:
    assert make_node(1).propose([b"x"]) is Refusal.NO_LEADER
    g = make_group(1, 2, 3, forward_proposals=False)
    assert g.nodes[2].propose([b"x"]) is Refusal.FORWARDING_DISABLED
    g.nodes[1].member.transferee = ids(2)[0]
    assert g.nodes[1].propose([b"x"]) is Refusal.TRANSFERRING


ONE, TWO, THREE = ids(1, 2, 3)


def data_of(entries: Iterable[Entry]) -> list[bytes]:
    return [e.data for e in entries if e.data]


def test_the_commit_index_is_sent_with_the_next_message_unless_eager() -> None:
    g = make_group(1, 2, 3)
    g.nodes[1].propose([b"a"])
    g.stabilize()
    assert g.take_sent_types() == [MessageType.APPEND] * 2 + [MessageType.APPEND_RESPONSE] * 2
    assert data_of(g.applied[1]) == [b"a"]
    assert data_of(g.applied[2]) == []
    g.nodes[1].propose([b"b"])
    g.stabilize()
    assert data_of(g.applied[2]) == [b"a"]
    g.nodes[1].tick()
    g.stabilize()
    assert data_of(g.applied[2]) == data_of(g.applied[3]) == [b"a", b"b"]
    eager = make_group(1, 2, 3, eager_commits=True)
    eager.nodes[1].propose([b"a"])
    eager.stabilize()
    assert data_of(eager.applied[2]) == data_of(eager.applied[3]) == [b"a"]


def test_an_append_replaces_the_next_heartbeat() -> None:
    g = make_group(1, 2, 3, eager_heartbeats=False)
    g.nodes[1].tick()
    g.stabilize()
    g.sent.clear()
    beats = []
    for proposes in (True, True, False, False):
        if proposes:
            g.nodes[1].propose([b"x"])
            g.stabilize()
        g.sent.clear()
        g.nodes[1].tick()
        g.stabilize()
        beats.append(g.take_sent_types().count(MessageType.HEARTBEAT))
    assert beats == [0, 0, 2, 2]


def test_a_committed_conf_change_is_broadcast_immediately() -> None:
    g = make_group(1, 2, 3)
    assert (
        g.nodes[1].propose_conf_change(
            ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, THREE),))
        )
        is None
    )
    g.stabilize()
    assert 3 not in g.nodes[3].member.tracker.membership.voters


def test_all_members_apply_proposals_in_the_same_order() -> None:
    g = make_group(1, 2, 3)
    assert g.nodes[1].propose([b"a", b"b"]) is None
    assert g.nodes[3].propose([b"c"]) is None  # forwarded to the leader
    g.stabilize()
    g.nodes[1].tick()
    g.stabilize()
    assert {tuple(data_of(applied)) for applied in g.applied.values()} == {(b"a", b"b", b"c")}


def test_a_reconnected_follower_catches_up_from_the_log() -> None:
    g = make_group(1, 2, 3, message_bytes_max=100, inflight_messages_max=2)
    g.isolated = {3}
    for i in range(20):
        g.nodes[1].propose([bytes([i]) * 60])
    g.stabilize()
    assert g.nodes[1].member.tracker.progress[THREE].inflights.full
    g.isolated = set()
    for _ in range(3):
        g.nodes[1].tick()
        g.stabilize()
    assert g.applied[3] == g.applied[1]
    appends = [m for m in g.sent if m.kind is MessageType.APPEND and m.to == 3]
    assert max(len(m.entries) for m in appends) == 1


def test_a_follower_that_needs_compacted_entries_gets_a_snapshot() -> None:
    g = make_group(1, 2, 3)
    leader = g.nodes[1]
    g.isolated = {3}
    leader.propose([b"a"])
    g.stabilize()
    last = leader.member.log.last
    leader.compact(last)
    term, voters = leader.member.term, leader.member.tracker.membership
    leader.member.snapshot_source = lambda: Snapshot(last, term, voters)
    g.isolated = set()
    for _ in range(2):
        leader.tick()
        g.stabilize()
    assert MessageType.SNAPSHOT in g.take_sent_types()
    assert g.nodes[3].member.log.offset == last
    assert leader.member.tracker.progress[THREE].state is ProgressState.REPLICATE


def test_a_failed_snapshot_is_tried_again_after_a_heartbeat() -> None:
    g = make_group(1, 2, 3)
    progress = g.nodes[1].member.tracker.progress[THREE]
    progress.become_snapshot(40)
    g.nodes[1].report_snapshot(THREE, failed=True)
    assert (progress.state, progress.paused) == (ProgressState.PROBE, True)
    assert progress.next == progress.match + 1
    progress.become_snapshot(40)
    g.nodes[1].report_snapshot(THREE, failed=False)
    assert progress.next == 41


def test_an_unreachable_follower_is_probed() -> None:
    g = make_group(1, 2, 3)
    g.nodes[1].report_unreachable(THREE)
    assert g.nodes[1].member.tracker.progress[THREE].state is ProgressState.PROBE


def test_a_heartbeats_commit_index_does_not_exceed_the_match_index() -> None:
    g = make_group(1, 2, 3)
    leader = g.nodes[1]
    leader.member.tracker.progress[THREE].match = 1
    leader.tick()
    commits = {m.to: m.commit for m in leader.ready().messages if m.kind is MessageType.HEARTBEAT}
    assert commits == {2: leader.member.log.committed, 3: 1}


def test_a_read_waits_for_a_majority() -> None:
    g = make_group(1, 2, 3)
    g.isolated = {2, 3}
    g.nodes[1].read_index(b"r")
    g.stabilize()
    assert not g.reads[1]
    g.isolated = set()
    g.nodes[1].tick()
    g.stabilize()
    assert g.reads[1] == [ReadState(g.nodes[1].member.log.committed, b"r")]


def test_a_follower_forwards_reads_and_concurrent_reads_share_a_round() -> None:
    g = make_group(1, 2, 3)
    for context in (b"x", b"y", b"x"):
        g.nodes[2].read_index(context)
    g.stabilize()
    assert [r.context for r in g.reads[2]] == [b"x", b"y", b"x"]
    assert g.take_sent_types().count(MessageType.HEARTBEAT) == 2


def test_a_new_leader_reads_only_after_its_first_commit() -> None:
    node = make_node(1, (1,), pre_vote=False)
    node.campaign()
    node.ready()
    node.advance()
    assert node.member.role is Role.LEADER
    node.read_index(b"r")
    assert not node.ready().read_states
    node.advance()
    assert node.ready().read_states == (ReadState(2, b"r"),)


def test_reads_above_the_limit_are_rejected() -> None:
    g = make_group(1, 2, 3, reads_max=1)
    assert g.nodes[1].read_index(b"1") is None
    assert g.nodes[1].read_index(b"2") is Refusal.TOO_MANY_READS


def test_lease_reads_need_no_heartbeat_round() -> None:
    g = make_group(1, 2, 3, read_leases=True)
    g.nodes[1].read_index(b"r")
    assert g.nodes[1].ready().read_states


def test_responses_to_messages_that_were_never_sent_are_rejected() -> None:
    g = make_group(1, 2, 3)
    leader = g.nodes[1]
    term, last = leader.member.term, leader.member.log.last
    unsent_entry = Message(MessageType.APPEND_RESPONSE, ONE, TWO, term=term, index=last + 1)
    unsent_round = Message(MessageType.HEARTBEAT_RESPONSE, ONE, TWO, term=term, read_round=1)
    for invalid in (unsent_entry, unsent_round):
        assert leader.step(invalid) is Refusal.INVALID_MESSAGE
    assert leader.member.tracker.progress[TWO].match == last
    g.isolated = {2, 3}
    leader.read_index(b"r")
    g.stabilize()
    assert not g.reads.get(1)
    assert leader.step(unsent_round) is None  # read round 1 exists now
    g.stabilize()
    assert [read.context for read in g.reads[1]] == [b"r"]


def test_transfers_to_a_learner_or_to_the_leader_itself_are_ignored() -> None:
    node = make_group(1, 2, 3).nodes[1]
    node.transfer_leader(MemberId(1))
    assert node.member.transferee == 0
    node.member.tracker.progress[TWO].learner = True
    node.transfer_leader(TWO)
    assert node.member.transferee == 0
