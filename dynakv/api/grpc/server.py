"""The two gRPC servers of a node: one for clients and one for peers.

The services are written against grpcio's handler interface. The client port serves them with one of
two engines: `nghttp2` (`api/grpc/engine`), which is several times faster and shares the node's
connection limit and memory budget, or the asyncio server of `grpcio`. The peer port always uses
`nghttp2`.
"""

import asyncio
import logging
from collections.abc import AsyncIterable, Callable, Mapping
from functools import partial
from typing import Any, Final, Literal

import grpc
from grpc_health.v1 import health, health_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2

from dynakv import clock, limits
from dynakv.api.grpc import cluster, kv, maintenance, node_internal
from dynakv.api.grpc.access import service as auth
from dynakv.api.grpc.access.gate import CallGate
from dynakv.api.grpc.access.recipient import RecipientGate
from dynakv.api.grpc.backup import export, restore
from dynakv.api.grpc.engine.call import StreamRequestMethod
from dynakv.api.grpc.engine.server import Nghttp2Server
from dynakv.api.grpc.exchange import ExchangeStream
from dynakv.api.grpc.handler import Context, Method, Serve, parse_or_abort, unary
from dynakv.api.grpc.join import JoinRequests
from dynakv.core.address import format_address, parse_address
from dynakv.interfaces import NodeAdmin, NodeHandle, SnapshotManager
from dynakv.security.tls import Certificates, NodeTls
from dynakv.transport.listener import ListenerResources, Purpose, bind_error, check_address
from dynakv.v1.node_internal_pb2 import AddNodeRequest
from dynakv.v1.ring_changes_pb2 import ChangeRingRequest

Engine = Literal["nghttp2", "grpcio"]

_CLIENT_SERVICES: Final = tuple(
    module.SERVICE.full_name for module in (kv, cluster, maintenance, auth, export)
)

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


class _Health:
    """The standard health service. The server and all of its services have the same status.

    The servicer in `grpc_health` stops notifying a service's watchers once one of them has left,
    and a watcher that does not read can block its updates.
    """

    def __init__(self) -> None:
        self._serving = True
        self._stopped = False
        self._changed = asyncio.Event()  # Replaced after every change.

    def update(self, *, serving: bool, stopped: bool = False) -> None:
        """Notify the watchers. `stopped` is final, and ends their calls."""
        self._stopped |= stopped
        self._serving = serving and not self._stopped
        self._changed.set()
        self._changed = asyncio.Event()

    def _response(self, service: str) -> health_pb2.HealthCheckResponse:
        response = health_pb2.HealthCheckResponse
        if service not in ("", *_CLIENT_SERVICES):
            return response(status=response.SERVICE_UNKNOWN)
        return response(status=response.SERVING if self._serving else response.NOT_SERVING)

    def handlers(self) -> dict[str, Method]:
        """Return the gRPC handler of each method, by method name."""
        return {
            "Check": unary(self._check, health_pb2.HealthCheckRequest),
            "Watch": grpc.unary_stream_rpc_method_handler(
                self._watch, response_serializer=health_pb2.HealthCheckResponse.SerializeToString
            ),
        }

    async def _check(
        self, request: health_pb2.HealthCheckRequest, context: Context
    ) -> health_pb2.HealthCheckResponse:
        response = self._response(request.service)
        if response.status == response.SERVICE_UNKNOWN:
            await context.abort(grpc.StatusCode.NOT_FOUND)
        return response

    async def _watch(self, raw: bytes, context: Context) -> None:
        request = await parse_or_abort(raw, health_pb2.HealthCheckRequest, context)
        sent = None
        while True:
            changed, response = self._changed, self._response(request.service)
            if response != sent:
                await context.write(sent := response)
            elif self._stopped:
                return
            else:
                await changed.wait()


