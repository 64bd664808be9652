"""Tests for the status that `AdminService` collects from the node, the driver and the disk."""

import asyncio
from typing import Any

import pytest

from dynakv.errors import StorageError
from dynakv.node.status import NodeStatus, StoreStats
from tests.support.driver import DriverHarness, FakeNode, get, ignore, run, run_iterations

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


def test_status_includes_queue_lengths_and_uptime() -> None:
    async def test() -> None:
        harness = DriverHarness(Node())
        await asyncio.sleep(5)
        harness.driver.submit(get(3), ignore)
        harness.driver.submit(get(4), ignore)
        await run_iterations()
        status = harness.admin.status()
        assert status.node == NODE
        assert (status.queues.client_keys, status.queues.peer_keys) == (7, 0)
        assert status.uptime_ms == 5_000

    run(test)


def test_store_stats_and_their_errors_come_from_the_disk() -> None:
    async def test() -> None:
        harness = DriverHarness(Node())
        disk: Any = harness.disk

        def return_stats() -> StoreStats:
            return STORE

        def fail() -> StoreStats:
            raise StorageError("gone")

        disk.stats = return_stats
        assert harness.admin.store_stats() is STORE
        disk.stats = fail
        with pytest.raises(StorageError):
            harness.admin.store_stats()

    run(test)
