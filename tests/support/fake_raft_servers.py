"""A fake cluster with a Raft keyspace for the client tests.

Three real gRPC servers share one `RaftGroups`, which runs the real state machine without consensus,
so commands and request IDs behave as in production. Each entry of `RaftWorld.script` replaces the
response to one request, regardless of which node receives it.
"""

import asyncio
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, cast

from msgspec.structs import replace

from dynakv import AsyncClient
from dynakv.api.grpc.server import Server, serve_clients
from dynakv.core.topology.layout import Layout
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    GetRequest,
)
from tests.support.raft_groups import WALL_MS, RaftGroups, entry_count, raft_layout
from tests.support.rpc import FakeNodeHandle

Script = Callable[["RaftWorld", ClientRequest], list[ClientResponse] | None]


class RaftWorld:
    """Three gRPC servers that share one set of Raft state machines."""

    def __init__(self) -> None:
        self.layout = raft_layout("r")
        self.groups = RaftGroups(self.layout)
        self.script: deque[Script] = deque()
        self.asked: list[tuple[str, ClientRequest]] = []
        self.inboxes = {f"n{i}": FakeNodeHandle(f"n{i}") for i in (1, 2, 3)}
        self.servers: list[Server] = []
        self._epoch = 1
        for node_id, inbox in self.inboxes.items():
            inbox.the_layout = self.layout
            inbox.up = {}
            inbox.client_reply = self._answering(node_id)

    @property
    def endpoints(self) -> list[str]:
        return [f"127.0.0.1:{server.port}" for server in self.servers]

    @property
    def ids(self) -> list[tuple[int, int]]:
        """The request ids of all batches that arrived, in order."""
        return [
            request_id
            for _, message in self.asked
            if isinstance(message, ExecuteRequest)
            for request_id in zip(message.clients or (), message.sequences or (), strict=True)
        ]

    def renew(self, layout: Layout) -> None:
        """Activate a new layout and reset all groups."""
        self._epoch += 1
        self.groups = RaftGroups(replace(layout, epoch=self._epoch))
        for node_id, inbox in self.inboxes.items():
            inbox.the_layout = self.groups.layout
            inbox.epoch = self._epoch
            inbox.client_reply = self._answering(node_id)

    def _answering(self, node_id: str) -> Callable[[ClientRequest], list[ClientResponse]]:
        def answer(message: ClientRequest) -> list[ClientResponse]:
            self.asked.append((node_id, message))
            if self.script:
                found = self.script.popleft()(self, message)
                return [] if found is None else found
            return self.groups.answer(message)

        return answer


def refuses(kind: ErrorKind, leader: str = "", *, done: bool = False) -> Script:
    """Fail all entries. With `done`, apply them first."""

    def script(world: RaftWorld, message: ClientRequest) -> list[ClientResponse]:
        if done:
            world.groups.answer(message)
        entries = list(range(entry_count(message)))
        return [ErrorResponse(entries, Failure(kind, "injected failure"), leader)]

    return script


def refuses_first(kind: ErrorKind) -> Script:
    """Refuse the first entry and apply the others."""

    def script(world: RaftWorld, message: ClientRequest) -> list[ClientResponse]:
        assert isinstance(message, ExecuteRequest)
        first = ErrorResponse([0], Failure(kind, "injected failure"))
        rest = ExecuteRequest(message.keyspace, message.batches[1:])
        parts = cast(list[ExecuteResponse], world.groups.answer(rest))
        return [
            first,
            *(ExecuteResponse([i + 1], part.results, part.leader) for i, part in enumerate(parts)),
        ]

    return script


def is_silent() -> Script:
    """Apply the request and never respond."""

    def script(world: RaftWorld, message: ClientRequest) -> None:
        world.groups.answer(message)

    return script


def defers_response(answers: list[Callable[[], None]]) -> Script:
    """Apply the request, and append a function to `answers` that sends the response."""

    def script(world: RaftWorld, message: ClientRequest) -> None:
        parts = world.groups.answer(message)
        take = next(
            inbox.callbacks[-1]
            for inbox in world.inboxes.values()
            if inbox.requests[-1:] == [message]
        )

        def deliver() -> None:
            for part in parts:
                take(part)

        answers.append(deliver)

    return script


@asynccontextmanager
async def raft_world() -> AsyncIterator[RaftWorld]:
    """Yield three running servers."""
    world = RaftWorld()
    for inbox in world.inboxes.values():
        server = await serve_clients(inbox, inbox, "127.0.0.1:0", wall_ms=lambda: WALL_MS)  # type: ignore[arg-type]
        world.servers.append(server)
    try:
        yield world
    finally:
        for server in world.servers:
            await server.stop()


@contextmanager
def raft_world_in_thread() -> Iterator[RaftWorld]:
    """Yield three servers whose event loop runs in another thread."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    running = raft_world()
    try:
        yield asyncio.run_coroutine_threadsafe(running.__aenter__(), loop).result(10)
    finally:
        asyncio.run_coroutine_threadsafe(running.__aexit__(None, None, None), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


def run_raft(scenario: Callable[[RaftWorld, AsyncClient], Coroutine[Any, Any, None]]) -> None:
    """Run a scenario with a client of the keyspace `r`, with a timeout of one minute."""

    async def bounded() -> None:
        async with (
            asyncio.timeout(60),
            raft_world() as world,
            AsyncClient(world.endpoints, keyspace="r") as client,
        ):
            await scenario(world, client)

    asyncio.run(bounded())


def reads_of(world: RaftWorld) -> list[tuple[str, GetRequest]]:
    """Return the reads that the nodes received."""
    return [(node, message) for node, message in world.asked if isinstance(message, GetRequest)]
