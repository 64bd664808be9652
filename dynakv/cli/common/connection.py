"""Unary calls to a cluster: the first endpoint that can be reached and does not refuse takes them.

Endpoints are tried in order, each once a call. What may have been done is never repeated here: a
write whose connection broke may have happened, and a repetition without the stamp of the first
attempt would be a second write. The next call goes where the last one was answered; where the
transport lost that one, to another endpoint first. Errors come out as the tree of `dynakv.errors`,
sorted by what the ErrorInfo of the status says about a retry.

With `client/settings.py` this is all that the commands know of gRPC.

Unary calls that only keyspaces in Raft mode serve, for the commands.

They carry no request id of ours: as everywhere in `cli/common/connection.py` a call that has left
is never repeated, and the node's own retries have ids of its own.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Any, Final, Self

import grpc
import grpc.aio
from msgspec import Struct

from dynakv import limits
from dynakv.client import codec
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import RefusedError, UnknownOutcomeError, UnreachableError
from dynakv.v1 import (
    cluster_pb2_grpc,
    kvstore_pb2,
    kvstore_pb2_grpc,
    maintenance_pb2_grpc,
    node_status_pb2,
    ring_pb2,
    snapshots_pb2,
    tasks_pb2,
)
from dynakv.v1 import kvstore_pb2 as pb

CONNECT_MS: Final = 2_000  # per endpoint: a host that drops packets must not hide the next one
SILENCE_MS: Final = 5_000  # beyond the deadline that the node keeps: then it is the node that hangs
_LEVELS = {
    None: ring_pb2.LEVEL_UNSPECIFIED,
    ConsistencyLevel.ONE: ring_pb2.LEVEL_ONE,
    ConsistencyLevel.QUORUM: ring_pb2.LEVEL_QUORUM,
    ConsistencyLevel.ALL: ring_pb2.LEVEL_ALL,
}


class Version(Struct, frozen=True):
    """The stamp of a write."""

    time: int  # uint64 HLC
    writer: int  # uint64


class Value(Struct, frozen=True):
    """What a get found; `value` is None where there is none."""

    value: bytes | None
    version: Version | None  # of the value or of the delete; None: never written
    expires_at_ms: int  # Unix time; 0: never


class Item(Struct, frozen=True):
    """One key of a list."""

    key: bytes
    value: bytes  # empty where only keys were asked for
    version: Version
    expires_at_ms: int  # Unix time; 0: never


class Range(Struct, frozen=True):
    """Which keys to list: those with a prefix, or from `start` on and below `end`."""

    prefix: bytes = b""
    start: bytes = b""
    end: bytes = b""  # empty: no end
    keys_only: bool = False


class Page(Struct, frozen=True):
    """Some keys in order; it may be empty and still not the last."""

    items: list[Item]
    cursor: bytes  # of the next page; empty: this was the last


class Reach(Struct, frozen=True):
    """How far a request goes; the defaults leave all of it to the keyspace and the node."""

    keyspace: str = ""
    level: ConsistencyLevel | None = None
    replicas: int = 0  # r or w: overrides the level; 0: not given
    timeout_ms: int = 0  # 0: the node's own


class AdminConnection:
    """One channel to one node, found on first use. Use it with `async with`."""

    def __init__(self, endpoints: Sequence[str], connect_ms: int = CONNECT_MS) -> None:
        """Remember where to look; nothing is opened yet."""
        assert endpoints
        self.endpoint = ""  # that of the node found
        self.endpoints = list(endpoints)  # the one in use, or to try next, stands first
        self._connect_ms = connect_ms
        self._channel: grpc.aio.Channel | None = None
        self._methods: dict[str, Callable[..., Awaitable[Any]]] = {}  # of all services, by name

    async def __aenter__(self) -> Self:
        """Return the connection itself; it connects on first use."""
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the channel."""
        await self.close()

    async def put(
        self,
        key: bytes,
        value: bytes,
        reach: Reach,
        *,
        ttl_ms: int = 0,
        keep_ttl: bool = False,
    ) -> Version:
        """Write a key and return the stamp of the write."""
        request = kvstore_pb2.PutRequest(
            keyspace=reach.keyspace,
            key=key,
            value=value,
            ttl_ms=ttl_ms,
            keep_ttl=keep_ttl,
            level=_LEVELS[reach.level],
            w=reach.replicas,
        )
        reply = await self._call("Put", request, reach, writes=True)
        return _version(reply.stamp)

    async def get(self, key: bytes, reach: Reach) -> Value:
        """Read a key."""
        request = kvstore_pb2.GetRequest(
            keyspace=reach.keyspace, key=key, level=_LEVELS[reach.level], r=reach.replicas
        )
        reply = await self._call("Get", request, reach, writes=False)
        version = _version(reply.stamp) if reply.HasField("stamp") else None
        return Value(reply.value if reply.found else None, version, reply.expires_at_ms)

    async def delete(self, key: bytes, reach: Reach) -> Version:
        """Delete a key, whether it exists or not, and return the stamp of the delete."""
        request = kvstore_pb2.DeleteRequest(
            keyspace=reach.keyspace, key=key, level=_LEVELS[reach.level], w=reach.replicas
        )
        reply = await self._call("Delete", request, reach, writes=True)
        return _version(reply.stamp)

    async def expire(self, key: bytes, ttl_ms: int, reach: Reach) -> bool:
        """Let an existing key expire `ttl_ms` from now; False where it has no value."""
        request = kvstore_pb2.ExpireRequest(
            keyspace=reach.keyspace,
            key=key,
            ttl_ms=ttl_ms,
            level=_LEVELS[reach.level],
            w=reach.replicas,
        )
        reply = await self._call("Expire", request, reach, writes=True)
        return bool(reply.applied)

    async def persist(self, key: bytes, reach: Reach) -> bool:
        """Take the deadline off an existing key; False where it has no value."""
        request = kvstore_pb2.PersistRequest(
            keyspace=reach.keyspace, key=key, level=_LEVELS[reach.level], w=reach.replicas
        )
        reply = await self._call("Persist", request, reach, writes=True)
        return bool(reply.applied)

    async def page(self, wanted: Range, cursor: bytes, limit: int, reach: Reach) -> Page:
        """Return up to `limit` keys behind the cursor; with an empty one from the first on."""
        request = kvstore_pb2.ListRequest(
            keyspace=reach.keyspace,
            prefix=wanted.prefix,
            start=wanted.start,
            end=wanted.end,
            cursor=cursor,
            limit=limit,
            keys_only=wanted.keys_only,
        )
        reply = await self._call("List", request, reach, writes=False)
        items = [Item(e.key, e.value, _version(e.stamp), e.expires_at_ms) for e in reply.entries]
        return Page(items, reply.next_cursor)

    async def pipeline(
        self, steps: Sequence[kvstore_pb2.Step], reach: Reach
    ) -> list[kvstore_pb2.StepResult]:
        """Run writes of many keys in one call; each result says which of its keys failed."""
        request = kvstore_pb2.PipelineRequest(
            keyspace=reach.keyspace, level=_LEVELS[reach.level], w=reach.replicas, steps=steps
        )
        reply = await self._call("Pipeline", request, reach, writes=True)
        return list(reply.results)

    async def node_status(self, timeout_ms: int = 0) -> node_status_pb2.GetNodeStatusResponse:
        """Return what the node found knows of itself."""
        request, reach = node_status_pb2.GetNodeStatusRequest(), Reach(timeout_ms=timeout_ms)
        reply: node_status_pb2.GetNodeStatusResponse = await self._call(
            "GetNodeStatus", request, reach, writes=False
        )
        return reply

    async def inspect_key(self, key: bytes, reach: Reach) -> node_status_pb2.InspectKeyResponse:
        """Return what the node found holds itself under a key."""
        request = node_status_pb2.InspectKeyRequest(keyspace=reach.keyspace, key=key)
        reply: node_status_pb2.InspectKeyResponse = await self._call(
            "InspectKey", request, reach, writes=False
        )
        return reply

    async def tasks(self, timeout_ms: int = 0) -> tasks_pb2.ListTasksResponse:
        """Return what the node found works on beside its requests."""
        reply: tasks_pb2.ListTasksResponse = await self._call(
            "ListTasks", tasks_pb2.ListTasksRequest(), Reach(timeout_ms=timeout_ms), writes=False
        )
        return reply

    async def start_repair(
        self, keyspace: str, group: int | None, timeout_ms: int = 0
    ) -> tasks_pb2.StartRepairResponse:
        """Let the node found compare itself with its peers; an empty keyspace: all of them."""
        request = tasks_pb2.StartRepairRequest(keyspace=keyspace, group=group)
        reply: tasks_pb2.StartRepairResponse = await self._call(
            "StartRepair", request, Reach(timeout_ms=timeout_ms), writes=False
        )
        return reply

    async def pause_repair(self, *, paused: bool, timeout_ms: int = 0) -> None:
        """Let the node found compare nothing in the background, or go on."""
        request = tasks_pb2.PauseRepairRequest(paused=paused)
        await self._call("PauseRepair", request, Reach(timeout_ms=timeout_ms), writes=False)

    async def accept_loss(
        self, keyspace: str, timeout_ms: int = 0
    ) -> tasks_pb2.AcceptDataLossResponse:
        """Let the node found answer where it recovers; an empty keyspace: everywhere."""
        request = tasks_pb2.AcceptDataLossRequest(keyspace=keyspace)
        reply: tasks_pb2.AcceptDataLossResponse = await self._call(
            "AcceptDataLoss", request, Reach(timeout_ms=timeout_ms), writes=False
        )
        return reply

    async def create_snapshot(
        self, name: str, timeout_ms: int = 0
    ) -> snapshots_pb2.CreateSnapshotResponse:
        """Let the node found begin a snapshot; an empty name: it gives one."""
        request = snapshots_pb2.CreateSnapshotRequest(name=name)
        reply: snapshots_pb2.CreateSnapshotResponse = await self._call(
            "CreateSnapshot", request, Reach(timeout_ms=timeout_ms), writes=False
        )
        return reply

    async def snapshots(self, timeout_ms: int = 0) -> snapshots_pb2.ListSnapshotsResponse:
        """Return the snapshots of the node found."""
        request, reach = snapshots_pb2.ListSnapshotsRequest(), Reach(timeout_ms=timeout_ms)
        reply: snapshots_pb2.ListSnapshotsResponse = await self._call(
            "ListSnapshots", request, reach, writes=False
        )
        return reply

    async def delete_snapshot(
        self, name: str, timeout_ms: int = 0
    ) -> snapshots_pb2.DeleteSnapshotResponse:
        """Let the node found remove a snapshot."""
        request = snapshots_pb2.DeleteSnapshotRequest(name=name)
        reply: snapshots_pb2.DeleteSnapshotResponse = await self._call(
            "DeleteSnapshot", request, Reach(timeout_ms=timeout_ms), writes=False
        )
        return reply

    async def administer(self, method: str, request: object, timeout_ms: int = 0) -> Any:
        """Call a method about keyspaces, the ring or Raft groups by its name."""
        writes = method.endswith(("Keyspace", "Ring"))  # and its outcome may be unknown
        return await self._call(method, request, Reach(timeout_ms=timeout_ms), writes=writes)

    async def ring_state(self, timeout_ms: int = 0) -> ring_pb2.GetRingStateResponse:
        """Return the ring as the node found sees it."""
        request = ring_pb2.GetRingStateRequest()
        reply: ring_pb2.GetRingStateResponse = await self._call(
            "GetRingState", request, Reach(timeout_ms=timeout_ms), writes=False
        )
        return reply

    async def _call(self, method: str, request: object, reach: Reach, *, writes: bool) -> Any:
        """Ask each endpoint once until one does not refuse: perhaps it alone is cut off."""
        refusal: RefusedError | None = None
        for endpoint in tuple(self.endpoints):
            if self._channel is None and not await self._connect(endpoint):
                continue
            try:
                return await self._ask(method, request, reach, writes=writes)
            except RefusedError as error:
                refusal = error
                await self.close()
        raise refusal or UnreachableError(
            f"no endpoint could be reached; tried {', '.join(self.endpoints)} "
            "(name others with --endpoints or DYNAKV_ENDPOINTS)"
        )

    async def _ask(self, method: str, request: object, reach: Reach, *, writes: bool) -> Any:
        send = self._methods[method]
        timeout_s = reach.timeout_ms / 1000 or None
        silence_ms = (reach.timeout_ms or limits.defaults.REQUEST_TIMEOUT_MS) + SILENCE_MS
        try:
            async with asyncio.timeout(silence_ms / 1000):
                return await send(request, timeout=timeout_s)
        except grpc.aio.AioRpcError as error:
            endpoint = self.endpoint
            if not codec.retry_advice(error):
                await self.close()
            codec.raise_for_status(error, endpoint, writes=writes)
        except TimeoutError:
            text = f"{self.endpoint} did not answer within {silence_ms} ms"
            await self.close()
            raise codec.no_response_error(text, writes=writes) from None

    async def _connect(self, endpoint: str) -> bool:
        """Open a channel to an endpoint; one that accepts none is the last from now on."""
        channel = grpc.aio.insecure_channel(endpoint, options=_OPTIONS)
        if await _ready(channel, self._connect_ms):
            self._channel, self.endpoint = channel, endpoint
            self._methods = {
                name: method for stub in _STUBS for name, method in vars(stub(channel)).items()
            }
            return True
        self._put_last(endpoint)
        await channel.close()
        return False

    async def close(self) -> None:
        """Close the channel; the next call connects anew, to the endpoint just left as the last."""
        channel, self._channel = self._channel, None
        if channel is not None:
            self._put_last(self.endpoint)
            await channel.close()

    def _put_last(self, endpoint: str) -> None:
        self.endpoints.remove(endpoint)
        self.endpoints.append(endpoint)


