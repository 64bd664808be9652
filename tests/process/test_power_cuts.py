"""All nodes lose power at once, repeatedly, under load on a leaderless and a Raft keyspace.

No acknowledged write may be lost, and no node may report corruption or lost data. Each node has its
own small disk. That makes its memtables small, so that the cuts also interrupt flushes, checkpoints
and the trimming of the commit log. `DYNAKV_POWER_CUTS` sets the number of cuts (default: 50).
"""

import asyncio
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random

import grpc.aio
import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.process.loop_disk import LoopDisk, loop_disk
from tests.process.raft_nodes import KEYSPACE, configure_raft_keyspace
from tests.support.processes import (
    CALL_TIMEOUT_S,
    Clients,
    Cluster,
    async_test,
    async_test_with_timeout,
    eventually,
    unstarted_cluster,
    wait_until,
)

pytestmark = pytest.mark.nightly

CUTS = int(os.environ.get("DYNAKV_POWER_CUTS", "50"))
DISK_BYTES = 160 << 20
KEYSPACES = ("default", KEYSPACE)
WRITERS_PER_KEYSPACE = 6
KEYS_PER_WRITER = 20
VALUE_BYTES = (20, 20, 20, 500, 5_000, 60_000)
ALARM = re.compile(r"corrupt|salvag|data_loss|lost_state|Traceback", re.IGNORECASE)


class Writer:
    """A client that writes increasing numbers to its own keys, through one node."""

    def __init__(self, keyspace: str, number: int) -> None:
        self.keyspace = keyspace
        self.node = number % 3
        self.writes = 0  # the number of acknowledged writes
        self._keys = [b"%d/%d" % (number, index) for index in range(KEYS_PER_WRITER)]
        self._random = Random(f"{keyspace}/{number}")
        self._version = 0
        self._acknowledged: dict[bytes, int] = {}

    async def write(self, clients: Clients) -> None:
        """Write until the task is cancelled."""
        while True:
            key = self._random.choice(self._keys)
            self._version += 1
            value = b"%d:" % self._version + bytes(self._random.choice(VALUE_BYTES))
            request = pb.PutRequest(
                keyspace=self.keyspace, key=key, value=value, skip_old_value=True
            )
            try:
                await clients[self.node].Put(request, timeout=CALL_TIMEOUT_S)
            except grpc.aio.AioRpcError:
                await asyncio.sleep(0.02)
            else:
                self._acknowledged[key] = self._version
                self.writes += 1

    async def find_lost_writes(self, clients: Clients) -> list[str]:
        """Read all keys, and describe those that are older than their last acknowledged write."""
        lost = []
        for key, version in self._acknowledged.items():
            request = pb.GetRequest(keyspace=self.keyspace, key=key)
            response = await eventually(partial(clients[self.node].Get, request, timeout=2))
            found = int(response.value.partition(b":")[0] or 0)
            if found < version:
                lost.append(f"{self.keyspace} lost write {version} of {key!r}, and has {found}")
        return lost


@contextmanager
def cluster_on_loop_disks(
    directory: Path, program: Sequence[str] | None = None
) -> Iterator[tuple[Cluster, list[LoopDisk]]]:
    with ExitStack() as stack:
        disks = [stack.enter_context(loop_disk(directory / f"n{n}", DISK_BYTES)) for n in (1, 2, 3)]
        cluster = stack.enter_context(unstarted_cluster(directory))
        configure_raft_keyspace(cluster, directory, program=program)
        yield cluster, disks


def find_alarms(cluster: Cluster) -> list[str]:
    """Return the lines of the nodes' current logs that report corruption or lost data."""
    lines = [line for node in cluster.nodes for line in node.output().splitlines()]
    return [line for line in lines if ALARM.search(line)]


async def cut_power_under_load(
    cluster: Cluster, disks: list[LoopDisk], clients: Clients, writers: list[Writer], writes: int
) -> None:
    """Cut the power once each writer has made `writes` more writes, and mount the disks again."""
    goals = [writer.writes + writes for writer in writers]
    tasks = [asyncio.create_task(writer.write(clients)) for writer in writers]
    try:
        await wait_until(
            lambda: all(w.writes >= goal for w, goal in zip(writers, goals, strict=True)),
            f"every writer makes {writes} writes",
            within_s=120,
        )
        assert find_alarms(cluster) == []
        # The load continues meanwhile, so that the nodes are not idle when they lose power.
        await asyncio.gather(*[asyncio.to_thread(disk.cut_power) for disk in disks])
        cluster.kill()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for disk in disks:
        disk.unmount()
        disk.mount()


async def run_cuts(cluster: Cluster, disks: list[LoopDisk], cuts: int) -> list[str]:
    """Cut the power up to `cuts` times. Return the problems of the first cut that has any."""
    random = Random(1)
    writers = [Writer(name, n) for name in KEYSPACES for n in range(WRITERS_PER_KEYSPACE)]
    await cluster.start()
    async with Clients(cluster) as clients:
        for _ in range(cuts):
            await cut_power_under_load(cluster, disks, clients, writers, random.randint(3, 40))
            try:
                await cluster.start()
                lost = await asyncio.gather(*[w.find_lost_writes(clients) for w in writers])
            except AssertionError:
                if not find_alarms(cluster):
                    raise
                lost = []  # the alarms explain why the nodes do not serve
            if problems := [line for lines in lost for line in lines] + find_alarms(cluster):
                return problems
    return []


@pytest.mark.timeout(3600)
@async_test_with_timeout(3500)
async def test_power_cuts_lose_no_acknowledged_write(tmp_path: Path) -> None:
    with cluster_on_loop_disks(tmp_path) as (cluster, disks):
        assert await run_cuts(cluster, disks, CUTS) == []


@async_test
async def test_power_cuts_lose_writes_if_the_commit_log_is_not_synced(tmp_path: Path) -> None:
    program = ("-m", "tests.process.mutant_node", "unsynced_commit_log")
    with cluster_on_loop_disks(tmp_path, program) as (cluster, disks):
        assert await run_cuts(cluster, disks, 5) != []
