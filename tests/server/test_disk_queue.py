"""Claims about `dynakv.server.disk_queue`: what need not wait, and what is not worth doing."""

import asyncio

from dynakv import limits
from dynakv.core.store.operations import RaiseClockBound, ScanRecords
from dynakv.node.messages.effects import STORE, SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from tests.support.driver import FastLoop, Shell, merge, read, run, turns

LATE = PeerFailure(FailureReason.OVERLOADED)


def test_the_clocks_ceiling_does_not_wait_behind_rows() -> None:
    async def test() -> None:
        shell, ceiling = Shell(), RaiseClockBound(5)
        await shell.wants(merge(1))
        await shell.wants(
            *(merge(call, limits.storage.TRANSACTION_ROWS_MAX // 2) for call in range(2, 9))
        )
        await shell.wants(SendRequest(9, STORE, ceiling, 0))
        assert ceiling not in shell.disk.commit()
        assert ceiling in shell.disk.commit()

    run(test)


def test_pages_that_nobody_waits_for_are_not_read_and_keys_behind_them_are() -> None:
    async def test() -> None:
        shell, loop = Shell(), asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        soon_ms = loop.now().mono_ms + 1_000
        await shell.wants(
            *(read(call, limits.storage.READ_KEYS_MAX) for call in range(limits.storage.READERS))
        )
        page = ScanRecords(
            1, [0], b"", None, None, limits.storage.PAGE_ROWS_MAX, limits.storage.PAGE_BYTES_MAX
        )
        await shell.wants(*(SendRequest(call, STORE, page, soon_ms) for call in range(10, 20)))
        loop.seconds += 1.1
        await shell.wants(read(20, 1, soon_ms + 1_000))
        await turns()
        assert shell.fake.told == [(f"reply to {call}", LATE) for call in range(10, 20)]
        shell.disk.read()
        assert [len(requests) for requests, _ in shell.disk.reads] == [1, 1]

    run(test)


def test_writes_that_nobody_waits_for_are_not_done_before_live_ones() -> None:
    async def test() -> None:
        shell, loop = Shell(), asyncio.get_running_loop()
        assert isinstance(loop, FastLoop)
        soon_ms = loop.now().mono_ms + 1_000
        await shell.wants(merge(1))
        rows = merge(0, limits.storage.TRANSACTION_ROWS_MAX).message
        await shell.wants(*(SendRequest(call, STORE, rows, soon_ms) for call in range(2, 12)))
        await shell.wants(SendRequest(12, STORE, rows, soon_ms + 9_000))
        loop.seconds += 5
        shell.disk.commit()
        shell.disk.commit()
        assert not shell.disk.commits
        await turns()
        replies = [(what, reply) for what, reply in shell.fake.told if what != "committed"]
        assert replies[1:-1] == [(f"reply to {call}", LATE) for call in range(2, 12)]
        assert [replies[0][0], replies[-1][0]] == ["reply to 1", "reply to 12"]

    run(test)
