"""The server of the `nghttp2` engine: its methods, its listener and its connections."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from grpc import RpcMethodHandler

from dynakv.api.grpc.engine.call import EngineMethod, Gate, UnaryRequestMethod
from dynakv.api.grpc.engine.connection import ServerConnection
from dynakv.api.grpc.engine.servicer import adapt
from dynakv.transport.http2 import ReadScheduler
from dynakv.transport.listener import Listener, ListenerResources, Purpose, listen


class Nghttp2Server:
    """A gRPC server. Generated `add_..._to_server` functions accept it as they do grpcio's."""

    def __init__(self, gate: Gate | None = None) -> None:
        """Create a server without methods. `gate` checks each call before its method sees it."""
        self.gate = gate
        self.methods: dict[bytes, EngineMethod] = {}
        self.open_calls = 0
        self.anonymous_calls = 0
        self.reads = ReadScheduler()
        self._listener: Listener | None = None
        self._connections: dict[ServerConnection, None] = {}
        self._all_closed = asyncio.Event()

    def add_registered_method_handlers(
        self, service: str, handlers: "Mapping[str, RpcMethodHandler[Any, Any]]"
    ) -> None:
        """Add the grpcio handlers of a service, by method name.

        If a handler has an attribute `start`, the server calls it with the request message and the
        `Call`, instead of running the handler in a task.
        """
        for name, handler in handlers.items():
            start = getattr(handler, "start", None)
            self.add_method(service, name, UnaryRequestMethod(start) if start else adapt(handler))

    def add_generic_rpc_handlers(self, handlers: Iterable[object]) -> None:
        """Ignore these handlers. Generated code also passes them to the method above."""
        del handlers

    def add_method(self, service: str, name: str, method: EngineMethod) -> None:
        """Add a method that is written against the engine's own interface (`call.py`)."""
        self.methods[f"/{service}/{name}".encode()] = method

    async def start(self, address: str, purpose: Purpose, resources: ListenerResources) -> int:
        """Start listening on a host:port within the node's limits, and return the bound port.

        Raises:
            UsageError: The address cannot be bound.
        """
        self._listener = await listen(address, purpose, partial(ServerConnection, self), resources)
        return self._listener.port

    async def stop(self, grace: float | None) -> None:
        """Stop accepting calls, and cancel those that are still running after `grace` seconds."""
        if self._listener is not None:
            self._listener.close()
        if grace:
            for connection in list(self._connections):
                connection.drain()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._wait_until_closed(), grace)
        for connection in list(self._connections):
            connection.abort()
        await self._wait_until_closed()

    async def _wait_until_closed(self) -> None:
        while self._connections:
            self._all_closed.clear()
            await self._all_closed.wait()

    def add_connection(self, connection: ServerConnection) -> None:
        """Register a connection that has been established."""
        self._connections[connection] = None

    def remove_connection(self, connection: ServerConnection) -> None:
        """Unregister a connection that has closed."""
        self._connections.pop(connection, None)
        if not self._connections:
            self._all_closed.set()
