"""SIGTERM drains a node, a second SIGTERM stops it at once, and SIGSTOP makes it unresponsive."""

import asyncio
import signal
import time
from pathlib import Path
from typing import Any

import httpx
import pytest
import redis

from dynakv import testing
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import ring_pb2
from tests.process.history import (
    WORKERS_PER_NODE,
    Load,
    failures,
    read_everything,
    violations,
)
from tests.support.processes import (
    ALL,
    QUORUM,
    Clients,
    Cluster,
    NodeProcess,
    async_test,
    eventually,
    expect_error,
    format_error,
    retry_advice,
    running_cluster,
    stamp_of,
    wait_until,
)

pytestmark = pytest.mark.slow

KEY, VALUE = b"in flight", b"value"


async def start_blocked_put(cluster: Cluster, clients: Clients) -> "asyncio.Task[Any]":
    """Pause node 2, and return a put at level `all` through node 0 that is waiting for it."""
    cluster[2].send(signal.SIGSTOP)
    request = pb.PutRequest(key=KEY, value=VALUE, level=ALL, skip_old_value=True)
    put: asyncio.Task[Any] = asyncio.ensure_future(clients[0].Put(request, timeout=20))
    # When another replica has the value, the coordinator must have received the put.
    local = pb.GetRequest(key=KEY, level=ring_pb2.LEVEL_ONE)
    found = None
    while found is None or not found.exists:
        found = await clients[1].Get(local, timeout=5)
    assert not put.done()
    return put


@async_test
async def test_sigterm_stops_a_node_after_its_calls_finish_and_the_node_can_restart(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        put = await start_blocked_put(cluster, clients)
        cluster[0].send(signal.SIGTERM)
        await wait_until(lambda: "draining" in cluster[0].events(), "the node drains")
        assert not put.done()
        cluster[2].send(signal.SIGCONT)
        stamp = (await put).stamp
        assert await cluster[0].wait_for_exit() == 0
        assert cluster[0].events()[-1] == "stopped"
        assert not (cluster[0].data_dir / "dynakv.db-wal").exists()
        late = await expect_error(
            clients[0].Put(pb.PutRequest(key=b"late", value=b"x", skip_old_value=True), timeout=5)
        )
        assert late.code().name == "UNAVAILABLE"
        cluster[0].start()
        await clients.wait_readable()
        found = await clients[0].Get(pb.GetRequest(key=KEY, level=ALL), timeout=5)
        assert (found.value, stamp_of(found)) == (VALUE, stamp)
        assert not (await clients[1].Get(pb.GetRequest(key=b"late", level=ALL), timeout=5)).exists


@async_test
async def test_a_second_sigterm_does_not_wait_for_calls_in_flight(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        known = await clients[0].Put(
            pb.PutRequest(key=b"known", value=b"x", level=ALL, skip_old_value=True), timeout=5
        )
        put = await start_blocked_put(cluster, clients)
        cluster[0].send(signal.SIGTERM)
        await wait_until(lambda: "draining" in cluster[0].events(), "the node drains")
        assert not put.done()
        cluster[0].send(signal.SIGTERM)
        assert await cluster[0].wait_for_exit() == 128 + signal.SIGTERM
        error = await expect_error(put)
        # The node sent no response, so the outcome is unknown.
        assert retry_advice(error) is None, format_error(error)
        cluster[2].send(signal.SIGCONT)
        cluster[0].start()
        await clients.wait_readable()
        found = await clients[0].Get(pb.GetRequest(key=b"known", level=ALL), timeout=5)
        assert stamp_of(found) == known.stamp


@async_test
async def test_a_drain_under_load_exits_cleanly_and_fails_no_call_on_other_nodes(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as (cluster, clients):
        async with Load(clients, seed=3) as load:
            await load.wait_for_writes(300)
            signalled_at = time.monotonic()
            cluster[0].send(signal.SIGTERM)
            assert await cluster[0].wait_for_exit() == 0
            await load.wait_for_writes(300)
        assert not {"halted"} & set(cluster[0].events()), "a drain must not be logged as a halt"
        assert failures(load.history, lambda o: o.node != 0) == []
        assert failures(load.history, lambda o: o.ended < signalled_at) == []
        # A call that arrives while the listener closes fails, at most once per worker. gRPC reports
        # one of these two codes, without an ErrorInfo.
        lost = failures(load.history, lambda o: o.node == 0)
        assert len(lost) <= WORKERS_PER_NODE
        assert all("UNAVAILABLE" in line or "CANCELLED" in line for line in lost), lost
        cluster[0].start()
        await clients.wait_readable()
        await read_everything(clients, load.history, ALL)
        assert violations(load.history) == []


def test_a_stopping_node_is_not_ready_but_serves_during_the_shutdown_delay() -> None:
    settings = {"timing.shutdown_delay_ms": 600_000}
    with testing.Cluster(1, proxies=False, settings=settings) as cluster:
        node = cluster[0]
        node.request_stop()
        with httpx.Client(base_url=f"http://{node.http}", trust_env=False, timeout=30) as http:
            asyncio.run(wait_until(lambda: http.get("/readyz").status_code == 503, "not ready"))
        cluster.client(timeout=30).put("k", "v", keyspace="strong")
        with redis.Redis.from_url(f"{node.redis_url}/1") as connection:
            assert connection.get("k") == b"v"


def sees_down(node: NodeProcess, peer: NodeProcess) -> bool:
    """Return True if the node's latest log event about the peer's state is `peer_down`."""
    events = [e["event"] for e in node.log_entries() if e.get("peer") == peer.node_id]
    return [event for event in events if event in ("peer_up", "peer_down")][-1:] == ["peer_down"]


@async_test
async def test_a_paused_node_fails_no_quorum_request_on_other_nodes(tmp_path: Path) -> None:
    victim = 1
    others = [0, 2]
    async with running_cluster(tmp_path) as (cluster, clients):
        async with Load(clients, seed=4, nodes=others) as load:
            await load.wait_for_writes(200)
            cluster[victim].send(signal.SIGSTOP)
            # Requests continue immediately, thanks to hedged reads and the other two replicas.
            await load.wait_for_writes(200)
            # They also continue after the other nodes have marked the paused node as down.
            await wait_until(
                lambda: all(sees_down(cluster[index], cluster[victim]) for index in others),
                "the other nodes see that the paused node is down",
            )
            await load.wait_for_writes(200)
            needs_all = pb.PutRequest(key=b"all", value=b"x", level=ALL, skip_old_value=True)
            error = await expect_error(clients[0].Put(needs_all, timeout=5))
            assert retry_advice(error) == "safe", format_error(error)
            cluster[victim].send(signal.SIGCONT)
            await clients.wait_readable()
            await load.wait_for_writes(200)
        assert failures(load.history, lambda _: True) == []
        assert cluster[victim].running
        await read_everything(clients, load.history, QUORUM)
        await read_everything(clients, load.history, ALL)
        assert violations(load.history) == []
        refused_one = pb.GetRequest(key=b"all", level=ALL)
        assert not (await eventually(lambda: clients[victim].Get(refused_one, timeout=5))).exists
