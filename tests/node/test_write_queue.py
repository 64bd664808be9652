"""Claims about `dynakv.node.write_queue`: what is written next, and what is answered when."""

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.store.operations import (
    MergeRecords,
    PutMetadata,
    PutMetadataResult,
    RaiseClockBound,
    RaiseClockBoundResult,
)
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.write_queue import WriteQueue

LATE = PeerFailure(FailureReason.OVERLOADED)
KEPT = PutMetadataResult()


def merging(rows: int = 1) -> MergeRecords:
    return MergeRecords(7, [0] * rows, [make_record(b"%d" % i, b"v", 0, 1, 1) for i in range(rows)])


def test_the_clocks_ceiling_overtakes_all_that_waits() -> None:
    queue, ceiling, rows = (
        WriteQueue(),
        RaiseClockBound(5),
        merging(limits.storage.TRANSACTION_ROWS_MAX - 1),
    )
    for call, operation in enumerate([rows, rows, ceiling]):
        queue.append(call, operation, 0)
    assert queue.take(0) == [ceiling, rows]
    assert queue.complete([RaiseClockBoundResult(5), KEPT], 0) == [
        (2, RaiseClockBoundResult(5)),
        (0, KEPT),
    ]


def test_what_is_too_late_is_not_written_and_answered_in_its_place() -> None:
    queue = WriteQueue()
    some = [merging(n) for n in range(1, 6)]
    for call, deadline_ms in enumerate([0, 99, 100, 99, 0]):
        queue.append(call, some[call], deadline_ms)
    assert queue.take(100) == [some[0], some[2], some[4]]
    replies = [PutMetadataResult(), RaiseClockBoundResult(1), RaiseClockBoundResult(2)]
    answers = queue.complete(replies, 0)
    assert answers == [(0, replies[0]), (1, LATE), (2, replies[1]), (3, LATE), (4, replies[2])]
    assert (queue.bytes, len(queue)) == (0, 0)


def test_late_writes_take_no_room_in_a_transaction() -> None:
    queue, last = WriteQueue(), PutMetadata({"a": b""})
    for call in range(3):
        queue.append(call, merging(limits.storage.TRANSACTION_ROWS_MAX), 99)
    queue.append(3, last, 0)
    assert queue.take(100) == [last]
    assert queue.complete([KEPT], 0) == [(0, LATE), (1, LATE), (2, LATE), (3, KEPT)]


def test_where_all_is_too_late_there_is_nothing_to_write() -> None:
    queue = WriteQueue()
    queue.append(1, merging(), 99)
    assert queue.take(100) == []
    assert queue.complete([], 0) == [(1, LATE)]
    assert queue.bytes == 0


def test_what_would_be_too_late_at_its_end_is_not_begun_but_one_hang_stops_nothing_for_good() -> (
    None
):
    queue = WriteQueue()
    queue.append(0, merging(), 0)
    queue.take(100)
    queue.complete([KEPT], 40)
    for call, deadline_ms in enumerate([239, 240]):
        queue.append(call, merging(), deadline_ms)
    assert len(queue.take(200)) == 1
    assert queue.complete([KEPT], 9_000) == [(0, LATE), (1, KEPT)]
    for expected in ([(2, LATE)], [(2, KEPT)]):
        queue.append(2, merging(), 1_100)
        assert queue.complete([KEPT] * len(queue.take(1_000)), 0) == expected
