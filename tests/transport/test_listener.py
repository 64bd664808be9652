"""Who comes to the port for peers: nodes, callers by the gRPC library, and neither."""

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


class User:
    """Says nothing."""

    def take(self, message: bytes) -> None:
        del message

    def writable(self) -> None:
        pass


@contextlib.asynccontextmanager
async def listening() -> AsyncIterator[tuple[PeerListener, list[PeerConnection]]]:
    """Yield a port, with an echo in the place of the library's server, and the wires it made."""
    wires: list[PeerConnection] = []

    def accept() -> PeerConnection:
        wires.append(PeerConnection(User(), SERVER_OPENING))
        return wires[-1]

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while chunk := await reader.read(65_536):
                writer.write(chunk)
                await writer.drain()
        writer.close()

    library = await asyncio.start_server(echo, "127.0.0.1", 0)
    port = PeerListener(accept, library.sockets[0].getsockname()[1])
    await port.listen("127.0.0.1:0")
    yield port, wires
    await port.stop()
    library.close()


@pytest.mark.parametrize("step", [1, 30, len(CLIENT_OPENING)])
def test_a_node_is_recognised_however_its_first_bytes_arrive(run: Run, step: int) -> None:
    async def scenario() -> None:
        async with listening() as (port, wires):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
            for i in range(0, len(CLIENT_OPENING), step):
                writer.write(CLIENT_OPENING[i : i + step])
                await asyncio.sleep(0)
            assert await reader.readexactly(len(SERVER_OPENING)) == SERVER_OPENING
            assert len(wires) == 1
            writer.close()
            assert await wires[0].ended is None

    run(scenario())


def test_whoever_else_speaks_http2_is_connected_through(run: Run) -> None:
    async def scenario() -> None:
        async with listening() as (port, wires):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
            said = PREFACE + bytes(1 << 20)
            writer.write(said)
            assert await reader.readexactly(len(said)) == said
            writer.write(b"more")
            assert await reader.readexactly(4) == b"more"
            assert wires == []
            writer.write_eof()
            assert await reader.read() == b""
            writer.close()

    run(scenario())


def test_all_connections_end_with_the_port(run: Run) -> None:
    async def scenario() -> None:
        async with listening() as (port, _):
            readers, writers = [], []
            for said in (CLIENT_OPENING, b"another", b""):
                reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
                writer.write(said)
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


def test_a_port_in_use_is_refused_in_words(run: Run) -> None:
    async def scenario() -> None:
        async with listening() as (port, _):
            with pytest.raises(UsageError, match="another process uses the port"):
                await PeerListener(port.accept, 1).listen(f"127.0.0.1:{port.port}")

    run(scenario())
