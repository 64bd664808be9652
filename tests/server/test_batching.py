"""Tests for which requests the batcher dispatches together, and for how long it makes them wait."""

import pytest

from dynakv import limits
from dynakv.server.batching import AdaptiveBatcher

HOLD_S = limits.server.BATCH_HOLD_MS_MIN / 1000


def dispatch(batcher: AdaptiveBatcher[str], now_s: float) -> tuple[int, list[str]]:
    """Dispatch all queued requests, and return the batch number and the requests."""
    number = batcher.begin(now_s)
    return number, [batcher.take() for _ in range(len(batcher.queue))]


def test_an_idle_batcher_dispatches_immediately() -> None:
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    batcher.append("a", 1)
    assert batcher.wait_s(1.0) == 0.0


def test_requests_wait_for_the_previous_batch_and_are_dispatched_together() -> None:
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    batcher.append("a", 3)
    number, _ = dispatch(batcher, 1.0)
    batcher.append("b", 1)
    batcher.append("c", 1)
    batcher.record_response(number, 2, 0.999, 1.0)
    assert batcher.wait_s(1.0) > 0
    batcher.record_response(number, 1, 0.999, 1.0)
    assert batcher.wait_s(1.0) == 0.0
    assert dispatch(batcher, 1.0)[1] == ["b", "c"]


def test_the_wait_for_the_previous_batch_is_limited() -> None:
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    batcher.append("slow", 1)
    dispatch(batcher, 1.0)
    batcher.append("b", 1)
    assert 0 < batcher.wait_s(1.0) <= HOLD_S
    assert batcher.wait_s(1.0 + HOLD_S) == 0.0


def test_a_late_response_to_an_older_batch_delays_nothing() -> None:
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    batcher.append("slow", 1)
    slow, _ = dispatch(batcher, 1.0)
    batcher.append("b", 1)
    number, _ = dispatch(batcher, 1.0 + HOLD_S)
    batcher.record_response(number, 1, 0.999, 1.0)
    batcher.append("c", 1)
    assert batcher.wait_s(1.0 + HOLD_S) == 0.0
    batcher.record_response(slow, 1, 0.999, 1.0)
    assert batcher.wait_s(1.0 + HOLD_S) == 0.0


def test_a_full_batch_does_not_wait() -> None:
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    batcher.append("a", 1)
    dispatch(batcher, 1.0)
    batcher.append("b", limits.server.BATCH_TARGET_KEYS - 1)
    assert batcher.wait_s(1.0) > 0
    batcher.append("c", 1)
    assert batcher.wait_s(1.0) == 0.0


def test_requests_that_are_not_taken_go_into_the_next_batch() -> None:
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    batcher.append("a", 1)
    batcher.append("b", 2)
    number = batcher.begin(1.0)
    assert batcher.take() == "a"
    assert batcher.waiting_keys == 2
    batcher.record_response(number, 1, 0.999, 1.0)
    assert batcher.wait_s(1.0) == 0.0
    assert dispatch(batcher, 1.0)[1] == ["b"]


def test_the_wait_grows_with_latency_up_to_a_limit() -> None:
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    for latency_s, least_ms, most_ms in ((0.02, 39, 41), (3.0, 100, 100), (0.001, 5, 6)):
        for _ in range(30):
            batcher.append("a", limits.server.BATCH_TARGET_KEYS)
            number, _ = dispatch(batcher, 1.0)
            batcher.record_response(number, limits.server.BATCH_TARGET_KEYS, 1.0, 1.0 + latency_s)
        batcher.append("b", 1)
        dispatch(batcher, 1.0)
        batcher.append("c", 1)
        assert least_ms <= round(batcher.wait_s(1.0) * 1000, 3) <= most_ms
        dispatch(batcher, 2.0)


def batcher_with_latency(
    in_flight: int, waiting: int, latency_s: float = 0.03, *, costly: bool = False
) -> AdaptiveBatcher[str]:
    """Return a batcher with the given latency, whose latest batch was answered at time 2.0."""
    batcher: AdaptiveBatcher[str] = AdaptiveBatcher(0, causes_fsync=costly)
    batcher.append("earlier", limits.server.BATCH_LATENCY_WINDOW_KEYS)
    batcher.record_response(
        dispatch(batcher, 0.0)[0], limits.server.BATCH_LATENCY_WINDOW_KEYS, 0.0, latency_s
    )
    batcher.append("first half", in_flight)
    number, _ = dispatch(batcher, 2.0 - latency_s)
    batcher.append("second half", waiting)
    batcher.record_response(number, in_flight, 2.0 - latency_s, 2.0)
    return batcher


def test_a_batch_lingers_until_the_clients_return_or_time_runs_out() -> None:
    batcher = batcher_with_latency(10, 10)
    batcher.append("most of the first half", 9)
    assert batcher.wait_s(2.0) == pytest.approx(0.01, abs=0.0011)
    assert batcher.wait_s(2.011) == 0.0
    batcher.append("the last", 1)
    assert batcher.wait_s(2.0) == 0.0


@pytest.mark.parametrize(
    ("keys", "costly", "wait_s"), [(192, True, 0.022), (192, False, 0.01), (20, True, 0.01)]
)
def test_a_large_write_batch_lingers_longer(keys: int, costly: bool, wait_s: float) -> None:
    batcher = batcher_with_latency(keys - 1, 1, costly=costly)
    assert batcher.wait_s(2.0) == pytest.approx(wait_s, abs=0.0011)


def test_a_single_client_never_waits() -> None:
    batcher = batcher_with_latency(1, 0)
    batcher.append("again", 1)
    assert batcher.wait_s(2.0) == 0.0


@pytest.mark.parametrize("latency_s", [0.002, limits.server.BATCH_HOLD_MS_MAX / 1000 + 0.001])
def test_a_batch_does_not_linger_on_a_fast_node_or_beyond_the_maximum_wait(
    latency_s: float,
) -> None:
    assert batcher_with_latency(10, 10, latency_s).wait_s(2.0) == 0.0


def test_an_urgent_request_shortens_the_wait_of_its_own_batch_only() -> None:
    batcher = batcher_with_latency(10, 10)
    batcher.append("urgent", 1, 2.002)
    batcher.append("patient", 1, 3.0)
    assert batcher.wait_s(2.002) == 0.0
    dispatch(batcher, 2.002)
    batcher.append("later", 1, 3.0)
    assert batcher.wait_s(2.003) > 0
