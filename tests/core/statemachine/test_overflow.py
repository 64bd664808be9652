"""Tests of `OverflowResults`: each result is returned once, and none is kept forever."""

from dynakv import limits
from dynakv.core.statemachine.overflow import OverflowResults

QUARTER_BYTES = limits.raft.OVERFLOW_RESULT_BYTES_MAX // 4


def test_a_result_can_be_taken_only_once() -> None:
    buffer = OverflowResults[str, int]()
    buffer.put("a", 1, QUARTER_BYTES)
    assert (buffer.take("a"), buffer.take("a")) == (1, None)


def test_a_replaced_result_does_not_expire_with_the_original() -> None:
    buffer = OverflowResults[str, int]()
    buffer.put("a", 1, QUARTER_BYTES)
    buffer.put("b", 2, QUARTER_BYTES)
    last = buffer.last_serial
    buffer.put("a", 3, QUARTER_BYTES)
    buffer.expire_up_to(last)
    assert (buffer.take("a"), buffer.take("b")) == (3, None)


def test_the_oldest_results_are_evicted_above_the_size_limit() -> None:
    buffer = OverflowResults[int, int]()
    for name in range(5):
        buffer.put(name, name, QUARTER_BYTES)
    assert [buffer.take(name) for name in range(5)] == [None, 1, 2, 3, 4]
    for name in range(4):  # taking a result frees its space
        buffer.put(name, name, QUARTER_BYTES)
    buffer.expire_up_to(buffer.last_serial - 2)
    buffer.put(4, 4, 2 * QUARTER_BYTES)
    assert [buffer.take(name) for name in range(5)] == [None, None, 2, 3, 4]
