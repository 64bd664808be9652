"""gRPC channels to the nodes, one per endpoint.

Every call returns either the response or an `AttemptFailure` that classifies the failure. A request
is sent only over an established connection, so a node that is down never causes an unknown outcome.

gRPC reconnects automatically, and by then the address may belong to a node of another cluster.
Every request therefore carries the cluster ID, and nodes reject requests for other clusters.

A channel keeps the TLS files with which it was opened, so it is replaced when they are rotated.
A channel that cannot connect is replaced too, because gRPC waits 30 s before it resolves a host
name again, and up to two minutes if the name did not exist. No option shortens the second delay.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final, cast

import grpc
import grpc.aio
from google.protobuf.message import Message

from dynakv import limits
from dynakv.client import codec, settings
from dynakv.client.cluster import tracing
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.host import fork
from dynakv.client.operation import sampled_span
from dynakv.client.retry import AttemptFailure, FailureCause
from dynakv.client.security import tls
from dynakv.client.security.loader import CredentialLoader, Metadata
from dynakv.errors import UsageError
from dynakv.v1 import keyspaces_pb2, ring_pb2
from dynakv.v1 import kvstore_pb2 as pb

Call = Callable[..., Awaitable[Any]]

_STATE = grpc.ChannelConnectivity
_ChannelClosedError = grpc.aio.UsageError  # Raised by a call on a closed channel.
# The service, request type and response type of each method that the client calls.
_METHODS: Final[dict[str, tuple[str, type[Message], type[Message]]]] = {
    "Pipeline": ("KVStore", pb.PipelineRequest, pb.PipelineResponse),
    "List": ("KVStore", pb.ListRequest, pb.ListResponse),
    "Count": ("KVStore", pb.CountRequest, pb.CountResponse),
    "Handshake": ("KVStore", pb.HandshakeRequest, pb.HandshakeResponse),
    "CreateKeyspace": (
        "Cluster",
        keyspaces_pb2.CreateKeyspaceRequest,
        keyspaces_pb2.CreateKeyspaceResponse,
    ),
    "AlterKeyspace": (
        "Cluster",
        keyspaces_pb2.AlterKeyspaceRequest,
        keyspaces_pb2.AlterKeyspaceResponse,
    ),
    "DropKeyspace": (
        "Cluster",
        keyspaces_pb2.DropKeyspaceRequest,
        keyspaces_pb2.DropKeyspaceResponse,
    ),
    "ListKeyspaces": (
        "Cluster",
        keyspaces_pb2.ListKeyspacesRequest,
        keyspaces_pb2.ListKeyspacesResponse,
    ),
    "GetRingState": ("KVStore", ring_pb2.GetRingStateRequest, ring_pb2.GetRingStateResponse),
}
_OPTIONS: Final = [
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
    # Ignore http_proxy and similar variables, which are meant for web traffic.
    ("grpc.enable_http_proxy", 0),
    # Reconnect quickly after a node restarts. A failed try costs only a refused connection.
    ("grpc.initial_reconnect_backoff_ms", limits.transport.RECONNECT_MS),
    ("grpc.min_reconnect_backoff_ms", limits.transport.CONNECT_TIMEOUT_MS),
    ("grpc.max_reconnect_backoff_ms", limits.transport.RECONNECT_MS_MAX),
    # Use keepalive pings to detect a dead connection while calls are waiting on it.
    ("grpc.keepalive_time_ms", 5 * limits.transport.KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", limits.transport.KEEPALIVE_TIMEOUT_MS),
    # Do not share connections between the clients of one process.
    ("grpc.use_local_subchannel_pool", 1),
]


class _NodeChannel:
    """The gRPC channel to one endpoint, and its RPC methods by name."""

    def __init__(self, endpoint: str, loader: CredentialLoader) -> None:
        self.channel = loader.open_channel(endpoint, _OPTIONS)
        self.tls_files = loader.tls_files
        self.tls_problem = ""  # The reason why the last handshake could not connect, if it is TLS.
        # The credentials that the node rejected last, its response, and the end of the pause.
        self.rejection: tuple[Metadata, AttemptFailure, int] | None = None
        self.failing_since_ms: int | None = None  # The first of the failed handshakes in a row.
        self.calls: dict[str, Call] = {
            name: cast(
                "Call",
                self.channel.unary_unary(
                    f"/dynakv.v1.{service}/{name}",
                    request_serializer=request.SerializeToString,
                    response_deserializer=response.FromString,
                ),
            )
            for name, (service, request, response) in _METHODS.items()
        }


class Channels:
    """A pool of gRPC channels, one per endpoint, opened on first use in one event loop."""

    def __init__(
        self,
        node_timeout_ms: int = limits.defaults.REQUEST_TIMEOUT_MS,
        grace_ms: int = settings.GRACE_MS,
        metadata: tuple[tuple[str, str], ...] = (),
        loader: CredentialLoader | None = None,
    ) -> None:
        """Create an empty pool.

        Args:
            node_timeout_ms: The timeout that nodes apply to a request without a gRPC deadline.
            grace_ms: Extra time to wait for a response after an attempt's timeout.
            metadata: The gRPC metadata of every request.
            loader: The source of the credentials. Default: the environment.
        """
        self._loader = loader or CredentialLoader()
        self._closing: set[asyncio.Task[None]] = set()  # These close replaced channels.
        self._metadata = metadata
        self._node_timeout_ms = node_timeout_ms
        self._grace_ms = grace_ms
        self._nodes: dict[str, _NodeChannel] = {}
        self.cluster_id = 0  # Sent with every request. 0 until the first handshake.
        self.is_closed = False
        self._resumed: asyncio.Event | None = None  # Exists while the process forks.

    async def close(self) -> None:
        """Close all channels. Calls in flight and later calls return an `AttemptFailure`."""
        self.is_closed = True
        nodes, self._nodes = list(self._nodes.values()), {}
        for node in nodes:
            await node.channel.close()
        for task in self._closing:
            task.cancel()
        await asyncio.gather(*self._closing, return_exceptions=True)

    def suspend(self) -> None:
        """Close all channels after their calls in flight, and hold back new requests."""
        self._resumed = asyncio.Event()
        for task in self._closing:
            task.cancel()
        for endpoint in list(self._nodes):
            self._discard(endpoint, settings.FORK_DRAIN_MS)

    def resume(self) -> None:
        """Undo `suspend`. The next requests open new channels."""
        if self._resumed is not None:
            self._resumed.set()
        self._resumed = None

    def _discard(self, endpoint: str, wait_ms: int = limits.api.DEADLINE_MS_MAX) -> None:
        """Remove an endpoint's channel, and close it after its calls or after `wait_ms`."""
        task = asyncio.create_task(_close_after_calls(self._nodes.pop(endpoint).channel, wait_ms))
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

    def _open(self, endpoint: str) -> _NodeChannel:
        """Open a channel to an endpoint, which replaces the current one."""
        if endpoint in self._nodes:
            self._discard(endpoint)
        node = self._nodes[endpoint] = _NodeChannel(endpoint, self._loader)
        fork.register_channel(node.channel, self)
        return node

    def _reopen_if_failing(self, endpoint: str) -> None:
        """Replace a channel that has been unable to connect, so that its host is resolved again."""
        node = self._nodes.get(endpoint)
        if node is None:
            return
        if node.channel.get_state() is not _STATE.TRANSIENT_FAILURE:
            node.failing_since_ms = None
        elif node.failing_since_ms is None:
            node.failing_since_ms = mono_ms()
        elif mono_ms() - node.failing_since_ms >= limits.transport.RESOLVE_INTERVAL_MS:
            self._open(endpoint).tls_problem = node.tls_problem

    @property
    def tls_problem(self) -> str:
        """A description of a TLS mistake that prevents a connection to some endpoint, or ""."""
        problems = (f"{e}: {n.tls_problem}" for e, n in self._nodes.items() if n.tls_problem)
        return next(problems, "")

    def close_endpoint(self, endpoint: str) -> None:
        """Close the channel to an endpoint after the calls in flight on it have finished."""
        if endpoint in self._nodes:
            self._discard(endpoint)

    async def pipeline(
        self,
        endpoint: str,
        request: pb.PipelineRequest,
        attempt_timeout_ms: int,
        parent_span: Any = None,
    ) -> pb.PipelineResponse | AttemptFailure:
        """Send a Pipeline request, the RPC that carries all reads and writes except listings.

        `parent_span` is the OpenTelemetry span in which the request's operations were started.
        """
        response: pb.PipelineResponse | AttemptFailure = await self._invoke_traced(
            endpoint, "Pipeline", request, attempt_timeout_ms, parent_span
        )
        return response

    async def list(
        self, endpoint: str, request: pb.ListRequest, attempt_timeout_ms: int
    ) -> pb.ListResponse | AttemptFailure:
        """Fetch one page of a range listing of keys from the node at `endpoint`."""
        response: pb.ListResponse | AttemptFailure = await self._invoke_traced(
            endpoint, "List", request, attempt_timeout_ms, sampled_span()
        )
        return response

    async def count(
        self, endpoint: str, request: pb.CountRequest, attempt_timeout_ms: int
    ) -> pb.CountResponse | AttemptFailure:
        """Fetch one part of a key count from the node at `endpoint`."""
        response: pb.CountResponse | AttemptFailure = await self._invoke_traced(
            endpoint, "Count", request, attempt_timeout_ms, sampled_span()
        )
        return response

    async def handshake(
        self, endpoint: str, attempt_timeout_ms: int
    ) -> pb.HandshakeResponse | AttemptFailure:
        """Fetch the node's ID, its cluster ID, its clock and the epoch of its cluster metadata."""
        self._reopen_if_failing(endpoint)
        response: pb.HandshakeResponse | AttemptFailure = await self._invoke(
            endpoint, "Handshake", pb.HandshakeRequest(), attempt_timeout_ms
        )
        if (node := self._nodes.get(endpoint)) is not None:
            # A client that has already reached the cluster without TLS has made no TLS mistake.
            may_be_tls = node.tls_files is not None or not self.cluster_id
            if may_be_tls and node.channel.get_state() is _STATE.TRANSIENT_FAILURE:
                node.tls_problem = await tls.diagnose(endpoint, self._loader.credentials)
            else:
                node.tls_problem = ""
        return response

    async def ring(
        self, endpoint: str, attempt_timeout_ms: int
    ) -> ring_pb2.GetRingStateResponse | AttemptFailure:
        """Fetch the cluster's members, keyspaces and replica placement, as one node sees them."""
        request = ring_pb2.GetRingStateRequest()
        response: ring_pb2.GetRingStateResponse | AttemptFailure = await self._invoke(
            endpoint, "GetRingState", request, attempt_timeout_ms
        )
        return response

    async def call(
        self, endpoint: str, name: str, request: Message, attempt_timeout_ms: int
    ) -> Any:
        """Call an administrative RPC by name, and return its response or an `AttemptFailure`."""
        if attempt_timeout_ms == self._node_timeout_ms:
            # Force an explicit gRPC deadline, because the nodes' default timeout differs between
            # these methods.
            attempt_timeout_ms -= 1
        return await self._invoke(endpoint, name, request, attempt_timeout_ms)

    def _invoke_traced(
        self, endpoint: str, name: str, request: Any, attempt_timeout_ms: int, parent_span: Any
    ) -> Awaitable[Any]:
        if parent_span is None:
            return self._invoke(endpoint, name, request, attempt_timeout_ms)
        call = partial(self._invoke, endpoint, name, request, attempt_timeout_ms)
        return tracing.call_in_span(parent_span, name, endpoint, call)

    async def _invoke(
        self,
        endpoint: str,
        name: str,
        request: Any,
        attempt_timeout_ms: int,
        metadata: tracing.Metadata = (),
    ) -> Any:
        """Send a request and return its response or an `AttemptFailure`.

        Raises:
            CancelledError: The calling task was cancelled.
        """
        if self._resumed is not None:
            attempt_timeout_ms = await self._wait_until_resumed(attempt_timeout_ms)
        if name != "Handshake":  # A handshake is how the client learns the cluster ID.
            request.cluster_id = self.cluster_id
        authorization = self._loader.metadata()
        node = self._channel_for(endpoint, authorization)
        if isinstance(node, AttemptFailure):
            return node
        # Send no gRPC deadline if the timeout equals the nodes' default. The node then responds at
        # its own timeout with a status for each key. A gRPC deadline would expire in the client
        # first, and that response would be discarded.
        timeout_s = (
            None if attempt_timeout_ms == self._node_timeout_ms else attempt_timeout_ms / 1000
        )
        wait_ms = attempt_timeout_ms + self._grace_ms
        is_sent = False
        try:
            async with asyncio.timeout(wait_ms / 1000):
                if not await connect(node.channel):
                    reason = node.tls_problem or "could not connect"
                    return AttemptFailure(FailureCause.UNREACHABLE, f"{endpoint}: {reason}")
                is_sent = True
                metadata = (*self._metadata, *authorization, *metadata)
                return await node.calls[name](request, timeout=timeout_s, metadata=metadata)
        except grpc.aio.AioRpcError as error:
            status = codec.classify_status(error, endpoint)
            is_rejected = status.is_unauthenticated
            return self._handle_rejection(node, authorization, status) if is_rejected else status
        except TimeoutError:
            cause = FailureCause.LOST if is_sent else FailureCause.UNREACHABLE
            return AttemptFailure(cause, f"{endpoint}: no answer within {wait_ms} ms")
        except (asyncio.CancelledError, _ChannelClosedError) as error:
            # Closing a channel cancels its calls, but the calling tasks must continue.
            is_sent = is_sent and not isinstance(error, _ChannelClosedError)
            failure = self._closed_channel_failure(endpoint, is_sent=is_sent)
            if failure is None:
                raise
            return failure

    async def _wait_until_resumed(self, timeout_ms: int) -> int:
        """Wait until the fork is over or the timeout expires. Return the time left, at least 1."""
        deadline_ms = mono_ms() + timeout_ms
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                while self._resumed is not None:
                    await self._resumed.wait()
        return max(deadline_ms - mono_ms(), 1)

    def _channel_for(self, endpoint: str, authorization: Metadata) -> _NodeChannel | AttemptFailure:
        """Return the channel for a request, or the reason why the request must not be sent."""
        if self.is_closed:
            return AttemptFailure(FailureCause.UNREACHABLE, "the client is closed")
        if self._resumed is not None:
            return AttemptFailure(
                FailureCause.UNREACHABLE, "the process is in the middle of a fork"
            )
        node = self._nodes.get(endpoint)
        if node is None or node.tls_files is not self._loader.tls_files:
            try:
                node = self._open(endpoint)
            except UsageError as error:  # A node advertises an address that would need TLS.
                return AttemptFailure(FailureCause.UNREACHABLE, str(error))
        if node.rejection is not None:
            rejected, failure, until_ms = node.rejection
            if rejected == authorization and mono_ms() < until_ms:
                return failure
            node.rejection = None
        return node

    def _handle_rejection(
        self, node: _NodeChannel, sent: Metadata, failure: AttemptFailure
    ) -> AttemptFailure:
        """Allow a retry if the rejected credentials have been rotated, or else pause their use.

        Without the pause, an application that ignores the error would exhaust the node's limit of
        failed logins.
        """
        if node.rejection is None:  # One reload is enough for all requests that were in flight.
            self._loader.reload()
        # A token function may return a new token every time, so its tokens are not compared.
        is_rotated = self._loader.metadata() != sent and self._loader.credentials.token is None
        if is_rotated or node.tls_files is not self._loader.tls_files:
            return AttemptFailure(FailureCause.REFUSED, failure.text)
        node.rejection = (sent, failure, mono_ms() + settings.LOGIN_PAUSE_MS)
        return failure

    def _closed_channel_failure(self, endpoint: str, *, is_sent: bool) -> AttemptFailure | None:
        """Classify a call that ended because its channel was closed.

        gRPC reports a closed channel as a cancellation. Return None if the calling task itself was
        cancelled, so that the caller re-raises the cancellation.
        """
        task = asyncio.current_task()
        if task is None or task.cancelling():
            return None
        if self.is_closed:
            return AttemptFailure(FailureCause.LOST, "the client was closed")
        cause = FailureCause.LOST if is_sent else FailureCause.UNREACHABLE
        return AttemptFailure(cause, f"{endpoint}: the client closed the connection")


async def _close_after_calls(channel: grpc.aio.Channel, wait_ms: int) -> None:
    try:
        await channel.close(wait_ms / 1000)
    finally:  # Close at once if the client was closed during the wait.
        await channel.close()


async def connect(channel: grpc.aio.Channel, timeout_ms: int = settings.CONNECT_MS) -> bool:
    """Connect the channel and return True on success. Unlike gRPC, give up at the first failure."""
    if channel.get_state() is _STATE.READY:
        return True
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            while True:
                state = channel.get_state(try_to_connect=True)
                if state is _STATE.READY:
                    return True
                if state in (_STATE.TRANSIENT_FAILURE, _STATE.SHUTDOWN):
                    return False
                await channel.wait_for_state_change(state)
    except TimeoutError:
        return False
