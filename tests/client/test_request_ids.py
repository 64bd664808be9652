"""The sequence windows that issue the request IDs of Raft writes."""

from random import Random

from dynakv import limits
from dynakv.client.request_ids import SEQUENCES_MAX, RequestIds, SequenceWindow


def test_the_window_size_equals_the_number_of_results_that_a_group_stores() -> None:
    assert SEQUENCES_MAX == limits.raft.SESSION_RESULTS_MAX


def test_oldest_pending_advances_past_finished_requests() -> None:
    window = SequenceWindow(7)
    first, second, third = window.issue(), window.issue(), window.issue()
    assert (first, second, third, window.oldest_pending) == (1, 2, 3, 1)
    window.finish(second)
    assert window.oldest_pending == 1
    window.finish(first)
    assert window.oldest_pending == 3
    window.finish(third)
    assert window.oldest_pending == 4
    window.finish(third)
    assert (window.oldest_pending, window.issue()) == (4, 4)


def test_a_slow_request_bounds_how_far_others_may_go_ahead() -> None:
    window = SequenceWindow(7)
    slow = window.issue()
    for _ in range(SEQUENCES_MAX - 1):
        window.finish(window.issue())
    assert window.is_full
    window.finish(slow)
    assert not window.is_full


def test_waiters_take_sequence_numbers_in_order_and_before_new_callers() -> None:
    window = SequenceWindow(7)
    given = [window.issue() for _ in range(SEQUENCES_MAX)]
    taken: list[tuple[str, int]] = []

    def take(name: str, count: int) -> None:
        while count and window.can_issue:
            taken.append((name, window.issue()))
            count -= 1

    window.waiting.extend([lambda: take("a", 2), lambda: take("b", 9), lambda: take("c", 1)])
    for sequence in given[:4]:
        window.finish(sequence)
    assert not window.can_issue
    window.wake_waiters()
    names = [name for name, _ in taken]
    assert names == ["a", "a", "b", "b"]
    assert len(window.waiting) == 1
    window.finish(given[4])
    assert not window.can_issue


def test_each_group_has_a_client_id_of_its_own() -> None:
    ids = RequestIds(Random(1))
    groups = [("r", 0), ("r", 1), ("s", 0), ("r", -1)]
    clients = {ids.window(*group).client for group in groups}
    assert len(clients) == 4
    assert 0 not in clients
    assert ids.window("r", 0) is ids.window("r", 0)


def test_take_waiting_returns_each_waiter_once() -> None:
    ids = RequestIds(Random(1))
    called: list[int] = []
    ids.window("r", 0).waiting.append(lambda: called.append(1))
    for call in ids.take_waiting():
        call()
    assert list(ids.take_waiting()) == []
    assert called == [1]
