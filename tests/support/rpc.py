"""A fake node, a TCP proxy and fixtures for the tests of the gRPC API and the transport."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Collection, Coroutine
from typing import Any

import pytest

from dynakv.core.caller import Caller
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.topology.layout import KeyspaceSettings, Layout, Member, NodeId, first_layout
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import ErrorKind
from dynakv.interfaces import AccessControl
from dynakv.node.messages.client import ClientRequest, ClientResponse
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)

Run = Callable[[Coroutine[Any, Any, None]], None]


class FakeNodeHandle:
    """A fake node that records requests. Tests set `client_reply` and `peer_reply` to respond."""

    def __init__(self, node_id: str = "n1") -> None:
        self.node_id = node_id
        self.full = False
        self.known = True  # The result of `handle_header`.
        self.version = PROTOCOL_VERSION
        self.epoch = 1
        self.access: AccessControl | None = None
        self.rejections: list[tuple[Caller, ErrorKind]] = []
        self.requests: list[ClientRequest] = []
        self.callers: list[Caller] = []
        self.callbacks: list[Callable[[ClientResponse], None]] = []
        self.client_reply: Callable[[ClientRequest], list[ClientResponse]] = lambda message: []
        self.peer_requests: list[tuple[str, PeerRequest]] = []
        self.peer_callbacks: list[Callable[[PeerResponse], None]] = []
        self.peer_reply: Callable[[PeerRequest], PeerResponse | None] = lambda message: None
        self.headers: list[Header] = []
        self.replies: dict[int, PeerResponse] = {}
        self.up = {"n1": True, "n2": False}
        members = [Member(NodeId(f"n{i}"), f"127.0.0.1:{i}", zone=f"z{i}") for i in (1, 2, 3)]
        self.the_layout = first_layout(members, [KeyspaceSettings("default", groups=4)])
        self.former: list[int] = []  # The cluster's former IDs.
        self.timeouts_ms: list[int] = []
        self._changed = asyncio.Event()

    def count_rejection(self, caller: Caller, error: ErrorKind) -> None:
        self.rejections.append((caller, error))

    def submit(
        self, message: ClientRequest, answer: Callable[[ClientResponse], None], caller: Caller
    ) -> bool:
        if self.full:
            return False
        self.requests.append(message)
        self.callbacks.append(answer)
        self.callers.append(caller)
        self._changed.set()
        loop = asyncio.get_running_loop()
        for part in self.client_reply(message):
            loop.call_soon(answer, part)
        return True

    def submit_peer_request(
        self,
        sender: str,
        message: PeerRequest,
        answer: Callable[[PeerResponse], None],
        timeout_ms: int = 0,
        trace_contexts: bytes = b"",
    ) -> bool:
        self.timeouts_ms.append(timeout_ms)
        if self.full:
            return False
        self.peer_requests.append((sender, message))
        self.peer_callbacks.append(answer)
        self._changed.set()
        reply = self.peer_reply(message)
        if reply is not None:
            asyncio.get_running_loop().call_soon(answer, reply)
        return True

    def handle_header(self, header: Header) -> bool:
        self.headers.append(header)
        self._changed.set()
        return self.known

    def handle_response(self, call: int, reply: PeerResponse) -> None:
        assert call not in self.replies, "a request must get exactly one response"
        self.replies[call] = reply
        self._changed.set()

    def reason(self, call: int) -> FailureReason:
        reply = self.replies[call]
        assert isinstance(reply, PeerFailure)
        return reply.reason

    def header(self) -> Header:
        cluster_id = self.the_layout.cluster_id
        return Header(self.version, self.node_id, cluster_id, 77, 5, self.epoch, 1_000 << 16)

    def layout(self) -> Layout:
        return self.the_layout

    def is_clock_in_sync(self) -> bool:
        return True

    def may_have_old_layout(self) -> bool:
        return False

    def former_clusters(self) -> Collection[int]:
        return self.former

    def member_views(self) -> dict[str, MemberView]:
        return {
            node_id: MemberView(up, f"{node_id}:1" if up else "", None)
            for node_id, up in self.up.items()
        }

    async def until(self, condition: Callable[[], object]) -> None:
        """Wait until a condition on the recorded calls holds."""
        while not condition():
            self._changed.clear()
            await self._changed.wait()


class Proxy:
    """A TCP proxy. A test can reset its connections, or set `silent` to drop all data."""

    def __init__(self) -> None:
        self.silent = False
        self._writers: list[asyncio.StreamWriter] = []

    @contextlib.asynccontextmanager
    async def forward_to(self, port: int) -> AsyncIterator[int]:
        """Start forwarding to `port`, and yield the proxy's own port."""

        async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            self._writers += [writer, far_writer]
            await asyncio.gather(self._pump(reader, far_writer), self._pump(far_reader, writer))

        server = await asyncio.start_server(forward, "127.0.0.1", 0)
        yield server.sockets[0].getsockname()[1]
        server.close()
        self.cut()

    def cut(self) -> None:
        """Reset all connections."""
        for writer in self._writers:
            writer.transport.abort()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while chunk := await reader.read(65536):
                if not self.silent:
                    writer.write(chunk)
                    await writer.drain()
        writer.close()


@pytest.fixture
def proxy() -> Proxy:
    return Proxy()


@pytest.fixture
def node() -> FakeNodeHandle:
    return FakeNodeHandle()


@pytest.fixture
def peer_node() -> FakeNodeHandle:
    """The fake node at the other end of a peer link."""
    return FakeNodeHandle("n2")


def run_bounded(scenario: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine in a new event loop, with a timeout of 60 s."""

    async def bounded() -> None:
        async with asyncio.timeout(60):
            await scenario

    asyncio.run(bounded())


@pytest.fixture
def run() -> Run:
    return run_bounded
