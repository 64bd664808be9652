"""Tests of applying membership changes (dissertation, sections 4.2.2 and 4.3)."""

from dynakv.core.raft.confchange import ConfChange
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import Refusal
from tests.core.raft.describe import parse_changes
from tests.core.raft.group import ids, make_group, make_node


def test_the_leader_leaves_an_implicit_joint_configuration() -> None:
    g = make_group(1, 2, 3)
    g.nodes[4] = make_node(4, ())
    g.nodes[1].propose_conf_change(ConfChange(parse_changes("v4 r3")))
    g.stabilize()
    for number in (1, 2, 4):
        assert g.nodes[number].member.tracker.membership.voters == ids(1, 2, 4)
    assert not g.nodes[1].member.tracker.membership.joint


def test_a_removed_leader_steps_down_or_rejects_proposals() -> None:
    g = make_group(1, 2, 3)
    g.nodes[1].propose_conf_change(ConfChange(parse_changes("r1")))
    g.stabilize()
    assert g.nodes[1].member.role is Role.FOLLOWER
    g = make_group(1, 2, 3, step_down_on_removal=False)
    g.nodes[1].propose_conf_change(ConfChange(parse_changes("r1")))
    g.stabilize()
    assert g.nodes[1].member.role is Role.LEADER
    assert g.nodes[1].propose([b"x"]) is Refusal.NOT_A_MEMBER


def test_the_last_remaining_voter_commits_alone() -> None:
    g = make_group(1, 2)
    leader = g.nodes[1]
    leader.propose_conf_change(ConfChange(parse_changes("r2")))
    g.stabilize()
    g.isolated = {2}
    leader.propose([b"alone"])
    g.stabilize()
    assert g.applied[1][-1].data == b"alone"


def test_a_pending_read_completes_when_the_only_follower_is_removed() -> None:
    g = make_group(1, 2)
    leader = g.nodes[1]
    leader.read_index(b"r")
    g.isolated = {2}
    g.stabilize()
    assert not g.reads[1]
    leader.apply_conf_change(ConfChange(parse_changes("r2")))
    g.stabilize()
    assert [read.context for read in g.reads[1]] == [b"r"]


def test_a_transfer_to_a_removed_member_is_aborted() -> None:
    g = make_group(1, 2, 3)
    leader = g.nodes[1]
    leader.member.transferee = ids(3)[0]
    leader.apply_conf_change(ConfChange(parse_changes("r3")))
    assert leader.member.transferee == 0


def test_an_invalid_committed_conf_change_is_ignored() -> None:
    node = make_group(1, 2, 3).nodes[1]
    before = node.member.tracker.membership
    for invalid in (ConfChange(), ConfChange(parse_changes("r1 r2 r3"))):
        assert node.apply_conf_change(invalid) == before
    assert node.member.tracker.membership == before
