"""Tests of a member's role changes and of the checks in `RaftState.send`."""

import pytest

from dynakv.core.raft.member import TRANSITIONS, Role
from dynakv.core.raft.messages import NO_MEMBER, MessageType
from tests.core.raft.group import make_group, make_node


def test_transitions_cover_every_role_and_only_candidates_become_leaders() -> None:
    assert set(TRANSITIONS) == set(Role)
    assert [r for r in Role if Role.LEADER in TRANSITIONS[r]] == [Role.CANDIDATE]


def test_a_leader_cannot_campaign_and_a_follower_cannot_lead() -> None:
    leader = make_group(1, 2, 3).nodes[1].member
    with pytest.raises(AssertionError):
        leader.become_candidate()
    with pytest.raises(AssertionError):
        make_node(1).member.become_leader()


def test_a_new_term_clears_the_vote_and_the_same_term_keeps_it() -> None:
    m = make_node(1).member
    m.become_candidate()
    m.become_follower(m.term, NO_MEMBER)
    assert m.vote == m.id
    m.become_follower(m.term + 1, NO_MEMBER)
    assert m.vote == NO_MEMBER
    with pytest.raises(AssertionError):
        m.become_follower(1, NO_MEMBER)


def test_send_rejects_a_vote_without_a_term_and_an_append_to_self() -> None:
    m = make_node(1).member
    with pytest.raises(AssertionError):
        m.send(MessageType.VOTE, m.id)
    with pytest.raises(AssertionError):
        m.send(MessageType.APPEND, m.id)
