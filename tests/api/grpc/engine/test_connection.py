"""The `nghttp2` engine against a client that sends bare HTTP/2 frames, and may misbehave."""

import asyncio
import contextlib
import gzip
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
from grpc import StatusCode

from dynakv import limits
from dynakv.api.grpc.engine import servicer
from dynakv.api.grpc.engine.call import Call, UnaryRequestMethod
from dynakv.api.grpc.engine.server import Nghttp2Server
from dynakv.transport import http2
from dynakv.transport.listener import ListenerResources, Purpose
from tests.support.rpc import Run, run

__all__ = ["run"]  # These tests concern one engine.

BUDGET_BYTES = 1 << 20
EMPTY = http2.frame_message(b"")


class RawClient:
    """One connection, and the server's state. The method Hold never answers by itself."""

    def __init__(self) -> None:
        self.server = Nghttp2Server()
        self.resources = ListenerResources(memory_bytes_max=BUDGET_BYTES)
        self.held: list[Call] = []
        self.read: list[bytes] = []  # The messages that the method Read has received.
        self.read_ended = asyncio.Event()
        self.server.add_method("T", "Hold", UnaryRequestMethod(lambda _, c: self.held.append(c)))
        self.server.add_method("T", "Echo", UnaryRequestMethod(lambda m, call: call.respond(m)))
        handlers: dict[str, Any] = {
            "Sleep": grpc.unary_unary_rpc_method_handler(lambda *_: asyncio.sleep(600)),
            "Read": grpc.stream_unary_rpc_method_handler(self._read),
            "Crash": grpc.unary_unary_rpc_method_handler(lambda *_: 1 / 0),
        }
        self.server.add_registered_method_handlers("T", handlers)
        self.session = http2.Connection(http2.Role.CLIENT)
        self.session.initiate_connection()
        self.headers: dict[int, dict[bytes, bytes]] = {}
        self.closed: dict[int, int] = {}  # The HTTP/2 error code of each closed stream.
        self.reader: asyncio.StreamReader
        self.writer: asyncio.StreamWriter

    async def _read(self, requests: AsyncIterator[bytes], _: object) -> bytes:
        try:
            async for request in requests:
                self.read.append(request)
        finally:
            self.read_ended.set()
        return b""

    @property
    def used_bytes(self) -> int:
        return self.resources.clients.memory.used_bytes

    def call(self, method: str, data: bytes = EMPTY, *, end: bool = True, **extra: str) -> int:
        headers = {
            ":method": extra.pop("verb", "POST"),
            ":scheme": "http",
            ":path": f"/T/{method}",
            ":authority": "test",
            "content-type": "application/grpc",
        } | {key.replace("_", "-"): value for key, value in extra.items()}
        stream_id = self.session.send_request(
            [(k.encode(), v.encode()) for k, v in headers.items()]
        )
        self.session.send_data(stream_id, data, end_stream=end)
        return stream_id

    async def status(self, stream_id: int) -> StatusCode:
        while b"grpc-status" not in self.headers.get(stream_id, {}):
            await self.exchange()
        number = int(self.headers[stream_id][b"grpc-status"])
        return next(code for code in StatusCode if code.value[0] == number)

    async def exchange(self) -> None:
        """Send the queued frames, and read until the server has processed them."""
        self.writer.write(self.session.data_to_send())
        self.session.ping()
        answered = False
        while not answered:
            self.writer.write(self.session.data_to_send())
            data = await self.reader.read(1 << 16)
            assert data, "the server closed the connection"
            self.session.receive_data(data)
            for event in self.session.events():
                answered |= isinstance(event, http2.PingAcknowledged)
                if isinstance(event, http2.ResponseReceived | http2.TrailersReceived):
                    self.headers.setdefault(event.stream_id, {}).update(event.headers)
                elif isinstance(event, http2.StreamClosed):
                    self.closed[event.stream_id] = event.error_code