class Server:
    """A running gRPC server, which can report its health and be stopped."""

    def __init__(
        self,
        server: Nghttp2Server | grpc.aio.Server,
        port: int,
        health_servicer: _Health | None = None,
    ) -> None:
        """Wrap a started server."""
        self._server = server
        self._health = health_servicer
        self.port = port  # The bound port, which matters if port 0 was requested.

    async def set_serving(self, *, serving: bool) -> None:
        """Set the status that gRPC health checks report for the server and each of its services."""
        if self._health is not None:
            self._health.update(serving=serving)

    async def stop(self, grace_s: float = 0.0) -> None:
        """Stop accepting calls, and cancel those that are still running after `grace_s` seconds."""
        if self._health is not None:
            self._health.update(serving=False, stopped=True)
        await self._server.stop(grace_s or None)


async def serve_clients(
    node: NodeHandle,
    admin: NodeAdmin,
    address: str,
    *,
    engine: Engine = "nghttp2",
    resources: ListenerResources | None = None,
    wall_ms: Callable[[], int] = clock.wall_ms,
    snapshots: SnapshotManager | None = None,
    join_requests: JoinRequests | None = None,
) -> Server:
    """Start the server for clients, with health checking and reflection.

    It serves KVStore, Cluster, Maintenance, Auth and Backup. Its initial health is SERVING.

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
    gate = None if node.access is None else CallGate(node, node.access)
    server = (
        Nghttp2Server(RecipientGate(node, None if gate is None else gate.admit).admit)
        if engine == "nghttp2"
        else _create_grpcio_server(resources, RecipientGate(node), gate)
    )
    _add_service(server, kv.SERVICE.full_name, kv.KVStore(node, wall_ms, join_requests).handlers())
    _add_service(server, cluster.SERVICE.full_name, cluster.Cluster(node, admin).handlers())
    _add_service(
        server,
        maintenance.SERVICE.full_name,
        maintenance.handlers(node, admin, wall_ms, snapshots, node.access),
    )
    _add_service(server, auth.SERVICE.full_name, auth.handlers(node))
    backup_methods = export.ExportMethods(node, wall_ms).handlers()
    backup_methods |= restore.RestoreMethods(node).handlers()
    _add_service(server, export.SERVICE.full_name, backup_methods)
    health_servicer = _Health()
    _add_service(server, health.SERVICE_NAME, health_servicer.handlers())
    _add_reflection(server, *_CLIENT_SERVICES, health.SERVICE_NAME)
    if isinstance(server, Nghttp2Server):
        port = await server.start(address, Purpose.CLIENTS, resources)
    else:
        port = await _start_grpcio_server(server, address, resources.tls)
    return Server(server, port, health_servicer)


async def serve_peers(
    node: NodeHandle,
    address: str,
    join_requests: JoinRequests | None = None,
    resources: ListenerResources | None = None,
    *,
    admin: NodeAdmin | None = None,
    snapshots: SnapshotManager | None = None,
) -> Server:
    """Start the server for peers, which serves NodeInternal, Maintenance and reflection.

    Args:
        node: The node that handles the requests.
        address: The host:port to listen on. Port 0 selects a free port.
        join_requests: The registry in which AddNode records join requests.
        resources: The node's connection limits and memory budgets. Default: limits of its own.
        admin: The node's status and maintenance operations, which other members call for their
            HTTP API. If None, Maintenance is not served.
        snapshots: The node's snapshots. If None, the snapshot methods are not served.

    Raises:
        UsageError: The address cannot be bound.
    """
    server = Nghttp2Server(RecipientGate(node).admit)
    service = node_internal.SERVICE.full_name
    join_requests = join_requests or JoinRequests(node)
    _add_service(server, service, node_internal.NodeInternal(node, join_requests).handlers())
    change_address = unary(join_requests.change_address, ChangeRingRequest)
    _add_service(server, cluster.SERVICE.full_name, {"ChangeRing": change_address})
    server.add_method(service, "Exchange", StreamRequestMethod(partial(ExchangeStream, node)))
    if admin is not None:
        methods = maintenance.handlers(node, admin, clock.wall_ms, snapshots)
        _add_service(server, maintenance.SERVICE.full_name, methods)
    _add_reflection(server, service)
    port = await server.start(address, Purpose.PEERS, resources or ListenerResources())
    return Server(server, port)


async def serve_join_requests(
    add_node: Serve[AddNodeRequest], address: str, tls: NodeTls | None
) -> Server:
    """Serve only AddNode on the peer address of a node that has no cluster yet.

    Raises:
        UsageError: The address cannot be bound.
    """
    server = Nghttp2Server()
    methods = {"AddNode": unary(add_node, AddNodeRequest)}
    _add_service(server, node_internal.SERVICE.full_name, methods)
    return Server(server, await server.start(address, Purpose.PEERS, ListenerResources(tls=tls)))


def _add_service(server: Any, service: str, handlers: Mapping[str, Method]) -> None:
    """Add a service to a server of either engine, in the way that generated code does."""
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(service, dict(handlers)),)
    )
    server.add_registered_method_handlers(service, handlers)


def _add_reflection(server: object, *services: str) -> None:
    servicer = reflection.aio.ReflectionServicer((*services, reflection.SERVICE_NAME))

    async def serve(messages: AsyncIterable[bytes], context: Context) -> None:
        request_type = reflection_pb2.ServerReflectionRequest
        requests = (await parse_or_abort(raw, request_type, context) async for raw in messages)
        async for response in servicer.ServerReflectionInfo(requests, context):
            await context.write(response.SerializeToString())

    handler: Method = grpc.stream_stream_rpc_method_handler(serve)
    _add_service(server, reflection.SERVICE_NAME, {"ServerReflectionInfo": handler})


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Return False for the traceback that grpcio logs when it sends on a call that has just ended.

    Any client can cause that by cancelling a call or by disconnecting at the right moment.
    """
    return not (record.exc_info and isinstance(record.exc_info[1], grpc.aio.InternalError))


