"""One node, or all nodes at once, are killed with SIGKILL under load."""

import asyncio
import time
from pathlib import Path

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.process.history import (
    WORKERS_PER_NODE,
    Load,
    Operation,
    Outcome,
    assert_no_violations,
    failures,
    missing_on_disks,
    read_everything,
    stamps_on_disk,
    violations,
)
from tests.support.processes import (
    ALL,
    QUORUM,
    Cluster,
    async_test,
    expect_error,
    format_error,
    retry_advice,
    running_cluster,
)

pytestmark = pytest.mark.slow

WRITE_QUORUM = 2  # With N=3.
ROUNDS = 4


@async_test
async def test_killing_one_node_loses_no_write_and_fails_only_its_calls_in_flight(
    tmp_path: Path,
) -> None:
    victim = 2
    async with running_cluster(tmp_path) as (cluster, clients):
        history: list[Operation] = []
        async with Load(clients, seed=1) as load:
            history = load.history
            await load.wait_for_writes(300)
            killed_at = time.monotonic()
            cluster[victim].kill()
            await load.wait_for_writes(600)
            cluster[victim].start()
            await cluster[victim].wait_ready()
            await load.wait_for_writes(300)
        # All calls to the other nodes succeeded. Each worker of the killed node lost at most one
        # call, which was in flight or was sent before the worker noticed the failure.
        assert_no_violations(failures(history, lambda o: o.node != victim))
        assert_no_violations(failures(history, lambda o: o.ended < killed_at))
        assert 1 <= len(failures(history, lambda o: o.node == victim)) <= WORKERS_PER_NODE
        await clients.wait_readable()
        async with Load(clients, seed=2) as load:
            await load.wait_for_writes(300)
        assert_no_violations(failures(load.history, lambda _: True))
        assert any(o.node == victim for o in load.history)
        history += load.history
        await read_everything(clients, history, QUORUM)
        await read_everything(clients, history, ALL)
        assert_no_violations(violations(history))


def assert_on_a_quorum_of_disks(cluster: Cluster, history: list[Operation], scratch: Path) -> None:
    scratch.mkdir()
    disks = [stamps_on_disk(n.data_dir, scratch / n.node_id) for n in cluster.nodes]
    assert_no_violations(missing_on_disks(history, disks, WRITE_QUORUM))


@async_test
async def test_killing_all_nodes_at_once_loses_no_acknowledged_write(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        history: list[Operation] = []
        for iteration in range(ROUNDS):
            async with Load(clients, seed=iteration) as load:
                await load.wait_for_writes(300)
                cluster.kill()
                await load.wait_for_workers()
            history += load.history
            assert any(o.outcome is Outcome.UNKNOWN for o in load.history)
            assert_on_a_quorum_of_disks(cluster, history, tmp_path / f"copies-{iteration}")
            await cluster.start()
            await clients.wait_readable(level=QUORUM)
            await read_everything(clients, history, QUORUM)
            assert_no_violations(violations(history))
        await clients.wait_readable()
        await read_everything(clients, history, ALL)
        assert_no_violations(violations(history))


@async_test
async def test_writes_at_level_all_fail_long_before_their_deadline_if_a_node_is_down(
    tmp_path: Path,
) -> None:
    deadline_s = 60
    async with running_cluster(tmp_path) as (cluster, clients):
        cluster[2].kill()
        calls = []
        for number in range(20):
            request = pb.PutRequest(key=b"all-%d" % number, value=b"x", level=ALL)
            calls.append(expect_error(clients[number % 2].Put(request, timeout=deadline_s)))
        async with asyncio.timeout(deadline_s / 2):
            errors = await asyncio.gather(*calls)
        for error in errors:
            assert retry_advice(error) in ("safe", "same-stamp"), format_error(error)
