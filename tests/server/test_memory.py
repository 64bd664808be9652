"""Tests for the measurement of a node's memory, and for the release of freed memory."""

import asyncio
import json
import platform
from pathlib import Path

import pytest

from dynakv import AsyncClient, limits
from dynakv.observability.rss import read_rss_bytes
from dynakv.server.memory import release_memory_periodically
from tests.process.raft_nodes import KEYSPACE, configure_raft_keyspace
from tests.support.processes import async_test, run_admin, unstarted_cluster, wait_until

MIB = 1 << 20

pytestmark = pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs Linux and glibc")


@async_test
async def test_freed_memory_between_live_blocks_is_returned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits.memory, "RELEASE_INTERVAL_MS", 1)
    blocks = [b"x" * (64 << 10) for _ in range(1_024)]
    blocks = blocks[::16]  # These keep malloc from shrinking its heap.
    before_bytes = read_rss_bytes()
    task = asyncio.create_task(release_memory_periodically())
    await wait_until(lambda: read_rss_bytes() < before_bytes - 32 * MIB, "the RSS falls")
    task.cancel()


@pytest.mark.slow
@async_test
async def test_every_part_stays_within_its_share_and_appears_in_the_status(tmp_path: Path) -> None:
    budget_bytes = limits.memory.DATA_BYTES_MIN
    with unstarted_cluster(tmp_path, 1) as cluster:
        configure_raft_keyspace(cluster, tmp_path, groups=16, replicas=1)
        await cluster.start({"DYNAKV__STORAGE__DATA_MEMORY_BYTES_MAX": str(budget_bytes)})
        async with AsyncClient(cluster[0].client, timeout=60) as client:
            for i in range(160):
                keyspace = KEYSPACE if i % 2 else "default"
                await client.put(b"%d" % i, bytes(MIB), keyspace=keyspace)
        _, output = await run_admin("status", "-o", "json", cluster=cluster)
    memory = json.loads(output)["nodes"][0]["memory"]
    parts = ("row_cache", "memtables", "page_caches", "raft_logs")
    assert sum(memory[f"{part}_bytes_max"] for part in parts) == budget_bytes
    assert memory["data_memory_bytes_max"] == budget_bytes
    for part in parts:
        assert 0 < memory[f"{part}_bytes"] <= memory[f"{part}_bytes_max"], memory
    parts_bytes = sum(
        memory[f"{part}_bytes"] for part in (*parts, "request_buffers", "merkle_trees")
    )
    assert memory["merkle_trees_bytes"] > 0
    assert memory["unaccounted_bytes"] == memory["rss_bytes"] - parts_bytes < 160 * MIB
