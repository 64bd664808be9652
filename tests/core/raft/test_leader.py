"""Proposals, their quota, and which membership changes may enter the log (section 4.1).

The leader's side: appends, snapshots, heartbeats, reads (dissertation, 3.5, 3.10, 6.4).
"""

from dynakv.core.raft.confchange import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
)
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import MemberId, Message, MessageType, ReadState, Refusal, Snapshot
from dynakv.core.raft.tracker import ProgressState
from tests.core.raft.describe import parse_changes
from tests.core.raft.group import group, ids, member

ADD = ConfChange(parse_changes("v4"))


def test_the_quota_bounds_the_uncommitted_tail_but_never_the_first_proposal() -> None:
    g = group(1, 2, 3, uncommitted_bytes_max=100)
    node = g.nodes[1]
    assert node.propose([bytes(200)]) is None
    assert node.propose([b"x"]) is Refusal.TOO_MUCH_UNCOMMITTED
    assert node.propose([b""]) is None
    g.settle()
    assert node.member.uncommitted_bytes == 0
    assert node.propose([b"x"]) is None


def test_one_change_is_pending_at_a_time() -> None:
    g = group(1, 2, 3)
    node = g.nodes[1]
    assert node.propose_conf_change(ADD) is None
    assert node.propose_conf_change(ConfChange(parse_changes("v5"))) is Refusal.CHANGE_REFUSED
    g.nodes[4] = member(4, ())
    g.settle()
    assert node.member.tracker.membership.voters == ids(1, 2, 3, 4)


def test_no_change_before_a_commit_in_the_own_term() -> None:
    node = member(1, (1,), pre_vote=False)
    node.campaign()
    node.ready()
    node.advance()
    assert node.member.role is Role.LEADER
    assert node.propose_conf_change(ADD) is Refusal.CHANGE_REFUSED


def test_a_change_must_fit_whether_the_configuration_is_joint() -> None:
    g = group(1, 2, 3)
    node = g.nodes[1]
    assert node.propose_conf_change(ConfChange()) is Refusal.CHANGE_REFUSED
    g.settle()
    node.propose_conf_change(ConfChange(parse_changes("l3"), ConfChangeTransition.JOINT_EXPLICIT))
    g.settle()
    assert node.member.tracker.membership.joint
    assert node.propose_conf_change(ADD) is Refusal.CHANGE_REFUSED
    g.settle()
    assert node.propose_conf_change(ConfChange()) is None
    g.settle()
    assert node.member.tracker.membership.learners == ids(3)


def test_who_leads_nobody_knows_refuses() -> None:
    assert member(1).propose([b"x"]) is Refusal.NO_LEADER
    g = group(1, 2, 3, forward_proposals=False)
    assert g.nodes[2].propose([b"x"]) is Refusal.FORWARDING_DISABLED
    g.nodes[1].member.transferee = ids(2)[0]
    assert g.nodes[1].propose([b"x"]) is Refusal.TRANSFERRING


ONE, TWO, THREE = ids(1, 2, 3)


def data_of(entries) -> list[bytes]:
    return [e.data for e in entries if e.data]


def test_followers_learn_what_is_committed_with_the_next_message_unless_told_at_once() -> None:
    g = group(1, 2, 3)
    g.nodes[1].propose([b"a"])
    g.settle()
    assert g.kinds() == [MessageType.APPEND] * 2 + [MessageType.APPEND_RESPONSE] * 2
    assert data_of(g.applied[1]) == [b"a"]
    assert data_of(g.applied[2]) == []
    g.nodes[1].propose([b"b"])
    g.settle()
    assert data_of(g.applied[2]) == [b"a"]
    g.nodes[1].tick()
    g.settle()
    assert data_of(g.applied[2]) == data_of(g.applied[3]) == [b"a", b"b"]
    eager = group(1, 2, 3, eager_commits=True)
    eager.nodes[1].propose([b"a"])
    eager.settle()
    assert data_of(eager.applied[2]) == data_of(eager.applied[3]) == [b"a"]


def test_who_was_sent_an_append_gets_no_heartbeat_until_it_has_heard_nothing_for_an_interval() -> (
    None
):
    g = group(1, 2, 3, eager_heartbeats=False)
    g.nodes[1].tick()
    g.settle()
    g.sent.clear()
    beats = []
    for proposes in (True, True, False, False):
        if proposes:
            g.nodes[1].propose([b"x"])
            g.settle()
        g.sent.clear()
        g.nodes[1].tick()
        g.settle()
        beats.append(g.kinds().count(MessageType.HEARTBEAT))
    assert beats == [0, 0, 2, 2]


def test_a_change_of_members_is_told_at_once() -> None:
    g = group(1, 2, 3)
    assert (
        g.nodes[1].propose_conf_change(
            ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, THREE),))
        )
        is None
    )
    g.settle()
    assert 3 not in g.nodes[3].member.tracker.membership.voters


def test_what_is_proposed_is_applied_everywhere_in_one_order() -> None:
    g = group(1, 2, 3)
    assert g.nodes[1].propose([b"a", b"b"]) is None
    assert g.nodes[3].propose([b"c"]) is None  # passed on
    g.settle()
    g.nodes[1].tick()
    g.settle()
    assert {tuple(data_of(applied)) for applied in g.applied.values()} == {(b"a", b"b", b"c")}


