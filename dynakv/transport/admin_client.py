"""Administrative calls from this node to the members of its cluster, over their peer ports.

The HTTP API uses them to report on the whole cluster and to start maintenance on other nodes. They
are unary calls on their own connections, so they bypass the node's queues and its peer links. A
node calls itself in the same way as it calls any other member.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final

import grpc.aio
from google.protobuf.message import Message

from dynakv import limits
from dynakv.client.cluster.channels import connect
from dynakv.client.codec import retry_advice
from dynakv.core.address import grpc_target
from dynakv.core.recipient import NODE_ID_HEADER, Recipient
from dynakv.errors import ErrorKind, Failure
from dynakv.security.tls import NodeTls
from dynakv.transport.peer_channel import PeerChannel
from dynakv.v1.maintenance_pb2_grpc import MaintenanceStub
from dynakv.v1.node_internal_pb2_grpc import NodeInternalStub

_OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.enable_retries", 0),
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.use_local_subchannel_pool", 1),
    # By default, a member that has restarted could appear to be down for two more minutes.
    ("grpc.initial_reconnect_backoff_ms", limits.transport.ADMIN_RECONNECT_MS),
    ("grpc.max_reconnect_backoff_ms", limits.transport.ADMIN_RECONNECT_MS),
    # By default, a member's host name could lead to its old IP address for 30 more seconds.
    ("grpc.dns_min_time_between_resolutions_ms", limits.transport.ADMIN_RECONNECT_MS),
    ("grpc.client_idle_timeout_ms", limits.transport.ADMIN_IDLE_MS),
)
_KINDS: Final = {
    grpc.StatusCode.INVALID_ARGUMENT: ErrorKind.INVALID,
    grpc.StatusCode.FAILED_PRECONDITION: ErrorKind.PRECONDITION,
    grpc.StatusCode.RESOURCE_EXHAUSTED: ErrorKind.EXHAUSTED,
    grpc.StatusCode.UNKNOWN: ErrorKind.UNKNOWN,
}
_NO_CONNECTION: Final = Failure(ErrorKind.UNAVAILABLE, "no connection")

_Target = tuple[str, str]  # A member's node ID and its address.


class AdminClient:
    """Calls the Maintenance service and GetRingState, with at most one connection per member."""

    def __init__(
        self,
        addresses: Callable[[], Mapping[str, str]],
        cluster_id: int = 0,
        tls: NodeTls | None = None,
    ) -> None:
        """Create a client. `addresses` returns the peer address of every member, by node ID.

        Every call names its member and `cluster_id`, so that no other node carries it out.
        """
        self._addresses = addresses
        self._cluster_id = cluster_id
        self._tls = tls
        self._channels: dict[_Target, grpc.aio.Channel | PeerChannel] = {}
        self._methods: dict[_Target, dict[str, Any]] = {}  # The inner key is the method's name.
        self._running: Counter[_Target] = Counter()  # The unfinished calls.
        self._stale: set[_Target] = set()  # Their channels lead to another node, or to none.

    async def call(
        self, node_id: str, method: str, request: Message, timeout_ms: int, *, writes: bool = False
    ) -> Any:
        """Call a method on one member.

        Args:
            node_id: The member.
            method: "GetRingState", or the name of a method of the Maintenance service.
            request: The request message of that method.
            timeout_ms: The time limit for connecting, and again for the call.
            writes: The call changes something, so its outcome is unknown without a response.

        Returns:
            The response message of the method, or a `Failure`.
        """
        await self._close_unused()
        address = self._addresses().get(node_id)
        if address is None:
            return Failure(ErrorKind.UNAVAILABLE, "it is no longer a member")
        target = (node_id, address)
        if self._running[target] >= (calls_max := limits.transport.ADMIN_CALLS_MAX):
            reason = f"{calls_max} administrative calls to it are unfinished, which is the limit"
            return Failure(ErrorKind.EXHAUSTED, reason)
        self._running[target] += 1
        try:
            if not await _connect(self._open_channel(target), timeout_ms):
                self._stale.add(target)
                return _NO_CONNECTION
            metadata = Recipient(node_id, self._cluster_id).metadata()
            return await self._methods[target][method](
                request, timeout=timeout_ms / 1000, metadata=metadata
            )
        except grpc.aio.AioRpcError as error:
            if NODE_ID_HEADER in (error.trailing_metadata() or ()):
                self._stale.add(target)
            return _failure_of(error, timeout_ms, writes=writes)
        finally:
            self._running[target] -= 1

    async def close(self) -> None:
        """Close all connections, which cancels the unfinished calls."""
        await asyncio.gather(*(channel.close() for channel in self._channels.values()))

    def _open_channel(self, target: _Target) -> grpc.aio.Channel | PeerChannel:
        if target not in self._channels:
            node_id, address = target
            channel: Any = (
                grpc.aio.insecure_channel(grpc_target(address), _OPTIONS)
                if self._tls is None
                else PeerChannel(address, self._tls, node_id)
            )
            self._channels[target] = channel
            self._methods[target] = vars(MaintenanceStub(channel)) | {
                "GetRingState": NodeInternalStub(channel).GetRingState
            }
        return self._channels[target]

    async def _close_unused(self) -> None:
        """Close the channels to members that have moved or were removed.

        A channel that leads to another node or could not connect is closed too, so that its host
        name is resolved again. gRPC would keep the old IP address for at least 30 s.
        """
        for target in (self._channels.keys() - self._addresses().items()) | self._stale:
            if target in self._channels and not self._running[target]:
                self._stale.discard(target)
                del self._methods[target], self._running[target]
                await self._channels.pop(target).close()


async def _connect(channel: grpc.aio.Channel | PeerChannel, timeout_ms: int) -> bool:
    if not isinstance(channel, PeerChannel):
        return await connect(channel, timeout_ms)
    try:
        await asyncio.wait_for(channel.connect(), timeout_ms / 1000)
    except OSError:  # This includes TimeoutError.
        return False
    return True


def _failure_of(error: grpc.aio.AioRpcError, timeout_ms: int, *, writes: bool) -> Failure:
    if retry_advice(error):  # The member itself sent this error.
        return Failure(_KINDS.get(error.code(), ErrorKind.UNAVAILABLE), error.details() or "")
    timed_out = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    reason = f"no answer within {timeout_ms / 1000:g} s" if timed_out else "the connection was lost"
    if writes:
        return Failure(ErrorKind.UNKNOWN, f"{reason}; the request may have been applied")
    return Failure(ErrorKind.UNAVAILABLE, reason)
