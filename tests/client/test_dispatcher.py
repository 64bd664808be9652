"""The batching rules of `BatchQueue` and `ResponseSizeEstimator`, without I/O."""

from typing import Any

from dynakv.client import settings
from dynakv.client.dispatcher import BatchKey, BatchQueue, ResponseSizeEstimator
from dynakv.client.operation import Operation, OperationKind, RequestOptions

TERMS = RequestOptions("default", 0)
KEY = BatchKey("127.0.0.1:1", TERMS, 2_000, True)
MANY = settings.BATCH_KEYS_MAX


def op(name: str = "k", value: bytes = b"", batch_max: int = 0) -> Operation:
    done: Any = None
    queue = Operation(OperationKind.PUT, name.encode(), TERMS, done, 0, 2_000, value=value)
    queue.batch_keys_max = batch_max
    return queue


def make_queue(*ops: Operation, keys_max: int = MANY) -> BatchQueue:
    queue = BatchQueue(KEY, keys_max)
    for one in ops:
        queue.add(one)
    return queue


def test_an_idle_queue_sends_all_operations_immediately_and_in_order() -> None:
    ops = [op(f"k{i}") for i in range(5)]
    queue = make_queue(*ops)
    assert queue.take(MANY) == ops
    assert queue.take(MANY) == []
    assert not queue.is_idle
    queue.finish_request()
    assert queue.is_idle


def test_a_partial_batch_waits_for_the_request_in_flight() -> None:
    queue = make_queue(op())
    queue.take(MANY)
    later = [op("a"), op("b")]
    for one in later:
        queue.add(one)
    assert queue.take(MANY) == []
    queue.finish_request()
    assert queue.take(MANY) == later


def test_an_overdue_batch_is_sent_despite_a_request_in_flight() -> None:
    queue = make_queue(op())
    queue.take(MANY)
    late = op("late")
    queue.add(late)
    assert queue.take(MANY, overdue=True) == [late]


def test_full_batches_are_sent_up_to_the_in_flight_limit() -> None:
    queue = make_queue(*(op() for _ in range((settings.IN_FLIGHT_MAX + 2) * MANY)))
    sent = []
    while batch := queue.take(MANY):
        sent.append(len(batch))
    assert sent == [MANY] * settings.IN_FLIGHT_MAX
    assert queue.take(MANY, overdue=True) == []
    queue.finish_request()
    assert len(queue.take(MANY)) == MANY


def test_a_batch_is_limited_in_bytes_but_holds_at_least_one_operation() -> None:
    half = bytes(settings.BATCH_BYTES_MAX // 2)
    huge = op("huge", bytes(settings.BATCH_BYTES_MAX * 2))
    first, second = op("a", half), op("b", half)
    queue = make_queue(first, second, huge)
    assert queue.take(MANY) == [first]
    assert queue.take(MANY) == [second]  # The queued operations fill a batch.
    assert queue.take(MANY) == [huge]


def test_the_batch_limit_of_an_operation_is_respected() -> None:
    small = [op("a", batch_max=2), op("b", batch_max=2), op("c", batch_max=2)]
    queue = make_queue(op("x"), op("y"), *small)
    assert [o.key for o in queue.take(MANY)] == [b"x", b"y"]
    assert [o.key for o in queue.take(MANY, overdue=True)] == [b"a", b"b"]
    alone = make_queue(op("x", batch_max=1), op("y"))
    assert len(alone.take(MANY)) == 1


def test_without_coalescing_nothing_waits() -> None:
    queue = make_queue(*(op() for _ in range(20)), keys_max=1)
    assert [len(queue.take(MANY)) for _ in range(20)] == [1] * 20


def test_drain_empties_the_queue() -> None:
    ops = [op(), op()]
    queue = make_queue(*ops)
    assert queue.drain() == ops
    assert len(queue) == 0
    assert queue.take(MANY) == []


def test_the_batch_size_drops_after_large_responses_and_recovers_slowly() -> None:
    size = ResponseSizeEstimator()
    assert size.keys_max() >= MANY
    size.record_response(10 * (1 << 20), 10)
    assert size.keys_max() == 4
    size.record_response(100, 1)
    assert size.keys_max() == 4
    for _ in range(200):
        size.record_response(100, 1)
    assert size.keys_max() >= MANY
    size.record_too_large(64)
    assert size.keys_max() == 32
    size.record_response(1 << 30, 1)
    assert size.keys_max() == 1


def test_the_estimator_starts_with_the_given_batch_size() -> None:
    size = ResponseSizeEstimator(16)
    assert size.keys_max() == 16
    for _ in range(100):
        size.record_response(100, 1)
    assert size.keys_max() >= MANY