_STUBS: tuple[Any, ...] = (
    kvstore_pb2_grpc.KVStoreStub,
    cluster_pb2_grpc.ClusterStub,
    maintenance_pb2_grpc.MaintenanceStub,
)
_OPTIONS = [
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
    # A proxy of the environment is for the web, not for the nodes beside us.
    ("grpc.enable_http_proxy", 0),
]


async def _ready(channel: grpc.aio.Channel, within_ms: int) -> bool:
    """Say whether the channel connects; the first failure counts, where gRPC would go on trying."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(within_ms / 1000):
            state = channel.get_state(try_to_connect=True)
            while state is not grpc.ChannelConnectivity.READY:
                if state in _DEAD:
                    return False
                await channel.wait_for_state_change(state)
                state = channel.get_state(try_to_connect=True)
            return True
    return False


_DEAD = (grpc.ChannelConnectivity.TRANSIENT_FAILURE, grpc.ChannelConnectivity.SHUTDOWN)


def _version(stamp: kvstore_pb2.Stamp) -> Version:
    return Version(stamp.time, stamp.writer)


class Outcome(Struct, frozen=True):
    """What became of a write under a condition."""

    version: Version | None  # the version written; None: the condition does not hold
    found: Value  # what was there before, or is in the way


class AtomicConnection(AdminConnection):
    """A connection that reads and writes in one step as well."""

    async def put_if(
        self,
        key: bytes,
        value: bytes,
        condition: pb.Condition,
        reach: Reach,
        *,
        ttl_ms: int = 0,
        keep_ttl: bool = False,
    ) -> Outcome:
        """Write a key where the condition holds."""
        request = pb.PutRequest(
            keyspace=reach.keyspace,
            key=key,
            value=value,
            ttl_ms=ttl_ms,
            keep_ttl=keep_ttl,
            condition=condition,
            previous=True,
        )
        reply: pb.PutResponse = await self._call("Put", request, reach, writes=True)
        return Outcome(_version_if_applied(reply), _found(reply.previous))

    async def get_and_delete(self, key: bytes, reach: Reach) -> Value:
        """Delete a key and return what it had."""
        operation = pb.Operation(key=key, delete=pb.DeleteOperation())
        request = pb.ExecuteRequest(
            keyspace=reach.keyspace, batch=pb.Batch(operations=[operation]), previous=True
        )
        reply: pb.ExecuteResponse = await self._call("Execute", request, reach, writes=True)
        (result,) = reply.result.results
        if result.kind != pb.OperationResult.KIND_APPLIED:
            raise UnknownOutcomeError(
                "the key may have been deleted: what it had is not remembered any more"
            )
        return _found(result.previous)

    async def append(self, key: bytes, suffix: bytes, reach: Reach) -> int:
        """Put bytes behind a value and return its new length."""
        request = pb.AppendRequest(keyspace=reach.keyspace, key=key, suffix=suffix)
        reply: pb.AppendResponse = await self._call("Append", request, reach, writes=True)
        return reply.length

    async def increment(self, key: bytes, amount: int, reach: Reach) -> int:
        """Add to a number and return what it came to."""
        request = pb.IncrementRequest(keyspace=reach.keyspace, key=key, amount=amount)
        reply: pb.IncrementResponse = await self._call("Increment", request, reach, writes=True)
        return reply.number

    async def get_stale(self, key: bytes, max_age_ms: int, reach: Reach) -> Value:
        """Read a key as it was at most so long ago."""
        request = pb.GetRequest(keyspace=reach.keyspace, key=key, max_age_ms=max_age_ms)
        reply: pb.GetResponse = await self._call("Get", request, reach, writes=False)
        stamp = Version(reply.stamp.time, reply.stamp.writer) if reply.HasField("stamp") else None
        return Value(reply.value if reply.found else None, stamp, reply.expires_at_ms)


def _version_if_applied(reply: pb.PutResponse) -> Version | None:
    return None if reply.condition_failed else Version(reply.stamp.time, reply.stamp.writer)


def _found(seen: pb.PreviousValue) -> Value:
    if not seen.found:
        return Value(None, None, 0)
    return Value(seen.value, Version(seen.stamp.time, seen.stamp.writer), seen.expires_at_ms)
