"""Administrative calls from this node to the members of its cluster, over their peer ports.

The HTTP API uses them to report on the whole cluster and to start maintenance on other nodes. They
are unary calls through the gRPC library, so they bypass the node's queues and its peer links. A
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
from dynakv.errors import ErrorKind, Failure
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
    ("grpc.client_idle_timeout_ms", limits.transport.ADMIN_IDLE_MS),
)
_KINDS: Final = {
    grpc.StatusCode.INVALID_ARGUMENT: ErrorKind.INVALID,
    grpc.StatusCode.FAILED_PRECONDITION: ErrorKind.PRECONDITION,
    grpc.StatusCode.RESOURCE_EXHAUSTED: ErrorKind.EXHAUSTED,
    grpc.StatusCode.UNKNOWN: ErrorKind.UNKNOWN,
}
_NO_CONNECTION: Final = Failure(ErrorKind.UNAVAILABLE, "no connection")


class AdminClient:
    """Calls the Maintenance service and GetRingState, with at most one connection per member."""

    def __init__(self, addresses: Callable[[], Mapping[str, str]]) -> None:
        """Create a client. `addresses` returns the peer address of every member, by node ID."""
        self._addresses = addresses
        self._channels: dict[str, grpc.aio.Channel] = {}  # By address.
        self._methods: dict[str, dict[str, Any]] = {}  # By address, and then by method name.
        self._running: Counter[str] = Counter()  # The unfinished calls, by address.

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
        if self._running[address] >= (calls_max := limits.transport.ADMIN_CALLS_MAX):
            reason = f"{calls_max} administrative calls to it are unfinished, which is the limit"
            return Failure(ErrorKind.EXHAUSTED, reason)
        self._running[address] += 1
        try:
            if not await connect(self._open_channel(address), timeout_ms):
                return _NO_CONNECTION
            response = await self._methods[address][method](request, timeout=timeout_ms / 1000)
        except grpc.aio.AioRpcError as error:
            return _failure_of(error, timeout_ms, writes=writes)
        finally:
            self._running[address] -= 1
        responder = getattr(response, "answered_by", "") or getattr(response, "node_id", node_id)
        if responder != node_id:
            kind = ErrorKind.UNKNOWN if writes else ErrorKind.UNAVAILABLE
            return Failure(kind, f"node {responder} responded at its address")
        return response

    async def close(self) -> None:
        """Close all connections, which cancels the unfinished calls."""
        await asyncio.gather(*(channel.close() for channel in self._channels.values()))

    def _open_channel(self, address: str) -> grpc.aio.Channel:
        if address not in self._channels:
            channel = self._channels[address] = grpc.aio.insecure_channel(address, _OPTIONS)
            self._methods[address] = vars(MaintenanceStub(channel)) | {
                "GetRingState": NodeInternalStub(channel).GetRingState
            }
        return self._channels[address]

    async def _close_unused(self) -> None:
        """Close the channels to addresses that no member has any more."""
        for address in self._channels.keys() - self._addresses().values():
            if address in self._channels and not self._running[address]:
                del self._methods[address], self._running[address]
                await self._channels.pop(address).close()


def _failure_of(error: grpc.aio.AioRpcError, timeout_ms: int, *, writes: bool) -> Failure:
    if retry_advice(error):  # The member itself sent this error.
        return Failure(_KINDS.get(error.code(), ErrorKind.UNAVAILABLE), error.details() or "")
    timed_out = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
    reason = f"no answer within {timeout_ms / 1000:g} s" if timed_out else "the connection was lost"
    if writes:
        return Failure(ErrorKind.UNKNOWN, f"{reason}; the request may have been applied")
    return Failure(ErrorKind.UNAVAILABLE, reason)
