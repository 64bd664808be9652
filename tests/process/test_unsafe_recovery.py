"""`dynakv unsafe-recover` lets a minority continue after the other nodes are lost."""

import asyncio
import functools
import shutil
import sys
from pathlib import Path

import grpc
import pytest

from dynakv import AsyncClient
from dynakv.core.topology.layout import Keyspace, group_shift, token_of
from dynakv.errors import RefusedError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage import unsafe_recovery
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.schema import signed
from dynakv.v1 import keyspaces_pb2
from dynakv.v1 import kvstore_pb2 as pb
from tests.process import ring
from tests.process.raft_nodes import increment
from tests.support.processes import (
    ALL,
    QUORUM,
    Clients,
    Cluster,
    NodeProcess,
    async_test,
    eventually,
    expect_error,
    unstarted_cluster,
    wait_until,
)

pytestmark = pytest.mark.slow

SETTINGS = {
    "DYNAKV__KEYSPACES": '[{"name": "default", "groups": 16},'
    ' {"name": "log", "mode": "raft", "groups": 8}]',
    "DYNAKV__REPAIR__PAUSE_MS": "0",
}
KEYS = [b"k%d" % i for i in range(100)]
COUNTERS = [b"c%d" % i for i in range(24)]
INCREMENTS = 3


async def fill(clients: Clients) -> None:
    """Write every key and increment every counter. All these writes are acknowledged."""
    issued_ms = (await clients[0].Handshake(pb.HandshakeRequest())).wall_ms
    for i, key in enumerate(KEYS):
        put = pb.PutRequest(key=key, value=b"v" + key)
        await eventually(functools.partial(clients[i % 5].Put, put, timeout=5))
    for client, key in enumerate(COUNTERS, 1):
        for sequence in range(1, INCREMENTS + 1):
            request = increment(key, client, sequence, issued_ms)
            await eventually(functools.partial(clients[client % 5].Execute, request, timeout=5))


async def run_recover(node: NodeProcess, *arguments: str) -> str:
    """Run `dynakv unsafe-recover` on a node's data directory, and return its stderr."""
    command = ["-m", "dynakv", "unsafe-recover", "--data-dir", str(node.data_dir), *arguments]
    running = await asyncio.create_subprocess_exec(
        sys.executable, *command, stderr=asyncio.subprocess.PIPE
    )
    _, output = await running.communicate()
    assert running.returncode == 0, output.decode()
    return output.decode()


def rows_of(node: NodeProcess, keyspace: Keyspace) -> dict[bytes, bytes]:
    """Return a keyspace's keys and values from a database whose commit log has been replayed."""
    connection = pages.connect(node.data_dir / "dynakv.db", "create", PUBLIC_KEY)
    try:
        found = connection.execute(
            "SELECT key, value FROM records WHERE keyspace = ? AND value IS NOT NULL",
            (signed(int(keyspace.keyspace_id)),),
        )
        return dict(found)
    finally:
        connection.close()


async def get(clients: Clients, index: int, key: bytes, keyspace: str = "") -> pb.GetResponse:
    request = pb.GetRequest(keyspace=keyspace, key=key, level=QUORUM if not keyspace else None)
    response: pb.GetResponse = await eventually(
        functools.partial(clients[index].Get, request, timeout=5)
    )
    return response


async def create(clients: Clients, index: int, name: str) -> None:
    request = keyspaces_pb2.CreateKeyspaceRequest(name=name)
    await eventually(functools.partial(clients[index].CreateKeyspace, request, timeout=5))


async def assert_surviving_data_is_readable(
    cluster: Cluster, clients: Clients, before: unsafe_recovery.DirectoryState
) -> None:
    """Assert that all data on the disks of the two survivors can be read through both of them."""
    data, log = before.layout.keyspaces
    stored = rows_of(cluster[0], data) | rows_of(cluster[1], data)
    stored.pop(b"harness:probe", None)
    assert len(stored) > len(KEYS) // 2
    for index in (0, 1):
        for key, value in stored.items():
            found = await get(clients, index, key)
            assert found.value == value == b"v" + key, key
    counter_rows = [rows_of(node, log) for node in cluster.nodes[:2]]
    intact_reads = 0
    for key in COUNTERS:
        group = token_of(key, hash_tags=False) >> group_shift(len(log.placement))
        survivors = {"n1", "n2"}.intersection(log.placement[group])
        for index in (0, 1):
            found = await get(clients, index, key, "log")
            if len(survivors) == 2:  # A majority of the group's replicas survived.
                intact_reads += 1
                assert found.value == b"%d" % INCREMENTS
            elif survivors:
                assert int(found.value or 0) >= max(int(rows.get(key, 0)) for rows in counter_rows)
            else:
                assert not found.exists
    assert intact_reads


