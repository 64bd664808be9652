"""Tests of `RawNode`: the contents of a Ready, quiescence, and asynchronous storage."""

import pytest

from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import (
    APPEND_THREAD,
    APPLY_THREAD,
    SEND_BEFORE_SYNC_TYPES,
    Message,
    MessageType,
    Refusal,
)
from tests.core.raft.group import ids, make_group, make_node

ONE, TWO, NINE = ids(1, 2, 9)


def test_an_idle_member_has_no_ready() -> None:
    g = make_group(1, 2, 3)
    assert not any(node.has_ready() for node in g.nodes.values())


def test_ready_and_advance_must_alternate() -> None:
    node = make_node(1, pre_vote=False)
    node.campaign()
    node.ready()
    with pytest.raises(AssertionError):
        node.ready()
    node.advance()
    with pytest.raises(AssertionError):
        node.advance()


def test_a_leaders_own_copy_counts_when_it_is_durable() -> None:
    g = make_group(1, 2, 3)
    leader = g.nodes[1]
    own = leader.member.tracker.progress[ONE]
    match = own.match
    leader.propose([b"x"])
    ready = leader.ready()
    assert all(m.kind in SEND_BEFORE_SYNC_TYPES for m in ready.messages)
    assert own.match == match
    leader.advance()
    assert own.match == match + 1


def test_votes_and_follower_responses_are_not_sent_before_the_sync() -> None:
    late = {
        MessageType.VOTE,
        MessageType.PRE_VOTE,
        MessageType.VOTE_RESPONSE,
        MessageType.PRE_VOTE_RESPONSE,
        MessageType.APPEND_RESPONSE,
    }
    assert not late & SEND_BEFORE_SYNC_TYPES
    assert MessageType.HEARTBEAT_RESPONSE not in SEND_BEFORE_SYNC_TYPES


def test_a_ready_that_only_commits_entries_needs_no_sync() -> None:
    g = make_group(1, 2, 3)
    g.nodes[1].propose([b"x"])
    first = g.nodes[1].ready()
    g.nodes[1].advance()
    assert first.must_sync
    last = g.nodes[1].member.log.last
    term = g.nodes[1].member.term
    g.nodes[1].step(Message(MessageType.APPEND_RESPONSE, ONE, TWO, term=term, index=last))
    second = g.nodes[1].ready()
    assert [e.data for e in second.committed] == [b"x"]
    assert not second.must_sync


def test_responses_from_non_members_and_local_messages_from_peers_are_rejected() -> None:
    node = make_group(1, 2, 3).nodes[1]
    term = node.member.term
    assert (
        node.step(Message(MessageType.APPEND_RESPONSE, ONE, NINE, term=term))
        is Refusal.UNKNOWN_PEER
    )
    assert node.step(Message(MessageType.CHECK_QUORUM, ONE, TWO)) is Refusal.LOCAL_MESSAGE


def test_compaction_stops_at_the_applied_index() -> None:
    node = make_group(1, 2, 3).nodes[1]
    node.propose([b"x"])
    applied = node.member.log.applied
    node.compact(99)
    assert node.member.log.offset == applied


def test_a_group_can_quiesce_only_when_all_members_have_all_entries() -> None:
    g = make_group(1, 2, 3)
    g.nodes[1].tick()  # the heartbeat carries the commit index
    g.stabilize()
    assert all(node.can_quiesce() for node in g.nodes.values())
    g.isolated = {3}
    g.nodes[1].propose([b"x"])
    assert not g.nodes[1].can_quiesce()
    g.stabilize()
    assert not g.nodes[1].can_quiesce()
    g.isolated = set()
    for _ in range(2):
        g.nodes[1].tick()
        g.stabilize()
    assert g.nodes[1].can_quiesce()
    assert not make_node(1).can_quiesce()


def test_unquiescing_ends_follower_leases_but_keeps_the_leader() -> None:
    g = make_group(1, 2, 3)
    for node in g.nodes.values():
        for _ in range(3):
            node.tick()
        node.unquiesce()
    assert not g.nodes[2].member.in_lease
    g.stabilize()
    for _ in range(30):
        for node in g.nodes.values():
            node.tick()
        g.stabilize()
    assert g.nodes[1].member.lead == g.nodes[2].member.lead == ONE
    assert g.nodes[1].member.term == 2


def test_a_term_ack_confirms_a_read_only_in_the_same_term_and_with_a_quorum() -> None:
    g = make_group(1, 2, 3)
    leader, term = g.nodes[1], g.nodes[1].member.term
    committed = leader.member.log.committed
    assert leader.read_index_from_term_ack(TWO, term) == committed
    assert leader.read_index_from_term_ack(TWO, term - 1) is None
    assert leader.read_index_from_term_ack(TWO, term + 1) is None
    assert leader.read_index_from_term_ack(NINE, term) is None
    assert leader.read_index_from_term_ack(ONE, term) is None
    assert g.nodes[2].read_index_from_term_ack(ONE, term) is None
    assert make_group(1, 2, 3, 4, 5).nodes[1].read_index_from_term_ack(TWO, term) is None


def test_a_term_ack_confirms_no_read_before_the_leaders_first_commit() -> None:
    node = make_node(2, pre_vote=False)
    node.campaign()
    node.ready()
    node.advance()
    node.step(Message(MessageType.VOTE_RESPONSE, TWO, ONE, node.member.term))
    assert node.member.role is Role.LEADER
    assert node.read_index_from_term_ack(ONE, node.member.term) is None


def test_storage_responses_have_the_same_effect_as_advance() -> None:
    node = make_node(1, (1,), pre_vote=False, async_storage=True)
    node.campaign()
    (request,) = node.ready().messages
    assert (request.kind, request.to, request.term, request.vote) == (
        MessageType.STORAGE_APPEND,
        APPEND_THREAD,
        2,
        1,
    )
    for response in request.responses:
        node.step(response)
    assert node.member.role is Role.LEADER
    (request,) = node.ready().messages
    assert [r.kind for r in request.responses] == [
        MessageType.APPEND_RESPONSE,
        MessageType.STORAGE_APPEND_RESPONSE,
    ]
    for response in request.responses:
        node.step(response)
    work = node.ready().messages[-1]
    assert (work.kind, work.to, len(work.entries)) == (MessageType.STORAGE_APPLY, APPLY_THREAD, 1)
    node.step(work.responses[0])
    assert node.member.log.applied == 2


def test_a_storage_response_from_an_older_term_is_ignored() -> None:
    node = make_node(1, (1,), pre_vote=False, async_storage=True)
    node.campaign()
    for response in node.ready().messages[0].responses:
        node.step(response)
    late = node.ready().messages[0].responses[-1]
    node.member.become_follower(9, node.member.id)
    node.step(late)
    assert node.member.log.stable == 1
