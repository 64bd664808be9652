"""The port for peers: tells nodes, whose connections it serves itself, from all other callers.

What a connection begins with decides (`http2.CLIENT_OPENING`). Whoever speaks gRPC in another way,
be it `grpcurl` or a client of the service's other methods, is connected through to a server of the
gRPC library that listens on loopback only.
"""

import asyncio
from collections.abc import Callable
from typing import Final, cast

from dynakv import limits
from dynakv.core.address import parse_address
from dynakv.errors import UsageError
from dynakv.transport.connection import PeerConnection
from dynakv.transport.http2 import CLIENT_OPENING, PREFACE

LOOPBACK: Final = "127.0.0.1"


def listen_error(address: str, callers: str) -> UsageError:
    """Return what to say where an address cannot be bound for `callers`, peers or clients."""
    return UsageError(
        f"cannot listen on {address} for {callers}: another process uses the port, or the "
        f"address is none of this machine; choose another with --listen-{callers.removesuffix('s')}"
    )


class PeerListener:
    """Listens; `port` is the one that was bound."""

    def __init__(self, accept: Callable[[], PeerConnection], grpc_port: int) -> None:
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
            self._server = await loop.create_server(lambda: _IncomingConnection(self), host, port)
        except OSError as error:
            raise listen_error(address, "peers") from error
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        """End all connections and listen no more."""
        if self._server is not None:
            self._server.close()
        for transport in list(self.transports):
            transport.abort()


class _IncomingConnection(asyncio.Protocol):
    """A connection until it is known who it is, and after that one that is connected through."""

    def __init__(self, listener: PeerListener) -> None:
        self._listener = listener
        self._transport: asyncio.Transport
        self._first_bytes = b""
        self._proxy: _ProxyConnection | None = None
        self._opening_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._listener.transports.add(self._transport)
        wait_s = limits.api.CLIENT_KEEPALIVE_TIMEOUT_MS / 1_000
        self._opening_timer = asyncio.get_running_loop().call_later(wait_s, self._transport.abort)

    def data_received(self, data: bytes) -> None:
        if self._proxy is not None:
            self._proxy.write(data)
            return
        self._first_bytes += data
        if self._first_bytes.startswith(CLIENT_OPENING):
            self._cancel_opening_timer()
            wire = self._listener.accept()
            wire.ended.add_done_callback(
                lambda _: self._listener.transports.discard(self._transport)
            )
            self._transport.set_protocol(wire)
            wire.connection_made(self._transport)
            wire.data_received(self._first_bytes[len(PREFACE) :])
        elif not CLIENT_OPENING.startswith(self._first_bytes):
            self._cancel_opening_timer()
            self._proxy = _ProxyConnection(self._transport)
            self._proxy.write(self._first_bytes)
            self._proxy.connect(self._listener.grpc_port)

    def eof_received(self) -> None:
        """Close both ends: HTTP/2 has no use for half a connection."""

    def pause_writing(self) -> None:
        if self._proxy is not None:
            self._proxy.read(on=False)

    def resume_writing(self) -> None:
        if self._proxy is not None:
            self._proxy.read(on=True)

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._cancel_opening_timer()
        self._listener.transports.discard(self._transport)
        if self._proxy is not None:
            self._proxy.close()

    def _cancel_opening_timer(self) -> None:
        if self._opening_timer is not None:
            self._opening_timer.cancel()
            self._opening_timer = None


class _ProxyConnection(asyncio.Protocol):
    """The connection to the library's server on behalf of a visitor."""

    def __init__(self, caller: asyncio.Transport) -> None:
        self._caller = caller
        self._transport: asyncio.Transport | None = None
        self._early: list[bytes] = []  # came before there was a connection
        self._connecting: asyncio.Task[None] | None = None

    def connect(self, port: int) -> None:
        self._caller.pause_reading()
        self._connecting = asyncio.get_running_loop().create_task(self._connect(port))

    async def _connect(self, port: int) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, LOOPBACK, port)
        except OSError:  # it is being stopped
            self._caller.abort()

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
        if self._caller.is_closing():
            self._transport.abort()
            return
        self._transport.write(b"".join(self._early))
        self._early = []
        self._caller.resume_reading()

    def data_received(self, data: bytes) -> None:
        self._caller.write(data)

    def pause_writing(self) -> None:
        self._caller.pause_reading()

    def resume_writing(self) -> None:
        if not self._caller.is_closing():
            self._caller.resume_reading()

    def connection_lost(self, exc: Exception | None) -> None:
        del exc
        self._transport = None
        self._caller.close()
