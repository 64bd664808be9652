"""Keyspaces are created and dropped on real nodes while nodes are killed and restarted."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import grpc
import pytest

from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.topology.layout import decode
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.v1 import keyspaces_pb2, node_status_pb2, ring_pb2
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.processes import (
    ALL,
    CALL_TIMEOUT_S,
    WAIT_TIMEOUT_S,
    Clients,
    Cluster,
    async_test,
    eventually,
    expect_error,
    format_error,
    retry_advice,
    running_cluster,
    unstarted_cluster,
    wait_until,
)

pytestmark = pytest.mark.slow

# With this timeout, a paused member counts as up for the whole test.
SETTINGS = {"DYNAKV__TIMING__SUSPECT_TIMEOUT_MS": "120000"}
META_LEADER = 0  # The index of the node that leads the meta group while all nodes are up.


async def start(cluster: Cluster, *indexes: int) -> None:
    for index in indexes:
        cluster[index].start(env=SETTINGS)
    for index in indexes:
        await cluster[index].wait_ready()


async def keyspaces(clients: Clients, index: int) -> Any:
    return await clients[index].ListKeyspaces(keyspaces_pb2.ListKeyspacesRequest(), timeout=2)


async def wait_until_async(condition: Callable[[], Awaitable[bool]], description: str) -> None:
    """Poll until an async condition returns True. Fail with `description` on timeout."""
    end = time.monotonic() + WAIT_TIMEOUT_S
    while not await condition():
        assert time.monotonic() < end, f"not within {WAIT_TIMEOUT_S} s: {description}"
        await asyncio.sleep(0.05)


async def wait_for_epoch(
    clients: Clients, epoch: int, *indexes: int
) -> list[list[tuple[str, int]]]:
    """Wait until the nodes have this layout epoch. Return each node's keyspace names and IDs."""
    found = []
    for index in indexes:

        async def has_epoch(index: int = index) -> bool:
            return int((await eventually(lambda: keyspaces(clients, index))).epoch) >= epoch

        await wait_until_async(has_epoch, f"{index} has epoch {epoch}")
        seen = await keyspaces(clients, index)
        assert seen.epoch == epoch
        found.append([(k.name, k.keyspace_id) for k in seen.keyspaces])
    return found


async def assert_keyspace_works(clients: Clients, keyspace: str) -> None:
    """Write a key through each node at level `all`, and read it through the next node."""
    for index in range(len(clients)):
        put = pb.PutRequest(keyspace=keyspace, key=b"k%d" % index, value=b"v", level=ALL)
        await eventually(lambda: clients[index].Put(put, timeout=5))  # noqa: B023
        get = pb.GetRequest(keyspace=keyspace, key=b"k%d" % index)
        reader = clients[(index + 1) % len(clients)]
        assert (await eventually(lambda: reader.Get(get, timeout=5))).value == b"v"  # noqa: B023


