"""A Redis server that runs scripts in real workers, with a fake node, and a blocking client."""

import asyncio
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import hiredis
import pytest

from dynakv.api.redis import server as redis_server
from dynakv.core.caller import Caller
from dynakv.node.messages.client import ClientRequest, ClientResponse, ExecuteRequest
from dynakv.server.ports import HOST, free_ports
from tests.support.raft_groups import RaftGroups
from tests.support.redis import encoded
from tests.support.redis_raft import FakeRaftNode

TIMEOUT_S = 120


class AutoRespondingNode(FakeRaftNode):
    """A fake node that responds in the next event loop iteration."""

    def __init__(self) -> None:
        super().__init__()
        # Requests of other clients, which are applied just before the next atomic batch.
        self.before_execute: list[ExecuteRequest] = []

    def submit(
        self, message: ClientRequest, answer: Callable[[ClientResponse], None], caller: Caller
    ) -> bool:
        self.requests.append(message)
        asyncio.get_running_loop().call_soon(self._answer, message, answer)
        return True

    def _answer(self, message: ClientRequest, answer: Callable[[ClientResponse], None]) -> None:
        while self.before_execute and isinstance(message, ExecuteRequest):
            list(self.groups.answer(self.before_execute.pop()))
        for part in self.groups.answer(message):
            answer(self.alter_response(part))


class SocketClient:
    """A blocking Redis client that returns an error reply as a str."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection((HOST, port), TIMEOUT_S)
        self._reader = hiredis.Reader(replyError=str)  # type: ignore[arg-type]
        self._received = b""

    def send(self, *words: object) -> None:
        self._socket.sendall(_encode(words))

    def receive(self) -> Any:
        self._received = b""
        while (reply := self._reader.gets()) is False:
            data = self._socket.recv(1 << 16)
            assert data, "the server closed the connection"
            self._received += data
            self._reader.feed(data)
        return reply

    def call(self, *words: object) -> Any:
        self.send(*words)
        return self.receive()

    def call_raw(self, *words: object) -> bytes:
        self.call(*words)
        return self._received

    def pipeline(self, *commands: Sequence[object]) -> list[Any]:
        self._socket.sendall(b"".join(map(_encode, commands)))
        return [self.receive() for _ in commands]

    def close(self) -> None:
        self._socket.close()


def _encode(words: Sequence[object]) -> bytes:
    return encoded([word if isinstance(word, bytes) else str(word).encode() for word in words])


class ScriptServer:
    """A server whose clock is `clock_offset_ms` ahead of the clock of its Raft groups."""

    def __init__(
        self,
        node: AutoRespondingNode,
        listener: Any,
        stack: ExitStack,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.loop = loop
        self.node = node
        self.clock_offset_ms = 0
        self.scripts = listener.server.scripts
        listener.server.wall_ms = lambda: node.groups.now_ms + self.clock_offset_ms
        self._port = listener.port
        self._stack = stack
        self.client = self.connect()

    def connect(self) -> SocketClient:
        return self._stack.enter_context(closing(SocketClient(self._port)))

    def reset(self) -> None:
        """Delete all data, but keep the workers."""
        node = self.node
        node.groups, node.loses_results = RaftGroups(node.current_layout), False
        node.requests.clear()
        self.clock_offset_ms = 0


@contextmanager
def script_server() -> Iterator[ScriptServer]:
    """Run a server in a thread."""
    loop, node = asyncio.new_event_loop(), AutoRespondingNode()
    listener = loop.run_until_complete(redis_server.serve(node, f"{HOST}:0"))  # type: ignore[arg-type]
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        with ExitStack() as stack:
            yield ScriptServer(node, listener, stack, loop)
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.run_until_complete(listener.stop())
        loop.run_until_complete(asyncio.sleep(0.01))  # The aborted sockets close in callbacks.
        loop.close()


@contextmanager
def real_redis() -> Iterator[SocketClient]:
    """Start redis-server 7.0 and connect to it. Other versions word their errors differently."""
    program = shutil.which("redis-server")
    if program is None or b"v=7.0." not in subprocess.check_output([program, "--version"]):
        pytest.skip("redis-server 7.0 is not installed")
    (port,) = free_ports(1)
    command = [program, "--port", str(port), "--bind", HOST, "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            assert any(b"Ready to accept" in line for line in process.stdout)
            with closing(SocketClient(port)) as client:
                yield client
        finally:
            process.kill()
