"""Anti-entropy brings a node that was down up to date, row by row, without any client reads."""

import asyncio
import signal
import time
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import node_status_pb2
from tests.process.history import Load
from tests.support.processes import (
    QUORUM,
    Clients,
    Cluster,
    async_test,
    eventually,
    run_admin,
    unstarted_cluster,
)

pytestmark = pytest.mark.slow

RETURNING = 2  # The index of the node that is stopped.
# Hints are off, and anti-entropy runs only at startup or on request, so nothing else repairs rows.
SETTINGS = {
    "DYNAKV__HINTS__BYTES_MAX": "0",
    "DYNAKV__REPAIR__INTERVAL_MS": "3600000",
    "DYNAKV__REPAIR__MERKLE_CHECKPOINT_DELAY_MS": "3600000",
}


def rows_of(data_dir: Path, scratch: Path) -> dict[bytes, tuple[Any, ...]]:
    """Return the rows that clients wrote to a stopped node, by key.

    The clients' keyspace is the one with the most rows. The few other rows belong to the meta
    group.
    """
    scratch.mkdir()
    for name in ("dynakv.db", "dynakv.db-wal"):
        if (data_dir / name).exists():
            (scratch / name).write_bytes((data_dir / name).read_bytes())
    connection = pages.connect(scratch / "dynakv.db", "create", PUBLIC_KEY)
    try:
        columns = [row[1] for row in connection.execute("PRAGMA table_info(records)")]
        wanted = [name for name in columns if name not in {"id", "rowid"}]
        key_column, keyspace_column = wanted.index("key"), wanted.index("keyspace")
        rows = list(connection.execute(f"SELECT {', '.join(wanted)} FROM records"))
    finally:
        connection.close()
    ((largest, _),) = Counter(row[keyspace_column] for row in rows).most_common(1)
    return {row[key_column]: row for row in rows if row[keyspace_column] == largest}


async def start(cluster: Cluster, index: int) -> None:
    cluster[index].start(env=SETTINGS)
    await cluster[index].wait_ready()


async def counters(clients: Clients, index: int) -> dict[str, int]:
    request = node_status_pb2.GetNodeStatusRequest()
    status = await eventually(lambda: clients[index].GetNodeStatus(request, timeout=2))
    return dict(status.counters)


async def count_repaired_records(clients: Clients) -> int:
    """Return how many records repair has copied to the returning node, in either direction."""
    fetched = (await counters(clients, RETURNING))["repair_records_in"]
    pushed = [(await counters(clients, index))["repair_records_out"] for index in (0, 1)]
    return fetched + sum(pushed)


@pytest.mark.parametrize(
    "number", [pytest.param(signal.SIGTERM, marks=pytest.mark.nightly), signal.SIGKILL]
)
@async_test
async def test_manual_repair_makes_a_node_that_missed_writes_equal_to_its_peers(
    tmp_path: Path, number: signal.Signals
) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        for index in range(3):
            cluster[index].start(env=SETTINGS)
        for node in cluster.nodes:
            await node.wait_ready()
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            async with Load(clients, seed=1, nodes=[0, 1]) as load:
                await load.wait_for_writes(300)
                cluster[RETURNING].send(number)
                await cluster[RETURNING].wait_for_exit()
                await load.wait_for_writes(600)
            await start(cluster, RETURNING)
            await clients.wait_readable([RETURNING], QUORUM)
            code, output = await run_admin("repair", "--wait", "--timeout", "60s", cluster=cluster)
            assert code == 0, output
            seen = await counters(clients, RETURNING)
            if number is signal.SIGTERM:
                assert (seen["rebuilds"], seen["rebuilt_rows"]) == (0, 0)
            else:
                assert seen["rebuilds"] > 0
            code, output = await run_admin("tasks", cluster=cluster)
            assert code == 0
            assert "repair" in output
        for node in cluster.nodes:
            node.send(signal.SIGTERM)
            await node.wait_for_exit()
        first, *others = (
            rows_of(n.data_dir, tmp_path / f"{n.node_id}.rows") for n in cluster.nodes
        )
        assert len(first) > 50
        assert all(other == first for other in others)


@async_test
async def test_anti_entropy_at_startup_makes_a_node_that_missed_writes_equal_to_its_peers(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        for index in range(3):
            cluster[index].start(env=SETTINGS)
        for node in cluster.nodes:
            await node.wait_ready()
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            cluster[RETURNING].send(signal.SIGTERM)
            await cluster[RETURNING].wait_for_exit()
            for i in range(200):
                put = pb.PutRequest(key=b"k%d" % i, value=b"v", level=QUORUM)
                await eventually(lambda put=put: clients[0].Put(put, timeout=2))  # type: ignore[misc]
            await start(cluster, RETURNING)

            end = time.monotonic() + 60
            while await count_repaired_records(clients) < 200:
                assert time.monotonic() < end
                await asyncio.sleep(0.1)
        for node in cluster.nodes:
            node.send(signal.SIGTERM)
            await node.wait_for_exit()
        first, *others = (
            rows_of(n.data_dir, tmp_path / f"{n.node_id}.rows") for n in cluster.nodes
        )
        assert all(other == first for other in others)
