"""Tests of term comparison and message dispatch (dissertation, section 3.3)."""

import pytest

from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import Message, MessageType
from tests.core.raft.group import ids, make_group, make_node

ONE, TWO, THREE = ids(1, 2, 3)


@pytest.mark.parametrize("kind", [MessageType.APPEND, MessageType.HEARTBEAT])
def test_a_leader_follows_the_leader_of_a_higher_term(kind: MessageType) -> None:
    node = make_group(1, 2, 3).nodes[1]
    node.step(Message(kind, ONE, TWO, term=9))
    assert (node.member.term, node.member.role, node.member.lead) == (9, Role.FOLLOWER, TWO)


def test_an_old_leader_learns_of_the_term_from_a_follower() -> None:
    node = make_node(2)
    node.step(Message(MessageType.HEARTBEAT, TWO, ONE, term=5))
    node.ready()
    node.advance()
    node.step(Message(MessageType.APPEND, TWO, THREE, term=3))
    (response,) = node.ready().messages
    assert (response.kind, response.to, response.term, response.index) == (
        MessageType.APPEND_RESPONSE,
        THREE,
        5,
        0,
    )
    assert node.member.lead == ONE


def test_votes_and_responses_from_an_old_term_are_ignored() -> None:
    node = make_group(1, 2, 3).nodes[1]
    for kind in (
        MessageType.VOTE,
        MessageType.APPEND_RESPONSE,
        MessageType.HEARTBEAT_RESPONSE,
        MessageType.SNAPSHOT,
    ):
        node.step(Message(kind, ONE, TWO, term=1, index=99))
    assert not node.has_ready()


def test_a_pre_vote_from_an_old_term_gets_a_rejection() -> None:
    node = make_group(1, 2, 3).nodes[2]
    node.step(Message(MessageType.PRE_VOTE, TWO, THREE, term=1))
    (response,) = node.ready().messages
    assert (response.kind, response.reject, response.term) == (
        MessageType.PRE_VOTE_RESPONSE,
        True,
        2,
    )


def test_a_candidate_yields_to_the_leader_of_its_term() -> None:
    node = make_node(1, pre_vote=False)
    node.campaign()
    node.step(Message(MessageType.APPEND, ONE, TWO, term=2, index=1, log_term=1))
    assert (node.member.role, node.member.lead) == (Role.FOLLOWER, TWO)


def test_ticks_trigger_elections_and_heartbeats() -> None:
    node = make_node(1, (1,))
    for _ in range(20):
        node.tick()
        while node.has_ready():
            node.ready()
            node.advance()
    assert node.member.role is Role.LEADER
    g = make_group(1, 2)
    g.nodes[1].tick()
    g.stabilize()
    assert MessageType.HEARTBEAT in g.take_sent_types()


def test_forget_leader_ends_the_lease() -> None:
    node = make_group(1, 2, 3).nodes[2]
    assert node.member.in_lease
    node.forget_leader()
    assert not node.member.in_lease
