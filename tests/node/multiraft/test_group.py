"""Claims about `dynakv.node.multiraft.group`: who waits is told once, and what a write holds."""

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


class Alone:
    """A group of some members, of which this test plays all but one."""

    def __init__(self, *voters: MemberId, room_bytes: int = 1_000) -> None:
        state = GroupState(5, ME, 1, MemberId(0), 1, 1, 0, 1, 1, 1, ConfState(voters or (ME,)), 0)
        nodes = {voter: NodeId(f"n{voter}") for voter in voters or (ME,)}
        config = RaftConfig(ME, forward_proposals=False, uncommitted_bytes_max=room_bytes)
        self.group = RaftGroup((7, 0), state, [], nodes, config, Random(1), lambda: 0)
        self.sent: list[Message] = []
        self.decided: list[tuple[OperationResult, ...] | RaftResult] = []

    def send(self, group: RaftGroup, messages: tuple[Message, ...]) -> None:
        assert group is self.group
        self.sent += messages

    def write(self) -> GroupWrite | None:
        if self.group.has_queued_commands:
            self.group.propose_queued(100 << 16, 9)
        if self.group.has_queued_reads:
            self.group.start_read_round()
        return self.group.process_readies(self.send)

    def settle(self) -> None:
        """Let the disk do everything until nothing is left."""
        while (write := self.write()) is not None:
            results: list[tuple[OperationResult, ...]] = [() for _ in write.commands]
            self.group.handle_write_result(GroupWriteResult(write.state, results, {}), self.send)

    def lead(self) -> None:
        self.group.raft.campaign()
        if OTHER in self.group.nodes:
            for kind in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE):
                self.settle()
                term = self.group.raft.member.term + (kind is MessageType.PRE_VOTE_RESPONSE)
                self.group.raft.step(Message(kind, ME, OTHER, term))
        self.settle()
        assert self.group.is_leader

    def acknowledge(self) -> None:
        """Let the other member hold all that there is."""
        member = self.group.raft.member
        held = Message(MessageType.APPEND_RESPONSE, ME, OTHER, member.term, index=member.log.last)
        self.group.raft.step(held)
        self.settle()


def command(sequence: int) -> RaftCommand:
    return RaftCommand(0, 0, (Put(b"k", b"v"),), 5, sequence)


def test_commands_of_one_turn_share_an_entry_and_carry_the_leaders_time() -> None:
    alone = Alone()
    alone.lead()
    for sequence in (1, 2):
        alone.group.propose(command(sequence), alone.decided.append)
    write = alone.write()
    assert write is not None
    assert len([entry for entry in write.entries if entry.data]) == 1
    alone.group.handle_write_result(
        GroupWriteResult(write.state, [()] * len(write.commands), {}), alone.send
    )
    applied = alone.write()
    assert applied is not None
    assert [c.sequence for c in applied.commands] == [1, 2]
    assert {(c.time, c.writer) for c in applied.commands} == {(100 << 16, 9)}


def test_a_request_asked_twice_while_it_waits_is_proposed_once_and_answered_twice() -> None:
    alone = Alone()
    alone.lead()
    alone.group.propose(command(1), alone.decided.append)
    alone.group.propose(command(1), alone.decided.append)
    alone.settle()
    assert alone.decided == [(), ()]


def test_what_waits_is_lost_with_leadership() -> None:
    alone = Alone(ME, OTHER)
    alone.lead()
    alone.group.propose(command(1), alone.decided.append)
    reads: list[RaftResult] = []
    alone.group.confirm_read(reads.append)
    alone.settle()
    assert alone.decided == []
    newer = alone.group.raft.member.term + 1
    alone.group.raft.step(Message(MessageType.HEARTBEAT, ME, OTHER, newer, commit=1))
    alone.settle()
    assert alone.decided == [RaftResult.UNKNOWN]
    assert reads == [RaftResult.UNKNOWN]


def done_of(alone: Alone, *sequences: int) -> list[int]:
    """Propose commands in this order; return in which they are done."""
    order: list[int] = []
    for sequence in sequences:
        alone.group.propose(command(sequence), lambda _, sequence=sequence: order.append(sequence))
    alone.settle()
    alone.acknowledge()
    return order


