"""Tests for `RaftGroup`: its disk writes, and that each waiting caller gets one outcome."""

from random import Random

import pytest
from msgspec.structs import replace

from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.messages import ConfState, MemberId, Message, MessageType
from dynakv.core.statemachine.commands import OperationResult, Put, RaftCommand
from dynakv.core.statemachine.schema import GroupState
from dynakv.core.statemachine.write_batch import GroupWrite, GroupWriteResult
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.raft import RaftResult
from dynakv.node.multiraft.group import RaftGroup

ME, OTHER = MemberId(1), MemberId(2)


class GroupHarness:
    """One real member of a group. The test plays the other members and the disk."""

    def __init__(self, *voters: MemberId, quota_bytes: int = 1_000) -> None:
        state = GroupState(5, ME, 1, MemberId(0), 1, 1, 0, 1, 1, 1, ConfState(voters or (ME,)), 0)
        nodes = {voter: NodeId(f"n{voter}") for voter in voters or (ME,)}
        config = RaftConfig(ME, forward_proposals=False, uncommitted_bytes_max=quota_bytes)
        self.group = RaftGroup((7, 0), state, [], nodes, config, Random(1), lambda: 0)
        self.sent: list[Message] = []
        self.outcomes: list[tuple[OperationResult, ...] | RaftResult] = []

    def send(self, group: RaftGroup, messages: tuple[Message, ...]) -> None:
        assert group is self.group
        self.sent += messages

    def write(self) -> GroupWrite | None:
        if self.group.has_queued_commands:
            self.group.propose_queued(100 << 16, 9)
        if self.group.has_queued_reads:
            self.group.start_read_round()
        return self.group.process_readies(self.send)

    def drain(self) -> None:
        """Complete disk writes until the group has no more."""
        while (write := self.write()) is not None:
            results: list[tuple[OperationResult, ...]] = [() for _ in write.commands]
            self.group.handle_write_result(GroupWriteResult(write.state, results, {}), self.send)

    def become_leader(self) -> None:
        self.group.raft.campaign()
        if OTHER in self.group.nodes:
            for kind in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE):
                self.drain()
                term = self.group.raft.member.term + (kind is MessageType.PRE_VOTE_RESPONSE)
                self.group.raft.step(Message(kind, ME, OTHER, term))
        self.drain()
        assert self.group.is_leader

    def acknowledge(self) -> None:
        """Make the other member acknowledge the whole log."""
        member = self.group.raft.member
        ack = Message(MessageType.APPEND_RESPONSE, ME, OTHER, member.term, index=member.log.last)
        self.group.raft.step(ack)
        self.drain()


def command(sequence: int) -> RaftCommand:
    return RaftCommand(0, 0, (Put(b"k", b"v"),), 5, sequence)


def test_commands_of_one_iteration_share_an_entry_and_carry_the_leaders_time() -> None:
    harness = GroupHarness()
    harness.become_leader()
    for sequence in (1, 2):
        harness.group.propose(command(sequence), harness.outcomes.append)
    write = harness.write()
    assert write is not None
    assert len([entry for entry in write.entries if entry.data]) == 1
    harness.group.handle_write_result(
        GroupWriteResult(write.state, [()] * len(write.commands), {}), harness.send
    )
    applied = harness.write()
    assert applied is not None
    assert [c.sequence for c in applied.commands] == [1, 2]
    assert {(c.time, c.writer) for c in applied.commands} == {(100 << 16, 9)}


def test_a_duplicate_request_is_proposed_once_and_both_callers_get_the_outcome() -> None:
    harness = GroupHarness()
    harness.become_leader()
    harness.group.propose(command(1), harness.outcomes.append)
    harness.group.propose(command(1), harness.outcomes.append)
    harness.drain()
    assert harness.outcomes == [(), ()]


def test_waiting_callers_get_unknown_when_leadership_is_lost() -> None:
    harness = GroupHarness(ME, OTHER)
    harness.become_leader()
    harness.group.propose(command(1), harness.outcomes.append)
    reads: list[RaftResult] = []
    harness.group.confirm_read(reads.append)
    harness.drain()
    assert harness.outcomes == []
    newer = harness.group.raft.member.term + 1
    harness.group.raft.step(Message(MessageType.HEARTBEAT, ME, OTHER, newer, commit=1))
    harness.drain()
    assert harness.outcomes == [RaftResult.UNKNOWN]
    assert reads == [RaftResult.UNKNOWN]


