"""The port for peers: tells nodes, whose connections it serves itself, from all other callers.

What a connection begins with decides (`http2.OPENING`). Whoever speaks gRPC in another way, be it
`grpcurl` or a client of the service's other methods, is connected through to a
server of the gRPC library that listens on loopback only.
"""

import asyncio
from collections.abc import Callable
from typing import Final, cast

from dynakv import limits
from dynakv.core.address import parse_address
from dynakv.errors import UsageError
from dynakv.transport.connection import Wire
from dynakv.transport.http2 import OPENING, PREFACE

LOOPBACK: Final = "127.0.0.1"


def cannot_listen(address: str, whom: str) -> UsageError:
    """Return what to say where an address cannot be bound for `whom`, peers or clients."""
    return UsageError(
        f"cannot listen on {address} for {whom}: another process uses the port, or the "
        f"address is none of this machine; choose another with --listen-{whom.removesuffix('s')}"
    )


class PeerPort:
    """Listens; `port` is the one that was bound."""

    def __init__(self, accept: Callable[[], Wire], grpc_port: int) -> None:
        """Give peers a wire from `accept`, and connect others through to `grpc_port`."""
        self.accept = accept
        self.grpc_port = grpc_port
        self.port = 0
        self.transports: set[asyncio.Transport] = set()
        self._server: asyncio.Server | None = None

    async def listen(self, address: str) -> None:
        """Listen on `address` (host:port). Raises UsageError where it cannot be bound."""
        host, port = parse_address(address)
        loop = asyncio.get_running_loop()
        try:
            self._server = await loop.create_server(lambda: _Visitor(self), host, port)
        except OSError as error:
            raise cannot_listen(address, "peers") from error
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        """End all connections and listen no more."""
        if self._server is not None:
            self._server.close()
        for transport in list(self.transports):
            transport.abort()


class _Visitor(asyncio.Protocol):
    """A connection until it is known who it is, and after that one that is connected through."""

    def __init__(self, port: PeerPort) -> None:
        self._port = port
        self._transport: asyncio.Transport
        self._begun = b""
        self._far: _Far | None = None
        self._impatient: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._port.transports.add(self._transport)
        wait_s = limits.api.CLIENT_KEEPALIVE_TIMEOUT_MS / 1_000
        self._impatient = asyncio.get_running_loop().call_later(wait_s, self._transport.abort)

    def data_received(self, data: bytes) -> None:
        if self._far is not None:
            self._far.write(data)
            return
        self._begun += data
        if self._begun.startswith(OPENING):
            self._decided()
            wire = self._port.accept()
            wire.ended.add_done_callback(lambda _: self._port.transports.discard(self._transport))
            self._transport.set_protocol(wire)
            wire.connection_made(self._transport)
            wire.data_received(self._begun[len(PREFACE) :])
        elif not OPENING.startswith(self._begun):
            self._decided()
            self._far = _Far(self._transport)
            self._far.write(self._begun)
            self._far.connect(self._port.grpc_port)

    def eof_received(self) -> None:
        """Close both ends: HTTP/2 has no use for half a connection."""

    def pause_writing(self) -> None:
        if self._far is not None:
            self._far.read(on=False)

    def resume_writing(self) -> None:
        if self._far is not None:
            self._far.read(on=True)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._decided()
        self._port.transports.discard(self._transport)
        if self._far is not None:
            self._far.close()

    def _decided(self) -> None:
        if self._impatient is not None:
            self._impatient.cancel()
            self._impatient = None


class _Far(asyncio.Protocol):
    """The connection to the library's server on behalf of a visitor."""

    def __init__(self, near: asyncio.Transport) -> None:
        self._near = near
        self._transport: asyncio.Transport | None = None
        self._early: list[bytes] = []  # came before there was a connection
        self._connecting: asyncio.Task[None] | None = None

    def connect(self, port: int) -> None:
        self._near.pause_reading()
        self._connecting = asyncio.get_running_loop().create_task(self._connect(port))

    async def _connect(self, port: int) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, LOOPBACK, port)
        except OSError:  # it is being stopped
            self._near.abort()

    def write(self, data: bytes) -> None:
        if self._transport is None:
            self._early.append(data)
        else:
            self._transport.write(data)

    def read(self, *, on: bool) -> None:
        if self._transport is not None and not self._transport.is_closing():
            if on:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def close(self) -> None:
        if self._connecting is not None:
            self._connecting.cancel()
        if self._transport is not None:
            self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        if self._near.is_closing():
            self._transport.abort()
            return
        self._transport.write(b"".join(self._early))
        self._early = []
        self._near.resume_reading()

    def data_received(self, data: bytes) -> None:
        self._near.write(data)

    def pause_writing(self) -> None:
        self._near.pause_reading()

    def resume_writing(self) -> None:
        if not self._near.is_closing():
            self._near.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._transport = None
        self._near.close()
