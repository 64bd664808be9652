"""A Raft keyspace on real nodes serves requests with a majority, and refuses them without one."""

import functools
from pathlib import Path

import pytest

from dynakv import AsyncClient
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import raft_pb2
from tests.process.raft_nodes import KEYSPACE, configure_raft_keyspace, proxy_network
from tests.support.processes import (
    Clients,
    async_test,
    eventually,
    expect_error,
    format_error,
    unstarted_cluster,
)

pytestmark = pytest.mark.slow
DEADLINE_S = 2.0
GET = pb.GetRequest(keyspace=KEYSPACE, key=b"counter")


async def leader_of(clients: Clients, key_group: int, indexes: list[int]) -> int:
    """Wait until the given nodes agree on the leader of a shard group, and return its index."""
    request = raft_pb2.ListRaftGroupsRequest(keyspace=KEYSPACE)

    async def query_leader() -> int:
        lists = [await clients[p].ListRaftGroups(request, timeout=3) for p in indexes]
        (leader,) = {o.leader for each in lists for o in each.groups if o.group == key_group}
        return int(leader.removeprefix("n")) - 1

    while True:
        try:
            return await query_leader()
        except ValueError:
            continue


@pytest.mark.nightly
@async_test
async def test_five_nodes_tolerate_two_failures_and_refuse_requests_after_three(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path, 5) as cluster:
        configure_raft_keyspace(cluster, tmp_path, groups=1, replicas=5)
        await cluster.start()
        endpoints = [node.client for node in cluster.nodes]
        async with (
            Clients(cluster) as clients,
            AsyncClient(endpoints, keyspace=KEYSPACE, timeout=20) as kv,
        ):
            await clients.wait_readable()
            for _ in range(20):
                await kv.increment("counter")
            first = await leader_of(clients, 0, [0, 1, 2, 3, 4])
            killed = [first, (first + 1) % 5]
            for index in killed:
                cluster[index].kill()
            survivors = [index for index in range(5) if index not in killed]
            for _ in range(20):
                await kv.increment("counter")
            for index in survivors:
                found = await eventually(functools.partial(clients[index].Get, GET, timeout=3))
                assert found.value == b"40"
            cluster[survivors.pop()].kill()
            for index in survivors:
                await assert_refuses_requests(clients, index)
            cluster[killed[0]].start()
            await cluster[killed[0]].wait_ready()
            assert await kv.increment("counter") == 41


@async_test
async def test_a_partitioned_leader_refuses_within_the_deadline_and_the_majority_continues(
    tmp_path: Path,
) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        async with proxy_network(cluster) as links, Clients(cluster) as clients:
            configure_raft_keyspace(cluster, tmp_path, groups=1, links=links)
            await cluster.start()
            await clients.wait_readable()
            endpoints = [node.client for node in cluster.nodes]
            async with AsyncClient(endpoints, keyspace=KEYSPACE, timeout=20) as kv:
                await kv.increment("counter")
                isolated = await leader_of(clients, 0, [0, 1, 2])
            others = [index for index in range(3) if index != isolated]
            names = [cluster[index].node_id for index in others]
            links.cut([cluster[isolated].node_id], names)
            links.cut(names, [cluster[isolated].node_id])
            await assert_refuses_requests(clients, isolated)
            majority = [cluster[index].client for index in others]
            async with AsyncClient(majority, keyspace=KEYSPACE, timeout=20) as kv:
                assert await kv.increment("counter") == 2
            await assert_refuses_requests(clients, isolated)
            links.heal()
            found = await eventually(functools.partial(clients[isolated].Get, GET, timeout=3))
            assert found.value == b"2"


async def assert_refuses_requests(clients: Clients, index: int) -> None:
    """Assert that a node refuses a write and a linearizable read before the client's deadline."""
    put = pb.PutRequest(keyspace=KEYSPACE, key=b"refused", value=b"x", skip_old_value=True)
    for call in (
        clients[index].Put(put, timeout=DEADLINE_S),
        clients[index].Get(GET, timeout=DEADLINE_S),
    ):
        error = await expect_error(call)
        # The node sent this error; the client did not time out.
        assert "group 0 of keyspace log" in format_error(error)
