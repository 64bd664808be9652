"""In-process fake nodes for the client tests, which serve keys from a dict.

Each entry of a node's `script` handles one call, and may respond, abort or hang. When the script is
empty, the node responds normally. All nodes of a `World` share one dict, like replicas that are
always in sync.
"""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import Any

import grpc
import grpc.aio
from google.protobuf.any_pb2 import Any as AnyMessage
from google.rpc import error_details_pb2, status_pb2

from dynakv.client.cluster.clock import mono_ms
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.results import Entry
from dynakv.v1 import keyspaces_pb2, ring_pb2
from dynakv.v1 import kvstore_pb2 as pb
from tests.support.stubs import ClientPortServicer, serve_client_port

CODES = grpc.StatusCode
Script = Callable[["FakeNode", pb.PipelineRequest, Any], Awaitable[pb.PipelineResponse | None]]


class World:
    """The data, the clock and the layout of a fake cluster."""

    def __init__(self, nodes: int = 3) -> None:
        self.values: dict[bytes, tuple[int, int, bytes | None, int]] = {}
        self.ahead_ms = 0  # Offset of the cluster's clock from the real time.
        self.epoch = 1
        self.nodes = [FakeNode(self, f"n{i}") for i in range(1, nodes + 1)]
        self.members = list(self.nodes)  # The nodes in the layout.
        self.addresses: dict[str, str] = {}  # Advertised client addresses by node ID.
        self._changed = asyncio.Event()
        self.placement: list[Sequence[int]] = [range(nodes)] * 4  # Replicas of each group.
        self.changes: list[tuple[str, Any]] = []  # Keyspace changes as (node ID, request).

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000 + self.ahead_ms

    @property
    def endpoints(self) -> list[str]:
        return [node.endpoint for node in self.nodes]

    @property
    def requests(self) -> list[pb.PipelineRequest]:
        """All Pipeline requests received, grouped by node."""
        return [request for node in self.nodes for request in node.requests]

    def script(self, *steps: Script) -> None:
        """Script the next calls, regardless of which node receives them."""
        shared = deque(steps)
        for node in self.nodes:
            node.script = shared

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait for a condition, checking it whenever a node receives a request."""
        while not condition():
            self._changed.clear()
            await self._changed.wait()

    def arrived(self) -> None:
        self._changed.set()


class FakeNode(ClientPortServicer):
    """A fake node that records its requests."""

    def __init__(self, world: World, node_id: str) -> None:
        self.world = world
        self.node_id = node_id
        self.cluster_id = 7
        self.former: list[int] = []  # The cluster's IDs before unsafe recovery.
        self.endpoint = ""
        self.script: deque[Script] = deque()
        self.requests: list[pb.PipelineRequest] = []
        self.lists: list[pb.ListRequest] = []
        self.handshakes = 0
        self.clock_error_ms = 0  # A node with an error reports that its clock is out of sync.
        self.handshake_s = 0.0  # Duration of a handshake.
        self.server: grpc.aio.Server | None = None

    async def start(self) -> None:
        self.server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
        serve_client_port(self, self.server)
        port = self.server.add_insecure_port(self.endpoint or "127.0.0.1:0")
        self.endpoint = f"127.0.0.1:{port}"
        await self.server.start()

    async def stop(self) -> None:
        assert self.server is not None
        await self.server.stop(None)

    async def Handshake(self, request: Any, context: Any) -> pb.HandshakeResponse:
        self.handshakes += 1
        self.world.arrived()
        await asyncio.sleep(self.handshake_s)
        wall_ms = self.world.wall_ms() + self.clock_error_ms
        return pb.HandshakeResponse(
            clock_out_of_sync=bool(self.clock_error_ms),
            cluster_id=self.cluster_id,
            node_id=self.node_id,
            epoch=self.world.epoch,
            hlc=wall_ms << 16,
            wall_ms=wall_ms,
            former_cluster_ids=self.former,
        )

    async def _refuse_others(self, request: Any, context: Any) -> None:
        if request.cluster_id not in (0, self.cluster_id, *self.former):
            await aborts(CODES.UNAVAILABLE, "safe", "request is for another cluster")(
                self, request, context
            )

    async def GetRingState(self, request: Any, context: Any) -> ring_pb2.GetRingStateResponse:
        await self._refuse_others(request, context)
        addresses = self.world.addresses
        members = [
            ring_pb2.Member(
                node_id=n.node_id, weight=1, client_address=addresses.get(n.node_id, "")
            )
            for n in self.world.members
        ]
        keyspace = ring_pb2.Keyspace(
            name="default",
            mode=ring_pb2.MODE_LEADERLESS,
            n=3,
            read_quorum=2,
            write_quorum=2,
            default_level=ring_pb2.LEVEL_QUORUM,
            groups=[ring_pb2.ShardGroup(replicas=group) for group in self.world.placement],
        )
        created = [
            ring_pb2.Keyspace(name=change.name, mode=change.mode, groups=keyspace.groups)
            for _, change in self.world.changes
            if isinstance(change, keyspaces_pb2.CreateKeyspaceRequest)
        ]
        return ring_pb2.GetRingStateResponse(
            answered_by=self.node_id,
            hlc=self.world.wall_ms() << 16,
            cluster_id=self.cluster_id,
            epoch=self.world.epoch,
            members=members,
            keyspaces=[keyspace, *created],
        )

    async def ListKeyspaces(
        self, request: Any, context: Any
    ) -> keyspaces_pb2.ListKeyspacesResponse:
        keyspace = ring_pb2.Keyspace(
            name="default",
            keyspace_id=7,
            mode=ring_pb2.MODE_LEADERLESS,
            n=2,
            read_quorum=1,
            write_quorum=2,
            replicas_wanted=3,
            group_count=256,
            default_level=ring_pb2.LEVEL_QUORUM,
            redis_db=0,
        )
        other = ring_pb2.Keyspace(name="k", keyspace_id=9, default_ttl_ms=60_000, hash_tags=True)
        return keyspaces_pb2.ListKeyspacesResponse(
            answered_by=self.node_id,
            epoch=self.world.epoch,
            newest_epoch=self.world.epoch + 1,
            behind=["n3"],
            keyspaces=[keyspace, other],
        )

    async def CreateKeyspace(
        self, request: Any, context: Any
    ) -> keyspaces_pb2.CreateKeyspaceResponse:
        return keyspaces_pb2.CreateKeyspaceResponse(**await self._changed(request, context))

    async def AlterKeyspace(
        self, request: Any, context: Any
    ) -> keyspaces_pb2.AlterKeyspaceResponse:
        return keyspaces_pb2.AlterKeyspaceResponse(**await self._changed(request, context))

    async def DropKeyspace(self, request: Any, context: Any) -> keyspaces_pb2.DropKeyspaceResponse:
        return keyspaces_pb2.DropKeyspaceResponse(**await self._changed(request, context))

    async def _changed(self, request: Any, context: Any) -> dict[str, Any]:
        self.world.changes.append((self.node_id, request))
        step = self.script.popleft() if self.script else None
        if step is not None:
            await step(self, pb.PipelineRequest(), context)
        self.world.epoch += 1
        return {"epoch": self.world.epoch, "keyspace_id": 9}

    async def List(self, request: pb.ListRequest, context: Any) -> pb.ListResponse:
        self.lists.append(pb.ListRequest.FromString(request.SerializeToString()))
        if self.script:
            step = self.script.popleft()
            self.world.arrived()
            await step(self, pb.PipelineRequest(), context)
        after = request.cursor[1:]
        keys = [
            key
            for key in sorted(self.world.values)
            if key > after and key.startswith(request.prefix) and key >= request.start
            if not request.end or key < request.end
        ]
        page = keys[: request.limit or 2]
        entries = []
        for key in page:
            when, writer, value, _ = self.world.values[key]
            stamp = pb.Stamp(time=when, writer=writer)
            shown = b"" if request.keys_only else value
            entries.append(pb.ListedEntry(key=key, value=shown, stamp=stamp))
        cursor = b"\x01" + page[-1] if len(page) < len(keys) else b""
        return pb.ListResponse(hlc=self.world.wall_ms() << 16, entries=entries, next_cursor=cursor)

    async def Count(self, request: pb.CountRequest, context: Any) -> pb.CountResponse:
        bounds = {name: getattr(request, name) for name in ("prefix", "start", "end", "cursor")}
        page = await self.List(pb.ListRequest(keyspace=request.keyspace, **bounds), context)
        return pb.CountResponse(hlc=page.hlc, count=len(page.entries), next_cursor=page.next_cursor)

    async def Pipeline(self, request: pb.PipelineRequest, context: Any) -> pb.PipelineResponse:
        self.requests.append(request)
        await self._refuse_others(request, context)
        step = self.script.popleft() if self.script else None
        self.world.arrived()
        if step is not None:
            answer = await step(self, request, context)
            if answer is not None:
                return answer
        return self.apply(request)

    def apply(self, request: pb.PipelineRequest) -> pb.PipelineResponse:
        """Apply the request to the shared data and return the response."""
        results = [self._step(step) for step in request.steps]
        return pb.PipelineResponse(hlc=self.world.wall_ms() << 16, results=results)

    def _step(self, step: pb.Step) -> pb.StepResult:
        values = self.world.values
        match step.WhichOneof("kind"):
            case "get":
                found = [values.get(key, (0, 0, None, 0)) for key in step.get.keys]
                return pb.StepResult(
                    get=pb.GetResults(
                        exists=[value is not None for _, _, value, _ in found],
                        values=[value or b"" for _, _, value, _ in found],
                        times=[when for when, _, _, _ in found],
                        writers=[writer for _, writer, _, _ in found],
                        expires_at_ms=[expiry for _, _, _, expiry in found],
                    )
                )
            case "put":
                put = step.put
                ttls = put.ttls_ms or [0] * len(put.keys)
                return self._write(put, list(put.values), list(ttls))
            case "delete":
                return self._write(step.delete, [None] * len(step.delete.keys), None)
            case _:
                keys = step.expire.keys or step.persist.keys
                applied = [values.get(key, (0, 0, None, 0))[2] is not None for key in keys]
                return pb.StepResult(expire=pb.ExpireResults(applied=applied))

    def _write(self, step: Any, values: list[Any], ttls: list[int] | None) -> pb.StepResult:
        stored = pb.PutResults()
        # Like a real coordinator, the fake assigns the timestamps if the client has not.
        latest = max((record[0] for record in self.world.values.values()), default=0)
        times = step.times or range(latest + 1, latest + 1 + len(values))
        writer = step.writers[0] if step.writers else 1
        for i, (key, value, when) in enumerate(zip(step.keys, values, times, strict=True)):
            before = self.world.values.get(key, (0, 0, None, 0))
            ttl = ttls[i] if ttls else 0
            after = (when, writer, value, (when >> 16) + ttl if ttl else 0)
            self.world.values[key] = max(before, after, key=lambda record: record[:2])
            stored.times.append(when)
            stored.writers.append(writer)
            if step.previous:
                stored.previous.append(
                    pb.PreviousValue(exists=before[2] is not None, value=before[2] or b"")
                )
        return pb.StepResult(put=stored)


# --- scripted behaviours ---------------------------------------------------------------------


def answers() -> Script:
    """Serve the call as usual."""

    async def serve(node: FakeNode, request: pb.PipelineRequest, context: Any) -> None:
        return None

    return serve


def aborts(
    code: grpc.StatusCode, retry: str | None, text: str = "injected failure", *, done: bool = False
) -> Script:
    """Abort the call. If `retry` is None, omit the ErrorInfo, like a transport error."""

    async def serve(node: FakeNode, request: pb.PipelineRequest, context: Any) -> None:
        if done:
            node.apply(request)
        trailing: tuple[tuple[str, bytes], ...] = ()
        if retry is not None:
            info = error_details_pb2.ErrorInfo(domain="dynakv", metadata={"retry": retry})
            detail = AnyMessage()
            detail.Pack(info)
            status = status_pb2.Status(code=code.value[0], message=text, details=[detail])
            trailing = (("grpc-status-details-bin", status.SerializeToString()),)
        await context.abort(code, text, trailing)

    return serve


def fails_entries(
    retry: Any,
    code: grpc.StatusCode,
    text: str = "injected failure",
    *,
    done: bool = False,
    which: Callable[[bytes], bool] = lambda key: True,
) -> Script:
    """Respond with an error for the keys that `which` selects."""

    async def serve(
        node: FakeNode, request: pb.PipelineRequest, context: Any
    ) -> pb.PipelineResponse:
        before = dict(node.world.values)
        response = node.apply(request)
        for step, result in zip(request.steps, response.results, strict=True):
            keys = getattr(step, str(step.WhichOneof("kind"))).keys
            entries = [i for i, key in enumerate(keys) if which(key)]
            if entries:
                result.errors.add(entries=entries, code=code.value[0], message=text, retry=retry)
            for i in entries if not done else ():
                node.world.values.pop(keys[i], None)
                if keys[i] in before:
                    node.world.values[keys[i]] = before[keys[i]]
        return response

    return serve


def is_silent() -> Script:
    """Never answer."""

    async def serve(node: FakeNode, request: pb.PipelineRequest, context: Any) -> None:
        await asyncio.Event().wait()

    return serve


def waits_for(event: asyncio.Event) -> Script:
    """Answer as usual once the event is set."""

    async def serve(node: FakeNode, request: pb.PipelineRequest, context: Any) -> None:
        await event.wait()

    return serve


def keys_of(request: pb.PipelineRequest) -> list[bytes]:
    return [k for step in request.steps for k in getattr(step, str(step.WhichOneof("kind"))).keys]


async def fails_if_large(node: FakeNode, request: pb.PipelineRequest, context: object) -> None:
    """Apply the request, but fail with an oversized response if it has more than three keys."""
    if len(keys_of(request)) > 3:
        text = "Received message larger than max (9 vs. 4)"
        await aborts(CODES.RESOURCE_EXHAUSTED, None, text, done=True)(node, request, context)


STALE = fails_entries(pb.RETRY_NEVER, CODES.INVALID_ARGUMENT, "stamp is 70000 ms old: at most ...")


async def preferred_node(dispatcher: Dispatcher, world: World) -> FakeNode:
    """Wait for all handshakes, and return the node that the client prefers."""
    router = dispatcher.cluster.router
    dispatcher.attach()
    await dispatcher.cluster.wait_open(mono_ms() + 5_000)
    while len(router.endpoints_by_node()) < len(world.nodes):  # noqa: ASYNC110 - there is no event to wait for
        await asyncio.sleep(0)
    chosen = router.choose("default", b"k", (), 0)
    return next(node for node in world.nodes if node.endpoint == chosen)


# --- running ---------------------------------------------------------------------------------


@asynccontextmanager
async def world(nodes: int = 3) -> AsyncIterator[World]:
    """Yield a started fake cluster."""
    created = World(nodes)
    for node in created.nodes:
        await node.start()
    try:
        yield created
    finally:
        for node in created.nodes:
            await node.stop()


def run(scenario: Callable[[World], Coroutine[Any, Any, None]], nodes: int = 3) -> None:
    """Run a scenario against a fake cluster, with a timeout of one minute."""

    async def bounded() -> None:
        async with asyncio.timeout(60), world(nodes) as created:
            await scenario(created)

    asyncio.run(bounded())


def present(entry: Entry | None) -> Entry:
    """Assert that a result describes an existing key, and return its entry."""
    assert entry is not None
    return entry
