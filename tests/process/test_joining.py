"""Real nodes join, leave, change their address and return without their data.

A node that cannot join must exit with a message that gives the reason.
"""

import functools
import re
import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

from dynakv.server.ports import HOST, free_ports
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.process import ring
from tests.support.processes import (
    ALL,
    QUORUM,
    Clients,
    NodeProcess,
    async_test,
    eventually,
    running_cluster,
    unstarted_cluster,
    wait_until,
)

pytestmark = pytest.mark.slow

# Shorten the wait for requests from the node's previous run, and do not throttle repair.
FAST_RECOVERY = {"DYNAKV__TIMING__RECOVER_AFTER_MS": "3100", "DYNAKV__REPAIR__PAUSE_MS": "0"}
KEYS = [b"k%d" % i for i in range(100)]


async def fill(clients: Clients) -> None:
    for key in KEYS:
        await clients[0].Put(pb.PutRequest(key=key, value=b"v" + key), timeout=10)


async def assert_all_keys_readable(clients: Clients, index: int) -> None:
    for key in KEYS:
        found = await clients[index].Get(pb.GetRequest(key=key), timeout=10)
        assert found.value == b"v" + key


async def replace(stub: Any, old: str, new: NodeProcess) -> None:
    """Start a new node, replace the member `old` with it, and wait until the change is complete."""
    new.start()
    member = await ring.wait_for_join_request(stub, new.node_id)
    change = ring_pb2.ReplaceMember(node_id=old, member=member)
    before = {m.node_id for m in (await ring.state_of(stub)).members}
    await ring.apply(stub, ring.Change(replace=change))
    await ring.wait_for_members(stub, before - {old} | {new.node_id})
    await new.wait_ready()


async def startup_error(node: NodeProcess) -> str:
    """Start a node that must fail to start, and return its one-line error message."""
    assert await node.start().wait_for_exit() == 1, node.output()
    (line,) = [line for line in node.output().splitlines() if not line.startswith("{")]
    return line


def copy_node(node: NodeProcess, tmp_path: Path) -> NodeProcess:
    """Return a node that has a copy of another node's data directory, but different addresses."""
    (tmp_path / "copies").mkdir()
    copy = NodeProcess(node.node_id, tmp_path / "copies")
    shutil.copytree(node.data_dir, copy.data_dir)
    copy.arguments = ["--node-id", copy.node_id, "--data-dir", str(copy.data_dir)]
    copy.arguments += ["--listen-client", copy.client, "--listen-peer", copy.peer]
    copy.arguments += node.arguments[list(node.arguments).index("--cluster") :]
    return copy


