"""The peer port serves DynaKV nodes directly and proxies all other callers."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest

from dynakv.errors import UsageError
from dynakv.transport.connection import PeerConnection
from dynakv.transport.http2 import CLIENT_OPENING, PREFACE, SERVER_OPENING
from dynakv.transport.listener import PeerListener

Run = Callable[[Coroutine[Any, Any, None]], None]


class IdleHandler:
    """A connection handler that ignores messages and sends none."""

    def take(self, message: bytes) -> None:
        del message

    def writable(self) -> None:
        pass


@contextlib.asynccontextmanager
async def listening() -> AsyncIterator[tuple[PeerListener, list[PeerConnection]]]:
    """Yield a listener and the connections it accepted. An echo server replaces the gRPC server."""
    connections: list[PeerConnection] = []

    def accept() -> PeerConnection:
        connections.append(PeerConnection(IdleHandler(), SERVER_OPENING))
        return connections[-1]

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while chunk := await reader.read(65_536):
                writer.write(chunk)
                await writer.drain()
        writer.close()

    library = await asyncio.start_server(echo, "127.0.0.1", 0)
    port = PeerListener(accept, library.sockets[0].getsockname()[1])
    await port.listen("127.0.0.1:0")
    yield port, connections
    await port.stop()
    library.close()


@pytest.mark.parametrize("step", [1, 30, len(CLIENT_OPENING)])
def test_a_node_is_recognised_however_its_first_bytes_arrive(run: Run, step: int) -> None:
    async def scenario() -> None:
        async with listening() as (port, connections):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
            for i in range(0, len(CLIENT_OPENING), step):
                writer.write(CLIENT_OPENING[i : i + step])
                await asyncio.sleep(0)
            assert await reader.readexactly(len(SERVER_OPENING)) == SERVER_OPENING
            assert len(connections) == 1
            writer.close()
            assert await connections[0].ended is None

    run(scenario())


def test_other_http2_callers_are_proxied(run: Run) -> None:
    async def scenario() -> None:
        async with listening() as (port, connections):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
            payload = PREFACE + bytes(1 << 20)
            writer.write(payload)
            assert await reader.readexactly(len(payload)) == payload
            writer.write(b"more")
            assert await reader.readexactly(4) == b"more"
            assert connections == []
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()

    run(scenario())


def test_stopping_the_listener_closes_all_connections(run: Run) -> None:
    async def scenario() -> None:
        async with listening() as (port, _):
            readers, writers = [], []
            for payload in (CLIENT_OPENING, b"another", b""):
                reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
                writer.write(payload)
                readers.append(reader)
                writers.append(writer)
            await readers[0].readexactly(len(SERVER_OPENING))
            await readers[1].readexactly(len(b"another"))
            await port.stop()
            for reader in readers:
                with contextlib.suppress(ConnectionError):
                    await reader.read()
            assert port.transports == set()
            for writer in writers:
                writer.close()

    run(scenario())


def test_a_port_in_use_is_a_usage_error(run: Run) -> None:
    async def scenario() -> None:
        async with listening() as (port, _):
            with pytest.raises(UsageError, match="another process uses the port"):
                await PeerListener(port.accept, 1).listen(f"127.0.0.1:{port.port}")

    run(scenario())
