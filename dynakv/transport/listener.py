"""The listener on the peer port, which separates other DynaKV nodes from ordinary gRPC callers.

A connection that starts with `CLIENT_OPENING` comes from a node and is served directly. Any other
connection, such as one from `grpcurl` or a call of a unary method, is proxied to a gRPC library
server that listens only on loopback.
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
    """Return the error for an address that cannot be bound. `callers` is "peers" or "clients"."""
    return UsageError(
        f"cannot listen on {address} for {callers}: another process uses the port, or the address "
        "does not belong to this machine. Choose another one with "
        f"--listen-{callers.removesuffix('s')}"
    )


class PeerListener:
    """The listening socket of the peer port. After `listen`, `port` is the bound port."""

    def __init__(self, accept: Callable[[], PeerConnection], grpc_port: int) -> None:
        """Serve nodes with protocols from `accept`, and proxy other callers to `grpc_port`."""
        self.accept = accept
        self.grpc_port = grpc_port
        self.port = 0
        self.transports: set[asyncio.Transport] = set()
        self._server: asyncio.Server | None = None

    async def listen(self, address: str) -> None:
        """Start listening on a host:port, or raise `UsageError` if it cannot be bound."""
        host, port = parse_address(address)
        loop = asyncio.get_running_loop()
        try:
            self._server = await loop.create_server(lambda: _IncomingConnection(self), host, port)
        except OSError as error:
            raise listen_error(address, "peers") from error
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        """Stop listening and close all connections."""
        if self._server is not None:
            self._server.close()
        for transport in list(self.transports):
            transport.abort()


class _IncomingConnection(asyncio.Protocol):
    """An accepted connection that is not classified yet, or that is proxied to the gRPC server."""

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
            connection = self._listener.accept()
            connection.ended.add_done_callback(
                lambda _: self._listener.transports.discard(self._transport)
            )
            self._transport.set_protocol(connection)
            connection.connection_made(self._transport)
            connection.data_received(self._first_bytes[len(PREFACE) :])
        elif not CLIENT_OPENING.startswith(self._first_bytes):
            self._cancel_opening_timer()
            self._proxy = _ProxyConnection(self._transport)
            self._proxy.write(self._first_bytes)
            self._proxy.connect(self._listener.grpc_port)

    def eof_received(self) -> None:
        """Let asyncio close the connection, because HTTP/2 does not use half-closed sockets."""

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
    """The connection to the local gRPC server that relays the bytes of one caller."""

    def __init__(self, caller: asyncio.Transport) -> None:
        self._caller = caller
        self._transport: asyncio.Transport | None = None
        self._early: list[bytes] = []  # Data that arrived before the connection was established.
        self._connecting: asyncio.Task[None] | None = None

    def connect(self, port: int) -> None:
        self._caller.pause_reading()
        self._connecting = asyncio.get_running_loop().create_task(self._connect(port))

    async def _connect(self, port: int) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: self, LOOPBACK, port)
        except OSError:  # The gRPC server is shutting down.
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
