"""Tests of the rounds of the ReadIndex queue (dissertation, section 6.4)."""

from dynakv.core.raft.messages import Message, MessageType
from dynakv.core.raft.read_index import ReadIndexQueue
from tests.core.raft.group import ids

ONE, TWO = ids(1, 2)


def read(context: bytes) -> Message:
    return Message(MessageType.READ_INDEX, context=context)


def test_reads_join_a_round_until_its_heartbeats_are_sent() -> None:
    reads = ReadIndexQueue()
    assert reads.add(read(b"a"), 5, ONE)
    assert not reads.add(read(b"b"), 6, ONE)
    reads.close_round()
    assert reads.add(read(b"c"), 7, ONE)
    assert [r.round for r in reads.waiting] == [1, 1, 2]
    assert reads.newest_waiting_round() == 2


def test_confirming_a_round_confirms_earlier_rounds_but_not_later_ones() -> None:
    reads = ReadIndexQueue()
    for context in (b"a", b"b", b"c"):
        reads.add(read(context), 5, ONE)
        reads.close_round()
    assert [r.message.context for r in reads.confirm(2)] == [b"a", b"b"]
    assert len(reads) == 1
    assert reads.confirm(2) == []


def test_an_acknowledged_round_never_decreases() -> None:
    reads = ReadIndexQueue()
    reads.acknowledge(TWO, 5)
    assert reads.acknowledge(TWO, 3) == {TWO: 5}
