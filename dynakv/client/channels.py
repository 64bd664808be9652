"""Clients and `os.fork`: a client serves only the process in which it was made.

Its threads and connections are not there in a child. Nor may a client that was not used yet go on
in both: it drew its writer and its request ids before, so stamps would not be unique, and a write
of one process could be taken for the repetition of one of the other.

A fork while a channel is open leaves gRPC for asyncio useless in the child: all channels of a
process share a queue, whose thread is not there, and a socket, from which the child would take what
is meant for the parent. Calls hang there or the process crashes; GRPC_ENABLE_FORK_SUPPORT mends
only the other half of gRPC. So no client works in such a child, new ones included.

One gRPC channel per node, and calls on it that end in a reply or in what is known of a failure.

A call is sent only over a connection that stands: so a node that is gone costs no unknown outcome.
Connections come back by themselves, perhaps to a node of another cluster that has the address now:
so every call says which cluster it is for.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, cast
from weakref import WeakSet, finalize

import grpc
import grpc.aio
from google.protobuf.message import Message

from dynakv import limits
from dynakv.client import codec, settings
from dynakv.client.retry import Cause, Trouble
from dynakv.errors import UsageError
from dynakv.v1 import keyspaces_pb2, ring_pb2
from dynakv.v1 import kvstore_pb2 as pb

_open: Final[WeakSet[object]] = WeakSet()  # the channels of this process
_inherited: Final[list[object]] = []  # kept for good: without its thread gRPC cannot end one
_SHUTDOWN_WAIT_S: Final = 2.0
_shutdown_deadline_s: Final = [0.0]  # A fork waits for gRPC's shutdown until this monotonic time.


def opened(channel: object) -> None:
    """Remember a gRPC channel for as long as it exists."""
    _open.add(channel)
    finalize(channel, _start_shutdown_period).atexit = False


def _start_shutdown_period() -> None:
    _shutdown_deadline_s[0] = time.monotonic() + _SHUTDOWN_WAIT_S


def _wait_for_grpc_shutdown() -> None:
    """Delay a fork until gRPC has stopped its threads, if the last channel was just closed.

    gRPC shuts down in the background. A child that is forked in the middle of that inherits a
    thread pool without threads, and cannot connect to anything. The wait is bounded because the
    application may use gRPC for something else, in which case the threads never stop.
    """
    while not _open and time.monotonic() < _shutdown_deadline_s[0] and _grpc_threads_exist():
        time.sleep(0.002)


def _grpc_threads_exist() -> bool:
    """Return True if gRPC's native threads are running. Only Linux makes them visible."""
    for name_file in Path("/proc/self/task").glob("*/comm"):
        with suppress(OSError):  # The thread has ended in the meantime.
            if name_file.read_bytes().startswith((b"event_engine", b"grpc", b"lifeguard")):
                return True
    return False


def is_other(process: int) -> bool:
    """Say whether this is another process than that of this number."""
    return os.getpid() != process


def check(process: int) -> None:
    """Raise UsageError unless the client was made in this process, and gRPC works here."""
    if is_other(process):
        raise UsageError(
            f"this client was made in process {process}, and this is process {os.getpid()}: "
            "make a client after the fork; nothing was sent"
        )
    if _inherited:
        raise UsageError(
            f"process {os.getpid()} was forked while a client was open, and gRPC does not work in "
            "it: close all clients before the fork, or spawn the process; nothing was sent"
        )


os.register_at_fork(before=_wait_for_grpc_shutdown, after_in_child=lambda: _inherited.extend(_open))


Call = Callable[..., Awaitable[Any]]

