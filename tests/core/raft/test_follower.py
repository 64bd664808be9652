"""Tests of how a follower handles appends, heartbeats and snapshots."""

from typing import Any

from dynakv.core.raft.messages import ConfState, Entry, Message, MessageType, Refusal, Snapshot
from dynakv.core.raft.raw_node import RawNode
from tests.core.raft.group import ids, make_node

ONE, TWO, THREE = ids(1, 2, 3)


def response_to(node: RawNode, kind: MessageType, **fields: Any) -> Message:
    node.step(Message(kind, TWO, ONE, term=2, **fields))
    response = node.ready().messages[-1]
    node.advance()
    return response


def test_an_append_after_a_gap_is_rejected_with_a_hint() -> None:
    response = response_to(make_node(2), MessageType.APPEND, index=7, log_term=2)
    assert (response.kind, response.reject, response.index) == (
        MessageType.APPEND_RESPONSE,
        True,
        7,
    )
    assert (response.reject_hint, response.log_term) == (1, 1)


def test_an_append_below_the_commit_index_is_acknowledged_with_the_commit_index() -> None:
    node = make_node(2)
    node.member.log.committed = 1
    assert response_to(node, MessageType.APPEND, index=0).index == 1


def test_an_append_that_conflicts_with_a_committed_entry_gets_no_response() -> None:
    node = make_node(2)
    conflicting = Message(
        MessageType.APPEND, TWO, ONE, term=2, index=1, log_term=2, entries=(Entry(2, 2),)
    )
    assert node.step(conflicting) is Refusal.INVALID_MESSAGE
    assert not node.ready().messages
    assert (node.member.lead, node.member.log.last) == (ONE, 1)


def test_a_heartbeat_advances_the_commit_index_and_its_read_round_is_echoed() -> None:
    node = make_node(2)
    response_to(node, MessageType.APPEND, index=1, log_term=1, entries=(Entry(2, 2),))
    response = response_to(node, MessageType.HEARTBEAT, commit=2, read_round=7)
    assert (response.read_round, node.member.log.committed) == (7, 2)


def test_a_snapshot_replaces_log_and_membership() -> None:
    node = make_node(2)
    wanted = ConfState(ids(2, 4), (), ids(1))
    response = response_to(node, MessageType.SNAPSHOT, snapshot=Snapshot(9, 2, wanted))
    assert (response.index, node.member.log.offset) == (9, 9)
    assert node.member.tracker.membership == wanted
    assert node.member.log.applied == 9


def test_a_snapshot_that_is_old_or_excludes_the_member_is_ignored() -> None:
    for snapshot in (Snapshot(1, 1, ConfState(ids(2))), Snapshot(9, 2, ConfState(ids(1, 3)))):
        node = make_node(2)
        assert response_to(node, MessageType.SNAPSHOT, snapshot=snapshot).index == 1
        assert node.member.log.offset == 1


def test_a_snapshot_of_entries_in_the_log_only_advances_the_commit_index() -> None:
    node = make_node(2)
    response_to(node, MessageType.APPEND, index=1, log_term=1, entries=(Entry(2, 2), Entry(2, 3)))
    response_to(node, MessageType.SNAPSHOT, snapshot=Snapshot(2, 2, ConfState(ids(1, 2, 3))))
    assert (node.member.log.committed, node.member.log.last) == (2, 3)
