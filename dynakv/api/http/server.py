"""The HTTP listener, which runs uvicorn's protocol on the connections that the node accepts."""

import asyncio
from functools import partial

import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from dynakv.api.http.app import create_app
from dynakv.api.http.services import Services
from dynakv.transport.listener import ConnectionSlot, Listener, ListenerResources, Purpose, listen


class _Connection(HttpToolsProtocol):
    def __init__(self, config: uvicorn.Config, state: ServerState, slot: ConnectionSlot) -> None:
        super().__init__(config, state, {})
        self._slot = slot

    def on_headers_complete(self) -> None:
        self._slot.finish_handshake()
        super().on_headers_complete()

    def connection_lost(self, exc: Exception | None) -> None:
        self._slot.release()
        super().connection_lost(exc)


class HttpListener:
    """A running HTTP server. `port` is the bound port."""

    def __init__(self, listener: Listener, state: ServerState) -> None:
        """Wrap an open listener. Use `serve` instead."""
        self.port = listener.port
        self._listener = listener
        self._state = state

    async def stop(self, grace_s: float = 0.0) -> None:
        """Stop accepting requests, and wait up to `grace_s` seconds for the running ones."""
        self._listener.close()
        for connection in list(self._state.connections):
            connection.shutdown()
        if self._state.tasks:
            await asyncio.wait(self._state.tasks, timeout=grace_s)


async def serve(services: Services, address: str, resources: ListenerResources) -> HttpListener:
    """Serve the HTTP API on a `host:port`. Raises UsageError if the address cannot be bound."""
    config = uvicorn.Config(
        create_app(services),
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        proxy_headers=False,
    )
    state = ServerState()
    listener = await listen(address, Purpose.HTTP, partial(_Connection, config, state), resources)
    return HttpListener(listener, state)
