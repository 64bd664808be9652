"""The follower's side of replication."""

from dynakv.core.raft.messages import ConfState, Entry, Message, MessageType, Refusal, Snapshot
from dynakv.core.raft.raw_node import RawNode
from tests.core.raft.group import ids, member

ONE, TWO, THREE = ids(1, 2, 3)


def reply_to(node: RawNode, kind: MessageType, **fields: object) -> Message:
    node.step(Message(kind, TWO, ONE, term=2, **fields))
    reply = node.ready().messages[-1]
    node.advance()
    return reply


def test_a_gap_is_rejected_with_a_hint() -> None:
    reply = reply_to(member(2), MessageType.APPEND, index=7, log_term=2)
    assert (reply.kind, reply.reject, reply.index) == (MessageType.APPEND_RESPONSE, True, 7)
    assert (reply.reject_hint, reply.log_term) == (1, 1)


def test_an_append_below_the_commit_is_answered_with_the_commit() -> None:
    node = member(2)
    node.member.log.committed = 1
    assert reply_to(node, MessageType.APPEND, index=0).index == 1


def test_a_leader_that_denies_a_committed_entry_gets_no_answer() -> None:
    node = member(2)
    denies = Message(
        MessageType.APPEND, TWO, ONE, term=2, index=1, log_term=2, entries=(Entry(2, 2),)
    )
    assert node.step(denies) is Refusal.INVALID_MESSAGE
    assert not node.ready().messages
    assert (node.member.lead, node.member.log.last) == (ONE, 1)


def test_a_heartbeat_brings_the_commit_and_takes_the_round_back() -> None:
    node = member(2)
    reply_to(node, MessageType.APPEND, index=1, log_term=1, entries=(Entry(2, 2),))
    reply = reply_to(node, MessageType.HEARTBEAT, commit=2, read_round=7)
    assert (reply.read_round, node.member.log.committed) == (7, 2)


def test_a_snapshot_replaces_log_and_membership() -> None:
    node = member(2)
    wanted = ConfState(ids(2, 4), (), ids(1))
    reply = reply_to(node, MessageType.SNAPSHOT, snapshot=Snapshot(9, 2, wanted))
    assert (reply.index, node.member.log.offset) == (9, 9)
    assert node.member.tracker.membership == wanted
    assert node.member.log.applied == 9


def test_a_snapshot_that_is_old_or_for_others_is_ignored() -> None:
    for snapshot in (Snapshot(1, 1, ConfState(ids(2))), Snapshot(9, 2, ConfState(ids(1, 3)))):
        node = member(2)
        assert reply_to(node, MessageType.SNAPSHOT, snapshot=snapshot).index == 1
        assert node.member.log.offset == 1


def test_a_snapshot_of_what_is_in_the_log_only_moves_the_commit() -> None:
    node = member(2)
    reply_to(node, MessageType.APPEND, index=1, log_term=1, entries=(Entry(2, 2), Entry(2, 3)))
    reply_to(node, MessageType.SNAPSHOT, snapshot=Snapshot(2, 2, ConfState(ids(1, 2, 3))))
    assert (node.member.log.committed, node.member.log.last) == (2, 3)
