"""A Raft group on real nodes rejects requests after most replicas lost data, until it restarts."""

import asyncio
from pathlib import Path

import pytest
import redis.asyncio as redis

from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import encode
from dynakv.node.state.placement import Placement
from dynakv.server.ports import HOST, free_ports
from dynakv.storage.sqlite.store import Store
from dynakv.storage.unsafe_recovery import read_state
from tests.support.processes import (
    WAIT_TIMEOUT_S,
    NodeProcess,
    async_test,
    run_admin,
    unstarted_cluster,
    wait_for_status,
)

pytestmark = pytest.mark.slow
SETTINGS = {"DYNAKV__KEYSPACES": '[{"name": "default", "mode": "raft", "groups": 2}]'}
KEYS = [b"key%d" % i for i in range(12)]


async def mark_first_group(node: NodeProcess) -> list[int]:
    """Mark group 0 on a stopped node as salvage would, and return the group of each key."""
    state = read_state(node.data_dir)
    (keyspace,) = state.layout.keyspaces
    store = await Store.open(node.data_dir, node.node_id, encode(state.layout), create=False)
    mark = metadata.group_key(metadata.RECOVERING, int(keyspace.keyspace_id), 0)
    await store.commit([PutMetadata({mark: b"a damaged page"})])
    await store.close()
    return Placement(keyspace, state.node_id).groups_of(KEYS)


async def read_all(client: redis.Redis) -> list[object]:
    """Read all keys in one pipeline, and return each key's value or error."""
    pipeline = client.pipeline(transaction=False)
    for key in KEYS:
        pipeline.get(key)
    return list(await pipeline.execute(raise_on_error=False))


@async_test
async def test_a_group_without_a_majority_restarts_after_the_loss_is_accepted(
    tmp_path: Path,
) -> None:
    (port,) = free_ports(1)
    with unstarted_cluster(tmp_path) as cluster:
        cluster[2].start("--listen-redis", f"{HOST}:{port}", env=SETTINGS)
        await cluster.start(SETTINGS)
        await wait_for_status(cluster, "HEALTHY")
        async with redis.Redis(host=HOST, port=port) as client:
            for key in KEYS:
                await client.set(key, key)
            # The repair succeeds only if all three replicas have all keys.
            code, output = await run_admin("repair", "--wait", cluster=cluster)
            assert code == 0, output
            for node in cluster.nodes[:2]:
                node.kill()
                groups = await mark_first_group(node)
            await cluster.start(SETTINGS)
            _, output = await wait_for_status(cluster, "too few intact replicas")
            assert "a damaged page" in output

            def is_served_or_rejected(key: bytes, group: int, reply: object) -> bool:
                return reply == key if group else "accept-data-loss --node n" in str(reply)

            async with asyncio.timeout(WAIT_TIMEOUT_S):
                while True:
                    if all(map(is_served_or_rejected, KEYS, groups, await read_all(client))):
                        break
                    await asyncio.sleep(0.1)
            code, output = await run_admin("repair", "--wait", "--timeout", "1s", cluster=cluster)
            assert code == 1, output

            accept = ("accept-data-loss", "--node", "n1", "--yes")
            code, output = await run_admin(*accept, cluster=cluster)
            assert code == 0, output
            code, output = await run_admin("repair", "--wait", cluster=cluster)
            assert code == 0, output
            assert await read_all(client) == KEYS
            await wait_for_status(cluster, "HEALTHY")
