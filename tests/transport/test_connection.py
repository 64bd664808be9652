"""Tasks beside a stream.

Wires on real sockets, and on a transport that does as a test says.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv import limits
from dynakv.errors import PeerError
from dynakv.transport.connection import SILENCE_MS_MAX, PeerConnection, start_task
from dynakv.transport.http2 import CLIENT_OPENING, SERVER_OPENING, Http2Stream


def test_what_a_task_raises_is_reported_at_once_and_its_cancellation_is_not() -> None:
    async def fail() -> None:
        raise ValueError("broken")

    async def scenario() -> None:
        reported: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, what: reported.append(what))
        failing, waiting = start_task(fail()), start_task(asyncio.Event().wait())  # type: ignore[arg-type]
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.gather(failing, waiting, return_exceptions=True)
        await asyncio.sleep(0)
        assert [str(what["exception"]) for what in reported] == ["broken"]

    asyncio.run(scenario())


Run = Callable[[Coroutine[Any, Any, None]], None]
METHOD = "/dynakv.v1.NodeInternal/Exchange"


class User:
    """Keeps what comes."""

    def __init__(self) -> None:
        self.messages: list[bytes] = []
        self.asked = 0
        self.refuses = False

    def take(self, message: bytes) -> None:
        if self.refuses:
            raise PeerError("no")
        self.messages.append(message)

    def writable(self) -> None:
        self.asked += 1


class FakeTransport(asyncio.Transport):
    """Keeps what is written."""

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


def test_a_server_of_the_grpc_library_understands_a_wire(run: Run) -> None:
    async def echo(messages: Any, context: Any) -> None:
        async for message in messages:
            await context.write(message)

    async def scenario() -> None:
        server = grpc.aio.server(options=(("grpc.max_receive_message_length", -1),))
        handler = grpc.stream_stream_rpc_method_handler(echo)
        methods = {"Exchange": handler}
        generic = grpc.method_handlers_generic_handler("dynakv.v1.NodeInternal", methods)
        server.add_generic_rpc_handlers((generic,))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        user = User()
        wire = PeerConnection(user, CLIENT_OPENING)
        await asyncio.get_running_loop().create_connection(lambda: wire, "127.0.0.1", port)
        sent = [b"small", bytes(5 << 20), b"", b"last"]  # the large one exceeds every window
        for message in sent:
            wire.write(message)
        while len(user.messages) < len(sent):  # noqa: ASYNC110 - until the last one is back
            await asyncio.sleep(0.001)
        assert user.messages == sent
        await server.stop(None)
        assert await wire.ended is None

    run(scenario())


def test_a_user_is_asked_again_once_the_peer_has_read(run: Run) -> None:
    async def scenario() -> None:
        user, transport = User(), FakeTransport()
        wire = PeerConnection(user, CLIENT_OPENING)
        assert wire.full
        wire.connection_made(transport)
        assert (user.asked, wire.full) == (1, False)
        wire.pause_writing()
        assert wire.full
        wire.resume_writing()
        assert user.asked == 2
        wire.write(bytes(70_000))  # more than a peer takes that has said nothing yet
        assert wire.full
        wire.data_received(SERVER_OPENING)
        assert (user.asked, wire.full) == (3, False)
        wire.connection_lost(None)

    run(scenario())


def test_a_peer_that_breaks_the_protocol_ends_the_wire_and_is_named(run: Run) -> None:
    async def scenario() -> None:
        user, transport = User(), FakeTransport()
        user.refuses = True
        wire = PeerConnection(user, CLIENT_OPENING)
        wire.connection_made(transport)
        other = Http2Stream()
        other.write(b"message")
        wire.data_received(other.take_output())
        assert transport.aborted
        wire.connection_lost(None)
        assert isinstance(await wire.ended, PeerError)

    run(scenario())


@pytest.mark.parametrize("hears", [True, False])
def test_silence_is_asked_about_and_then_believed(run: Run, hears: bool) -> None:
    async def scenario() -> None:
        transport = FakeTransport()
        wire = PeerConnection(User(), CLIENT_OPENING)
        wire.connection_made(transport)
        for _ in range(SILENCE_MS_MAX // limits.transport.KEEPALIVE_MS):
            if hears:
                wire.data_received(b"")
            assert not transport.aborted
            wire.check_keepalive()
        assert transport.aborted is not hears
        assert len(transport.written) == (1 if hears else 3)  # the opening, and pings
        wire.connection_lost(None)

    run(scenario())


def test_whoever_sends_a_long_message_hears_meanwhile_that_it_is_taken(run: Run) -> None:
    async def scenario() -> None:
        wire, transport, sender = (
            PeerConnection(User(), SERVER_OPENING),
            FakeTransport(),
            Http2Stream(),
        )
        wire.connection_made(transport)
        sender.write(bytes(50_000))
        wire.data_received(sender.take_output()[:20_000])
        transport.written.clear()
        wire.check_keepalive()
        assert transport.written
        wire.connection_lost(None)

    run(scenario())


def test_a_wire_that_does_not_read_does_not_wonder_why_it_hears_nothing(run: Run) -> None:
    async def scenario() -> None:
        transport = FakeTransport()
        transport.pause_reading = lambda: None  # type: ignore[method-assign]
        transport.is_closing = lambda: False  # type: ignore[method-assign]
        wire = PeerConnection(User(), CLIENT_OPENING)
        wire.connection_made(transport)
        wire.set_reading(on=False)
        for _ in range(10):
            wire.check_keepalive()
        assert not transport.aborted
        wire.connection_lost(None)

    run(scenario())
