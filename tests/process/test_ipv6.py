"""A cluster whose addresses are all IPv6 addresses."""

import socket
from pathlib import Path

import httpx
import pytest
import redis.asyncio

from dynakv import AsyncClient
from dynakv.server.ports import HOST
from tests.support.processes import async_test, unstarted_cluster, wait_until


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


def to_ipv6(text: str) -> str:
    return text.replace(HOST, "[::1]")


@pytest.mark.slow
@pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback address")
@async_test
async def test_a_node_joins_and_every_api_works_over_ipv6(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path, 1, http=True) as cluster:
        first, second = cluster[0], cluster.add_joining_node("n2", "--auto")
        first.arguments = [*first.arguments, "--listen-redis", first.redis]
        for node in (first, second):
            node.start(arguments=list(map(to_ipv6, node.arguments)))
        await first.wait_ready()
        await second.wait_ready()
        await wait_until(lambda: "peer_up" in first.events(), "n1 has reached n2")
        async with AsyncClient(to_ipv6(second.client), timeout=30) as client:
            await client.put("k", "v")
        async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
            assert (await http.get(f"http://{to_ipv6(first.http)}/docs")).is_success
        port = int(first.redis.rpartition(":")[2])
        async with redis.asyncio.Redis(host="::1", port=port) as connection:
            assert await connection.config_get("bind") == {"bind": "::1"}