@async_test
async def test_a_node_joins_after_approval_and_another_node_leaves(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        await fill(clients)
        new = cluster.add_joining_node("n4").start()
        await wait_until(lambda: "join_awaiting_approval" in new.events(), "n4 waits")
        assert not new.data_dir.exists()
        join_requests = (await ring.state_of(clients[0])).join_requests
        assert [(c.node_id, c.address) for c in join_requests] == [("n4", new.peer)]
        await ring.apply(clients[1], ring.Change(join=join_requests[0]))
        await new.wait_ready()
        await ring.wait_for_members(clients[2], {"n1", "n2", "n3", "n4"})
        await ring.apply(clients[1], ring.leave("n1"))
        assert await cluster[0].wait_for_exit() == 0
        assert {"removed", "draining", "stopped"} <= set(cluster[0].events())
        await assert_all_keys_readable(clients, 1)
        assert "has left its cluster" in await startup_error(cluster[0])
        new.kill()
        await new.start().wait_ready()  # The command line still contains --join.
        assert "joined" not in new.events()
        async with Clients(cluster) as again:
            await again.wait_readable([3])
            await assert_all_keys_readable(again, 3)


@pytest.mark.nightly
@async_test
async def test_a_node_that_lost_its_directory_rejoins_and_recovers_its_data(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        await fill(clients)
        lost = cluster[2]
        lost.kill()
        shutil.rmtree(lost.data_dir)
        arguments = lost.arguments[: list(lost.arguments).index("--cluster")]
        await lost.start(
            env=FAST_RECOVERY, arguments=[*arguments, "--join", cluster[0].peer]
        ).wait_ready()
        for key in KEYS:  # A read at level `all` succeeds once the key's shard group has recovered.
            request = pb.GetRequest(key=key, level=ALL)
            await eventually(functools.partial(clients[0].Get, request, timeout=2), 100)
        cluster[0].kill()
        await clients.wait_readable([1, 2], level=QUORUM)
        await assert_all_keys_readable(clients, 2)


@pytest.mark.nightly
@async_test
async def test_a_node_finds_the_new_members_if_all_its_peers_were_replaced_while_it_was_down(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        await fill(clients)
        returning = cluster[2]
        returning.kill()
        await replace(clients[1], "n1", cluster.add_joining_node("n4", via=1))
        async with Clients(cluster) as others:
            await replace(others[3], "n2", cluster.add_joining_node("n5", via=3))
            arguments = returning.arguments[: list(returning.arguments).index("--cluster")]
            await returning.start(arguments=[*arguments, "--join", cluster[3].peer]).wait_ready()
            await others.wait_readable([2])
            await assert_all_keys_readable(others, 2)


@async_test
async def test_a_node_can_change_its_address_but_a_copy_of_a_running_node_is_rejected(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        moved = cluster[1]
        (port,) = free_ports(1)
        arguments = list(moved.arguments)  # The member list keeps the old address.
        arguments[arguments.index("--listen-peer") + 1] = f"{HOST}:{port}"
        moved.kill()
        await moved.start(arguments=arguments).wait_ready()
        await wait_until(lambda: "address_changed" in moved.events(), "n2 has moved")
        await clients.wait_readable()
        moved.kill()
        copy = copy_node(moved, tmp_path)
        await moved.start(arguments=arguments).wait_ready()
        try:
            line = await startup_error(copy)
            assert f"n2 cannot run at {copy.peer}: it runs at {HOST}:{port}" in line
            # The copy also fails if it advertises the original's address, because the peers detect
            # it.
            copy.start("--advertise", f"{HOST}:{port}")
            assert await copy.wait_for_exit() == 70
            assert "another process runs as node n2" in copy.output()
        finally:
            copy.kill()


@async_test
async def test_a_paused_node_exits_after_a_copy_has_replaced_it(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        paused = cluster[1]
        paused.kill()
        copy = copy_node(paused, tmp_path)
        await paused.start().wait_ready()
        await clients.wait_readable()
        paused.send(signal.SIGSTOP)
        try:
            await copy.start().wait_ready()  # The original does not respond.
            await wait_until(
                lambda: "address_changed" in copy.events(), "the copy has replaced the original"
            )
            paused.send(signal.SIGCONT)
            assert await paused.wait_for_exit() == 1
            assert f"n2 cannot run at {paused.peer}: it runs at {copy.peer}" in paused.output()
            await clients.wait_readable([0, 2], level=QUORUM)
            assert copy.running
        finally:
            copy.kill()


@async_test
async def test_all_nodes_can_change_their_addresses_at_once_with_a_new_member_list(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        cluster.kill()
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.peer = f"{HOST}:{port}"
        for node in cluster.nodes:
            node.arguments = cluster.arguments_for(node)
        await cluster.start()
        await clients.wait_readable()
        await wait_until(
            lambda: all("address_changed" in node.events() for node in cluster.nodes),
            "all have moved",
        )


@async_test
async def test_a_node_that_cannot_join_reports_the_reason(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, 2) as (cluster, _):
        taken = cluster.add_joining_node("n7", "--node-id", "n2")
        assert "'n2' is already a member at" in await startup_error(taken)
        clients_port = cluster.add_joining_node("n5")
        clients_port.arguments = [*clients_port.arguments[:-1], cluster[0].client]
        assert "not its client address" in await startup_error(clients_port)
        (tmp_path / "other").mkdir()
        with unstarted_cluster(tmp_path / "other", 1) as other:
            await other.start()
            other[0].kill()
            arguments = list(other[0].arguments[: list(other[0].arguments).index("--cluster")])
            other[0].arguments = [*arguments, "--join", cluster[0].peer]
            assert re.search(
                r"belongs to cluster \w+, but .* belongs to cluster", await startup_error(other[0])
            )
        alone = cluster.add_joining_node("n6")
        alone.arguments = [*alone.arguments[:-1], "127.0.0.1:1"]
        alone.start()
        await wait_until(lambda: "join_no_seed_reachable" in alone.events(), "n6 waits")
        alone.send(signal.SIGTERM)
        assert await alone.wait_for_exit() == 0
        assert not alone.data_dir.exists()
