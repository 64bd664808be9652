"""The two gRPC servers of a node: one for clients and one for peers.

The services are written against grpcio's handler interface. The client port serves them with one of
two engines: `nghttp2` (`api/grpc/engine`), which is several times faster and shares the node's
connection limit and memory budget, or the asyncio server of `grpcio`. The peer port always uses
`nghttp2`.
"""

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, Literal

import grpc
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from dynakv import limits
from dynakv.api.grpc import cluster, kv, maintenance, node_internal
from dynakv.api.grpc.engine.call import StreamRequestMethod
from dynakv.api.grpc.engine.server import Nghttp2Server
from dynakv.api.grpc.exchange import ExchangeStream
from dynakv.api.grpc.handler import Method
from dynakv.api.grpc.join import JoinRequests
from dynakv.core.address import format_address, parse_address
from dynakv.interfaces import NodeAdmin, NodeHandle, SnapshotManager
from dynakv.transport.listener import ListenerResources, Purpose, bind_error, check_address

Engine = Literal["nghttp2", "grpcio"]

_CLIENT_SERVICES: Final = tuple(module.SERVICE.full_name for module in (kv, cluster, maintenance))

_GRPCIO_OPTIONS: Final = (
    # With SO_REUSEPORT, a second node could bind the same port and would share its connections.
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_concurrent_streams", limits.api.CONNECTION_CALLS_MAX),
    ("grpc.server_handshake_timeout_ms", limits.listeners.HANDSHAKE_TIMEOUT_MS),
    # Allow clients to ping an idle connection as often as our own client does.
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", limits.transport.KEEPALIVE_MS // 2),
    # Detect clients that disappear without closing their connection, and free their resources.
    ("grpc.keepalive_time_ms", limits.api.CLIENT_KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", limits.api.CLIENT_KEEPALIVE_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", limits.api.CLIENT_KEEPALIVE_TIMEOUT_MS),
)


class Server:
    """A running gRPC server, which can report its health and be stopped."""

    def __init__(
        self,
        server: Nghttp2Server | grpc.aio.Server,
        port: int,
        health_servicer: health.aio.HealthServicer | None = None,
    ) -> None:
        """Wrap a started server."""
        self._server = server
        self._health = health_servicer
        self.port = port  # The bound port, which matters if port 0 was requested.

    async def set_serving(self, *, serving: bool) -> None:
        """Set the status that gRPC health checks report for the server and each of its services."""
        if self._health is not None:
            states = health_pb2.HealthCheckResponse
            state = states.SERVING if serving else states.NOT_SERVING
            for name in ("", *_CLIENT_SERVICES):
                await self._health.set(name, state)

    async def stop(self, grace_s: float = 0.0) -> None:
        """Stop accepting calls, and cancel those that are still running after `grace_s` seconds."""
        if self._health is not None:
            await self._health.enter_graceful_shutdown()
        await self._server.stop(grace_s or None)


async def serve_clients(
    node: NodeHandle,
    admin: NodeAdmin,
    address: str,
    *,
    engine: Engine = "nghttp2",
    resources: ListenerResources | None = None,
    wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    snapshots: SnapshotManager | None = None,
    join_requests: JoinRequests | None = None,
) -> Server:
    """Start the server for clients, with health checking and reflection.

    It serves KVStore, Cluster and Maintenance, and initially reports its health as SERVING.

    Args:
        node: The node that handles the requests.
        admin: The node's status and maintenance operations.
        address: The host:port to listen on. Port 0 selects a free port.
        engine: The implementation of gRPC to use.
        resources: The node's connection limits and memory budgets. Default: limits of its own.
        wall_ms: Returns the wall-clock time in Unix milliseconds.
        snapshots: The node's snapshots. If None, the snapshot methods are not served.
        join_requests: The pending join requests that GetRingState reports.

    Raises:
        UsageError: The address cannot be bound.
    """
    resources = resources or ListenerResources()
    server = Nghttp2Server() if engine == "nghttp2" else _create_grpcio_server(resources)
    _add_service(server, kv.SERVICE.full_name, kv.KVStore(node, wall_ms, join_requests).handlers())
    _add_service(server, cluster.SERVICE.full_name, cluster.Cluster(node, admin).handlers())
    _add_service(
        server,
        maintenance.SERVICE.full_name,
        maintenance.handlers(node, admin, wall_ms, snapshots),
    )
    health_servicer = health.aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(health_servicer, server)
    _add_reflection(server, *_CLIENT_SERVICES, health.SERVICE_NAME)
    if isinstance(server, Nghttp2Server):
        port = await server.start(address, Purpose.CLIENTS, resources)
    else:
        port = await _start_grpcio_server(server, address)
    started = Server(server, port, health_servicer)
    await started.set_serving(serving=True)
    return started


async def serve_peers(
    node: NodeHandle,
    address: str,
    join_requests: JoinRequests | None = None,
    resources: ListenerResources | None = None,
) -> Server:
    """Start the server for peers, which serves NodeInternal and reflection.

    Args:
        node: The node that handles the requests.
        address: The host:port to listen on. Port 0 selects a free port.
        join_requests: The registry in which AddNode records join requests.
        resources: The node's connection limits and memory budgets. Default: limits of its own.

    Raises:
        UsageError: The address cannot be bound.
    """
    server = Nghttp2Server()
    service = node_internal.SERVICE.full_name
    _add_service(server, service, node_internal.NodeInternal(node, join_requests).handlers())
    server.add_method(service, "Exchange", StreamRequestMethod(partial(ExchangeStream, node)))
    _add_reflection(server, service)
    port = await server.start(address, Purpose.PEERS, resources or ListenerResources())
    return Server(server, port)


def _add_service(server: Any, service: str, handlers: Mapping[str, Method]) -> None:
    """Add a service to a server of either engine, in the way that generated code does."""
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(service, dict(handlers)),)
    )
    server.add_registered_method_handlers(service, handlers)


def _add_reflection(server: object, *services: str) -> None:
    servicer = reflection.aio.ReflectionServicer((*services, reflection.SERVICE_NAME))
    reflection_pb2_grpc.add_ServerReflectionServicer_to_server(servicer, server)


def _create_grpcio_server(resources: ListenerResources) -> grpc.aio.Server:
    connections = ("grpc.max_allowed_incoming_connections", resources.reserve_client_connections())
    return grpc.aio.server(
        options=(*_GRPCIO_OPTIONS, connections),
        maximum_concurrent_rpcs=limits.api.CONCURRENT_CALLS_MAX,
    )


async def _start_grpcio_server(server: grpc.aio.Server, address: str) -> int:
    # grpcio binds the address itself, but it does not say why that fails.
    check_address(address, Purpose.CLIENTS)
    try:
        port = server.add_insecure_port(format_address(*parse_address(address)))
    except RuntimeError as error:
        raise bind_error(address, Purpose.CLIENTS, str(error)) from error
    await server.start()
    return port
