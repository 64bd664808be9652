"""`PeerConnection` on real sockets and on a fake transport, and `start_task`."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv import limits
from dynakv.errors import PeerError
from dynakv.transport.connection import SILENCE_MS_MAX, PeerConnection, start_task
from dynakv.transport.http2 import CLIENT_OPENING, SERVER_OPENING, Http2Stream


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
        connection = PeerConnection(receiver, CLIENT_OPENING)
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
        receiver, transport = RecordingHandler(), FakeTransport()
        connection = PeerConnection(receiver, CLIENT_OPENING)
        assert connection.full
        connection.connection_made(transport)
        assert (receiver.writable_calls, connection.full) == (1, False)
        connection.pause_writing()
        assert connection.full
        connection.resume_writing()
        assert receiver.writable_calls == 2
        connection.write(bytes(70_000))  # More than the default HTTP/2 window.
        assert connection.full
        connection.data_received(SERVER_OPENING)
        assert (receiver.writable_calls, connection.full) == (3, False)
        connection.connection_lost(None)

    run(scenario())


def test_a_protocol_violation_closes_the_connection_with_its_error(run: Run) -> None:
    async def scenario() -> None:
        receiver, transport = RecordingHandler(), FakeTransport()
        receiver.rejects = True
        connection = PeerConnection(receiver, CLIENT_OPENING)
        connection.connection_made(transport)
        other = Http2Stream()
        other.write(b"message")
        connection.data_received(other.take_output())
        assert transport.aborted
        connection.connection_lost(None)
        assert isinstance(await connection.ended, PeerError)

    run(scenario())


@pytest.mark.parametrize("receives_data", [True, False])
def test_a_silent_peer_is_pinged_and_then_disconnected(run: Run, receives_data: bool) -> None:
    async def scenario() -> None:
        transport = FakeTransport()
        connection = PeerConnection(RecordingHandler(), CLIENT_OPENING)
        connection.connection_made(transport)
        for _ in range(SILENCE_MS_MAX // limits.transport.KEEPALIVE_MS):
            if receives_data:
                connection.data_received(b"")
            assert not transport.aborted
            connection.check_keepalive()
        assert transport.aborted is not receives_data
        assert len(transport.written) == (1 if receives_data else 3)  # the opening, and pings
        connection.connection_lost(None)

    run(scenario())


def test_the_sender_of_a_long_message_is_pinged_meanwhile(run: Run) -> None:
    async def scenario() -> None:
        connection, transport, sender = (
            PeerConnection(RecordingHandler(), SERVER_OPENING),
            FakeTransport(),
            Http2Stream(),
        )
        connection.connection_made(transport)
        sender.write(bytes(50_000))
        connection.data_received(sender.take_output()[:20_000])
        transport.written.clear()
        connection.check_keepalive()
        assert transport.written
        connection.connection_lost(None)

    run(scenario())


def test_a_connection_with_reading_paused_does_not_time_out(run: Run) -> None:
    async def scenario() -> None:
        transport = FakeTransport()
        transport.pause_reading = lambda: None  # type: ignore[method-assign]
        transport.is_closing = lambda: False  # type: ignore[method-assign]
        connection = PeerConnection(RecordingHandler(), CLIENT_OPENING)
        connection.connection_made(transport)
        connection.set_reading(on=False)
        for _ in range(10):
            connection.check_keepalive()
        assert not transport.aborted
        connection.connection_lost(None)

    run(scenario())
