"""`PeerConnection` on real sockets and on a fake transport, and `start_task`."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv.errors import PeerError
from dynakv.transport import http2
from dynakv.transport.connection import PeerConnection, start_task


def test_a_task_exception_is_reported_immediately_and_a_cancellation_is_not() -> None:
    async def fail() -> None:
        raise ValueError("broken")

    async def scenario() -> None:
        reported: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(
            lambda _, context: reported.append(context)
        )
        failing, waiting = start_task(fail()), start_task(asyncio.Event().wait())  # type: ignore[arg-type]
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.gather(failing, waiting, return_exceptions=True)
        await asyncio.sleep(0)
        assert [str(context["exception"]) for context in reported] == ["broken"]

    asyncio.run(scenario())


Run = Callable[[Coroutine[Any, Any, None]], None]
METHOD = "/dynakv.v1.NodeInternal/Exchange"


class RecordingHandler:
    """A connection handler that records messages, or rejects them if `rejects` is set."""

    def __init__(self) -> None:
        self.messages: list[bytes] = []
        self.writable_calls = 0
        self.rejects = False

    def take(self, message: bytes) -> None:
        if self.rejects:
            raise PeerError("no")
        self.messages.append(message)

    def writable(self) -> None:
        self.writable_calls += 1


class FakeTransport(asyncio.Transport):
    """An asyncio transport that records written bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.written: list[bytes] = []
        self.aborted = False

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        del high, low

    def write(self, data: Any) -> None:
        self.written.append(bytes(data))

    def abort(self) -> None:
        self.aborted = True

    def is_closing(self) -> bool:
        return self.aborted

    def pause_reading(self) -> None:
        pass


class Link:
    """A `PeerConnection` on a fake transport, with a bare HTTP/2 server session at the far end."""

    def __init__(self) -> None:
        self.handler, self.transport = RecordingHandler(), FakeTransport()
        self.connection = PeerConnection(self.handler)
        self.server = http2.Connection(http2.Role.SERVER)
        self.server.initiate_connection()
        self.connection.connection_made(self.transport)
        self.receive()
        self.server.send_response(1, [(b":status", b"200")])

    def receive(self) -> list[str]:
        """Pass the connection's output to the server, and return the names of the events."""
        self.server.receive_data(b"".join(self.transport.written))
        self.transport.written.clear()
        return [type(event).__name__ for event in self.server.events()]

    def send(self, data: bytes = b"") -> None:
        """Pass the server's pending frames to the connection, with `data` on the stream."""
        if data:
            self.server.send_data(1, data)
        self.connection.data_received(self.server.data_to_send())


def test_a_connection_works_with_a_grpc_library_server(run: Run) -> None:
    async def echo(messages: Any, context: Any) -> None:
        async for message in messages:
            await context.write(message)

    async def scenario() -> None:
        server = grpc.aio.server(options=(("grpc.max_receive_message_length", -1),))
        handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(echo)
        methods = {"Exchange": handler}
        generic = grpc.method_handlers_generic_handler("dynakv.v1.NodeInternal", methods)
        server.add_generic_rpc_handlers((generic,))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        receiver = RecordingHandler()
        connection = PeerConnection(receiver)
        await asyncio.get_running_loop().create_connection(lambda: connection, "127.0.0.1", port)
        # The large one exceeds the initial windows.
        sent = [b"small", bytes(5 << 20), b"", b"last"]
        for message in sent:
            connection.write(message)
        while len(receiver.messages) < len(sent):  # noqa: ASYNC110 - until the last one is back
            await asyncio.sleep(0.001)
        assert receiver.messages == sent
        await server.stop(None)
        assert await connection.ended is None

    run(scenario())


def test_the_handler_is_notified_when_the_connection_has_drained(run: Run) -> None:
    async def scenario() -> None:
        link = Link()
        connection = link.connection
        assert not connection.full
        connection.pause_writing()
        assert connection.full
        connection.resume_writing()
        await asyncio.sleep(0)
        assert link.handler.writable_calls == 1
        connection.write(bytes(70_000))  # More than the default HTTP/2 window.
        assert connection.full
        link.receive()
        link.send()
        assert (link.handler.writable_calls, connection.full) == (2, False)

    run(scenario())


@pytest.mark.parametrize("step", [1, 4, 7, 1000])
def test_messages_arrive_however_their_bytes_are_split(run: Run, step: int) -> None:
    async def scenario() -> None:
        link = Link()
        messages = [bytes([i]) * (i * 10) for i in range(10)]
        data = b"".join(map(http2.frame_message, messages))
        for start in range(0, len(data), step):
            link.send(data[start : start + step])
        assert link.handler.messages == messages

    run(scenario())


@pytest.mark.parametrize(
    ("data", "reason"),
    [(b"\0\0\0\0\1x", "no"), (b"\1\0\0\0\1x", "compressed"), (b"\0\xff\xff\xff\xff", "oversize")],
)
def test_a_protocol_violation_closes_the_connection_with_its_error(
    run: Run, data: bytes, reason: str
) -> None:
    async def scenario() -> None:
        link = Link()
        link.handler.rejects = True
        link.send(data)
        assert link.transport.aborted
        link.connection.connection_lost(None)
        assert reason in str(await link.connection.ended)

    run(scenario())


@pytest.mark.parametrize(
    "end",
    [
        lambda server: server.end_stream(1),
        lambda server: server.send_trailers(1, [(b"grpc-status", b"0")]),
        lambda server: server.reset_stream(1),
    ],
    ids=["data", "trailers", "reset"],
)
def test_the_connection_closes_when_the_stream_ends(run: Run, end: Any) -> None:
    async def scenario() -> None:
        link = Link()
        link.send()
        assert not link.transport.aborted
        end(link.server)
        link.send()
        assert link.transport.aborted

    run(scenario())


@pytest.mark.parametrize("answers", [True, False])
def test_a_silent_peer_is_pinged_and_then_disconnected(run: Run, answers: bool) -> None:
    async def scenario() -> None:
        link = Link()
        link.connection.check_keepalive()
        assert link.receive() == []
        link.connection.check_keepalive()
        assert link.receive() == ["PingReceived"]
        if answers:
            link.send()
        link.connection.check_keepalive()
        assert link.transport.aborted is not answers

    run(scenario())


def test_the_sender_of_a_long_message_is_pinged_meanwhile(run: Run) -> None:
    async def scenario() -> None:
        link = Link()
        link.send(http2.frame_message(bytes(50_000))[:20_000])
        link.connection.check_keepalive()
        assert "PingReceived" in link.receive()

    run(scenario())


def test_a_connection_with_reading_paused_does_not_time_out(run: Run) -> None:
    async def scenario() -> None:
        link = Link()
        link.connection.pause_reading()
        for _ in range(10):
            link.connection.check_keepalive()
        assert not link.transport.aborted

    run(scenario())