@contextlib.asynccontextmanager
async def connected() -> AsyncIterator[RawClient]:
    """Yield a connected client, and check afterwards that the server has released everything."""
    client = RawClient()
    port = await client.server.start("127.0.0.1:0", Purpose.CLIENTS, client.resources)
    client.reader, client.writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        await client.exchange()
        yield client
    finally:
        client.writer.close()
        await client.server.stop(None)
    assert (client.server.open_calls, client.resources.clients.connections) == (0, 0)


@pytest.mark.parametrize(
    ("data", "headers", "code", "words"),
    [
        (b"", {}, StatusCode.INVALID_ARGUMENT, b"complete"),
        (b"\0\0\0\0\2x", {}, StatusCode.INVALID_ARGUMENT, b"complete"),
        (b"\0\xff\xff\xff\xff", {}, StatusCode.RESOURCE_EXHAUSTED, b"4294967295 bytes"),
        (EMPTY, {"grpc_timeout": "5x"}, StatusCode.INVALID_ARGUMENT, b"grpc-timeout is '5x'"),
        (b"\1\0\0\0\1x", {}, StatusCode.INTERNAL, b"identity"),
        (b"\1\0\0\0\1x", {"grpc_encoding": "zstd"}, StatusCode.UNIMPLEMENTED, b"zstd"),
        (b"\1\0\0\0\1x", {"grpc_encoding": "gzip"}, StatusCode.INVALID_ARGUMENT, b"gzip"),
        (EMPTY, {"verb": "GET"}, StatusCode.INTERNAL, b"POST"),
        (EMPTY, {"content_type": "text/plain"}, StatusCode.INTERNAL, b"application/grpc"),
    ],
)
def test_a_malformed_call_fails_alone(
    run: Run, data: bytes, headers: dict[str, Any], code: StatusCode, words: bytes
) -> None:
    async def scenario() -> None:
        async with connected() as client:
            stream_id = client.call("Echo", data, **headers)
            assert await client.status(stream_id) == code
            assert words in client.headers[stream_id][b"grpc-message"]
            assert await client.status(client.call("Echo")) == StatusCode.OK
            assert client.used_bytes == 0

    run(scenario())


