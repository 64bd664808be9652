"""Tombstone GC removes deleted and expired keys from three real nodes, and they never reappear.

The GC grace period is shortened through the normal settings. One node is killed during the test,
and GC must keep the tombstones that this node has missed until it is back.
"""

import asyncio
import time
from functools import partial
from pathlib import Path

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import node_status_pb2
from tests.process.history import rows_on_disk
from tests.support.processes import ALL, QUORUM, Clients, async_test, eventually, unstarted_cluster

pytestmark = pytest.mark.slow

FAST_GC = {
    "DYNAKV__GC__GRACE_MS": "3000",
    "DYNAKV__GC__INTERVAL_MS": "1000",
    "DYNAKV__GC__PAUSE_MS": "1",
}
KEYS = 200
LIVE = range(0, KEYS, 4)
DELETED = range(1, KEYS, 4)
EXPIRING = range(2, KEYS, 4)
DELETED_LATER = range(3, KEYS, 4)  # Deleted while a node is down.
TTL_MS = 1_500
PURGE_TIMEOUT_S = 90.0


def key(i: int) -> bytes:
    return b"key-%03d" % i


async def put_all(clients: Clients) -> None:
    for i in range(KEYS):
        ttl_ms = TTL_MS if i in EXPIRING else 0
        request = pb.PutRequest(key=key(i), value=b"v%d" % i, ttl_ms=ttl_ms, level=ALL)
        stub = clients[i % 3]
        await eventually(partial(stub.Put, request, timeout=5))


async def delete(clients: Clients, keys: range, indexes: tuple[int, ...]) -> None:
    for i in keys:
        request = pb.DeleteRequest(key=key(i), level=QUORUM)
        stub = clients[indexes[i % len(indexes)]]
        await eventually(partial(stub.Delete, request, timeout=5))


async def status_of(clients: Clients, index: int) -> node_status_pb2.GetNodeStatusResponse:
    request = node_status_pb2.GetNodeStatusRequest()
    response: node_status_pb2.GetNodeStatusResponse = await clients[index].GetNodeStatus(
        request, timeout=10
    )
    return response


async def wait_for_purge(clients: Clients) -> None:
    """Wait until the first two nodes have purged every tombstone and no node is still purging."""
    end = time.monotonic() + PURGE_TIMEOUT_S
    before: list[int] = []
    while True:
        counters = [(await status_of(clients, index)).counters for index in range(3)]
        purged = [int(counts["gc_purged_records"]) for counts in counters]
        enough = min(purged[:2]) >= len(DELETED) + len(EXPIRING) + len(DELETED_LATER)
        if enough and purged == before:
            return
        assert time.monotonic() < end, (
            f"after {PURGE_TIMEOUT_S} s the nodes have purged only {purged} records"
        )
        before = purged
        await asyncio.sleep(3)


@async_test
async def test_deleted_and_expired_keys_are_purged_from_every_disk_and_never_reappear(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.start(env=FAST_GC)
        await cluster.start()
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            await put_all(clients)
            await delete(clients, DELETED, (0, 1, 2))
            cluster[2].kill()
            await delete(clients, DELETED_LATER, (0, 1))
            # Twice the grace period, which is enough for GC unless it is blocked.
            await asyncio.sleep(6)
            seen = [await status_of(clients, index) for index in (0, 1)]
            assert all(not status.gc.waits_for.keys() - {"n3"} for status in seen)
            waiting = sum(status.gc.tombstones_waiting["default"] for status in seen)
            assert waiting >= len(DELETED_LATER)
            cluster[2].start(env=FAST_GC)
            await cluster[2].wait_ready()
            await wait_for_purge(clients)
            await clients.wait_readable()
            for index in range(3):
                for i in range(KEYS):
                    request = pb.GetRequest(key=key(i), level=ALL)
                    response = await clients[index].Get(request, timeout=5)
                    assert response.exists == (i in LIVE), key(i)
            cluster.kill()
        for node in cluster.nodes:
            rows = rows_on_disk(node.data_dir, tmp_path / f"copy-{node.node_id}")
            assert set(rows) == {key(i) for i in LIVE}
            assert all(row[2] is not None for row in rows.values())
