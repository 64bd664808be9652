"""Tests of the Redis listener: serving over a socket, stopping, and the connection limit."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from dynakv.api.redis import server as redis_server
from dynakv.errors import UsageError
from tests.support.redis import FakeNode, Harness, encoded

Scenario = Callable[[redis_server.RedisListener, FakeNode], Awaitable[None]]


def run(scenario: Scenario) -> None:
    async def bounded() -> None:
        node = FakeNode()
        async with asyncio.timeout(60):
            server = await redis_server.serve(node, "127.0.0.1:0")  # type: ignore[arg-type]
            try:
                await scenario(server, node)
            finally:
                await server.stop()

    asyncio.run(bounded())


async def wait_for_request(node: FakeNode) -> None:
    """Wait until the server has sent a request to the node."""
    while not node.waiting:  # noqa: ASYNC110  # the fake node has no event to wait on
        await asyncio.sleep(0)


def test_a_client_is_served_over_a_socket() -> None:
    async def scenario(server: redis_server.RedisListener, node: FakeNode) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(encoded("SET a 1") + b"GET a\r\n")
        await wait_for_request(node)
        node.respond()
        assert await reader.readline() == b"+OK\r\n"
        await wait_for_request(node)
        node.respond()
        assert await reader.readexactly(7) == b"$1\r\n1\r\n"
        writer.close()

    run(scenario)


@pytest.mark.parametrize("value_bytes", [9 << 20, 40 << 20])
def test_an_oversized_value_gets_an_error_instead_of_a_connection_reset(
    value_bytes: int,
) -> None:
    async def scenario(server: redis_server.RedisListener, node: FakeNode) -> None:
        del node
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$%d\r\n" % value_bytes)
        for _ in range(value_bytes >> 20):
            writer.write(bytes(1 << 20))
            await writer.drain()
        assert b"an argument has at most 8388608 bytes" in await reader.readline()
        assert await reader.read() == b""
        writer.close()

    run(scenario)


def test_stopping_sends_pending_replies_and_accepts_no_new_clients() -> None:
    async def scenario(server: redis_server.RedisListener, node: FakeNode) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(encoded("SET a 1"))
        await wait_for_request(node)
        stopping = asyncio.create_task(server.stop(5))
        await asyncio.sleep(0)
        node.respond()
        assert await reader.read() == b"+OK\r\n"
        await stopping
        with pytest.raises(ConnectionError):
            await asyncio.open_connection("127.0.0.1", server.port)
        writer.close()

    run(scenario)


def test_the_error_for_a_port_in_use_names_the_address() -> None:
    async def scenario(server: redis_server.RedisListener, node: FakeNode) -> None:
        with pytest.raises(
            UsageError, match=f"cannot listen on 127.0.0.1:{server.port} for Redis.*--listen-redis"
        ):
            await redis_server.serve(node, f"127.0.0.1:{server.port}")  # type: ignore[arg-type]

    run(scenario)


def test_the_default_keyspace_is_number_0() -> None:
    harness = Harness()
    assert harness.server.databases == {0: "default", 1: "cache"}