@async_test
async def test_a_running_client_reconnects_to_the_survivor(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path, 3) as cluster:
        await cluster.start(SETTINGS)
        async with Clients(cluster) as clients, AsyncClient(cluster[2].client) as running:
            await clients.wait_readable()
            await running.put("k", "v", level="all")
            router = running._dispatcher.cluster.router
            await wait_until(lambda: len(router.endpoints) == 3, "the client knows all nodes")
            cluster.kill()
            with pytest.raises(RefusedError):
                await running.get("k", timeout=1)
            # Only the configured endpoint is left, and that node is lost.
            assert len(router.endpoints) == 1
            await run_recover(cluster[0], "--lost", "n2,n3", "--accept-loss")
            await cluster[0].start(env=SETTINGS).wait_ready()
            await clients.wait_readable([0], QUORUM)
            assert await running.get("k", timeout=20) == b"v"
            await running.put("k", "w", timeout=20)


@pytest.mark.nightly
@async_test
async def test_two_of_five_nodes_continue_with_their_data_and_reject_a_lost_node_that_returns(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path, 5) as cluster:
        await cluster.start(SETTINGS)
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            await fill(clients)
            for node in cluster.nodes[2:]:
                node.kill()
            shutil.copytree(cluster[2].data_dir, tmp_path / "copy")
            for node in cluster.nodes[2:]:
                shutil.rmtree(node.data_dir)
            put = pb.PutRequest(key=b"new", value=b"vnew", level=ALL)
            assert (await expect_error(clients[0].Put(put, timeout=5))).code() in (
                grpc.StatusCode.UNAVAILABLE,
                grpc.StatusCode.UNKNOWN,
                grpc.StatusCode.DEADLINE_EXCEEDED,
            )
            await expect_error(
                clients[0].CreateKeyspace(
                    keyspaces_pb2.CreateKeyspaceRequest(name="early"), timeout=3
                )
            )
        cluster.kill()

        before = unsafe_recovery.read_state(cluster[0].data_dir)
        assert "nothing was changed" in await run_recover(cluster[0], "--lost", "n3,n4,n5")
        await run_recover(cluster[0], "--lost", "n3,n4,n5", "--accept-loss")
        (file,) = cluster[0].data_dir.glob("recovery-*")
        await run_recover(cluster[1], "--layout", str(file), "--accept-loss")

        for node in cluster.nodes[:2]:  # The command lines are unchanged.
            node.start(env=SETTINGS)
        for node in cluster.nodes[:2]:
            await node.wait_ready()
        async with Clients(cluster) as clients:
            await assert_surviving_data_is_readable(cluster, clients, before)
            await ring.wait_for_members(clients[0], {"n1", "n2"})
            await assert_surviving_data_is_readable(cluster, clients, before)
            for i, key in enumerate(KEYS):
                put = pb.PutRequest(key=key, value=b"again", level=ALL)
                await eventually(functools.partial(clients[i % 2].Put, put, timeout=5))
            issued_ms = (await clients[0].Handshake(pb.HandshakeRequest())).wall_ms
            for client, key in enumerate(COUNTERS, 100):
                was = int((await get(clients, 1, key, "log")).value or 0)
                request = increment(key, client, 1, issued_ms)
                await eventually(functools.partial(clients[client % 2].Execute, request, timeout=5))
                assert (await get(clients, 0, key, "log")).value == b"%d" % (was + 1)
            await create(clients, 1, "later")

            shutil.copytree(tmp_path / "copy", cluster[2].data_dir)
            epoch = (await ring.state_of(clients[0])).epoch
            cluster[2].start(env=SETTINGS)
            await cluster[2].wait_ready()
            await wait_until(
                lambda: "peer_incompatible" in cluster[2].events(),
                "n3 logs that its peers are incompatible",
            )
            await expect_error(clients[2].Put(pb.PutRequest(key=KEYS[0], value=b"old"), timeout=3))
            assert (await get(clients, 0, KEYS[0])).value == b"again"
            assert (await ring.state_of(clients[0])).epoch == epoch
            cluster[2].kill()

            shutil.rmtree(cluster[2].data_dir)  # n3 joins as a new node, and may reuse its old ID.
            arguments = cluster[2].arguments[: list(cluster[2].arguments).index("--cluster")]
            arguments = [*arguments, "--join", cluster[0].peer, "--auto"]
            await cluster[2].start(env=SETTINGS, arguments=arguments).wait_ready()
            await ring.wait_for_members(clients[0], {"n1", "n2", "n3"})
            cluster[0].kill()  # From now on, every quorum needs the new node.
            for key in KEYS:
                assert (await get(clients, 2, key)).value == b"again"
            for key in COUNTERS:
                assert int((await get(clients, 2, key, "log")).value) >= 1
