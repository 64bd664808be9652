"""Tests for the priorities and deadlines of storage operations."""

import asyncio

from dynakv import limits
from dynakv.core.store.operations import RaiseClockBound, ScanRecords
from dynakv.node.messages.effects import STORE, SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from tests.support.driver import DriverHarness, VirtualTimeLoop, merge, read, run, run_iterations

LATE = PeerFailure(FailureReason.OVERLOADED)


def test_raising_the_clock_bound_does_not_wait_behind_row_writes() -> None:
    async def test() -> None:
        harness, clock_bound = DriverHarness(), RaiseClockBound(5)
        await harness.emit(merge(1))
        await harness.emit(
            *(merge(call, limits.storage.TRANSACTION_ROWS_MAX // 2) for call in range(2, 9))
        )
        await harness.emit(SendRequest(9, STORE, clock_bound, 0))
        assert clock_bound not in harness.disk.commit()
        assert clock_bound in harness.disk.commit()

    run(test)


def test_expired_scans_are_skipped_and_later_reads_are_served() -> None:
    async def test() -> None:
        harness, loop = DriverHarness(), asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        soon_ms = loop.now().mono_ms + 1_000
        await harness.emit(
            *(read(call, limits.storage.READ_KEYS_MAX) for call in range(limits.storage.READERS))
        )
        page = ScanRecords(
            1, [0], b"", None, None, limits.storage.PAGE_ROWS_MAX, limits.storage.PAGE_BYTES_MAX
        )
        await harness.emit(*(SendRequest(call, STORE, page, soon_ms) for call in range(10, 20)))
        loop.seconds += 1.1
        await harness.emit(read(20, 1, soon_ms + 1_000))
        await run_iterations()
        assert harness.fake.events == [(f"reply to {call}", LATE) for call in range(10, 20)]
        harness.disk.read()
        assert [len(requests) for requests, _ in harness.disk.reads] == [1, 1]

    run(test)


def test_expired_writes_are_skipped_and_later_writes_are_committed() -> None:
    async def test() -> None:
        harness, loop = DriverHarness(), asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)
        soon_ms = loop.now().mono_ms + 1_000
        await harness.emit(merge(1))
        rows = merge(0, limits.storage.TRANSACTION_ROWS_MAX).message
        await harness.emit(*(SendRequest(call, STORE, rows, soon_ms) for call in range(2, 12)))
        await harness.emit(SendRequest(12, STORE, rows, soon_ms + 9_000))
        loop.seconds += 5
        harness.disk.commit()
        harness.disk.commit()
        assert not harness.disk.commits
        await run_iterations()
        replies = [(kind, reply) for kind, reply in harness.fake.events if kind != "committed"]
        assert replies[1:-1] == [(f"reply to {call}", LATE) for call in range(2, 12)]
        assert [replies[0][0], replies[-1][0]] == ["reply to 1", "reply to 12"]

    run(test)


def test_a_commit_or_read_that_runs_for_too_long_is_reported_as_a_stalled_disk() -> None:
    async def test() -> None:
        harness, loop = DriverHarness(), asyncio.get_running_loop()
        assert isinstance(loop, VirtualTimeLoop)

        def problems() -> list[str]:
            return [problem.message for problem in harness.driver.find_problems()]

        await harness.emit(merge(1))
        loop.seconds += limits.server.DISK_STALL_MS / 1000 - 1
        await harness.emit(read(2, 1))
        assert problems() == []
        loop.seconds += 10
        assert problems() == ["has a stalled disk: a commit has been running for 12 s"]
        harness.disk.commit()
        assert problems() == ["has a stalled disk: a read has been running for 10 s"]
        harness.disk.read()
        assert problems() == []

    run(test)
