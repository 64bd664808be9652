"""A real cluster with TLS: the rotation of its CA and certificates, joining and moving."""

import asyncio
import re
import signal
import time
from pathlib import Path

import httpx
import pytest

from dynakv.server.ports import free_ports
from dynakv.v1 import kvstore_pb2
from tests.support.processes import (
    NodeProcess,
    async_test_with_timeout,
    wait_for_status,
    wait_until,
)
from tests.support.security import ADMIN, Certificates, running_secure_cluster

pytestmark = pytest.mark.slow


async def wait_for_event(node: NodeProcess, event: str, count: int = 1) -> None:
    await wait_until(lambda: node.events().count(event) >= count, f"{event} is logged", 60)


@async_test_with_timeout(240)
async def test_the_ca_is_replaced_under_load_and_nodes_then_join_and_move(tmp_path: Path) -> None:
    async with running_secure_cluster(tmp_path, 2, auth=False, http=True) as (cluster, clients):
        old, new = cluster.certificates, Certificates(tmp_path / "new")
        written = 0

        async def write() -> None:
            nonlocal written
            while True:
                request = kvstore_pb2.PutRequest(key=b"%d" % written, value=b"v")
                await clients[written % 2].Put(request, timeout=30)
                written += 1

        async def wait_for_reload(count: int) -> None:
            for node in cluster.nodes:
                await wait_for_event(node, "certificate_reloaded", count)
            target = written + 20
            await wait_until(lambda: load.done() or written >= target, "writes continue", 60)

        load = asyncio.create_task(write())
        old.ca_file.write_bytes(old.ca_file.read_bytes() + new.ca_file.read_bytes())
        await wait_for_reload(1)
        old.authority = new.authority
        for node in cluster.nodes:
            old.node(node.node_id, days=30)
            node.send(signal.SIGHUP)
        await wait_for_reload(2)
        old.ca_file.write_bytes(new.ca_file.read_bytes())
        await wait_for_reload(3)
        assert not load.done(), load.exception()
        load.cancel()

        # The HTTP API collects this report from the peer ports, over new connections.
        async with httpx.AsyncClient(verify=new.ssl_context()) as http:
            response = await http.get(f"https://{cluster[0].http}/v1/cluster/status", timeout=30)
            assert response.json()["health"] == "healthy", response.text
            metrics = (await http.get(f"https://{cluster[1].http}/metrics", timeout=30)).text
        (line,) = re.findall(r"^dynakv_certificate_expiry.*\"node\".* (.*)$", metrics, re.MULTILINE)
        assert 29 < (float(line) - time.time()) / 86_400 < 31

        old.client(ADMIN)
        await wait_for_status(cluster, "first certificate expiry 20")

        joining = cluster.add_joining_node("n3", "--auto")
        await joining.start().wait_ready()
        joining.kill()
        moved = f"127.0.0.1:{free_ports(1)[0]}"
        joining.start(arguments=[moved if a == joining.peer else a for a in joining.arguments])
        await wait_for_event(joining, "address_changed")
