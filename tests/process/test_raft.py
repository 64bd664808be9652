"""A Raft keyspace on real nodes applies every request exactly once, even when nodes are killed."""

import asyncio
import functools
import shutil
from pathlib import Path
from random import Random

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import raft_pb2
from tests.process.raft_nodes import configure_raft_keyspace, increment
from tests.support.processes import (
    Clients,
    async_test,
    eventually,
    unstarted_cluster,
)

pytestmark = pytest.mark.slow
INCREMENTS = 60
CLIENTS = 4


async def transfer_leadership(clients: Clients, index: int) -> None:
    """Transfer the leadership of group 0 to a node, and wait until all nodes report it as leader.

    The transfer is retried, because during an election the request can go to a former leader.
    """
    take = raft_pb2.TakeLeadershipRequest(keyspace="log", group=0)
    list_groups = raft_pb2.ListRaftGroupsRequest(keyspace="log")
    while True:
        response = await eventually(
            functools.partial(clients[index].TakeLeadership, take, timeout=3)
        )
        lists = [await clients[i].ListRaftGroups(list_groups, timeout=3) for i in range(3)]
        leaders = {one.leader for each in lists for one in each.groups if one.group == 0}
        if leaders == {response.node_id}:
            return
        await asyncio.sleep(0.05)


@async_test
async def test_every_increment_is_applied_exactly_once_while_nodes_are_killed(
    tmp_path: Path,
) -> None:
    random = Random(5)
    with unstarted_cluster(tmp_path) as cluster:
        configure_raft_keyspace(cluster, tmp_path)
        await cluster.start()
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            handshake = await clients[0].Handshake(pb.HandshakeRequest())
            issued_ms = handshake.wall_ms

            async def count(number: int) -> None:
                for sequence in range(1, INCREMENTS + 1):
                    request = increment(b"counter", number + 1, sequence, issued_ms)
                    await eventually(
                        lambda r=request: clients[random.randrange(3)].Execute(r, timeout=3)  # type: ignore[misc]
                    )

            async def kill_each_node() -> None:
                for index in (0, 1, 2):
                    await asyncio.sleep(1.5)
                    cluster[index].kill()
                    await asyncio.sleep(0.5)
                    cluster[index].start()
                    await cluster[index].wait_ready()

            await asyncio.gather(kill_each_node(), *(count(number) for number in range(CLIENTS)))
            for index in range(3):
                request = pb.GetRequest(keyspace="log", key=b"counter")
                found = await eventually(functools.partial(clients[index].Get, request, timeout=3))
                assert found.value == b"%d" % (CLIENTS * INCREMENTS)
        cluster.kill()
        await cluster.start()
        async with Clients(cluster) as clients:
            request = pb.GetRequest(keyspace="log", key=b"counter")
            found = await eventually(functools.partial(clients[1].Get, request, timeout=3))
            assert found.value == b"%d" % (CLIENTS * INCREMENTS)
            for index in (2, 0, 1):
                await transfer_leadership(clients, index)
            found = await eventually(functools.partial(clients[0].Get, request, timeout=3))
            assert found.value == b"%d" % (CLIENTS * INCREMENTS)


async def wait_until_voter(clients: Clients, index: int) -> None:
    """Wait until a node is a voter in all shard groups again and knows their leaders."""
    request = raft_pb2.ListRaftGroupsRequest(keyspace="log")
    while True:
        response = await eventually(
            functools.partial(clients[index].ListRaftGroups, request, timeout=3)
        )
        if len(response.groups) == 4 and all(
            one.leader and not one.reason for one in response.groups
        ):
            return
        await asyncio.sleep(0.1)


@pytest.mark.nightly
@async_test
async def test_a_node_that_lost_its_directory_becomes_a_voter_again_without_data_loss(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        configure_raft_keyspace(cluster, tmp_path)
        await cluster.start()
        async with Clients(cluster) as clients:
            await clients.wait_readable()
            handshake = await clients[0].Handshake(pb.HandshakeRequest())
            done = 0

            async def count(times: int, indexes: tuple[int, ...]) -> None:
                nonlocal done
                for _ in range(times):
                    done += 1
                    request = increment(b"counter", 7, done, handshake.wall_ms)
                    index = indexes[done % len(indexes)]
                    await eventually(
                        lambda r=request, p=index: clients[p].Execute(r, timeout=3)  # type: ignore[misc]
                    )

            await count(20, (0, 1, 2))
            # Let every node record the incarnation of every peer's directory.
            await asyncio.sleep(6)
            cluster[2].kill()
            shutil.rmtree(cluster[2].data_dir)
            await count(20, (0, 1))
            cluster[2].start()
            await cluster[2].wait_ready()
            await count(20, (0, 1))
            await wait_until_voter(clients, 2)
            # The wiped node now forms a majority with either of the other nodes.
            cluster[1].kill()
            await count(20, (0, 2))
            request = pb.GetRequest(keyspace="log", key=b"counter")
            for index in (0, 2):
                found = await eventually(functools.partial(clients[index].Get, request, timeout=3))
                assert found.value == b"%d" % done
