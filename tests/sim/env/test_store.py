"""The simulated store commits writes in groups, takes time, and can fail."""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

from dynakv import limits
from dynakv.core.record import RowKey, make_record
from dynakv.core.store.operations import (
    MergeRecords,
    RaiseClockBound,
    ReadRecords,
    ReadRecordsResult,
    ScanRecordsResult,
    WriteOperationResult,
)
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.sim.env.disk import Disk
from dynakv.sim.env.params import draw
from dynakv.sim.env.store import Store
from dynakv.sim.env.time import SECOND, EventQueue


class Driver:
    """Collects the store's results and starts the next transaction, as a process does."""

    def __init__(self) -> None:
        self.events = EventQueue()
        self.disk = Disk("n1", 99, b"layout")
        self.results: list[tuple[list[int], int | None]] = []
        self.responses: list[
            WriteOperationResult | ReadRecordsResult | ScanRecordsResult | PeerFailure
        ] = []
        self.failures: list[str] = []
        params = replace(draw(1, 10), commit_ms=5, read_ms=5)
        self.store = Store(
            self.events, Random(1), params, self.disk, self._stored, self.failures.append
        )

    def _stored(
        self,
        calls: list[int],
        responses: Sequence[Any],
        sequence: int | None,
    ) -> None:
        self.results.append((calls, sequence))
        self.responses += responses
        if sequence is not None:
            self.store.finish_commit()
            self.store.commit()

    def run(self) -> None:
        self.events.run_until(self.events.now_us + 5 * SECOND)


def merging(key: bytes = b"k", size: int = 1) -> MergeRecords:
    return MergeRecords(7, [0], [make_record(key, b"v" * size, 0, 1, 1)])


def test_writes_queued_during_a_transaction_form_the_next_one() -> None:
    driver = Driver()
    for call in range(1, 4):
        driver.store.submit(call, merging())
        driver.store.commit()
    driver.run()
    assert driver.results == [([1], 1), ([2, 3], 2)]


def test_a_transaction_is_bounded_in_bytes() -> None:
    driver = Driver()
    for call in range(1, 4):
        driver.store.submit(call, merging(size=limits.storage.TRANSACTION_BYTES_MAX // 2 - 10))
    driver.store.commit()
    driver.run()
    assert driver.results == [([1, 2], 1), ([3], 2)]


def test_concurrent_read_may_or_may_not_see_a_transaction() -> None:
    seen: dict[bool, None] = {}
    for seed in range(20):
        driver = Driver()
        driver.store._random.seed(seed)
        driver.store.submit(1, merging())
        driver.store.commit()
        driver.store.submit(2, ReadRecords(7, [0], [b"k"]))
        driver.run()
        rows = next(
            response for response in driver.responses if isinstance(response, ReadRecordsResult)
        )
        seen[rows.rows[0] is not None] = None
    assert set(seen) == {False, True}


def test_an_error_is_reported_once_and_nothing_is_durable() -> None:
    for operation in ("write", "sync"):
        driver = Driver()
        setattr(driver.store, f"{operation}s_to_fail", 1)
        driver.store.submit(1, RaiseClockBound(9))
        driver.store.commit()
        driver.run()
        assert driver.failures == [f"disk {operation} error"]
        assert driver.results == []
        assert driver.disk.commit_sequence == 0


def test_results_of_an_earlier_run_are_discarded() -> None:
    driver = Driver()
    driver.store.submit(1, merging())
    driver.store.commit()
    driver.store.submit(2, ReadRecords(7, [0], [b"k"]))
    driver.disk.crash(survives=False)
    driver.store.begin_run()
    driver.run()
    assert driver.results == []
    driver.store.submit(3, merging())
    driver.store.commit()
    driver.run()
    assert driver.results == [([3], 1)]


def test_on_commit_reports_the_written_rows() -> None:
    driver = Driver()
    wrote: list[list[RowKey]] = []
    driver.store.on_commit = wrote.append
    driver.store.submit(1, merging(b"a"))
    driver.store.submit(2, merging(b"b"))
    driver.store.commit()
    driver.run()
    assert wrote == [[(7, 0, b"a"), (7, 0, b"b")]]


def test_commits_and_reads_are_slowed_down_independently() -> None:
    times: list[int] = []
    for write_slowdown, read_slowdown in ((100, 1), (1, 100)):
        driver = Driver()
        driver.store.write_slowdown, driver.store.read_slowdown = write_slowdown, read_slowdown
        driver.store.submit(1, merging())
        driver.store.commit()
        driver.store.submit(2, ReadRecords(7, [0], [b"k"]))
        driver.run()
        times.append(driver.results[0][0][0])
    assert times == [2, 1]


def test_write_past_its_deadline_is_rejected() -> None:
    driver = Driver()
    driver.store.submit(1, merging(), 99)
    driver.store.commit(100)
    driver.run()
    driver.store.submit(2, merging(), 99)
    driver.store.submit(3, merging(), 100)
    driver.store.commit(100)
    driver.run()
    assert driver.results == [([1], None), ([2, 3], 1)]
    assert driver.responses[:2] == [PeerFailure(FailureReason.OVERLOADED)] * 2
