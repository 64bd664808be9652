"""A soak test: the RSS of three real nodes levels off under a light load in both modes.

The load reads, writes and deletes 4,000 keys, half of them in a Raft keyspace. The data set has a
constant size, so a node whose memory keeps growing retains something that it does not need.

Environment variables:
    DYNAKV_SOAK_SECONDS: The duration of the load. The default is one hour.
    DYNAKV_SOAK_RATE: Requests per second. A higher rate reaches the same state in less time.
    DYNAKV_SOAK_CSV: The file that receives the samples while the test runs. The default is
        `memory.csv` in the temporary directory of the test.
"""

import asyncio
import csv
import os
import time
from datetime import timedelta
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

import pytest

from dynakv import AsyncClient
from dynakv.errors import RefusedError, UnknownOutcomeError
from dynakv.v1.node_status_pb2 import GetNodeStatusRequest, MemoryStatus
from tests.process.raft_nodes import KEYSPACE, configure_raft_keyspace
from tests.support.processes import (
    CALL_TIMEOUT_S,
    TEST_TIMEOUT_S,
    Clients,
    Cluster,
    async_test_with_timeout,
    eventually,
    unstarted_cluster,
)

DURATION_S: Final = float(os.environ.get("DYNAKV_SOAK_SECONDS", "3600"))
REQUESTS_PER_S: Final = int(os.environ.get("DYNAKV_SOAK_RATE", "40"))
SAMPLES: Final = 120
KEYS: Final = [(keyspace, b"key:%d" % i) for keyspace in ("default", KEYSPACE) for i in range(2000)]
# Most values are small. Their mean size is about 4 KiB.
VALUE_BYTES_MAX: Final = (200,) * 12 + (4_000,) * 6 + (30_000, 100_000)
# Each client has its own sessions in the Raft groups, so the test replaces its client regularly.
SAMPLES_PER_CLIENT: Final = 4
GROWTH_BYTES_MAX: Final = 12 << 20
FAILED_SHARE_MAX: Final = 0.02  # A few requests may time out on a busy machine.


def growth_bytes(rss_bytes: list[int]) -> float:
    """Return the increase of the median RSS from the second quarter of the samples to the last.

    The first quarter is left out because the caches fill during that time.
    """
    quarter = len(rss_bytes) // 4
    return median(rss_bytes[-quarter:]) - median(rss_bytes[quarter : 2 * quarter])


class Load:
    """Sends random requests, and counts those that fail."""

    def __init__(self) -> None:
        self._random = Random(1)
        self.sent = 0
        self.failed = 0

    async def fill(self, client: AsyncClient) -> None:
        """Request every key a few times, so that the data set starts at about its final size."""
        for start in range(0, len(KEYS), 50):
            keys = KEYS[start : start + 50] * 3
            await asyncio.gather(*(self._send(client, *key) for key in keys))

    async def run(self, client: AsyncClient, until_s: float) -> None:
        """Send one burst of requests per second until the monotonic time `until_s`."""
        while (start_s := time.monotonic()) < until_s:
            keys = self._random.choices(KEYS, k=REQUESTS_PER_S)
            await asyncio.gather(*(self._send(client, *key) for key in keys))
            await asyncio.sleep(start_s + 1 - time.monotonic())

    async def _send(self, client: AsyncClient, keyspace: str, key: bytes) -> None:
        random = self._random
        choice = random.random()
        self.sent += 1
        try:
            if choice < 0.4:
                await client.get(key, keyspace=keyspace)
            elif choice < 0.9:
                value = random.randbytes(random.randrange(random.choice(VALUE_BYTES_MAX)))
                ttl = timedelta(seconds=random.uniform(1, 60)) if choice < 0.55 else None
                await client.put(key, value, ttl=ttl, keyspace=keyspace)
            else:
                await client.delete(key, keyspace=keyspace)
        except (RefusedError, UnknownOutcomeError):
            self.failed += 1


class Sampler:
    """Appends the memory use of each node to a CSV file, and keeps the RSS values by node ID."""

    def __init__(self, cluster: Cluster, clients: Clients, path: Path) -> None:
        self._cluster = cluster
        self._clients = clients
        self._path = path
        self._fields = [field.name for field in MemoryStatus.DESCRIPTOR.fields]
        self.rss_bytes: dict[str, list[int]] = {node.node_id: [] for node in cluster.nodes}
        path.write_text(",".join(["seconds", "node", *self._fields]) + "\n")

    async def sample(self, elapsed_s: float) -> None:
        """Request the status of every node and record its memory use."""
        for index, node in enumerate(self._cluster.nodes):
            memory = await self._read_memory(index)
            self.rss_bytes[node.node_id].append(memory.rss_bytes)
            values = [getattr(memory, field) for field in self._fields]
            with self._path.open("a", newline="") as file:
                csv.writer(file).writerow([round(elapsed_s), node.node_id, *values])

    async def _read_memory(self, index: int) -> MemoryStatus:
        get_status = self._clients[index].GetNodeStatus
        status = await eventually(
            lambda: get_status(GetNodeStatusRequest(), timeout=CALL_TIMEOUT_S)
        )
        memory: MemoryStatus = status.memory
        return memory


def test_steady_growth_is_detected_and_filling_caches_is_not() -> None:
    # Nodes once grew from 74 to 232 MiB in half an hour.
    assert growth_bytes([(74 + 158 * i // 120) << 20 for i in range(120)]) > GROWTH_BYTES_MAX
    assert growth_bytes([(74 + min(i, 30) + i % 7) << 20 for i in range(120)]) < GROWTH_BYTES_MAX


@pytest.mark.nightly
@pytest.mark.timeout(DURATION_S + 2 * TEST_TIMEOUT_S)
@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="the RSS is read from /proc")
@async_test_with_timeout(DURATION_S + TEST_TIMEOUT_S)
async def test_rss_levels_off_under_a_light_load(tmp_path: Path) -> None:
    csv_path = Path(os.environ.get("DYNAKV_SOAK_CSV", tmp_path / "memory.csv"))
    load = Load()
    with unstarted_cluster(tmp_path) as cluster:
        configure_raft_keyspace(cluster, tmp_path, groups=16)
        await cluster.start()
        endpoints = [node.client for node in cluster.nodes]
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            async with AsyncClient(endpoints) as client:
                await load.fill(client)
            sampler = Sampler(cluster, clients, csv_path)
            start_s = time.monotonic()
            for first in range(0, SAMPLES, SAMPLES_PER_CLIENT):
                async with AsyncClient(endpoints) as client:
                    for sample in range(first + 1, first + SAMPLES_PER_CLIENT + 1):
                        await load.run(client, start_s + DURATION_S * sample / SAMPLES)
                        await sampler.sample(time.monotonic() - start_s)
        assert load.failed <= load.sent * FAILED_SHARE_MAX
        for node_id, rss_bytes in sampler.rss_bytes.items():
            assert min(rss_bytes) > 0
            assert growth_bytes(rss_bytes) <= GROWTH_BYTES_MAX, f"{node_id} grew; see {csv_path}"
