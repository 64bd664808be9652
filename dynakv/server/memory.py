"""Measurement of the memory of a node process, and the release of memory that is free."""

import asyncio
import ctypes

from dynakv import limits
from dynakv.core.store.memory_budget import MemoryShares
from dynakv.node.status import MemoryStats, NodeStatus, StoreMemory
from dynakv.observability.rss import read_rss_bytes


def build_memory_stats(
    shares: MemoryShares, node: NodeStatus, store: StoreMemory, request_buffers_bytes: int
) -> MemoryStats:
    """Return the RSS of this process and its parts, from the counters that the parts keep."""
    rss_bytes = read_rss_bytes()
    accounted_bytes = (
        node.cache_bytes
        + store.memtables_bytes
        + store.page_caches_bytes
        + node.raft_logs_bytes
        + request_buffers_bytes
        + node.merkle_trees_bytes
    )
    return MemoryStats(
        rss_bytes=rss_bytes,
        data_memory_bytes_max=shares.total_bytes,
        row_cache_bytes=node.cache_bytes,
        row_cache_bytes_max=shares.row_cache_bytes,
        memtables_bytes=store.memtables_bytes,
        memtables_bytes_max=shares.memtables_bytes,
        page_caches_bytes=store.page_caches_bytes,
        page_caches_bytes_max=shares.page_caches_bytes,
        raft_logs_bytes=node.raft_logs_bytes,
        raft_logs_bytes_max=shares.raft_logs_bytes,
        request_buffers_bytes=request_buffers_bytes,
        merkle_trees_bytes=node.merkle_trees_bytes,
        unaccounted_bytes=max(rss_bytes - accounted_bytes, 0),
    )


async def release_memory_periodically() -> None:
    """Return freed memory to the operating system at an interval, until cancelled.

    glibc's malloc returns only the end of each arena by itself, so the RSS would stay at its peak
    after the Raft logs or the memtables have shrunk. With another C library, this returns at once.
    """
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    while malloc_trim is not None:
        await asyncio.sleep(limits.memory.RELEASE_INTERVAL_MS / 1000)
        await asyncio.to_thread(malloc_trim, 0)
