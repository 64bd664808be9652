"""What a turn hands out and what it waits for.

Asynchronous storage; the scenarios of etcd and ours hold the rest.
"""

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
from tests.core.raft.group import group, ids, member

ONE, TWO, NINE = ids(1, 2, 9)


def test_an_idle_member_has_nothing_to_hand_out() -> None:
    g = group(1, 2, 3)
    assert not any(node.has_ready() for node in g.nodes.values())


def test_one_ready_is_in_flight() -> None:
    node = member(1, pre_vote=False)
    node.campaign()
    node.ready()
    with pytest.raises(AssertionError):
        node.ready()
    node.advance()
    with pytest.raises(AssertionError):
        node.advance()


def test_a_leaders_own_copy_counts_when_it_is_durable() -> None:
    g = group(1, 2, 3)
    leader = g.nodes[1]
    own = leader.member.tracker.progress[ONE]
    match = own.match
    leader.propose([b"x"])
    ready = leader.ready()
    assert all(m.kind in SEND_BEFORE_SYNC_TYPES for m in ready.messages)
    assert own.match == match
    leader.advance()
    assert own.match == match + 1


def test_votes_and_followers_answers_wait_for_the_disk() -> None:
    late = {
        MessageType.VOTE,
        MessageType.PRE_VOTE,
        MessageType.VOTE_RESPONSE,
        MessageType.PRE_VOTE_RESPONSE,
        MessageType.APPEND_RESPONSE,
    }
    assert not late & SEND_BEFORE_SYNC_TYPES
    assert MessageType.HEARTBEAT_RESPONSE not in SEND_BEFORE_SYNC_TYPES


def test_what_can_be_learnt_again_needs_no_sync() -> None:
    g = group(1, 2, 3)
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


def test_strangers_and_false_locals_are_refused() -> None:
    node = group(1, 2, 3).nodes[1]
    term = node.member.term
    assert (
        node.step(Message(MessageType.APPEND_RESPONSE, ONE, NINE, term=term))
        is Refusal.UNKNOWN_PEER
    )
    assert node.step(Message(MessageType.CHECK_QUORUM, ONE, TWO)) is Refusal.LOCAL_MESSAGE


def test_compaction_reaches_only_what_is_applied() -> None:
    node = group(1, 2, 3).nodes[1]
    node.propose([b"x"])
    applied = node.member.log.applied
    node.compact(99)
    assert node.member.log.offset == applied


def test_a_group_may_sleep_when_everybody_has_applied_everything() -> None:
    g = group(1, 2, 3)
    g.nodes[1].tick()  # its heartbeat says what is committed
    g.settle()
    assert all(node.can_quiesce() for node in g.nodes.values())
    g.away = {3}
    g.nodes[1].propose([b"x"])
    assert not g.nodes[1].can_quiesce()
    g.settle()
    assert not g.nodes[1].can_quiesce()
    g.away = set()
    for _ in range(2):
        g.nodes[1].tick()
        g.settle()
    assert g.nodes[1].can_quiesce()
    assert not member(1).can_quiesce()


def test_who_wakes_keeps_no_lease_and_a_leader_is_not_deposed_by_its_sleep() -> None:
    g = group(1, 2, 3)
    for node in g.nodes.values():
        for _ in range(3):
            node.tick()
        node.unquiesce()
    assert not g.nodes[2].member.in_lease
    g.settle()
    for _ in range(30):
        for node in g.nodes.values():
            node.tick()
        g.settle()
    assert g.nodes[1].member.lead == g.nodes[2].member.lead == ONE
    assert g.nodes[1].member.term == 2


def test_the_word_of_one_member_decides_a_read_only_in_the_same_term_and_with_a_quorum() -> None:
    g = group(1, 2, 3)
    leader, term = g.nodes[1], g.nodes[1].member.term
    committed = leader.member.log.committed
    assert leader.read_index_from_term_ack(TWO, term) == committed
    assert leader.read_index_from_term_ack(TWO, term - 1) is None
    assert leader.read_index_from_term_ack(TWO, term + 1) is None
    assert leader.read_index_from_term_ack(NINE, term) is None
    assert leader.read_index_from_term_ack(ONE, term) is None
    assert g.nodes[2].read_index_from_term_ack(ONE, term) is None
    assert group(1, 2, 3, 4, 5).nodes[1].read_index_from_term_ack(TWO, term) is None


def test_a_leader_that_has_committed_nothing_in_its_term_reads_nothing() -> None:
    node = member(2, pre_vote=False)
    node.campaign()
    node.ready()
    node.advance()
    node.step(Message(MessageType.VOTE_RESPONSE, TWO, ONE, node.member.term))
    assert node.member.role is Role.LEADER
    assert node.read_index_from_term_ack(ONE, node.member.term) is None


def test_the_replies_of_storage_do_what_advance_does() -> None:
    node = member(1, (1,), pre_vote=False, async_storage=True)
    node.campaign()
    (order,) = node.ready().messages
    assert (order.kind, order.to, order.term, order.vote) == (
        MessageType.STORAGE_APPEND,
        APPEND_THREAD,
        2,
        1,
    )
    for reply in order.responses:
        node.step(reply)
    assert node.member.role is Role.LEADER
    (order,) = node.ready().messages
    assert [r.kind for r in order.responses] == [
        MessageType.APPEND_RESPONSE,
        MessageType.STORAGE_APPEND_RESPONSE,
    ]
    for reply in order.responses:
        node.step(reply)
    work = node.ready().messages[-1]
    assert (work.kind, work.to, len(work.entries)) == (MessageType.STORAGE_APPLY, APPLY_THREAD, 1)
    node.step(work.responses[0])
    assert node.member.log.applied == 2


def test_a_reply_of_an_older_term_proves_nothing() -> None:
    node = member(1, (1,), pre_vote=False, async_storage=True)
    node.campaign()
    for reply in node.ready().messages[0].responses:
        node.step(reply)
    late = node.ready().messages[0].responses[-1]
    node.member.become_follower(9, node.member.id)
    node.step(late)
    assert node.member.log.stable == 1
