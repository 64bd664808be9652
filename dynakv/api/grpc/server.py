"""Starting and stopping a node's two gRPC servers, one for clients and one for peers.

Two servers are needed because a gRPC server offers all of its services on all of its ports. The
peer server listens only on loopback, behind `transport/listener.py`. That listener serves the
request streams of other nodes itself, and passes only the remaining gRPC calls to the peer server.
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
    # With SO_REUSEPORT, a second node could bind the same port and would share its connections.
    ("grpc.so_reuseport", 0),
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
    # Allow peers and clients to ping an idle connection as often as our own transport does.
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
        server: GrpcServer,
        port: int,
        health_servicer: health.aio.HealthServicer | None = None,
        listener: PeerListener | None = None,
    ) -> None:
        """Wrap a started server. If it is behind a `listener`, `port` is the listener's port."""
        self._server = server
        self._listener = listener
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
        if self._listener is not None:
            await self._listener.stop()
        await self._server.stop(grace_s or None)


async def serve_clients(
    node: NodeHandle,
    admin: NodeAdmin,
    address: str,
    *,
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
        wall_ms: Returns the wall-clock time in Unix milliseconds.
        snapshots: The node's snapshots. If None, the snapshot methods are not served.
        join_requests: The pending join requests that GetRingState reports.

    Raises:
        UsageError: The address cannot be bound.
    """
    # Calls beyond the node's own limit on requests would only wait and use memory.
    server = grpc_server(options=_OPTIONS, maximum_concurrent_rpcs=limits.api.CONCURRENT_CALLS_MAX)
    _add_service(server, kv.SERVICE.full_name, kv.KVStore(node, wall_ms, join_requests).handlers())
    _add_service(server, cluster.SERVICE.full_name, cluster.Cluster(node, admin).handlers())
    _add_service(
        server,
        maintenance.SERVICE.full_name,
        maintenance.handlers(node, admin, wall_ms, snapshots),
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
    node: NodeHandle, address: str, join_requests: JoinRequests | None = None
) -> Server:
    """Start the server for peers, which serves NodeInternal.

    Args:
        node: The node that handles the requests.
        address: The host:port to listen on. Port 0 selects a free port.
        join_requests: The registry in which AddNode records join requests.

    Raises:
        UsageError: The address cannot be bound.
    """
    server = grpc_server(options=_OPTIONS)
    service = node_internal.NodeInternal(node, join_requests)
    _add_service(server, node_internal.SERVICE.full_name, service.handlers())
    listener = PeerListener(service.accept, await _start(server, f"{LOOPBACK}:0", "peers"))
    try:
        await listener.listen(address)
    except UsageError:
        await server.stop(None)
        raise
    return Server(server, listener.port, listener=listener)


def _add_service(server: GrpcServer, service: str, handlers: Mapping[str, Method]) -> None:
    server.add_generic_rpc_handlers((method_handlers_generic_handler(service, dict(handlers)),))


async def _start(server: GrpcServer, address: str, callers: str) -> int:
    try:
        port = server.add_insecure_port(address)
    except RuntimeError as error:
        raise listen_error(address, callers) from error
    await server.start()
    return port