@async_test
async def test_a_keyspace_change_completes_although_the_meta_leader_is_killed_during_it(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        await start(cluster, 0, 1, 2)
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            await clients.wait_writable()
            cluster[2].send(signal.SIGSTOP)  # n3 does not receive the change.
            request = keyspaces_pb2.CreateKeyspaceRequest(name="k", groups=8)
            call = asyncio.ensure_future(expect_error(clients[META_LEADER].CreateKeyspace(request)))
            await wait_until(
                lambda: "layout_applied" in cluster[META_LEADER].events(), "n1 has the layout"
            )
            cluster.kill()
            error = await call
            # The error must not claim that a retry is safe.
            assert retry_advice(error) is None, format_error(error)
            await start(cluster, 1, 2)
            await wait_for_epoch(clients, 2, 1, 2)
            await start(cluster, META_LEADER)
            first, *others = await wait_for_epoch(clients, 2, 0, 1, 2)
            assert [name for name, _ in first] == ["default", "k"]
            assert others == [first, first]
            await assert_keyspace_works(clients, "k")
            created = await eventually(
                lambda: clients[2].CreateKeyspace(
                    keyspaces_pb2.CreateKeyspaceRequest(name="k2", groups=8), timeout=CALL_TIMEOUT_S
                )
            )
            assert created.epoch == 3


@async_test
async def test_keyspaces_survive_restarts_and_dropped_keyspaces_leave_no_rows(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        create = keyspaces_pb2.CreateKeyspaceRequest(name="k", groups=8)
        await clients[1].CreateKeyspace(create, timeout=CALL_TIMEOUT_S)
        await clients[2].CreateKeyspace(
            keyspaces_pb2.CreateKeyspaceRequest(name="stays", groups=8), timeout=CALL_TIMEOUT_S
        )
        await clients[0].CreateKeyspace(
            keyspaces_pb2.CreateKeyspaceRequest(name="single", groups=8, replicas=1),
            timeout=CALL_TIMEOUT_S,
        )
        await assert_keyspace_works(clients, "k")
        await assert_keyspace_works(clients, "stays")
        drop_single = keyspaces_pb2.DropKeyspaceRequest(name="single")
        drop = keyspaces_pb2.DropKeyspaceRequest(name="k")
        for number in (signal.SIGKILL, signal.SIGTERM):
            cluster[2].send(number)
            await cluster[2].wait_for_exit()
            await wait_until_async(
                lambda: sees_down(clients, META_LEADER, "n3"), "n1 sees that n3 is down"
            )
            down = await expect_error(clients[1].DropKeyspace(drop_single, timeout=CALL_TIMEOUT_S))
            assert down.code() is grpc.StatusCode.UNAVAILABLE
            assert "could still be serving keyspace 'single': n3" in format_error(down)
            assert retry_advice(down) == "safe"
            cluster[2].start()
            await cluster[2].wait_ready()
            (seen,) = await wait_for_epoch(clients, 4, 2)
            assert [name for name, _ in seen] == ["default", "k", "single", "stays"]
            await assert_keyspace_works(clients, "k")
        await eventually(lambda: clients[1].DropKeyspace(drop_single, timeout=CALL_TIMEOUT_S))
        cluster[2].send(signal.SIGKILL)
        await cluster[2].wait_for_exit()
        await wait_until_async(
            lambda: sees_down(clients, META_LEADER, "n3"), "n1 sees that n3 is down"
        )
        dropped = await eventually(lambda: clients[1].DropKeyspace(drop, timeout=CALL_TIMEOUT_S))
        assert dropped.epoch == 6
        cluster[2].start()
        await cluster[2].wait_ready()
        await wait_for_epoch(clients, 6, 2)
        error = await expect_error(
            clients[0].Get(pb.GetRequest(keyspace="k", key=b"k0"), timeout=5)
        )
        assert "keyspace 'k' does not exist; there are: default, stays" in format_error(error)
        again = await clients[0].CreateKeyspace(create, timeout=CALL_TIMEOUT_S)
        assert again.keyspace_id != dropped.keyspace_id
        assert not (await clients[1].Get(pb.GetRequest(keyspace="k", key=b"k0"), timeout=5)).exists
        await assert_keyspace_works(clients, "k")
        await clients[2].DropKeyspace(drop, timeout=CALL_TIMEOUT_S)
        expected_ids = {k.keyspace_id for k in (await keyspaces(clients, 0)).keyspaces}
        assert len(expected_ids) == 2
        expected_ids |= meta_keyspace_ids(cluster)
        for index in range(3):

            async def cleared(index: int = index) -> bool:
                return await keyspaces_on_disk(cluster, clients, index) <= expected_ids

            await wait_until_async(cleared, f"{index} has rows of {expected_ids} only")
        await assert_keyspace_works(clients, "stays")


async def sees_down(clients: Clients, index: int, node_id: str) -> bool:
    ring = await clients[index].GetRingState(ring_pb2.GetRingStateRequest(), timeout=5)
    (state,) = (member.state for member in ring.members if member.node_id == node_id)
    return bool(state == ring_pb2.MEMBER_STATE_DOWN)


def meta_keyspace_ids(cluster: Cluster) -> set[int]:
    """Return the IDs of the keyspaces in which the meta group stores its rows."""
    connection = pages.connect(cluster[0].data_dir / "dynakv.db", "read", PUBLIC_KEY)
    try:
        raw = connection.execute("SELECT layout FROM identity").get
    finally:
        connection.close()
    meta = decode(raw).meta
    assert meta is not None
    return {int(meta.keyspace_id), *system_keyspaces(int(meta.keyspace_id))}


async def keyspaces_on_disk(cluster: Cluster, clients: Clients, index: int) -> set[int]:
    """Return the IDs of all keyspaces, including system keyspaces, that have rows on a node."""
    # The status request counts rows, which flushes the commit log into the database.
    request = node_status_pb2.GetNodeStatusRequest()
    await eventually(lambda: clients[index].GetNodeStatus(request, timeout=5))
    database = cluster[index].data_dir / "dynakv.db"
    connection = pages.connect(database, "read", PUBLIC_KEY)
    try:
        found = list(connection.execute("SELECT DISTINCT keyspace FROM records"))
    finally:
        connection.close()
    return {keyspace % (1 << 64) for (keyspace,) in found}
