"""What the driver adds to a node's figures: its queues, its age, its disk."""

import asyncio
from typing import Any

import pytest

from dynakv.errors import StorageError
from dynakv.node.status import NodeStatus, StoreStats
from tests.support.driver import FakeNode, Shell, get, ignore, run, turns

NODE = NodeStatus(
    starts=1,
    commit_sequence=2,
    layout_digest=3,
    newest_epoch=1,
    clock_in_sync=True,
    clock_jumps=0,
    disk_full=False,
    peers=[],
    cache_bytes=0,
    cache_bytes_max=0,
    cache_entries=0,
    cache_hits=0,
    cache_misses=0,
    hints=[],
    counters={},
)
STORE = StoreStats(1, 2, 3, 0.5)


class Node(FakeNode):
    def status(self) -> NodeStatus:
        return NODE


def test_unanswered_keys_and_uptime_stand_beside_the_node_s_own_figures() -> None:
    async def test() -> None:
        shell = Shell(Node())
        await asyncio.sleep(5)
        shell.driver.submit(get(3), ignore)
        shell.driver.submit(get(4), ignore)
        await turns()
        figures = shell.admin.status()
        assert figures.node is NODE
        assert (figures.queues.client_keys, figures.queues.peer_keys) == (7, 0)
        assert figures.uptime_ms == 5_000

    run(test)


def test_the_disk_s_part_is_the_disk_s_to_say() -> None:
    async def test() -> None:
        shell = Shell(Node())
        disk: Any = shell.disk

        async def measured() -> StoreStats:
            return STORE

        async def failed() -> StoreStats:
            raise StorageError("gone")

        disk.stats = measured
        assert await shell.admin.store_stats() is STORE
        disk.stats = failed
        with pytest.raises(StorageError):
            await shell.admin.store_stats()

    run(test)
