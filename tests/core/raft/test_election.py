"""Tests of leader election (dissertation, sections 3.4, 3.6.1, 4.2.3 and 9.6)."""

from typing import Any

from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import CAMPAIGN_TRANSFER, MemberId, Message, MessageType
from dynakv.core.raft.raw_node import RawNode
from tests.core.raft.group import Group, ids, make_group, make_node

ONE, TWO, THREE = ids(1, 2, 3)


def vote_request(
    kind: MessageType, term: int, index: int = 1, log_term: int = 1, **more: Any
) -> Message:
    return Message(kind, THREE, TWO, term=term, index=index, log_term=log_term, **more)


def response_to(node: RawNode, message: Message) -> Message:
    node.step(message)
    return node.ready().messages[-1]


def test_a_member_votes_for_only_one_candidate_per_term() -> None:
    node = make_node(3)
    assert not response_to(node, vote_request(MessageType.VOTE, 2)).reject
    node.advance()
    other = Message(MessageType.VOTE, THREE, ONE, term=2, index=9, log_term=1)
    assert response_to(node, other).reject
    node.advance()
    assert not response_to(node, vote_request(MessageType.VOTE, 2)).reject


def test_a_candidate_with_a_shorter_log_gets_no_vote() -> None:
    assert response_to(make_node(3), vote_request(MessageType.VOTE, 2, index=0, log_term=0)).reject


def test_a_pre_vote_changes_no_state_and_is_granted_in_the_requested_term() -> None:
    node = make_node(3)
    response = response_to(node, vote_request(MessageType.PRE_VOTE, 5))
    assert (response.kind, response.term, response.reject) == (
        MessageType.PRE_VOTE_RESPONSE,
        5,
        False,
    )
    assert (node.member.term, node.member.vote) == (1, 0)


def test_a_member_with_a_live_leader_votes_only_in_a_leadership_transfer() -> None:
    g = make_group(1, 2, 3)
    node, term = g.nodes[3], g.nodes[3].member.term
    node.step(vote_request(MessageType.VOTE, term + 1, index=9, log_term=9))
    assert (node.member.term, node.has_ready()) == (term, False)
    assert not response_to(
        node,
        vote_request(MessageType.VOTE, term + 1, index=9, log_term=9, context=CAMPAIGN_TRANSFER),
    ).reject


def test_a_partitioned_member_does_not_increment_its_term() -> None:
    g = make_group(1, 2, 3)
    term = g.nodes[1].member.term
    g.isolated = {3}
    for _ in range(200):
        g.nodes[3].tick()
        g.stabilize()
    assert g.nodes[3].member.term == term
    g.isolated = set()
    g.stabilize()
    assert g.nodes[1].member.role is Role.LEADER


def test_a_leader_without_a_majority_steps_down() -> None:
    g = make_group(1, 2, 3)
    g.isolated = {2, 3}
    for _ in range(2 * g.nodes[1].member.config.election_ticks):
        g.nodes[1].tick()
    assert g.nodes[1].member.role is Role.FOLLOWER


def test_a_candidates_own_vote_counts_only_once_it_is_durable() -> None:
    node = make_node(1, (1,), pre_vote=False)
    node.campaign()
    assert node.member.role is Role.CANDIDATE
    ready = node.ready()
    assert ready.must_sync
    role_before_sync = node.member.role
    node.advance()
    assert (role_before_sync, node.member.role) == (Role.CANDIDATE, Role.LEADER)


def test_a_candidate_that_loses_becomes_a_follower() -> None:
    node = make_node(1, pre_vote=False)
    node.campaign()
    node.ready()
    node.advance()
    for voter in (TWO, THREE):
        node.step(Message(MessageType.VOTE_RESPONSE, ONE, voter, term=2, reject=True))
    assert node.member.role is Role.FOLLOWER


def test_learners_and_non_members_do_not_campaign() -> None:
    for node in (make_node(4, learners=(4,)), make_node(5)):
        node.campaign()
        assert node.member.role is Role.FOLLOWER


def test_leadership_is_transferred_without_a_pre_vote() -> None:
    g = make_group(1, 2, 3)
    g.nodes[2].transfer_leader(MemberId(3))  # forwarded to the leader
    g.stabilize()
    assert [n.member.role for n in g.nodes.values()] == [Role.FOLLOWER, Role.FOLLOWER, Role.LEADER]
    assert MessageType.PRE_VOTE not in g.take_sent_types()


def test_election_timeouts_are_randomized() -> None:
    timeouts = {make_node(n).member.election_timeout for n in range(1, 20)}
    assert min(timeouts) >= 10
    assert max(timeouts) < 20
    assert len(timeouts) > 3
    assert isinstance(make_group(1, 2), Group)
