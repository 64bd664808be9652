"""The two gRPC servers of a node: one for clients, one behind the port for peers.

Nodes themselves do not pass through the second one (`transport/listener.py`). Two servers and not
two ports of one: a gRPC server serves all of its services on all of its ports.
"""

import time
from collections.abc import Callable, Mapping
from typing import Final

from grpc import method_handlers_generic_handler
from grpc.aio import Server as GrpcServer
from grpc.aio import server as grpc_server
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from dynakv import limits
from dynakv.api.grpc import cluster, kv, maintenance, node_internal
from dynakv.api.grpc.handler import Method
from dynakv.api.grpc.join import JoinRequests
from dynakv.errors import UsageError
from dynakv.interfaces import NodeAdmin, NodeHandle, SnapshotManager
from dynakv.transport.listener import LOOPBACK, PeerListener, listen_error

_CLIENT_SERVICES: Final = tuple(module.SERVICE.full_name for module in (kv, cluster, maintenance))

_OPTIONS: Final = (
    # With it a second node on the same port would start and share its connections.
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
    # Peers and clients may probe an idle connection as often as our own links do.
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", limits.transport.KEEPALIVE_MS // 2),
    # A client that vanished without a word frees what it holds.
    ("grpc.keepalive_time_ms", limits.api.CLIENT_KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", limits.api.CLIENT_KEEPALIVE_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", limits.api.CLIENT_KEEPALIVE_TIMEOUT_MS),
)


class Server:
    """A started server."""

    def __init__(
        self,
        server: GrpcServer,
        port: int,
        health_servicer: health.aio.HealthServicer | None = None,
        listener: PeerListener | None = None,
    ) -> None:
        """Wrap a server that is reached on `port`, which may be that of a listener before it."""
        self._server = server
        self._listener = listener
        self._health = health_servicer
        self.port = port  # the one that was bound, where port 0 was asked for

    async def set_serving(self, *, serving: bool) -> None:
        """Say by gRPC health checking whether clients should send requests."""
        if self._health is not None:
            states = health_pb2.HealthCheckResponse
            state = states.SERVING if serving else states.NOT_SERVING
            for name in ("", *_CLIENT_SERVICES):
                await self._health.set(name, state)

    async def stop(self, grace_s: float = 0.0) -> None:
        """Take no more calls, give running ones `grace_s` seconds, then end them."""
        if self._health is not None:
            await self._health.enter_graceful_shutdown()
        if self._listener is not None:
            await self._listener.stop()
        await self._server.stop(grace_s or None)


async def serve_clients(
    inbox: NodeHandle,
    admin: NodeAdmin,
    address: str,
    *,
    wall_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    snapshots: SnapshotManager | None = None,
    join_requests: JoinRequests | None = None,
) -> Server:
    """Serve KVStore, health checking and reflection on `address` (host:port; port 0: any free).

    Health says SERVING from the start. Raises UsageError where the address cannot be bound.
    """
    # More calls than the node takes operations would only wait in memory.
    server = grpc_server(options=_OPTIONS, maximum_concurrent_rpcs=limits.api.CONCURRENT_CALLS_MAX)
    _add_service(server, kv.SERVICE.full_name, kv.KVStore(inbox, wall_ms, join_requests).handlers())
    _add_service(server, cluster.SERVICE.full_name, cluster.Cluster(inbox, admin).handlers())
    _add_service(
        server,
        maintenance.SERVICE.full_name,
        maintenance.handlers(inbox, admin, wall_ms, snapshots),
    )
    health_servicer = health.aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(health_servicer, server)
    reflection.enable_server_reflection(
        (*_CLIENT_SERVICES, health.SERVICE_NAME, reflection.SERVICE_NAME), server
    )
    started = Server(server, await _start(server, address, "clients"), health_servicer)
    await started.set_serving(serving=True)
    return started


async def serve_peers(
    inbox: NodeHandle, address: str, join_requests: JoinRequests | None = None
) -> Server:
    """Serve NodeInternal on `address` (host:port; port 0: any free).

    Raises UsageError where the address cannot be bound.
    """
    server = grpc_server(options=_OPTIONS)
    service = node_internal.NodeInternal(inbox, join_requests)
    _add_service(server, node_internal.SERVICE.full_name, service.handlers())
    port = PeerListener(service.accept, await _start(server, f"{LOOPBACK}:0", "peers"))
    try:
        await port.listen(address)
    except UsageError:
        await server.stop(None)
        raise
    return Server(server, port.port, listener=port)


def _add_service(server: GrpcServer, service: str, handlers: Mapping[str, Method]) -> None:
    server.add_generic_rpc_handlers((method_handlers_generic_handler(service, dict(handlers)),))


async def _start(server: GrpcServer, address: str, callers: str) -> int:
    try:
        port = server.add_insecure_port(address)
    except RuntimeError as error:
        raise listen_error(address, callers) from error
    await server.start()
    return port
