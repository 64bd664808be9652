"""Handlers for grpcio's interface behave the same on both engines, as grpcio's client sees it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest
from grpc import StatusCode

from dynakv import limits
from dynakv.api.grpc.engine.server import Nghttp2Server
from dynakv.transport.listener import ListenerResources, Purpose
from tests.support.rpc import Run

MESSAGE_BYTES_MAX = limits.transport.MESSAGE_BYTES_MAX


class Service:
    """A service with one method of each kind, and a method that waits until it is released."""

    def __init__(self) -> None:
        self.server: Any = None
        self.started, self.release, self.cancelled = (asyncio.Event() for _ in range(3))
        self.time_remaining: float | None = None
        self.messages = 0

    def handlers(self) -> dict[str, Any]:
        return {
            "Echo": grpc.unary_unary_rpc_method_handler(self.echo),
            "Wait": grpc.unary_unary_rpc_method_handler(self.wait),
            "Metadata": grpc.unary_unary_rpc_method_handler(self.metadata),
            "Abort": grpc.unary_unary_rpc_method_handler(self.abort),
            "Repeat": grpc.unary_stream_rpc_method_handler(self.repeat),
            "Join": grpc.stream_unary_rpc_method_handler(self.join),
            "Mirror": grpc.stream_stream_rpc_method_handler(self.mirror),
        }

    async def echo(self, request: bytes, context: Any) -> bytes:
        return request

    async def wait(self, request: bytes, context: Any) -> bytes:
        self.time_remaining = context.time_remaining()
        self.started.set()
        try:
            await self.release.wait()
        except asyncio.CancelledError:
            self.cancelled.set()
            raise
        return request

    async def metadata(self, request: bytes, context: Any) -> bytes:
        metadata = [item for item in context.invocation_metadata() if item[0].startswith("x-")]
        await context.send_initial_metadata(metadata)
        context.set_trailing_metadata(metadata)
        return b""

    async def abort(self, request: bytes, context: Any) -> None:
        await context.abort(StatusCode.NOT_FOUND, request.decode())

    async def repeat(self, request: bytes, context: Any) -> None:
        for _ in range(100):
            self.messages += 1
            await context.write(request)

    async def join(self, requests: Any, context: Any) -> bytes:
        return b"+".join([request async for request in requests])

    async def mirror(self, requests: Any, context: Any) -> AsyncIterator[bytes]:
        async for request in requests:
            self.messages += 1
            yield request


@contextlib.asynccontextmanager
async def serving(engine: str) -> AsyncIterator[tuple[Service, Any]]:
    service = Service()
    if engine == "nghttp2":
        service.server = Nghttp2Server()
        service.server.add_registered_method_handlers("T", service.handlers())
        port = await service.server.start("127.0.0.1:0", Purpose.CLIENTS, ListenerResources())
    else:
        options = [("grpc.max_receive_message_length", MESSAGE_BYTES_MAX)]
        generic = grpc.method_handlers_generic_handler("T", service.handlers())
        service.server = grpc.aio.server(handlers=[generic], options=options)
        port = service.server.add_insecure_port("127.0.0.1:0")
        await service.server.start()
    # Without probing, the client's flow-control window stays small.
    options = [("grpc.max_receive_message_length", -1), ("grpc.http2.bdp_probe", 0)]
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", options) as channel:
            yield service, channel
    finally:
        await service.server.stop(None)


@pytest.mark.parametrize(
    "compression", [None, grpc.Compression.Gzip, grpc.Compression.Deflate], ids=str
)
def test_messages_of_any_size_arrive(run: Run, engine: str, compression: Any) -> None:
    async def scenario() -> None:
        async with serving(engine) as (_, channel):
            for size in (0, 1, 16_379, 16_380, 3_000_000):
                message = (b"0123456789" * (size // 10 + 1))[:size]
                echo = channel.unary_unary("/T/Echo")
                assert await echo(message, compression=compression) == message

    run(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("compression", [None, grpc.Compression.Gzip], ids=str)
def test_the_size_limit_is_exact(run: Run, engine: str, compression: Any) -> None:
    async def scenario() -> None:
        async with serving(engine) as (_, channel):
            echo = channel.unary_unary("/T/Echo")
            too_large = echo(bytes(MESSAGE_BYTES_MAX + 1), compression=compression)
            assert await too_large.code() == StatusCode.RESOURCE_EXHAUSTED
            response = await echo(bytes(MESSAGE_BYTES_MAX), compression=compression)
            assert len(response) == MESSAGE_BYTES_MAX

    run(scenario())


def test_an_unknown_method_is_unimplemented(run: Run, engine: str) -> None:
    async def scenario() -> None:
        async with serving(engine) as (_, channel):
            assert await channel.unary_unary("/T/Other")(b"").code() == StatusCode.UNIMPLEMENTED

    run(scenario())


def test_a_status_message_may_contain_any_character(run: Run, engine: str) -> None:
    async def scenario() -> None:
        async with serving(engine) as (_, channel):
            call = channel.unary_unary("/T/Abort")("100% ü\n☃".encode())
            assert (await call.code(), await call.details()) == (StatusCode.NOT_FOUND, "100% ü\n☃")

    run(scenario())


def test_text_and_binary_metadata_travel_both_ways(run: Run, engine: str) -> None:
    async def scenario() -> None:
        async with serving(engine) as (_, channel):
            metadata = [("x-text", "hello"), ("x-data-bin", b"\0\xff\1\2")]
            call = channel.unary_unary("/T/Metadata")(b"", metadata=metadata)
            await call
            assert sorted(await call.initial_metadata()) == sorted(metadata)
            assert sorted(await call.trailing_metadata()) == sorted(metadata)

    run(scenario())


def test_a_cancelled_call_cancels_its_handler(run: Run, engine: str) -> None:
    async def scenario() -> None:
        async with serving(engine) as (service, channel):
            call = channel.unary_unary("/T/Wait")(b"", timeout=600)
            await service.started.wait()
            assert 500 < (service.time_remaining or 0) <= 610
            call.cancel()
            await service.cancelled.wait()

    run(scenario())


def test_streams_in_either_direction_keep_their_order(run: Run, engine: str) -> None:
    async def scenario() -> None:
        async with serving(engine) as (_, channel):
            messages = [b"a", b"", bytes(100_000), b"d"]
            assert await channel.stream_unary("/T/Join")(iter(messages)) == b"+".join(messages)
            assert await channel.stream_unary("/T/Join")(iter([])) == b""
            assert [m async for m in channel.stream_stream("/T/Mirror")(iter(messages))] == messages
            assert [m async for m in channel.unary_stream("/T/Repeat")(b"x")] == [b"x"] * 100

    run(scenario())


def test_a_client_that_does_not_read_stops_the_handler_and_its_own_writes(
    run: Run, engine: str
) -> None:
    async def scenario() -> None:
        async with serving(engine) as (service, channel):
            message, written = bytes(500_000), 0

            async def requests() -> AsyncIterator[bytes]:
                nonlocal written
                for written in range(1, 61):  # noqa: B007
                    yield message

            call = channel.stream_stream("/T/Mirror")(requests())
            for _ in range(100):  # Other calls go on, and give the stream time to fill up.
                await channel.unary_unary("/T/Echo")(b"")
            assert service.messages < 30
            assert written < 60
            assert [len(response) async for response in call] == [len(message)] * 60

    run(scenario())


def test_a_graceful_stop_finishes_open_calls_and_refuses_new_ones(run: Run, engine: str) -> None:
    async def scenario() -> None:
        async with serving(engine) as (service, channel):
            call = channel.unary_unary("/T/Wait")(b"done")
            await service.started.wait()
            stopping = asyncio.create_task(service.server.stop(600))
            while await channel.unary_unary("/T/Echo")(b"").code() == StatusCode.OK:
                pass
            service.release.set()
            assert await call == b"done"
            await stopping

    run(scenario())


def test_a_stop_cancels_the_calls_that_outlast_the_grace_period(run: Run, engine: str) -> None:
    async def scenario() -> None:
        async with serving(engine) as (service, channel):
            call = channel.unary_unary("/T/Wait")(b"")
            await service.started.wait()
            await service.server.stop(0.01)
            await service.cancelled.wait()
            assert await call.code() in (StatusCode.UNAVAILABLE, StatusCode.CANCELLED)

    run(scenario())
