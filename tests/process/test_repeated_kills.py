"""Nodes are killed repeatedly under a load of puts, deletes and values with short TTLs.

No acknowledged write may be lost, and no deleted or expired value may reappear. After the last
kill, the replicas must converge row by row on their own, with the default settings.
"""

from pathlib import Path
from random import Random

import pytest

from tests.process.history import (
    Load,
    Operation,
    assert_no_violations,
    missing_on_disks,
    read_everything,
    stamps_on_disk,
    violations,
    wait_for_equal_rows,
)
from tests.support.processes import (
    QUORUM,
    Clients,
    Cluster,
    async_test_with_timeout,
    running_cluster,
)

pytestmark = pytest.mark.nightly

WRITE_QUORUM = 2  # With N=3.
CONVERGED_S = 30
TTLS_MS = (0, 0, 0, 500, 3000)
KILLS_OF_ONE, KILLS_PER_LOAD = 50, 10
KILLS_OF_ALL = 10


async def assert_converged_and_consistent(
    cluster: Cluster, clients: Clients, history: list[Operation], scratch: Path
) -> None:
    """Wait for the replicas to converge, then read every key and check the history.

    No key is read before the rows are equal, so read repair cannot be the cause of convergence.
    """
    await wait_for_equal_rows(cluster, scratch, CONVERGED_S)
    await read_everything(clients, history, QUORUM)
    assert_no_violations(violations(history))


@async_test_with_timeout(1800)
async def test_fifty_kills_of_single_nodes_lose_nothing_and_the_replicas_converge(
    tmp_path: Path,
) -> None:
    random = Random(5)
    async with running_cluster(tmp_path) as (cluster, clients):
        history: list[Operation] = []
        for iteration in range(KILLS_OF_ONE // KILLS_PER_LOAD):
            async with Load(clients, seed=10 + iteration, ttls_ms=TTLS_MS) as load:
                for _ in range(KILLS_PER_LOAD):
                    victim = random.randrange(3)
                    await load.wait_for_writes(40)
                    cluster[victim].kill()
                    await load.wait_for_writes(40)
                    await cluster[victim].start().wait_ready()
                    await clients.wait_writable()  # Otherwise the next kill would leave no quorum.
            history += load.history
        await assert_converged_and_consistent(cluster, clients, history, tmp_path)


@async_test_with_timeout(1800)
async def test_ten_kills_of_all_nodes_lose_nothing_and_the_replicas_converge(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        history: list[Operation] = []
        for iteration in range(KILLS_OF_ALL):
            async with Load(clients, seed=30 + iteration, ttls_ms=TTLS_MS) as load:
                await load.wait_for_writes(150)
                cluster.kill()
                await load.wait_for_workers()
            history += load.history
            copies = tmp_path / f"copies-{iteration}"
            copies.mkdir()
            disks = [stamps_on_disk(n.data_dir, copies / n.node_id) for n in cluster.nodes]
            assert_no_violations(missing_on_disks(history, disks, WRITE_QUORUM))
            await cluster.start()
            await clients.wait_readable(level=QUORUM)
            await clients.wait_writable()
        await assert_converged_and_consistent(cluster, clients, history, tmp_path)