@pytest.mark.parametrize("refused", [1, 2])
def test_what_found_no_room_goes_before_what_came_later(refused: int) -> None:
    """Also where it is on its way back while another one is refused."""
    alone = Alone(ME, OTHER, room_bytes=1)
    alone.lead()
    for sequence in range(1, 2 + refused):
        alone.group.propose(command(sequence), alone.decided.append)
        alone.settle()
    assert alone.decided == [RaftResult.BUSY] * refused
    alone.acknowledge()
    assert done_of(alone, 4, 2) == [2, 4]


def test_what_found_no_room_does_not_overtake_what_was_lost_with_leadership() -> None:
    alone = Alone(ME, OTHER, room_bytes=1)
    alone.lead()
    for sequence in (1, 2):
        alone.group.propose(command(sequence), alone.decided.append)
        alone.settle()
    newer = alone.group.raft.member.term + 1
    alone.group.raft.step(Message(MessageType.HEARTBEAT, ME, OTHER, newer, commit=1))
    alone.settle()
    assert alone.decided == [RaftResult.BUSY, RaftResult.UNKNOWN]
    alone.lead()
    alone.acknowledge()
    assert done_of(alone, 1, 2) == [1, 2]


def test_a_follower_takes_neither_commands_nor_reads() -> None:
    alone = Alone(ME, OTHER)
    reads: list[RaftResult] = []
    alone.group.propose(command(1), alone.decided.append)
    alone.group.confirm_read(reads.append)
    alone.settle()
    assert alone.decided == [RaftResult.NOT_LEADER]
    assert reads == [RaftResult.NOT_LEADER]


def test_a_command_without_a_request_id_cannot_be_waited_for() -> None:
    alone = Alone()
    with pytest.raises(AssertionError):
        alone.group.propose(RaftCommand(0, 0, (Put(b"k", b"v"),)), alone.decided.append)


def test_group_time_passes_by_a_command_that_does_nothing_else() -> None:
    alone = Alone()
    alone.lead()
    verdicts: list[RaftResult] = []
    alone.group.advance_time(5, verdicts.append)
    alone.write()
    assert verdicts == []
    alone.group.stop()
    assert verdicts == [RaftResult.UNKNOWN]


def test_a_member_with_a_damaged_row_is_out_of_it() -> None:
    alone = Alone()
    alone.lead()
    alone.group.propose(command(1), alone.decided.append)
    write = alone.write()
    assert write is not None
    alone.group.handle_write_result(GroupWriteResult(write.state, [], {}, b"k"), alone.send)
    assert alone.decided == [RaftResult.UNKNOWN]
    assert not alone.group.is_leader
    assert alone.write() is None


def test_what_one_transaction_left_is_asked_for_before_anything_else() -> None:
    alone = Alone()
    alone.lead()
    for sequence in (1, 2, 3):
        alone.group.propose(command(sequence), alone.decided.append)
    logged = alone.write()
    assert logged is not None
    alone.group.handle_write_result(GroupWriteResult(logged.state, [], {}), alone.send)
    applying = alone.write()
    assert applying is not None
    before = alone.group.state
    later = replace(applying.state, time=applying.state.time + 1)
    alone.group.handle_write_result(GroupWriteResult(later, [()], {}), alone.send)
    assert alone.decided == [()]
    assert alone.group.state == before
    rest = alone.write()
    assert rest is not None
    assert rest.state == later
    assert [one.sequence for one in rest.commands] == [2, 3]
    assert alone.write() is None  # it is under way
    alone.group.handle_write_result(GroupWriteResult(rest.state, [(), ()], {}), alone.send)
    assert alone.decided == [(), (), ()]
    assert alone.group.state == later


def test_a_group_does_not_sleep_over_a_read_that_waits() -> None:
    alone = Alone()
    alone.lead()
    assert alone.group.is_idle
    alone.group.confirm_read(alone.decided.append)
    assert not alone.group.is_idle


def test_reads_of_a_dropped_group_end_at_once() -> None:
    alone = Alone()
    alone.lead()
    alone.group.propose(command(1), alone.decided.append)
    logged = alone.write()
    assert logged is not None
    alone.group.handle_write_result(GroupWriteResult(logged.state, [], {}), alone.send)
    confirmed: list[RaftResult] = []
    alone.group.confirm_read(confirmed.append)
    applying = alone.write()
    assert applying is not None
    assert applying.commands
    asked: list[RaftResult] = []
    alone.group.confirm_read(asked.append)
    assert (confirmed, asked) == ([], [])
    alone.group.stop()
    assert (confirmed, asked) == ([RaftResult.UNKNOWN], [RaftResult.NOT_LEADER])
