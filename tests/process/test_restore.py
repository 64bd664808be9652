"""A node is restored from its own snapshot. No write is lost, and no deleted key reappears."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import node_status_pb2, snapshots_pb2
from tests.process.history import (
    Load,
    Operation,
    assert_no_violations,
    read_everything,
    violations,
    wait_for_equal_rows,
)
from tests.support.processes import (
    ALL,
    CALL_TIMEOUT_S,
    QUORUM,
    WAIT_TIMEOUT_S,
    Clients,
    async_test,
    eventually,
    running_cluster,
)

pytestmark = pytest.mark.slow

VICTIM = 2
# No client deadline exceeds CALL_TIMEOUT_S, so requests from the previous run are over by then.
SETTINGS = {
    "DYNAKV__TIMING__RECOVER_AFTER_MS": str(int(CALL_TIMEOUT_S * 1000) + 1_000),
    "DYNAKV__KEYSPACES": '[{"name": "default", "groups": 8}]',
}


async def create_snapshot(clients: Clients, name: str) -> str:
    """Create a snapshot on the victim, wait until it is complete, and return its path."""
    await clients[VICTIM].CreateSnapshot(snapshots_pb2.CreateSnapshotRequest(name=name))

    async def complete() -> str:
        response = await clients[VICTIM].ListSnapshots(snapshots_pb2.ListSnapshotsRequest())
        (found,) = [s for s in response.snapshots if s.name == name]
        assert found.state != snapshots_pb2.SNAPSHOT_STATE_FAILED, found.error
        return found.path if found.state == snapshots_pb2.SNAPSHOT_STATE_COMPLETE else ""

    return await wait_for_result(complete, "the snapshot is complete")


async def wait_for_result(query: Callable[[], Awaitable[str]], description: str) -> str:
    """Poll until `query` returns a non-empty string, and return it. Fail on timeout."""
    end = time.monotonic() + 2 * WAIT_TIMEOUT_S
    while not (result := await query()):
        assert time.monotonic() < end, f"not in time: {description}"
        await asyncio.sleep(0.1)
    return result


async def run_restore(data_dir: Path, path: str) -> tuple[int | None, str]:
    """Run `dynakv restore` on a data directory, and return its exit code and stderr."""
    arguments = ["-m", "dynakv", "restore", "--data-dir", str(data_dir), "--snapshot", path]
    running = await asyncio.create_subprocess_exec(
        sys.executable, *arguments, stderr=asyncio.subprocess.PIPE
    )
    _, output = await running.communicate()
    return running.returncode, output.decode()


async def count_recovering_groups(clients: Clients) -> int:
    """Return the number of shard groups that the victim is recovering."""
    status = await clients[VICTIM].GetNodeStatus(node_status_pb2.GetNodeStatusRequest())
    return int(status.recovering_groups)


@async_test
async def test_restoring_a_snapshot_taken_under_load_loses_no_write_and_undoes_no_delete(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path, env=SETTINGS) as (cluster, clients):
        history: list[Operation] = []
        async with Load(clients, seed=1) as load:
            history = load.history
            await load.wait_for_writes(300)
            path = await create_snapshot(clients, "early")
            await load.wait_for_writes(900)
            deleted_keys = [b"doomed-%d" % i for i in range(50)]
            for key in deleted_keys:
                await clients[0].Put(pb.PutRequest(key=key, value=b"v", level=ALL))
            later = await create_snapshot(clients, "later")
            assert later != path
            for key in deleted_keys:
                await clients[1].Delete(pb.DeleteRequest(key=key))
            await load.wait_for_writes(1_200)
            cluster[VICTIM].kill()
        code, output = await run_restore(cluster[VICTIM].data_dir, later)
        assert code == 0
        assert "node n3 restored as of commit" in output
        cluster[VICTIM].start(env=SETTINGS)
        await cluster[VICTIM].wait_ready()
        assert await eventually(lambda: count_recovering_groups(clients)) > 0
        # Reads through the rolled-back node are correct from its first response.
        await clients.wait_readable([VICTIM], QUORUM)
        await read_everything(clients, history, QUORUM)
        assert_no_violations(violations(history))

        async def recovered() -> str:
            return "" if await count_recovering_groups(clients) else "recovered"

        await wait_for_result(recovered, "all groups have recovered")
        await wait_for_equal_rows(cluster, tmp_path / "rows", WAIT_TIMEOUT_S)
        await read_everything(clients, history, ALL)
        assert_no_violations(violations(history))
        for key in deleted_keys:
            for index in range(3):
                response = await clients[index].Get(pb.GetRequest(key=key, level=ALL))
                assert not response.exists, f"{key!r} is back"


@async_test
async def test_restore_rejects_a_running_node_and_the_snapshot_of_another_node(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        path = await create_snapshot(clients, "mine")
        for node in cluster.nodes:
            code, output = await run_restore(node.data_dir, path)
            assert code == 1
            assert "is in use by process" in output
        cluster[0].kill()
        code, output = await run_restore(cluster[0].data_dir, path)
        assert code == 64
        assert "belongs to node 'n3', but data directory" in output
