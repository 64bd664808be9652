"""Hinted handoff delivers the writes that a killed node missed, without any client reads."""

import asyncio
import time
from pathlib import Path

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import node_status_pb2
from tests.process.history import rows_on_disk
from tests.support.processes import Clients, Cluster, async_test, running_cluster

pytestmark = pytest.mark.slow

KEYS = 2_000
HINTS_TIMEOUT_S = 30.0


async def write(clients: Clients, indexes: list[int], tag: bytes) -> None:
    """Put most keys and delete the rest, spreading the requests over the given nodes."""
    for start in range(0, KEYS, 100):
        calls = []
        for number in range(start, start + 100):
            stub, key = clients[indexes[number % len(indexes)]], b"key-%05d" % number
            if number % 10 == 3:
                calls.append(stub.Delete(pb.DeleteRequest(key=key), timeout=10))
            else:
                request = pb.PutRequest(key=key, value=b"%b-%d" % (tag, number))
                calls.append(stub.Put(request, timeout=10))
        await asyncio.gather(*calls)


async def count_hints(clients: Clients, indexes: list[int]) -> tuple[int, int]:
    """Return how many hints the nodes store, and how many they delivered since startup."""
    request = node_status_pb2.GetNodeStatusRequest()
    responses = [await clients[index].GetNodeStatus(request, timeout=10) for index in indexes]
    stored = sum(hints.rows for response in responses for hints in response.hints)
    return stored, sum(response.counters["hints_delivered"] for response in responses)


async def wait_for_stored_hints(clients: Clients, indexes: list[int]) -> None:
    """Wait until the nodes store a hint for each key. Hints are written after the response."""
    end = time.monotonic() + HINTS_TIMEOUT_S
    while (await count_hints(clients, indexes))[0] < KEYS:
        assert time.monotonic() < end, f"{await count_hints(clients, indexes)} of {KEYS} hints"
        await asyncio.sleep(0.1)


async def wait_for_delivery(clients: Clients, indexes: list[int]) -> None:
    """Wait until the nodes have delivered a hint for each key and have no hints left."""
    end = time.monotonic() + HINTS_TIMEOUT_S
    while True:
        left, delivered = await count_hints(clients, indexes)
        if delivered >= KEYS and not left:
            return
        message = f"after {HINTS_TIMEOUT_S} s {left} hints are left, {delivered} were delivered"
        assert time.monotonic() < end, message
        await asyncio.sleep(0.1)


def assert_equal_rows(cluster: Cluster, scratch: Path) -> None:
    """Assert that the databases of the killed nodes contain the same rows."""
    scratch.mkdir()
    disks = [rows_on_disk(node.data_dir, scratch / node.node_id) for node in cluster.nodes]
    assert len(disks[0]) >= KEYS
    assert disks[0] == disks[1] == disks[2]


@async_test
async def test_a_restarted_node_receives_the_writes_that_it_missed(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        await write(clients, [0, 1, 2], b"first")
        cluster[2].kill()
        await write(clients, [0, 1], b"second")
        await wait_for_stored_hints(clients, [0, 1])
        cluster[2].start()
        await cluster[2].wait_ready()
        await wait_for_delivery(clients, [0, 1])
        cluster.kill()
        assert_equal_rows(cluster, tmp_path / "copies")


@pytest.mark.nightly
@async_test
async def test_hints_survive_a_kill_of_the_nodes_that_store_them(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        cluster[2].kill()
        await write(clients, [0, 1], b"first")
        await wait_for_stored_hints(clients, [0, 1])
        cluster.kill()
        await cluster.start()
        await clients.wait_readable()
        await wait_for_delivery(clients, [0, 1])
        cluster.kill()
        assert_equal_rows(cluster, tmp_path / "copies")
