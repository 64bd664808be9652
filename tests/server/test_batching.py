"""Claims about `dynakv.server.batching`: what leaves together, what waits, and how long at most."""

import pytest

from dynakv import limits
from dynakv.server.batching import AdaptiveBatcher

HOLD_S = limits.server.BATCH_HOLD_MS_MIN / 1000


def leave(waves: AdaptiveBatcher[str], now_s: float) -> tuple[int, list[str]]:
    """Begin a wave of all that waits."""
    number = waves.begin(now_s)
    return number, [waves.take() for _ in range(len(waves.queue))]


def test_with_nothing_under_way_a_request_leaves_at_once() -> None:
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    waves.append("a", 1)
    assert waves.wait_s(1.0) == 0.0


def test_what_comes_while_a_wave_is_unanswered_leaves_together_once_it_is() -> None:
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    waves.append("a", 3)
    number, _ = leave(waves, 1.0)
    waves.append("b", 1)
    waves.append("c", 1)
    waves.record_response(number, 2, 0.999, 1.0)
    assert waves.wait_s(1.0) > 0
    waves.record_response(number, 1, 0.999, 1.0)
    assert waves.wait_s(1.0) == 0.0
    assert leave(waves, 1.0)[1] == ["b", "c"]


def test_nothing_waits_longer_than_the_hold_for_what_left_before_it() -> None:
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    waves.append("slow", 1)
    leave(waves, 1.0)
    waves.append("b", 1)
    assert 0 < waves.wait_s(1.0) <= HOLD_S
    assert waves.wait_s(1.0 + HOLD_S) == 0.0


def test_a_request_of_an_older_wave_holds_nothing_however_late_it_is_answered() -> None:
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    waves.append("slow", 1)
    slow, _ = leave(waves, 1.0)
    waves.append("b", 1)
    number, _ = leave(waves, 1.0 + HOLD_S)
    waves.record_response(number, 1, 0.999, 1.0)
    waves.append("c", 1)
    assert waves.wait_s(1.0 + HOLD_S) == 0.0
    waves.record_response(slow, 1, 0.999, 1.0)
    assert waves.wait_s(1.0 + HOLD_S) == 0.0


def test_many_keys_need_not_wait() -> None:
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    waves.append("a", 1)
    leave(waves, 1.0)
    waves.append("b", limits.server.BATCH_TARGET_KEYS - 1)
    assert waves.wait_s(1.0) > 0
    waves.append("c", 1)
    assert waves.wait_s(1.0) == 0.0


def test_what_a_turn_has_no_time_for_waits_for_the_next_wave() -> None:
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    waves.append("a", 1)
    waves.append("b", 2)
    number = waves.begin(1.0)
    assert waves.take() == "a"
    assert waves.waiting_keys == 2
    waves.record_response(number, 1, 0.999, 1.0)
    assert waves.wait_s(1.0) == 0.0
    assert leave(waves, 1.0)[1] == ["b"]


def test_a_node_that_takes_longer_holds_longer_up_to_a_bound() -> None:
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0)
    for took_s, least_ms, most_ms in ((0.02, 39, 41), (3.0, 100, 100), (0.001, 5, 6)):
        for _ in range(30):
            waves.append("a", limits.server.BATCH_TARGET_KEYS)
            number, _ = leave(waves, 1.0)
            waves.record_response(number, limits.server.BATCH_TARGET_KEYS, 1.0, 1.0 + took_s)
        waves.append("b", 1)
        leave(waves, 1.0)
        waves.append("c", 1)
        assert least_ms <= round(waves.wait_s(1.0) * 1000, 3) <= most_ms
        leave(waves, 2.0)


def answered_slowly(
    under_way: int, waiting: int, took_s: float = 0.03, *, costly: bool = False
) -> AdaptiveBatcher[str]:
    """Return waves that take so long, the last of which was answered at second 2."""
    waves: AdaptiveBatcher[str] = AdaptiveBatcher(0, costly=costly)
    waves.append("earlier", limits.server.BATCH_LATENCY_WINDOW_KEYS)
    waves.record_response(
        leave(waves, 0.0)[0], limits.server.BATCH_LATENCY_WINDOW_KEYS, 0.0, took_s
    )
    waves.append("first half", under_way)
    number, _ = leave(waves, 2.0 - took_s)
    waves.append("second half", waiting)
    waves.record_response(number, under_way, 2.0 - took_s, 2.0)
    return waves


def test_a_wave_lingers_for_those_just_answered_until_they_are_back_or_its_time_is_up() -> None:
    waves = answered_slowly(10, 10)
    waves.append("most of the first half", 9)
    assert waves.wait_s(2.0) == pytest.approx(0.01, abs=0.0011)
    assert waves.wait_s(2.011) == 0.0
    waves.append("the last", 1)
    assert waves.wait_s(2.0) == 0.0


@pytest.mark.parametrize(
    ("keys", "costly", "held_s"), [(192, True, 0.022), (192, False, 0.01), (20, True, 0.01)]
)
def test_a_costly_wave_lingers_longer_for_many(keys: int, costly: bool, held_s: float) -> None:
    waves = answered_slowly(keys - 1, 1, costly=costly)
    assert waves.wait_s(2.0) == pytest.approx(held_s, abs=0.0011)


def test_a_client_that_is_alone_never_waits() -> None:
    waves = answered_slowly(1, 0)
    waves.append("again", 1)
    assert waves.wait_s(2.0) == 0.0


@pytest.mark.parametrize("took_s", [0.002, limits.server.BATCH_HOLD_MS_MAX / 1000 + 0.001])
def test_neither_a_quick_node_lingers_nor_a_wave_that_has_waited_its_longest(took_s: float) -> None:
    assert answered_slowly(10, 10, took_s).wait_s(2.0) == 0.0


def test_a_request_with_little_time_takes_its_wave_along_and_hurries_no_later_one() -> None:
    waves = answered_slowly(10, 10)
    waves.append("urgent", 1, 2.002)
    waves.append("patient", 1, 3.0)
    assert waves.wait_s(2.002) == 0.0
    leave(waves, 2.002)
    waves.append("later", 1, 3.0)
    assert waves.wait_s(2.003) > 0
