"""The throttle."""

from dynakv.backup.job import Throttle


def test_the_throttle_spaces_transfers_and_gives_no_credit_for_idle_time() -> None:
    throttle = Throttle(100)
    assert [throttle.reserve(50, 10.0) for _ in range(3)] == [0, 0.5, 1.0]
    assert [throttle.reserve(200, 99.0) for _ in range(2)] == [0, 2.0]
    assert [Throttle(0).reserve(10**9, 0.0) for _ in range(2)] == [0, 0]
