"""The ring changes repeatedly under quorum load while nodes are killed, and no write is lost.

A failed request is retried through another node. If it does not succeed within the client's
deadline, the test fails. Reads must never go backwards (see `violations` in `history.py`).
"""

import asyncio
import itertools
import time
from pathlib import Path
from random import Random

import pytest

from dynakv.client.aio import AsyncClient
from dynakv.v1 import ring_pb2
from tests.process import ring
from tests.process.history import (
    KEYS,
    Load,
    Operation,
    Outcome,
    perform,
    read_everything,
    violations,
)
from tests.support.processes import (
    CALL_TIMEOUT_S,
    QUORUM,
    Clients,
    Cluster,
    async_test,
    async_test_with_timeout,
    running_cluster,
)

pytestmark = pytest.mark.slow

CHANGES = 20  # Joins and leaves alternate.
WORKERS = 2  # Per node that serves clients.
# Few shard groups and unthrottled repair keep each change short, so the test can make many.
SETTINGS = {
    "DYNAKV__KEYSPACES": '[{"name": "default", "groups": 16}]',
    "DYNAKV__REPAIR__PAUSE_MS": "0",
}


class RetryingLoad(Load):
    """A workload that retries each failed request on the next node until it succeeds."""

    def __init__(self, clients: Clients, seed: int) -> None:
        super().__init__(clients, seed, range(3))
        self.timed_out: list[Operation] = []
        self.longest_s = 0.0

    async def _work(self, home: int, number: int) -> None:
        random = Random(f"{self._seed}/{home}/{number}")
        count = 0
        while not self._stopping and number < WORKERS:
            key = b"key-%03d" % random.randrange(KEYS)
            kind = random.choices(("put", "delete", "get"), (6, 1, 3))[0]
            started_at, node = time.monotonic(), home
            while True:
                count += 1
                value = b"%d/%d/%d/%d" % (self._seed, home, number, count)
                done = await perform(self._clients, self.history, kind, key, node, value)
                elapsed_s = time.monotonic() - started_at
                if done.outcome is Outcome.OK:
                    self.longest_s = max(self.longest_s, elapsed_s)
                    break
                if elapsed_s > CALL_TIMEOUT_S:
                    self.timed_out.append(done)
                    break
                node = (node + 1) % 3
                await asyncio.sleep(0.02)
            await asyncio.sleep(0.01)  # Leave CPU time for the nodes.


def assert_no_failures(load: RetryingLoad) -> None:
    found = violations(load.history)
    assert not found, f"{len(found)} violations, the first:\n" + "\n".join(found[:10])
    assert not load.timed_out, (
        f"{len(load.timed_out)} requests never succeeded: {load.timed_out[:3]}"
    )
    assert load.acknowledged() > 100


async def kill_one(cluster: Cluster, clients: Clients, random: Random) -> None:
    """Kill a random node, restart it, and wait until all nodes accept writes."""
    running = [node for node in cluster.nodes if node.running]
    victim = random.choice(running)
    victim.kill()
    await victim.start(env=SETTINGS).wait_ready()
    await clients.wait_writable()


@pytest.mark.nightly
@async_test_with_timeout(1800)
async def test_twenty_joins_and_leaves_under_load_and_kills_lose_nothing(tmp_path: Path) -> None:
    random = Random(7)
    async with running_cluster(tmp_path, env=SETTINGS) as (cluster, clients):
        members = {"n1", "n2", "n3"}
        async with RetryingLoad(clients, seed=1) as load:
            for change in range(CHANGES):
                if change % 2 == 0:
                    new = cluster.add_joining_node(
                        f"n{4 + change}", "--auto", via=random.randrange(3)
                    )
                    await new.start(env=SETTINGS).wait_ready()
                    members.add(new.node_id)
                else:
                    leaver = cluster.nodes[-1]
                    await ring.apply(clients[random.randrange(3)], ring.leave(leaver.node_id))
                    members.remove(leaver.node_id)
                if change % 3 == 0:
                    await asyncio.sleep(random.random())
                    await kill_one(cluster, clients, random)
                await ring.wait_for_members(clients[random.randrange(3)], members)
                if change % 2:
                    assert await cluster.nodes.pop().wait_for_exit() == 0
        await read_everything(clients, load.history, QUORUM)
        assert_no_failures(load)


@pytest.mark.nightly
@async_test
async def test_a_killed_node_is_replaced_under_load(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, env=SETTINGS) as (cluster, clients):
        async with RetryingLoad(clients, seed=2) as load:
            await load.wait_for_writes(100)
            cluster[0].kill()
            new = cluster.add_joining_node("n4", via=1).start(env=SETTINGS)
            candidate = await ring.wait_for_join_request(clients[1], "n4")
            replaced = ring_pb2.ReplaceMember(node_id="n1", member=candidate)
            await ring.apply(clients[1], ring.Change(replace=replaced))
            await new.wait_ready()
            await ring.wait_for_members(clients[1], {"n2", "n3", "n4"})
            cluster[1].kill()  # From now on, every quorum needs the new node.
            await load.wait_for_writes(100)
            await cluster[1].start(env=SETTINGS).wait_ready()
        await clients.wait_readable([1, 2], level=QUORUM)
        await read_everything(clients, load.history, QUORUM, nodes=[1, 2])
        assert_no_failures(load)


@async_test
async def test_raft_counters_stay_exact_while_nodes_join_and_leave(
    tmp_path: Path,
) -> None:
    keyspaces = '[{"name": "default", "groups": 4}, {"name": "log", "mode": "raft", "groups": 2}]'
    env = {**SETTINGS, "DYNAKV__KEYSPACES": keyspaces}
    async with running_cluster(tmp_path, env=env) as (cluster, clients):
        over = asyncio.Event()

        async def count(key: str) -> None:
            """Increment a key continuously. As its only writer, expect consecutive numbers."""
            endpoints = [node.client for node in cluster.nodes[:3]]
            async with AsyncClient(endpoints, keyspace="log", timeout=30) as client:
                for number in itertools.count(1):
                    assert await client.increment(key) == number
                    if over.is_set() and number >= 50:
                        return

        async with asyncio.TaskGroup() as counting:
            for key in ("a", "b", "c"):
                counting.create_task(count(key))
            new = cluster.add_joining_node("n4", "--auto")
            await new.start(env=env).wait_ready()
            await ring.wait_for_members(clients[1], {"n1", "n2", "n3", "n4"})
            await ring.apply(clients[1], ring.leave("n1"))
            assert await cluster[0].wait_for_exit() == 0
            await ring.wait_for_members(clients[1], {"n2", "n3", "n4"})
            over.set()
