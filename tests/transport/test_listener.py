"""Tests of binding addresses, and of the connection limits that listeners share."""

import asyncio
import resource
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

import pytest

from dynakv import limits
from dynakv.errors import UsageError
from dynakv.transport.listener import (
    ConnectionSlot,
    ListenerResources,
    Purpose,
    check_address,
    listen,
)
from tests.support.descriptors import no_free_descriptors
from tests.support.processes import async_test, wait_until


class Echo(asyncio.Protocol):
    """Returns what it receives. The first byte finishes the handshake."""

    def __init__(self, slot: ConnectionSlot) -> None:
        self.slot = slot

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.slot.finish_handshake()
        self.transport.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self.slot.release()


class Callers:
    """Opens listeners with shared limits, and connections to them."""

    def __init__(self, resources: ListenerResources) -> None:
        self.resources = resources
        self.opened: list[Any] = []

    async def listen(self, purpose: Purpose = Purpose.CLIENTS, **options: Any) -> int:
        listener = await listen("127.0.0.1:0", purpose, Echo, self.resources, **options)
        self.opened.append(listener)
        return listener.port

    def connect(self, port: int) -> socket.socket:
        sock = socket.create_connection(("127.0.0.1", port))
        sock.setblocking(False)
        self.opened.append(sock)
        return sock


@asynccontextmanager
async def callers_with(connections_max: int) -> AsyncIterator[Callers]:
    callers = Callers(ListenerResources(connections_max))
    try:
        yield callers
    finally:
        for opened in callers.opened:
            opened.close()
        pools = callers.resources.clients, callers.resources.peers
        await wait_until(lambda: not any(pool.connections for pool in pools), "all slots are free")


async def receive(sock: socket.socket) -> bytes:
    with suppress(ConnectionResetError):
        return await asyncio.get_running_loop().sock_recv(sock, 100)
    return b""


async def is_served(sock: socket.socket) -> bool:
    sock.send(b"x")
    return await receive(sock) == b"x"


@async_test
async def test_client_listeners_share_one_limit_and_peers_have_their_own() -> None:
    async with callers_with(2) as callers:
        grpc, peers = await callers.listen(), await callers.listen(Purpose.PEERS)
        redis = await callers.listen(Purpose.REDIS, rejection=b"full")
        first = callers.connect(grpc)
        assert await is_served(first)
        assert await is_served(callers.connect(redis))
        assert await receive(callers.connect(redis)) == b"full"
        assert await is_served(callers.connect(peers))
        first.close()
        pool = callers.resources.clients
        await wait_until(lambda: pool.connections == 1, "the slot is free")
        assert await is_served(callers.connect(redis))
        assert pool.stats().rejected_connections == 1


@async_test
async def test_a_new_connection_replaces_the_oldest_one_without_a_handshake() -> None:
    async with callers_with(3) as callers:
        port = await callers.listen(handshake_timeout_ms=None)
        established = callers.connect(port)
        assert await is_served(established)
        silent = [callers.connect(port) for _ in range(40)]
        assert await is_served(callers.connect(port))
        assert [await receive(sock) for sock in silent[:-1]] == [b""] * 39
        assert await is_served(silent[-1])
        assert await is_served(established)


@async_test
async def test_the_first_unused_connections_of_a_pool_are_not_replaced() -> None:
    async with callers_with(limits.listeners.UNUSED_CONNECTIONS_DIVISOR) as callers:
        port = await callers.listen(handshake_timeout_ms=None)
        pooled, replaced, *_ = (callers.connect(port) for _ in range(20))
        assert await receive(replaced) == b""
        assert await is_served(pooled)


@async_test
async def test_a_connection_without_a_handshake_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits.listeners, "CHECK_INTERVAL_MS", 5)
    async with callers_with(5) as callers:
        pooled = callers.connect(await callers.listen(handshake_timeout_ms=None))
        assert await receive(callers.connect(await callers.listen(handshake_timeout_ms=20))) == b""
        assert await is_served(pooled)


@async_test
async def test_a_listener_continues_after_it_ran_out_of_descriptors() -> None:
    async with callers_with(5) as callers:
        sock = callers.connect(await callers.listen())
        with no_free_descriptors():
            for _ in range(5):
                await asyncio.sleep(0)
        assert callers.resources.clients.connections == 0
        assert await is_served(sock)


@pytest.mark.parametrize("files", [256, 1_024, 65_536])
def test_connections_leave_descriptors_for_storage(
    monkeypatch: pytest.MonkeyPatch, files: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files, files))
    resources = ListenerResources(limits.listeners.CONNECTIONS_HARD_MAX)
    used = resources.reserve_client_connections() + resources.clients.connections_max
    used += 2 * resources.peers.connections_max
    assert files // 8 < used <= files - limits.listeners.OPEN_FILES_RESERVED


@pytest.mark.parametrize("address", ["127.0.0.1", "::1:80", "192.0.2.1:0", "a..b:0"])
def test_an_unusable_address_is_reported_with_its_flag(address: str) -> None:
    with pytest.raises(UsageError, match=f"cannot listen on {address} for peers: .*--listen-peer"):
        check_address(address, Purpose.PEERS)


@async_test
async def test_a_host_name_is_bound_and_its_port_is_then_in_use() -> None:
    listener = await listen("localhost:0", Purpose.REDIS, Echo, ListenerResources())
    with closing(listener), pytest.raises(UsageError, match="another process uses the port"):
        check_address(f"127.0.0.1:{listener.port}", Purpose.CLIENTS)
