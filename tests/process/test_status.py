"""`dynakv-admin status` reports a stalled disk, a full disk, diverging replicas and a bad clock."""

import functools
import json
import time
from pathlib import Path

import pytest

from dynakv.core.store.operations import RaiseClockBound
from dynakv.core.topology.layout import Member, NodeId, encode, first_layout
from dynakv.storage.sqlite.store import Store
from dynakv.v1 import kvstore_pb2 as pb
from tests.process.test_disk_faults import injected_fault, skip_without_strace
from tests.support.processes import (
    ALL,
    START_TIMEOUT_S,
    Clients,
    Cluster,
    async_test,
    eventually,
    expect_error,
    run_admin,
    running_cluster,
    unstarted_cluster,
    wait_for_status,
)

pytestmark = pytest.mark.slow

DEGRADED = 2  # The exit code.


async def wait_for_problem(cluster: Cluster, kind: str) -> dict[str, list[str]]:
    """Wait until the status is DEGRADED with this kind of problem. Return its nodes' messages."""
    end = time.monotonic() + START_TIMEOUT_S
    while True:
        code, output = await run_admin("status", "-o", "json", cluster=cluster)
        status = json.loads(output)
        found = {n["node"]: n["problems"] for n in status["nodes"] if kind in n["problem_kinds"]}
        if found and (code, status["health"]) == (DEGRADED, "degraded"):
            return found
        assert time.monotonic() < end, f"the status does not report {kind}: {output}"


@async_test
async def test_a_node_with_a_stalled_disk_reports_it(tmp_path: Path) -> None:
    skip_without_strace(tmp_path)
    async with running_cluster(tmp_path) as (cluster, clients):
        with injected_fault(cluster[2].pid, "fsync,fdatasync:delay_enter=300s", tmp_path / "trace"):
            put = pb.PutRequest(key=b"k", value=b"v")
            await eventually(functools.partial(clients[0].Put, put, timeout=2))
            problems = await wait_for_problem(cluster, "disk_stalled")
            assert list(problems) == ["n3"]
            assert problems["n3"][0].startswith("has a stalled disk: a commit has been running")
        await wait_for_status(cluster, "HEALTHY - ")


@pytest.mark.nightly
@async_test
async def test_a_full_node_rejects_writes_and_its_replicas_diverge(tmp_path: Path) -> None:
    settings = {
        "DYNAKV__STORAGE__ENGINE": "memory",
        "DYNAKV__REPAIR__INTERVAL_MS": "1000",
        "DYNAKV__HINTS__BYTES_MAX": "0",
        "DYNAKV__KEYSPACES": '[{"name": "default", "groups": 2}]',
    }
    with unstarted_cluster(tmp_path) as cluster:
        cluster[2].start(env={**settings, "DYNAKV__STORAGE__IN_MEMORY_BYTES_MAX": str(64 << 20)})
        await cluster.start(settings)
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            for number in range(55):
                put = pb.PutRequest(key=b"%d" % number, value=bytes(1 << 20), skip_old_value=True)
                await eventually(functools.partial(clients[0].Put, put, timeout=5))
            assert list(await wait_for_problem(cluster, "disk_full")) == ["n3"]
            await expect_error(clients[0].Put(pb.PutRequest(key=b"k", value=b"v", level=ALL)))
            problems = await wait_for_problem(cluster, "replicas_diverge")
            assert "diverges from" in str(problems)
            assert "no_space" in str(problems)
            for number in range(55):
                delete = pb.DeleteRequest(key=b"%d" % number, skip_old_value=True)
                await eventually(functools.partial(clients[0].Delete, delete, timeout=5))
            await wait_for_status(cluster, "HEALTHY - ")


@pytest.mark.nightly
@async_test
async def test_a_node_whose_clock_is_behind_its_timestamps_reports_it(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        members = [Member(NodeId(node.node_id), node.peer) for node in cluster.nodes]
        store = await Store.open(cluster[1].data_dir, "n2", encode(first_layout(members, [])))
        await store.commit([RaiseClockBound(int(time.time() + 3_600) * 1_000)])
        await store.close()
        await cluster.start()
        assert list(await wait_for_problem(cluster, "clock_behind")) == ["n2"]
        await wait_for_status(cluster, "! n2 rejects writes because its wall clock is 3,")
