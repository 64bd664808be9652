"""Real nodes with the memory storage engine."""

import functools
from pathlib import Path

import pytest

from dynakv.v1 import kvstore_pb2 as pb
from tests.process.raft_nodes import KEYSPACE, configure_raft_keyspace
from tests.support.processes import (
    Clients,
    async_test,
    eventually,
    run_admin,
    unstarted_cluster,
    wait_for_status,
    wait_until,
)

pytestmark = pytest.mark.slow

MEMORY = {"DYNAKV__STORAGE__ENGINE": "memory", "DYNAKV__TIMING__RECOVER_AFTER_MS": "3000"}
KEYS = [(keyspace, b"%d" % i) for keyspace in ("default", KEYSPACE) for i in range(20)]


@pytest.mark.nightly
@async_test
async def test_keys_of_both_modes_survive_restarting_every_node_in_turn(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        configure_raft_keyspace(cluster, tmp_path)
        for node in cluster.nodes:
            with (tmp_path / f"{node.node_id}.toml").open("a") as file:
                file.write("[[keyspaces]]\nname = 'default'\ngroups = 4\n")
        await cluster.start(MEMORY)
        async with Clients(cluster) as clients:
            await clients.wait_writable()
            for keyspace, key in KEYS:
                put = pb.PutRequest(keyspace=keyspace, key=key, value=key)
                await eventually(functools.partial(clients[0].Put, put, timeout=2))
            await wait_for_status(cluster, "HEALTHY - ")
            for node in cluster.nodes:
                node.kill()
                node.start(env=MEMORY)
                await wait_until(lambda n=node: "recovered" in n.events(), "it recovers", 90)  # type: ignore[misc]
                _, status = await wait_for_status(cluster, "HEALTHY - ")
                assert "all data is in memory only" in status
            for keyspace, key in KEYS:
                get = pb.GetRequest(keyspace=keyspace, key=key)
                found = await eventually(functools.partial(clients[0].Get, get, timeout=2))
                assert found.value == key
        code, output = await run_admin("snapshot", "create", cluster=cluster)
        assert (code, "snapshots need storage.engine = 'sqlite'" in output) == (1, True), output
        assert not any(node.data_dir.exists() for node in cluster.nodes)


@pytest.mark.parametrize(
    ("running", "other"),
    [("sqlite", "memory"), pytest.param("memory", "sqlite", marks=pytest.mark.nightly)],
)
@async_test
async def test_a_node_with_the_other_engine_can_neither_start_nor_join(
    tmp_path: Path, running: str, other: str
) -> None:
    with unstarted_cluster(tmp_path, 2) as cluster:
        await cluster[0].start(env={"DYNAKV__STORAGE__ENGINE": running}).wait_ready()
        rejected = [cluster[1], cluster.add_joining_node("n3", "--auto")]
        for node in rejected:
            node.start(env={"DYNAKV__STORAGE__ENGINE": other})
        for node in rejected:
            assert await node.wait_for_exit() != 0
            reason = f"has storage.engine = '{other}', but the cluster uses '{running}'"
            assert reason in node.output()
            assert "ready" not in node.events()
