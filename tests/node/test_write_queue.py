"""The write queue forms transactions in order and skips writes that would miss their deadlines."""

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.store.operations import (
    MergeRecords,
    PutMetadata,
    PutMetadataResult,
    RaiseClockBound,
    RaiseClockBoundResult,
    WriteOperation,
    WriteOperationResult,
)
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.write_queue import WriteQueue

LATE = PeerFailure(FailureReason.OVERLOADED)
WRITTEN = PutMetadataResult()


def merge_of(rows: int = 1) -> MergeRecords:
    return MergeRecords(7, [0] * rows, [make_record(b"%d" % i, b"v", 0, 1, 1) for i in range(rows)])


def test_a_new_clock_bound_overtakes_all_waiting_writes() -> None:
    queue, clock_bound, rows = (
        WriteQueue(),
        RaiseClockBound(5),
        merge_of(limits.storage.TRANSACTION_ROWS_MAX - 1),
    )
    operations: list[WriteOperation] = [rows, rows, clock_bound]
    for call_id, operation in enumerate(operations):
        queue.append(call_id, operation, 0)
    assert queue.take(0) == [clock_bound, rows]
    assert queue.complete([RaiseClockBoundResult(5), WRITTEN], 0) == [
        (2, RaiseClockBoundResult(5)),
        (0, WRITTEN),
    ]


def test_a_late_write_is_skipped_and_answered_in_order() -> None:
    queue = WriteQueue()
    operations = [merge_of(n) for n in range(1, 6)]
    for call_id, deadline_ms in enumerate([0, 99, 100, 99, 0]):
        queue.append(call_id, operations[call_id], deadline_ms)
    assert queue.take(100) == [operations[0], operations[2], operations[4]]
    results: list[WriteOperationResult] = [
        PutMetadataResult(),
        RaiseClockBoundResult(1),
        RaiseClockBoundResult(2),
    ]
    completed = queue.complete(results, 0)
    assert completed == [(0, results[0]), (1, LATE), (2, results[1]), (3, LATE), (4, results[2])]
    assert (queue.bytes, len(queue)) == (0, 0)


def test_late_writes_take_no_space_in_a_transaction() -> None:
    queue, last = WriteQueue(), PutMetadata({"a": b""})
    for call_id in range(3):
        queue.append(call_id, merge_of(limits.storage.TRANSACTION_ROWS_MAX), 99)
    queue.append(3, last, 0)
    assert queue.take(100) == [last]
    assert queue.complete([WRITTEN], 0) == [(0, LATE), (1, LATE), (2, LATE), (3, WRITTEN)]


def test_the_transaction_is_empty_if_all_writes_are_late() -> None:
    queue = WriteQueue()
    queue.append(1, merge_of(), 99)
    assert queue.take(100) == []
    assert queue.complete([], 0) == [(1, LATE)]
    assert queue.bytes == 0


def test_a_write_that_would_finish_late_is_skipped_but_one_stall_does_not_skip_all() -> None:
    queue = WriteQueue()
    queue.append(0, merge_of(), 0)
    queue.take(100)
    queue.complete([WRITTEN], 40)
    for call_id, deadline_ms in enumerate([239, 240]):
        queue.append(call_id, merge_of(), deadline_ms)
    assert len(queue.take(200)) == 1
    assert queue.complete([WRITTEN], 9_000) == [(0, LATE), (1, WRITTEN)]
    for expected in ([(2, LATE)], [(2, WRITTEN)]):
        queue.append(2, merge_of(), 1_100)
        assert queue.complete([WRITTEN] * len(queue.take(1_000)), 0) == expected