def completion_order(harness: GroupHarness, *sequences: int) -> list[int]:
    """Propose commands in the given order, and return the order in which they complete."""
    order: list[int] = []

    def propose(sequence: int) -> None:
        harness.group.propose(command(sequence), lambda _: order.append(sequence))

    for sequence in sequences:
        propose(sequence)
    harness.drain()
    harness.acknowledge()
    return order


@pytest.mark.parametrize("refused", [1, 2])
def test_a_command_rejected_as_busy_goes_before_newer_commands(refused: int) -> None:
    """This also holds if another command is rejected before the first one is retried."""
    harness = GroupHarness(ME, OTHER, quota_bytes=1)
    harness.become_leader()
    for sequence in range(1, 2 + refused):
        harness.group.propose(command(sequence), harness.outcomes.append)
        harness.drain()
    assert harness.outcomes == [RaftResult.BUSY] * refused
    harness.acknowledge()
    assert completion_order(harness, 4, 2) == [2, 4]


def test_a_busy_command_does_not_overtake_one_that_failed_with_a_leader_change() -> None:
    harness = GroupHarness(ME, OTHER, quota_bytes=1)
    harness.become_leader()
    for sequence in (1, 2):
        harness.group.propose(command(sequence), harness.outcomes.append)
        harness.drain()
    newer = harness.group.raft.member.term + 1
    harness.group.raft.step(Message(MessageType.HEARTBEAT, ME, OTHER, newer, commit=1))
    harness.drain()
    assert harness.outcomes == [RaftResult.BUSY, RaftResult.UNKNOWN]
    harness.become_leader()
    harness.acknowledge()
    assert completion_order(harness, 1, 2) == [1, 2]


def test_a_follower_rejects_commands_and_reads() -> None:
    harness = GroupHarness(ME, OTHER)
    reads: list[RaftResult] = []
    harness.group.propose(command(1), harness.outcomes.append)
    harness.group.confirm_read(reads.append)
    harness.drain()
    assert harness.outcomes == [RaftResult.NOT_LEADER]
    assert reads == [RaftResult.NOT_LEADER]


def test_a_command_without_a_request_id_cannot_be_proposed() -> None:
    harness = GroupHarness()
    with pytest.raises(AssertionError):
        harness.group.propose(RaftCommand(0, 0, (Put(b"k", b"v"),)), harness.outcomes.append)


def test_advancing_group_time_waits_for_a_no_op_command() -> None:
    harness = GroupHarness()
    harness.become_leader()
    statuses: list[RaftResult] = []
    harness.group.advance_time(5, statuses.append)
    harness.write()
    assert statuses == []
    harness.group.stop()
    assert statuses == [RaftResult.UNKNOWN]


def test_the_rest_of_a_split_write_comes_before_any_other_write() -> None:
    harness = GroupHarness()
    harness.become_leader()
    for sequence in (1, 2, 3):
        harness.group.propose(command(sequence), harness.outcomes.append)
    logged = harness.write()
    assert logged is not None
    harness.group.handle_write_result(GroupWriteResult(logged.state, [], {}), harness.send)
    applying = harness.write()
    assert applying is not None
    before = harness.group.state
    later = replace(applying.state, time=applying.state.time + 1)
    harness.group.handle_write_result(GroupWriteResult(later, [()], {}), harness.send)
    assert harness.outcomes == [()]
    assert harness.group.state == before
    rest = harness.write()
    assert rest is not None
    assert rest.state == later
    assert [remaining.sequence for remaining in rest.commands] == [2, 3]
    assert harness.write() is None  # The write is in progress.
    harness.group.handle_write_result(GroupWriteResult(rest.state, [(), ()], {}), harness.send)
    assert harness.outcomes == [(), (), ()]
    assert harness.group.state == later


def test_a_group_with_a_waiting_read_is_not_idle() -> None:
    harness = GroupHarness()
    harness.become_leader()
    assert harness.group.is_idle
    harness.group.confirm_read(harness.outcomes.append)
    assert not harness.group.is_idle


def test_reads_fail_immediately_when_the_group_is_stopped() -> None:
    harness = GroupHarness()
    harness.become_leader()
    harness.group.propose(command(1), harness.outcomes.append)
    logged = harness.write()
    assert logged is not None
    harness.group.handle_write_result(GroupWriteResult(logged.state, [], {}), harness.send)
    confirmed: list[RaftResult] = []
    harness.group.confirm_read(confirmed.append)
    applying = harness.write()
    assert applying is not None
    assert applying.commands
    queued: list[RaftResult] = []
    harness.group.confirm_read(queued.append)
    assert (confirmed, queued) == ([], [])
    harness.group.stop()
    assert (confirmed, queued) == ([RaftResult.UNKNOWN], [RaftResult.NOT_LEADER])
