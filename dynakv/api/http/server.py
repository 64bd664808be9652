"""The HTTP listener of a node, which serves the application (`app.py`) on a socket."""

import asyncio
from functools import partial
from http import HTTPStatus

from starlette.types import ASGIApp

from dynakv import limits
from dynakv.api.http.app import create_app
from dynakv.api.http.data.endpoint import DataRouter
from dynakv.api.http.gate import RouteGate
from dynakv.api.http.listener.connection import HttpConnection, HttpServer, RejectionCounter
from dynakv.api.http.listener.origins import OriginPolicy
from dynakv.api.http.listener.responses import encode_head
from dynakv.api.http.problems import problem_response
from dynakv.api.http.services import Services
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import AccessControl
from dynakv.transport.listener import Listener, ListenerResources, Purpose, listen


class HttpListener:
    """A running HTTP server. `port` is the bound port."""

    def __init__(self, server: HttpServer, listener: Listener) -> None:
        """Wrap an open listener. Use `serve` instead."""
        self.port = listener.port
        self.server = server
        self._listener = listener
        self._timeouts = asyncio.create_task(self._check_timeouts())

    async def _check_timeouts(self) -> None:
        while True:
            await asyncio.sleep(limits.listeners.CHECK_INTERVAL_MS / 1000)
            self.server.check_timeouts(limits.listeners.CHECK_INTERVAL_MS)

    async def stop(self, grace_s: float = 0.0) -> None:
        """Stop accepting requests, and wait up to `grace_s` seconds for the running ones."""
        self._listener.close()
        self._timeouts.cancel()
        await self.server.drain(grace_s)


async def serve(
    services: Services,
    address: str,
    resources: ListenerResources,
    policy: OriginPolicy | None = None,
) -> HttpListener:
    """Start serving the HTTP API.

    Args:
        services: The node that executes the requests.
        address: The `host:port` to listen on. Port 0 selects any free port.
        resources: The node's connection limits and memory budgets.
        policy: The allowed host names and origins. Default: only `localhost` and IP addresses, and
            only the node's own pages.

    Raises:
        UsageError: The address cannot be bound.
    """
    app = create_app(services)
    node = services.node
    router: ASGIApp = DataRouter(app, app.state.data_endpoints)
    if node.access is not None:
        router = RouteGate(router, app, node, node.access)
    return await serve_app(
        router, address, resources, policy or OriginPolicy(), node.count_rejection, node.access
    )


async def serve_app(
    app: ASGIApp,
    address: str,
    resources: ListenerResources,
    policy: OriginPolicy,
    count_rejection: RejectionCounter,
    access: AccessControl | None = None,
) -> HttpListener:
    """Start serving any ASGI application. `serve` describes the arguments and the errors."""
    server = HttpServer(app, policy, count_rejection, access)
    listener = await listen(
        address,
        Purpose.HTTP,
        partial(HttpConnection, server),
        resources,
        rejection=_encode_rejection(resources.clients.connections_max),
    )
    return HttpListener(server, listener)


def _encode_rejection(connections_max: int) -> bytes:
    """Return the response for a client that connects while the node is at its limit."""
    reason = (
        f"nothing was done: the node has reached its limit of {connections_max} client connections"
        " (limits.connections_max). Retry later or on another node."
    )
    status = HTTPStatus.SERVICE_UNAVAILABLE
    response = problem_response(Failure(ErrorKind.EXHAUSTED, reason), status)
    body = bytes(response.body)
    return encode_head(status, response.raw_headers, len(body), b"connection: close\r\n") + body
