"""Tests for the proxies, using sockets within the test process."""

import asyncio
import functools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import ParamSpec

from dynakv.testing import network
from dynakv.testing.network import ProxyNetwork

WITHIN_S = 10
DELAY_MS = 40
P = ParamSpec("P")


def with_timeout(test: Callable[P, Awaitable[None]]) -> Callable[P, None]:
    """Run an async test with a timeout of WITHIN_S."""

    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        async def limited() -> None:
            async with asyncio.timeout(WITHIN_S):
                await test(*args, **kwargs)

        asyncio.run(limited())

    return run


class Listener:
    """A stand-in for a node's peer port, which records the accepted connections."""

    def __init__(self) -> None:
        self.accepted: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = (
            asyncio.Queue()
        )
        self._server: asyncio.Server | None = None
        self._writers: list[asyncio.StreamWriter] = []

    async def listen(self) -> str:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._writers.append(writer)
            self.accepted.put_nowait((reader, writer))

        self._server = await asyncio.start_server(accept, "127.0.0.1", 0)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def close(self) -> None:
        assert self._server is not None
        self._server.close()
        for writer in self._writers:
            writer.close()


@asynccontextmanager
async def linked() -> AsyncIterator[tuple[ProxyNetwork, Listener, "Dialer"]]:
    """Yield the network of nodes a and b, the listener for b, and a dialer from a to b."""
    listener = Listener()
    async with ProxyNetwork({"a": "127.0.0.1:1", "b": await listener.listen()}) as links:
        host, _, port = links.proxy_addresses("a")["b"].rpartition(":")
        dialer = Dialer(host, int(port))
        try:
            yield links, listener, dialer
        finally:
            dialer.close()
            listener.close()
    await let_loop_run()


