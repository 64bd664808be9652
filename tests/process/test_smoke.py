"""A short end-to-end test of a real three-node cluster. It runs in the first test tier."""

import asyncio
from pathlib import Path

from dynakv import AsyncClient
from dynakv.server.ports import HOST, free_ports
from tests.support.processes import (
    WAIT_TIMEOUT_S,
    Clients,
    async_test,
    unstarted_cluster,
)

# Error codes of the Redis API after which a client may send an idempotent command again.
RETRYABLE = (b"-UNAVAILABLE", b"-OVERLOADED", b"-TIMEOUT", b"-UNKNOWNOUTCOME")


async def redis_command(port: int, *words: bytes) -> bytes:
    """Send one command on a new connection, and return the raw reply.

    Temporary errors are retried, because a busy machine can delay a replica.
    """
    request = b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words)
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        reader, writer = await asyncio.open_connection(HOST, port)
        try:
            while True:
                writer.write(request)
                reply = await reader.readuntil(b"\r\n")
                if reply.startswith(b"$") and reply != b"$-1\r\n":
                    reply += await reader.readexactly(int(reply[1:]) + 2)
                if not reply.startswith(RETRYABLE):
                    return reply
                await asyncio.sleep(0.05)
        finally:
            writer.close()
            await writer.wait_closed()


@async_test
async def test_a_cluster_serves_grpc_and_redis_before_and_after_a_kill(tmp_path: Path) -> None:
    with unstarted_cluster(tmp_path) as cluster:
        redis_ports = free_ports(3)
        for node, port in zip(cluster.nodes, redis_ports, strict=True):
            node.start("--listen-redis", f"{HOST}:{port}")
        await cluster.start()
        async with Clients(cluster) as stubs:
            await stubs.wait_writable()

        endpoints = [node.client for node in cluster.nodes]
        async with AsyncClient(endpoints, timeout=WAIT_TIMEOUT_S) as client:
            await client.put("grpc", "one")
            assert await redis_command(redis_ports[0], b"SET", b"redis", b"two") == b"+OK\r\n"
            assert await redis_command(redis_ports[1], b"GET", b"grpc") == b"$3\r\none\r\n"
            assert await client.get("redis") == b"two"

            # An invalid key gets an error, and the node keeps serving.
            assert (await redis_command(redis_ports[0], b"DEL", b"")).startswith(b"-ERR ")
            assert await redis_command(redis_ports[0], b"GET", b"redis") == b"$3\r\ntwo\r\n"

            # After n3 is killed, every quorum needs n1, which received the invalid command.
            cluster[2].kill()
            assert await client.get("grpc") == b"one"
            await client.put("grpc again", "three")
            assert (
                await redis_command(redis_ports[1], b"SET", b"redis again", b"four") == b"+OK\r\n"
            )
            assert await redis_command(redis_ports[0], b"GET", b"grpc again") == b"$5\r\nthree\r\n"
            assert await client.get("redis again") == b"four"
        assert [node.running for node in cluster.nodes] == [True, True, False]