def test_the_server_enforces_a_deadline_that_the_client_does_not(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            stream_id = client.call("Sleep", grpc_timeout="1000u")
            assert await client.status(stream_id) == StatusCode.DEADLINE_EXCEEDED

    run(scenario())


def test_an_exception_in_a_handler_fails_only_its_call(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            assert await client.status(client.call("Crash")) == StatusCode.UNKNOWN
            assert await client.status(client.call("Echo")) == StatusCode.OK

    run(scenario())


def test_unfinished_requests_hold_memory_until_they_are_cancelled(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            part = http2.frame_message(bytes(BUDGET_BYTES))[: BUDGET_BYTES // 2]
            first = client.call("Echo", part, end=False)
            await client.exchange()
            assert client.used_bytes == len(part)
            second = client.call("Echo", part, end=False)
            assert await client.status(second) == StatusCode.RESOURCE_EXHAUSTED
            assert await client.status(client.call("Echo")) == StatusCode.OK
            client.session.reset_stream(first)
            await client.exchange()
            assert client.used_bytes == 0

    run(scenario())


def test_decompression_stops_at_the_memory_budget(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            bomb = compressed(bytes(3 * BUDGET_BYTES))
            stream_id = client.call("Hold", bomb, grpc_encoding="gzip")
            assert await client.status(stream_id) == StatusCode.RESOURCE_EXHAUSTED
            assert (client.held, client.used_bytes) == ([], 0)

    run(scenario())


def test_a_response_that_does_not_fit_becomes_an_error_that_is_true(run: Run) -> None:
    """A write whose response is discarded must not be reported as safe to retry."""

    async def scenario() -> None:
        async with connected() as client:
            stream_ids = [client.call("Hold") for _ in range(3)]
            await client.exchange()
            for call, read_only in zip(client.held, (True, True, False), strict=True):
                call.respond(bytes(BUDGET_BYTES // 2), read_only=read_only)
            assert [await client.status(stream_id) for stream_id in stream_ids] == [
                StatusCode.OK,
                StatusCode.RESOURCE_EXHAUSTED,
                StatusCode.UNKNOWN,
            ]
            assert client.used_bytes == 0

    run(scenario())


def test_the_response_to_a_cancelled_call_is_dropped(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            stream_id = client.call("Hold")
            await client.exchange()
            client.session.reset_stream(stream_id)
            await client.exchange()
            client.held[0].respond(bytes(10_000))
            assert (client.used_bytes, client.server.open_calls) == (0, 0)

    run(scenario())


def test_a_connection_keeps_a_few_calls_when_the_server_is_at_its_limit(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.api, "CONCURRENT_CALLS_MAX", 1)

    async def scenario() -> None:
        async with connected() as client:
            count = limits.api.CONNECTION_CALLS_GUARANTEED
            stream_ids = [client.call("Hold") for _ in range(count + 1)]
            while not client.closed:
                await client.exchange()
            assert client.closed == {stream_ids[-1]: http2.ErrorCode.REFUSED_STREAM}
            assert len(client.held) == count

    run(scenario())


def test_many_cancellations_do_not_close_the_connection(run: Run) -> None:
    """The library's default limit would disconnect an overloaded client after 1,000."""

    async def scenario() -> None:
        async with connected() as client:
            for _ in range(3):
                stream_ids = [client.call("Hold") for _ in range(1_000)]
                await client.exchange()
                for stream_id in stream_ids:
                    client.session.reset_stream(stream_id)
            assert await client.status(client.call("Echo")) == StatusCode.OK

    run(scenario())


@pytest.mark.parametrize(
    "frame", [b"\0\0\x08\6" + bytes(13), b"\0\0\0\4" + bytes(5)], ids=["ping", "settings"]
)
def test_a_flood_of_control_frames_closes_the_connection(run: Run, frame: bytes) -> None:
    async def scenario() -> None:
        async with connected() as client:
            client.writer.write(frame * 20_000)
            with contextlib.suppress(ConnectionError):
                await client.reader.read()

    run(scenario())


def compressed(message: bytes) -> bytes:
    return b"\1" + http2.frame_message(gzip.compress(message))[1:]


def test_a_large_compressed_message_keeps_its_place_in_a_stream(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            messages = [bytes(300_000), b"a", bytes(20_000), b"b"]
            data = b"".join(map(compressed, messages[:3])) + http2.frame_message(b"b")
            assert (
                await client.status(client.call("Read", data, grpc_encoding="gzip"))
                == StatusCode.OK
            )
            assert (client.read, client.used_bytes) == (messages, 0)

    run(scenario())


def test_large_headers_and_messages_stay_charged_while_a_call_holds_them(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            large = http2.frame_message(bytes(10_000))
            client.call("Sleep", padding="x" * 10_000)
            client.call("Hold", large)
            client.call("Read", large, end=False)
            while not client.read:
                await client.exchange()
            assert client.used_bytes >= 30_000

    run(scenario())


def test_a_handler_ends_when_its_next_message_is_malformed(run: Run) -> None:
    async def scenario() -> None:
        async with connected() as client:
            stream_id = client.call("Read", EMPTY + b"\1\0\0\0\1x", end=False)
            assert await client.status(stream_id) == StatusCode.INTERNAL
            await asyncio.wait_for(client.read_ended.wait(), 30)

    run(scenario())


def test_a_protocol_error_behind_a_request_is_no_internal_error(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        faults: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, fault: faults.append(fault))
        monkeypatch.setattr(f"{servicer.__name__}.log_fault", lambda _, fault: faults.append(fault))
        async with connected() as client:
            # Frame two arrives while the call is paused. It is acknowledged after the error.
            client.call("Read", EMPTY + http2.frame_message(bytes(20_000)), end=False)
            ping_without_data = b"\0\0\0\6\0\0\0\0\0"
            client.writer.write(client.session.data_to_send() + ping_without_data)
            client.session.receive_data(await client.reader.read())
            assert any(isinstance(e, http2.GoAwayReceived) for e in client.session.events())
            for _ in range(10):
                await asyncio.sleep(0)
        assert faults == []

    run(scenario())