class Dialer:
    """Opens connections from node a to its proxy for node b."""

    def __init__(self, host: str, port: int) -> None:
        self._address = (host, port)
        self._writers: list[asyncio.StreamWriter] = []

    async def __call__(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection(*self._address)
        self._writers.append(writer)
        return reader, writer

    def close(self) -> None:
        for writer in self._writers:
            writer.close()


async def nothing_from(reader: asyncio.StreamReader) -> bool:
    """Return True if nothing has arrived after the event loop has had time to forward data."""
    await let_loop_run()
    return not reader._buffer and not reader.at_eof()  # type: ignore[attr-defined]


async def let_loop_run() -> None:
    """Run the event loop long enough for data to pass between local sockets."""
    for _ in range(50):
        await asyncio.sleep(0.001)


def count_sockets(links: ProxyNetwork) -> int:
    return sum(len(link.sockets) for link in links._links.values())


@with_timeout
async def test_data_passes_in_both_directions_and_a_close_is_forwarded() -> None:
    async with linked() as (links, listener, dial):
        reader, writer = await dial()
        writer.write(b"ask")
        far_reader, far_writer = await listener.accepted.get()
        assert await far_reader.readexactly(3) == b"ask"
        far_writer.write(b"reply")
        assert await reader.readexactly(5) == b"reply"
        far_writer.close()
        assert await reader.read() == b""
        writer.close()
        while count_sockets(links):  # noqa: ASYNC110 - bounded by the test
            await asyncio.sleep(0)


@with_timeout
async def test_a_cut_holds_bytes_back_and_healing_delivers_them_in_order() -> None:
    async with linked() as (links, listener, dial):
        reader, writer = await dial()
        writer.write(b"1")
        far_reader, far_writer = await listener.accepted.get()
        assert await far_reader.readexactly(1) == b"1"
        links.cut(["a"], ["b"])
        links.cut(["b"], ["a"])
        writer.write(b"2")
        far_writer.write(b"x")
        await writer.drain()
        assert await nothing_from(far_reader)
        assert await nothing_from(reader)
        writer.write(b"3")
        links.heal()
        assert await far_reader.readexactly(2) == b"23"
        assert await reader.readexactly(1) == b"x"


@with_timeout
async def test_a_one_way_cut_leaves_the_other_direction_open() -> None:
    async with linked() as (links, listener, dial):
        reader, writer = await dial()
        writer.write(b"1")
        far_reader, far_writer = await listener.accepted.get()
        assert await far_reader.readexactly(1) == b"1"
        links.cut(["a"], ["b"])
        writer.write(b"2")
        far_writer.write(b"reply")
        assert await reader.readexactly(5) == b"reply"
        assert await nothing_from(far_reader)
        assert list(links.partitions()) == ["a > b"]


@with_timeout
async def test_a_close_does_not_pass_a_cut() -> None:
    async with linked() as (links, listener, dial):
        _, writer = await dial()
        writer.write(b"1")
        far_reader, _ = await listener.accepted.get()
        assert await far_reader.readexactly(1) == b"1"
        links.cut(["a"], ["b"])
        writer.close()
        assert await nothing_from(far_reader)
        links.heal()
        assert await far_reader.read() == b""


@with_timeout
async def test_no_connection_is_made_while_either_direction_is_cut() -> None:
    for sender, receiver in (("a", "b"), ("b", "a")):
        async with linked() as (links, listener, dial):
            links.cut([sender], [receiver])
            reader, writer = await dial()
            writer.write(b"early")
            assert await nothing_from(reader)
            assert listener.accepted.empty()
            links.heal()
            far_reader, _ = await listener.accepted.get()
            assert await far_reader.readexactly(5) == b"early"


@with_timeout
async def test_connections_given_up_during_a_cut_leave_nothing_behind() -> None:
    async with linked() as (links, listener, dial):
        links.cut(["a"], ["b"])
        for _ in range(10):
            _, writer = await dial()
            writer.write(b"hello")
            writer.close()
            await writer.wait_closed()
        while count_sockets(links):  # noqa: ASYNC110 - bounded by the test
            await asyncio.sleep(0)
        links.heal()
        assert listener.accepted.empty()


@with_timeout
async def test_a_peer_that_does_not_listen_is_a_broken_connection() -> None:
    async with linked() as (links, listener, dial):
        listener.close()
        reader, _ = await dial()
        with suppress(ConnectionResetError):
            assert await reader.read() == b""
        while count_sockets(links):  # noqa: ASYNC110 - bounded by the test
            await asyncio.sleep(0)


@with_timeout
async def test_a_delay_applies_in_each_direction_and_does_not_limit_bandwidth() -> None:
    async with linked() as (links, listener, dial):
        reader, writer = await dial()
        writer.write(b"1")
        far_reader, far_writer = await listener.accepted.get()
        assert await far_reader.readexactly(1) == b"1"
        links.slow("a", DELAY_MS)
        started = time.monotonic()
        for i in range(10):  # The writes are delayed concurrently, not one after another.
            writer.write(b"%d" % i)
            await asyncio.sleep(0)
        assert await far_reader.readexactly(10) == b"0123456789"
        far_writer.write(b"r")
        assert await reader.readexactly(1) == b"r"
        elapsed_ms = (time.monotonic() - started) * 1000
        assert elapsed_ms >= 2 * DELAY_MS
        assert elapsed_ms < 10 * DELAY_MS


@with_timeout
async def test_healing_removes_the_delay_of_buffered_data() -> None:
    async with linked() as (links, listener, dial):
        _, writer = await dial()
        writer.write(b"1")
        far_reader, _ = await listener.accepted.get()
        assert await far_reader.readexactly(1) == b"1"
        links.slow("b", network.DELAY_MS_MAX)
        assert links.delay_ms("b") == network.DELAY_MS_MAX
        writer.write(b"2")
        assert await nothing_from(far_reader)
        links.heal()
        assert await far_reader.readexactly(1) == b"2"
        assert links.delay_ms("b") == 0


@with_timeout
async def test_a_slow_reader_gets_all_data_and_the_buffer_stays_bounded() -> None:
    async with linked() as (links, listener, dial):
        _, writer = await dial()
        data = bytes(range(256)) * (1 << 16)  # 16 MiB, which exceeds the proxy's buffer.
        writer.write(data)
        far_reader, _ = await listener.accepted.get()
        assert await nothing_from(asyncio.StreamReader())
        buffered = [end._bytes for link in links._links.values() for end in link.sockets]
        assert max(buffered) <= network.BUFFER_BYTES_MAX + (1 << 20)
        assert await far_reader.readexactly(len(data)) == data


def test_a_two_way_cut_is_listed_once() -> None:
    links = ProxyNetwork(dict.fromkeys("abc", "127.0.0.1:1"))
    links.cut(["a"], ["b", "c"])
    links.cut(["b"], ["a"])
    assert list(links.partitions()) == ["a | b", "a > c"]
    assert links.is_cut("a", "c")
    assert not links.is_cut("c", "a")
    links.heal()
    assert list(links.partitions()) == []


def test_the_delays_of_two_slow_nodes_add_up() -> None:
    links = ProxyNetwork(dict.fromkeys("abc", "127.0.0.1:1"))
    links.slow("a", 10)
    links.slow("b", 5)
    delays = {pair: link.delay_ms for pair, link in links._links.items()}
    assert delays["a", "b"] == delays["b", "a"] == 15
    assert delays["a", "c"] == delays["c", "a"] == 10
    assert delays["b", "c"] == 5