def test_a_follower_that_was_away_catches_up_from_the_log() -> None:
    g = group(1, 2, 3, message_bytes_max=100, inflight_messages_max=2)
    g.away = {3}
    for i in range(20):
        g.nodes[1].propose([bytes([i]) * 60])
    g.settle()
    assert g.nodes[1].member.tracker.progress[THREE].inflights.full
    g.away = set()
    for _ in range(3):
        g.nodes[1].tick()
        g.settle()
    assert g.applied[3] == g.applied[1]
    appends = [m for m in g.sent if m.kind is MessageType.APPEND and m.to == 3]
    assert max(len(m.entries) for m in appends) == 1


def test_a_follower_behind_the_kept_log_gets_a_snapshot() -> None:
    g = group(1, 2, 3)
    leader = g.nodes[1]
    g.away = {3}
    leader.propose([b"a"])
    g.settle()
    last = leader.member.log.last
    leader.compact(last)
    term, voters = leader.member.term, leader.member.tracker.membership
    leader.member.snapshot_source = lambda: _snapshot(last, term, voters)
    g.away = set()
    for _ in range(2):
        leader.tick()
        g.settle()
    assert MessageType.SNAPSHOT in g.kinds()
    assert g.nodes[3].member.log.offset == last
    assert leader.member.tracker.progress[THREE].state is ProgressState.REPLICATE


def _snapshot(index, term, membership):
    return Snapshot(index, term, membership)


def test_a_failed_snapshot_is_tried_again_after_a_heartbeat() -> None:
    g = group(1, 2, 3)
    progress = g.nodes[1].member.tracker.progress[THREE]
    progress.become_snapshot(40)
    g.nodes[1].report_snapshot(THREE, failed=True)
    assert (progress.state, progress.paused) == (ProgressState.PROBE, True)
    assert progress.next == progress.match + 1
    progress.become_snapshot(40)
    g.nodes[1].report_snapshot(THREE, failed=False)
    assert progress.next == 41


def test_an_unreachable_follower_is_probed() -> None:
    g = group(1, 2, 3)
    g.nodes[1].report_unreachable(THREE)
    assert g.nodes[1].member.tracker.progress[THREE].state is ProgressState.PROBE


def test_heartbeats_name_no_commit_beyond_what_is_known_to_match() -> None:
    g = group(1, 2, 3)
    leader = g.nodes[1]
    leader.member.tracker.progress[THREE].match = 1
    leader.tick()
    commits = {m.to: m.commit for m in leader.ready().messages if m.kind is MessageType.HEARTBEAT}
    assert commits == {2: leader.member.log.committed, 3: 1}


def test_a_read_waits_for_a_majority() -> None:
    g = group(1, 2, 3)
    g.away = {2, 3}
    g.nodes[1].read_index(b"r")
    g.settle()
    assert not g.reads[1]
    g.away = set()
    g.nodes[1].tick()
    g.settle()
    assert g.reads[1] == [ReadState(g.nodes[1].member.log.committed, b"r")]


def test_a_follower_reads_through_the_leader_and_reads_of_a_turn_share_a_round() -> None:
    g = group(1, 2, 3)
    for context in (b"x", b"y", b"x"):
        g.nodes[2].read_index(context)
    g.settle()
    assert [r.context for r in g.reads[2]] == [b"x", b"y", b"x"]
    assert g.kinds().count(MessageType.HEARTBEAT) == 2


def test_a_new_leader_reads_only_after_its_first_commit() -> None:
    node = member(1, (1,), pre_vote=False)
    node.campaign()
    node.ready()
    node.advance()
    assert node.member.role is Role.LEADER
    node.read_index(b"r")
    assert not node.ready().read_states
    node.advance()
    assert node.ready().read_states == (ReadState(2, b"r"),)


def test_reads_beyond_the_bound_are_refused() -> None:
    g = group(1, 2, 3, reads_max=1)
    assert g.nodes[1].read_index(b"1") is None
    assert g.nodes[1].read_index(b"2") is Refusal.TOO_MANY_READS


def test_leases_answer_at_once_where_they_are_wanted() -> None:
    g = group(1, 2, 3, read_leases=True)
    g.nodes[1].read_index(b"r")
    assert g.nodes[1].ready().read_states


def test_answers_to_what_was_never_sent_are_refused() -> None:
    g = group(1, 2, 3)
    leader = g.nodes[1]
    term, last = leader.member.term, leader.member.log.last
    more = Message(MessageType.APPEND_RESPONSE, ONE, TWO, term=term, index=last + 1)
    later = Message(MessageType.HEARTBEAT_RESPONSE, ONE, TWO, term=term, read_round=1)
    for strange in (more, later):
        assert leader.step(strange) is Refusal.INVALID_MESSAGE
    assert leader.member.tracker.progress[TWO].match == last
    g.away = {2, 3}
    leader.read_index(b"r")
    g.settle()
    assert not g.reads.get(1)
    assert leader.step(later) is None  # now it was asked
    g.settle()
    assert [read.context for read in g.reads[1]] == [b"r"]


def test_transfers_to_learners_and_to_oneself_are_ignored() -> None:
    node = group(1, 2, 3).nodes[1]
    node.transfer_leader(MemberId(1))
    assert node.member.transferee == 0
    node.member.tracker.progress[TWO].learner = True
    node.transfer_leader(TWO)
    assert node.member.transferee == 0
