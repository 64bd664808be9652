"""A plain gRPC connection for the administrative calls that the public client does not offer.

These calls concern one particular node (its status, tasks and snapshots) or return raw protobuf
messages. Keys are read and written with `dynakv.Client` instead.

A call tries the endpoints in order, each at most once, and moves on only if the node certainly did
nothing. Administrative changes have no request ID, so a change with an unknown outcome is never
repeated. The next call starts with the endpoint that responded last. gRPC statuses are raised as
the exceptions of `dynakv.errors`.

A connection to one particular node (`AdminConnection.to_node`) names that node in every call, so
any other node rejects the call.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final, NamedTuple, Self, cast

import grpc
import grpc.aio

from dynakv import limits
from dynakv.cli.common import formats, terminal
from dynakv.client import codec, settings
from dynakv.client.cluster import channels
from dynakv.client.security import tls
from dynakv.client.security.credentials import Credentials
from dynakv.client.security.loader import CredentialLoader
from dynakv.core.recipient import NODE_ID_HEADER, Recipient
from dynakv.errors import RefusedError
from dynakv.v1 import (
    auth_pb2_grpc,
    backup_pb2_grpc,
    cluster_pb2_grpc,
    kvstore_pb2_grpc,
    maintenance_pb2_grpc,
    node_status_pb2,
    ring_pb2,
    snapshots_pb2,
    tasks_pb2,
)

CONNECT_MS: Final = 2_000  # Per endpoint, so that a host that drops packets does not block others.
GRACE_MS: Final = 5_000  # Wait this long past the node's own timeout before treating it as hung.

_STUBS: Final[tuple[Any, ...]] = (
    kvstore_pb2_grpc.KVStoreStub,
    auth_pb2_grpc.AuthStub,
    backup_pb2_grpc.BackupStub,
    cluster_pb2_grpc.ClusterStub,
    maintenance_pb2_grpc.MaintenanceStub,
)
_CHANNEL_OPTIONS: Final = [
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
    # Ignore http_proxy and similar variables, which are meant for web traffic.
    ("grpc.enable_http_proxy", 0),
]


class NodeRoute(NamedTuple):
    """One node, and the addresses at which it may be reachable.

    Attributes:
        recipient: The IDs of the node and its cluster.
        address: The client address that the node advertises, or empty if it is unknown.
        fallbacks: The addresses to try if `address` does not lead to the node.
    """

    recipient: Recipient
    address: str
    fallbacks: Sequence[str] = ()


class _WrongNodeError(RefusedError):
    """The call reached another node than its recipient."""


class AdminConnection:
    """A channel to the first reachable endpoint, opened on first use. Use it with `async with`.

    In every method, a `timeout_ms` of 0 selects the node's default timeout. The user's `--timeout`
    or DYNAKV_TIMEOUT overrides it, and may extend the time to connect.

    Attributes:
        endpoint: The endpoint of the most recent channel, or empty before the first call.
        endpoints: All endpoints, starting with the one that is in use or will be tried next.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        connect_ms: int = CONNECT_MS,
        *,
        credentials: Credentials | None = None,
    ) -> None:
        """Store the endpoints without connecting. `connect_ms` applies to each endpoint.

        `credentials` default to those in the environment. Raise UsageError if they are invalid.
        """
        self.endpoint = ""
        self.endpoints = list(endpoints)
        self._connect_ms = max(connect_ms, formats.request_timeout_ms(connect_ms))
        self._metadata = settings.request_metadata()
        self._loader = CredentialLoader(credentials)
        self._failed_at_once: dict[str, None] = {}  # Endpoints that failed without a timeout.
        self._channel: grpc.aio.Channel | None = None
        self._methods: dict[str, Callable[..., Awaitable[Any]]] = {}
        self._route: NodeRoute | None = None

    @classmethod
    def to_node(cls, route: NodeRoute, connect_ms: int = CONNECT_MS) -> Self:
        """Return a connection whose calls only the node of `route` carries out."""
        addresses = dict.fromkeys(filter(None, (route.address, *route.fallbacks)))
        connection = cls(list(addresses), connect_ms)
        connection._route = route
        return connection

    async def __aenter__(self) -> Self:
        """Return the connection. It connects on its first call."""
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        """Close the channel."""
        await self.close()

    async def close(self) -> None:
        """Close the channel. A later call reconnects, and tries this endpoint last."""
        channel, self._channel = self._channel, None
        if channel is not None:
            self._move_to_end(self.endpoint)
            await channel.close()

    async def ring_state(self, timeout_ms: int = 0) -> ring_pb2.GetRingStateResponse:
        """Return the cluster's members, keyspaces and replica placement, as the node sees them."""
        request = ring_pb2.GetRingStateRequest()
        response = await self.call("GetRingState", request, timeout_ms)
        return cast("ring_pb2.GetRingStateResponse", response)

    async def node_status(self, timeout_ms: int = 0) -> node_status_pb2.GetNodeStatusResponse:
        """Return the node's status and statistics."""
        request = node_status_pb2.GetNodeStatusRequest()
        response = await self.call("GetNodeStatus", request, timeout_ms)
        return cast("node_status_pb2.GetNodeStatusResponse", response)

    async def inspect_key(
        self, key: bytes, keyspace: str, timeout_ms: int = 0
    ) -> node_status_pb2.InspectKeyResponse:
        """Return the node's local record of a key, without contacting other replicas."""
        request = node_status_pb2.InspectKeyRequest(keyspace=keyspace, key=key)
        response = await self.call("InspectKey", request, timeout_ms)
        return cast("node_status_pb2.InspectKeyResponse", response)

    async def tasks(self, timeout_ms: int = 0) -> tasks_pb2.ListTasksResponse:
        """Return the node's background tasks."""
        request = tasks_pb2.ListTasksRequest()
        response = await self.call("ListTasks", request, timeout_ms)
        return cast("tasks_pb2.ListTasksResponse", response)

    async def start_repair(
        self, keyspace: str, group: int | None, timeout_ms: int = 0
    ) -> tasks_pb2.StartRepairResponse:
        """Start anti-entropy repair on the node. An empty `keyspace` selects all keyspaces."""
        request = tasks_pb2.StartRepairRequest(keyspace=keyspace, group=group)
        response = await self.call("StartRepair", request, timeout_ms)
        return cast("tasks_pb2.StartRepairResponse", response)

    async def accept_loss(
        self, keyspace: str, timeout_ms: int = 0
    ) -> tasks_pb2.AcceptDataLossResponse:
        """Make the node serve reads of token ranges whose lost data has not been repaired yet.

        An empty `keyspace` selects all keyspaces.
        """
        request = tasks_pb2.AcceptDataLossRequest(keyspace=keyspace)
        response = await self.call("AcceptDataLoss", request, timeout_ms)
        return cast("tasks_pb2.AcceptDataLossResponse", response)

    async def create_snapshot(
        self, name: str, timeout_ms: int = 0
    ) -> snapshots_pb2.CreateSnapshotResponse:
        """Start a snapshot on the node. If `name` is empty, the node chooses one."""
        request = snapshots_pb2.CreateSnapshotRequest(name=name)
        response = await self.call("CreateSnapshot", request, timeout_ms)
        return cast("snapshots_pb2.CreateSnapshotResponse", response)

    async def snapshots(self, timeout_ms: int = 0) -> snapshots_pb2.ListSnapshotsResponse:
        """Return the node's snapshots."""
        request = snapshots_pb2.ListSnapshotsRequest()
        response = await self.call("ListSnapshots", request, timeout_ms)
        return cast("snapshots_pb2.ListSnapshotsResponse", response)

    async def delete_snapshot(
        self, name: str, timeout_ms: int = 0
    ) -> snapshots_pb2.DeleteSnapshotResponse:
        """Delete one of the node's snapshots."""
        request = snapshots_pb2.DeleteSnapshotRequest(name=name)
        response = await self.call("DeleteSnapshot", request, timeout_ms)
        return cast("snapshots_pb2.DeleteSnapshotResponse", response)

    async def pause_repair(self, *, paused: bool, timeout_ms: int = 0) -> None:
        """Pause or resume the node's background anti-entropy repair."""
        await self.call("PauseRepair", tasks_pb2.PauseRepairRequest(paused=paused), timeout_ms)

    async def administer(self, method: str, request: object, timeout_ms: int = 0) -> Any:
        """Call a keyspace, ring or Raft RPC by name.

        An RPC that changes a keyspace or the ring is not repeated on another node after an unknown
        outcome.
        """
        writes = method.endswith(("Keyspace", "Ring"))
        return await self.call(method, request, timeout_ms, writes=writes)

    async def call(
        self, method: str, request: object, timeout_ms: int = 0, *, writes: bool = False
    ) -> Any:
        """Call an RPC by name on the first endpoint that does not refuse it.

        A node may refuse only because it is partitioned from the others, so the next one is tried.

        Raises:
            UsageError: The node rejected the request as invalid.
            UnreachableError: No endpoint accepted a connection.
            RefusedError: Every reachable node refused the request.
            UnknownOutcomeError: `writes` is true, and the request may have been applied.
        """
        timeout_ms = formats.request_timeout_ms(timeout_ms)
        refusal: RefusedError | None = None
        for endpoint in tuple(self.endpoints):
            if self._channel is None and not await self._connect(endpoint):
                continue
            try:
                return await self._attempt(method, request, timeout_ms, writes=writes)
            except _WrongNodeError as error:
                # A fallback usually leads to another node, so that is not worth reporting.
                if self._route is not None and self.endpoint == self._route.address:
                    refusal = refusal or error
            except RefusedError as error:
                refusal = error
                if self._route is not None:
                    raise  # The other addresses could only lead to the same node.
            await self.close()
        if self._route is not None and not self._route.address:
            raise refusal or RefusedError("its client address is not known")
        tried = self.endpoints if self._route is None else [self._route.address]
        raise refusal or terminal.unreachable_error(tried, await self._diagnose())

    async def _diagnose(self) -> str:
        """Describe the first TLS mistake that prevented a connection, or return ""."""
        for endpoint in self._failed_at_once:
            if problem := await tls.diagnose(endpoint, self._loader.credentials):
                return f"{endpoint}: {problem}"
        return ""

    async def _attempt(self, method: str, request: object, timeout_ms: int, *, writes: bool) -> Any:
        wait_ms = (timeout_ms or limits.defaults.REQUEST_TIMEOUT_MS) + GRACE_MS
        recipient = Recipient() if self._route is None else self._route.recipient
        metadata = (*self._metadata, *self._loader.metadata(), *recipient.metadata())
        try:
            async with asyncio.timeout(wait_ms / 1000):
                return await self._methods[method](
                    request, timeout=timeout_ms / 1000 or None, metadata=metadata
                )
        except grpc.aio.AioRpcError as error:
            if NODE_ID_HEADER in (error.trailing_metadata() or ()):
                raise _WrongNodeError(
                    f"{self.endpoint}: {error.details()}. Start the node with an"
                    " --advertise-client address that leads to it, or add one to --endpoints"
                ) from None
            if not codec.retry_advice(error):  # The transport failed, so prefer another endpoint.
                await self.close()
            codec.raise_for_status(error, self.endpoint, writes=writes)
        except TimeoutError:
            await self.close()
            text = f"{self.endpoint} did not answer within {wait_ms} ms"
            raise codec.no_response_error(text, writes=writes) from None

    async def _connect(self, endpoint: str) -> bool:
        """Open a channel. If that fails, move the endpoint to the end and return False."""
        channel = self._loader.open_channel(endpoint, _CHANNEL_OPTIONS)
        if await channels.connect(channel, self._connect_ms):
            self._channel, self.endpoint = channel, endpoint
            self._methods = {
                name: method for stub in _STUBS for name, method in vars(stub(channel)).items()
            }
            return True
        self._move_to_end(endpoint)
        if channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            self._failed_at_once[endpoint] = None
        await channel.close()
        return False

    def _move_to_end(self, endpoint: str) -> None:
        self.endpoints.remove(endpoint)
        self.endpoints.append(endpoint)