_STATE = grpc.ChannelConnectivity
_Closed = grpc.aio.UsageError  # what a call on a closed channel raises
# The service, request type and response type of each method that the client calls.
_METHODS: Final[dict[str, tuple[str, type[Message], type[Message]]]] = {
    "Pipeline": ("KVStore", pb.PipelineRequest, pb.PipelineResponse),
    "List": ("KVStore", pb.ListRequest, pb.ListResponse),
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
    # A proxy of the environment is for the web, not for the nodes beside us.
    ("grpc.enable_http_proxy", 0),
    # A node that restarts is looked for often: that costs one refused connection.
    ("grpc.initial_reconnect_backoff_ms", limits.transport.RECONNECT_MS),
    ("grpc.min_reconnect_backoff_ms", limits.transport.CONNECT_TIMEOUT_MS),
    ("grpc.max_reconnect_backoff_ms", limits.transport.RECONNECT_MS_MAX),
    # A connection through a cut cable is given up while calls wait for it.
    ("grpc.keepalive_time_ms", 5 * limits.transport.KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", limits.transport.KEEPALIVE_TIMEOUT_MS),
    # Clients of one process are independent of each other.
    ("grpc.use_local_subchannel_pool", 1),
]


class _Node:
    """The channel to one endpoint and its calls by name."""

    def __init__(self, endpoint: str) -> None:
        self.channel = grpc.aio.insecure_channel(endpoint, options=_OPTIONS)
        opened(self.channel)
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
    """Channels by endpoint, opened on first use; for one event loop."""

    def __init__(
        self,
        nodes_attempt_ms: int = limits.defaults.REQUEST_TIMEOUT_MS,
        grace_ms: int = settings.GRACE_MS,
    ) -> None:
        """Open nothing yet.

        `nodes_attempt_ms` is after how long nodes answer by themselves, `grace_ms` how much later
        than it should a node may answer.
        """
        self._nodes_attempt_ms = nodes_attempt_ms
        self._grace_ms = grace_ms
        self._nodes: dict[str, _Node] = {}
        self.cluster_id = 0  # whom all requests are for; 0: not known yet
        self.is_closed = False

    async def close(self) -> None:
        """Close all channels; calls under way and later ones end in trouble."""
        self.is_closed = True
        nodes, self._nodes = list(self._nodes.values()), {}
        for node in nodes:
            await node.channel.close()

    async def forget(self, endpoint: str) -> None:
        """Close the channel to an endpoint, once the calls under way have had their time."""
        node = self._nodes.pop(endpoint, None)
        if node is not None:
            try:
                await node.channel.close(limits.api.DEADLINE_MS_MAX / 1000)
            finally:  # where the client is closed meanwhile
                await node.channel.close()

    async def pipeline(
        self, endpoint: str, request: pb.PipelineRequest, attempt_ms: int
    ) -> pb.PipelineResponse | Trouble:
        """Run a pipeline."""
        reply: pb.PipelineResponse | Trouble = await self._reply(
            endpoint, "Pipeline", request, attempt_ms
        )
        return reply

    async def list(
        self, endpoint: str, request: pb.ListRequest, attempt_ms: int
    ) -> pb.ListResponse | Trouble:
        """Return a page of a listing."""
        reply: pb.ListResponse | Trouble = await self._reply(endpoint, "List", request, attempt_ms)
        return reply

    async def handshake(self, endpoint: str, attempt_ms: int) -> pb.HandshakeResponse | Trouble:
        """Ask who answers at an endpoint and what time it is there."""
        reply: pb.HandshakeResponse | Trouble = await self._reply(
            endpoint, "Handshake", pb.HandshakeRequest(), attempt_ms
        )
        return reply

    async def ring(self, endpoint: str, attempt_ms: int) -> ring_pb2.GetRingStateResponse | Trouble:
        """Return the layout."""
        request = ring_pb2.GetRingStateRequest()
        reply: ring_pb2.GetRingStateResponse | Trouble = await self._reply(
            endpoint, "GetRingState", request, attempt_ms
        )
        return reply

    async def call(self, endpoint: str, name: str, request: Message, attempt_ms: int) -> Any:
        """Return the reply of a method that is called seldom, or the trouble."""
        if attempt_ms == self._nodes_attempt_ms:
            attempt_ms -= 1  # what a node does without a deadline differs from method to method
        return await self._reply(endpoint, name, request, attempt_ms)

    async def _reply(self, endpoint: str, name: str, request: Any, attempt_ms: int) -> Any:
        """Return the reply or the trouble; raises CancelledError where the caller is cancelled."""
        if name != "Handshake":  # that asks who is there
            request.cluster_id = self.cluster_id
        if self.is_closed:
            return Trouble(Cause.UNREACHED, "the client is closed")
        node = self._nodes.get(endpoint)
        if node is None:
            node = self._nodes[endpoint] = _Node(endpoint)
        # Under its own default the node answers just in time, with a word about each key; a
        # deadline that travels with the call ends here, and the answer is thrown away.
        timeout_s = None if attempt_ms == self._nodes_attempt_ms else attempt_ms / 1000
        silence_ms = attempt_ms + self._grace_ms
        is_sent = False
        try:
            async with asyncio.timeout(silence_ms / 1000):
                if not await _connected(node.channel):
                    return Trouble(Cause.UNREACHED, f"{endpoint}: cannot be connected to")
                is_sent = True
                return await node.calls[name](request, timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            return codec.trouble_of(error, endpoint)
        except TimeoutError:
            cause = Cause.LOST if is_sent else Cause.UNREACHED
            return Trouble(cause, f"{endpoint}: no answer within {silence_ms} ms")
        except (asyncio.CancelledError, _Closed) as error:
            # A channel that is closed cancels its calls; their callers go on.
            is_sent = is_sent and not isinstance(error, _Closed)
            trouble = self._trouble_of_closing(endpoint, is_sent=is_sent)
            if trouble is None:
                raise
            return trouble

    def _trouble_of_closing(self, endpoint: str, *, is_sent: bool) -> Trouble | None:
        """Return what closing a channel made of a call; None where its caller was cancelled."""
        task = asyncio.current_task()
        if task is None or task.cancelling():
            return None
        if self.is_closed:
            return Trouble(Cause.LOST, "the client was closed")
        cause = Cause.LOST if is_sent else Cause.UNREACHED
        return Trouble(cause, f"{endpoint}: no longer an address of the cluster")


async def _connected(channel: grpc.aio.Channel) -> bool:
    """Say whether the channel connects; the first failure counts, where gRPC would go on trying."""
    if channel.get_state() is _STATE.READY:
        return True
    try:
        async with asyncio.timeout(settings.CONNECT_MS / 1000):
            while True:
                state = channel.get_state(try_to_connect=True)
                if state is _STATE.READY:
                    return True
                if state in (_STATE.TRANSIENT_FAILURE, _STATE.SHUTDOWN):
                    return False
                await channel.wait_for_state_change(state)
    except TimeoutError:
        return False