def _create_grpcio_server(
    resources: ListenerResources, *gates: grpc.aio.ServerInterceptor | None
) -> grpc.aio.Server:
    logging.getLogger("grpc._cython.cygrpc").addFilter(_is_worth_logging)
    connections = ("grpc.max_allowed_incoming_connections", resources.reserve_client_connections())
    return grpc.aio.server(
        interceptors=[gate for gate in gates if gate is not None],
        options=(*_GRPCIO_OPTIONS, connections),
        maximum_concurrent_rpcs=limits.api.CONCURRENT_CALLS_MAX,
    )


def _grpcio_credentials(tls: NodeTls) -> grpc.ServerCredentials:
    """Return credentials that follow reloads. grpcio cannot make client certificates optional."""
    installed: Certificates | None = None

    def fetch_if_changed() -> grpc.ServerCertificateConfiguration | None:
        nonlocal installed
        if installed is tls.current:
            return None
        installed = tls.current
        pairs = [(installed.key_pem, installed.cert_pem)]
        return grpc.ssl_server_certificate_configuration(pairs, installed.ca_pem)

    initial: Any = fetch_if_changed()
    fetcher: Any = fetch_if_changed
    return grpc.dynamic_ssl_server_credentials(initial, fetcher, tls.require_client_certificate)


async def _start_grpcio_server(server: grpc.aio.Server, address: str, tls: NodeTls | None) -> int:
    # grpcio binds the address itself, but it does not say why that fails.
    check_address(address, Purpose.CLIENTS)
    target = format_address(*parse_address(address))
    try:
        if tls is None:
            port = server.add_insecure_port(target)
        else:
            port = server.add_secure_port(target, _grpcio_credentials(tls))
    except RuntimeError as error:
        raise bind_error(address, Purpose.CLIENTS, str(error)) from error
    await server.start()
    return port
