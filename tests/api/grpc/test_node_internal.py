"""The NodeInternal service, tested over real gRPC with a fake node."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv.api.common.submit import QUEUE_FULL
from dynakv.api.grpc import node_internal
from dynakv.api.grpc.server import serve_peers
from dynakv.codec import frame as codec_frame
from dynakv.core.record import make_record
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse, PutResponse, ReplicateRequest
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.messages.topology import FetchLayoutRequest, FetchLayoutResponse
from dynakv.v1 import node_internal_pb2 as pb
from dynakv.v1 import node_internal_pb2_grpc, ring_pb2
from tests.support.rpc import run

__all__ = ["run"]  # The peer port has only one engine.

Run = Callable[[Coroutine[Any, Any, None]], None]
HEADER = Header(PROTOCOL_VERSION, "n2", 1, 2, 3, 4, 5)
WRITE = ReplicaWriteRequest(1, 2, [make_record(b"k", b"v", 0, 3, 4)])
READ = ReplicaReadRequest(1, 2, [b"k"])
UNBOUNDED = (("grpc.max_receive_message_length", -1),)
# Without this option, gRPC enlarges its receive window and buffers responses that nobody has read.
FIXED_WINDOW = (*UNBOUNDED, ("grpc.http2.bdp_probe", 0))
METHOD = "/dynakv.v1.NodeInternal/Exchange"


@contextlib.asynccontextmanager
async def serving(node: Any) -> AsyncIterator[tuple[Any, Any]]:
    """Start a peer server, and yield a stub and an open Exchange stream."""
    server = await serve_peers(node, "127.0.0.1:0")
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", FIXED_WINDOW) as channel:
            exchange: Any = channel.stream_stream(METHOD)()
            hello = codec_frame.decode_frame(await exchange.read())
            assert hello == codec_frame.Frame(node.header(), [], [], [])
            yield node_internal_pb2_grpc.NodeInternalStub(channel), exchange
            exchange.cancel()
    finally:
        await server.stop()


def request_frame(*messages: PeerRequest, header: Header = HEADER) -> bytes:
    """Return a frame with the given requests, whose call IDs count from 0."""
    return codec_frame.encode_frame(
        header, [codec_frame.encode_request(i, 60_000, m) for i, m in enumerate(messages)]
    )


async def read_responses(exchange: Any, count: int) -> dict[int, PeerResponse]:
    found: dict[int, PeerResponse] = {}
    while len(found) < count:
        found.update(codec_frame.decode_frame(await exchange.read()).responses)
    return found


def test_every_method_of_the_service_is_served(node: Any) -> None:
    service = node_internal.NodeInternal(node)
    assert {*service.handlers(), "Exchange"} == {
        method.name for method in node_internal.SERVICE.methods
    }
    assert f"/{node_internal.SERVICE.full_name}/Exchange" == METHOD


def test_responses_may_be_sent_in_any_order(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(WRITE, READ))
            await node.until(lambda: len(node.peer_callbacks) == 2)
            node.peer_callbacks[1](ReplicaReadResponse(None, [None]))
            assert await read_responses(exchange, 1) == {1: ReplicaReadResponse(None, [None])}
            node.peer_callbacks[0](ReplicaWriteResponse(None, None))
            assert await read_responses(exchange, 1) == {0: ReplicaWriteResponse(None, None)}

    run(scenario())
    assert node.peer_requests == [("n2", WRITE), ("n2", READ)]
    assert node.headers == [HEADER]


def test_responses_of_one_iteration_share_a_frame(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(*[WRITE] * 100))
            await node.until(lambda: len(node.peer_callbacks) == 100)
            for answer in node.peer_callbacks:
                answer(ReplicaWriteResponse(None, None))
            assert len(codec_frame.decode_frame(await exchange.read()).responses) == 100

    run(scenario())


def test_an_unknown_request_kind_is_unsupported(node: Any, run: Run) -> None:
    async def scenario() -> None:
        unknown = pb.Frame(requests=[pb.PeerRequest(call_id=7)]).SerializeToString()
        async with serving(node) as (_, exchange):
            await exchange.write(codec_frame.encode_frame(HEADER, [unknown]))
            assert await read_responses(exchange, 1) == {7: PeerFailure(FailureReason.UNSUPPORTED)}

    run(scenario())


@pytest.mark.parametrize("version", [PROTOCOL_VERSION - 1, PROTOCOL_VERSION + 1])
def test_only_the_header_of_another_version_reaches_the_node(
    node: Any, run: Run, version: int
) -> None:
    header = Header(version, "n2", 1, 2, 3, 4, 5, 0, version)

    async def scenario() -> None:
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(WRITE, header=header))
            assert await read_responses(exchange, 1) == {0: PeerFailure(FailureReason.UNSUPPORTED)}

    run(scenario())
    assert node.peer_requests == []
    assert node.headers == [header]


def test_requests_of_an_unknown_peer_are_rejected(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.known = False
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(WRITE, PeerHeartbeatRequest(1, 2, 3)))
            mismatch = PeerFailure(FailureReason.CLUSTER_MISMATCH)
            assert await read_responses(exchange, 2) == {0: mismatch, 1: mismatch}

    run(scenario())
    assert node.peer_requests == []


def test_an_unknown_peer_may_fetch_the_layout(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.known = False
        node.peer_reply = lambda message: FetchLayoutResponse(b"layout")
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(FetchLayoutRequest()))
            assert await read_responses(exchange, 1) == {0: FetchLayoutResponse(b"layout")}

    run(scenario())


def test_a_full_queue_is_reported_as_overloaded(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.full = True
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(WRITE))
            assert await read_responses(exchange, 1) == {0: PeerFailure(FailureReason.OVERLOADED)}

    run(scenario())


@pytest.mark.parametrize(
    ("raw", "names"),
    [
        (b"\xff\xff", "not a valid frame"),
        (b"", "header"),
        (
            codec_frame.encode_frame(
                HEADER, [codec_frame.encode_response(1, ReplicaWriteResponse(None, None))]
            ),
            "responses",
        ),
    ],
)
def test_a_malformed_frame_ends_its_stream_and_no_other(
    node: Any, run: Run, raw: bytes, names: str
) -> None:
    async def scenario() -> None:
        async with serving(node) as (stub, exchange):
            await exchange.write(raw)
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await exchange.read()
            assert caught.value.code() == grpc.StatusCode.INVALID_ARGUMENT
            assert names in (caught.value.details() or "")
            await stub.GetRingState(ring_pb2.GetRingStateRequest())

    run(scenario())


def test_a_response_is_dropped_after_its_stream_has_ended(node: Any, run: Run) -> None:
    async def scenario() -> None:
        failures: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, what: failures.append(what))
        async with serving(node) as (stub, exchange):
            await exchange.write(request_frame(WRITE))
            await node.until(lambda: node.peer_callbacks)
            exchange.cancel()
            await stub.GetRingState(ring_pb2.GetRingStateRequest())
            node.peer_callbacks[0](ReplicaWriteResponse(None, None))
        node.peer_callbacks[0](ReplicaWriteResponse(None, None))
        assert failures == []

    run(scenario())


def test_a_connection_lost_during_a_response_logs_no_error(node: Any, proxy: Any, run: Run) -> None:
    async def scenario() -> None:
        failures: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, what: failures.append(what))
        big = ReplicaReadResponse(None, [make_record(b"k", bytes(8 << 20), 0, 1, 2)])
        node.peer_reply = lambda message: big
        server = await serve_peers(node, "127.0.0.1:0")
        async with (
            proxy.forward_to(server.port) as port,
            grpc.aio.insecure_channel(f"127.0.0.1:{port}", UNBOUNDED) as channel,
        ):
            exchange: Any = channel.stream_stream(METHOD)()
            await exchange.write(request_frame(*[READ] * 5))
            await exchange.read()
            await exchange.read()
            proxy.cut()
            with pytest.raises(grpc.aio.AioRpcError):  # The client may have read ahead.
                _ = [await exchange.read() for _ in range(5)]
        await server.stop()
        assert failures == []

    run(scenario())


def test_an_oversize_response_becomes_a_lost_connection(node: Any, run: Run) -> None:
    async def scenario() -> None:
        big = make_record(b"k", bytes(8 << 20), 0, 1, 2)
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(ReplicaReadRequest(1, 2, [b"k"] * 4)))
            await node.until(lambda: node.peer_callbacks)
            node.peer_callbacks[0](ReplicaReadResponse(None, [big] * 4))
            assert await read_responses(exchange, 1) == {
                0: PeerFailure(FailureReason.CONNECTION_LOST)
            }

    run(scenario())


def test_a_peer_that_does_not_read_responses_gets_backpressure(node: Any, run: Run) -> None:
    async def scenario() -> None:
        big = ReplicaReadResponse(None, [make_record(b"k", bytes(8 << 20), 0, 1, 2)])
        node.peer_reply = lambda message: big
        async with serving(node) as (stub, exchange):
            await exchange.write(request_frame(*[READ] * 6))
            await node.until(lambda: len(node.peer_requests) == 6)
            # The node serves the requests that arrive before the responses are queued, so the last
            # request is sent only after a round trip.
            await stub.Heartbeat(pb.Ping())
            last = codec_frame.encode_request(6, 60_000, READ)
            await exchange.write(codec_frame.encode_frame(HEADER, [last]))
            for _ in range(20):
                await stub.Heartbeat(pb.Ping())
            assert len(node.peer_requests) == 6
            assert len(await read_responses(exchange, 7)) == 7

    run(scenario())


def test_a_response_that_was_queued_too_long_is_dropped(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (_, exchange):
            parts = [codec_frame.encode_request(ms, ms, READ) for ms in (20, 60_000, 0)]
            await exchange.write(codec_frame.encode_frame(HEADER, parts))  # 0 means no timeout.
            await node.until(lambda: len(node.peer_callbacks) == 3)
            for respond in node.peer_callbacks:
                respond(ReplicaReadResponse(None, [None]))
            time.sleep(0.02)  # noqa: ASYNC251 - the responses must stay queued meanwhile
            assert list(await read_responses(exchange, 2)) == [60_000, 0]

    run(scenario())


def test_a_stream_ends_after_the_response_to_its_last_request(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(WRITE))
            await exchange.done_writing()
            await node.until(lambda: node.peer_callbacks)
            node.peer_callbacks[0](ReplicaWriteResponse(None, None))
            assert await read_responses(exchange, 1) == {0: ReplicaWriteResponse(None, None)}
            assert await exchange.code() == grpc.StatusCode.OK

    run(scenario())


def test_replicate_submits_a_client_request_and_needs_no_header(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.client_reply = lambda message: [PutResponse([0], [7], [8], None)]
        async with serving(node) as (stub, _):
            for request in (
                pb.ReplicateRequest(key=b"k", value=b"v", timestamp=7),
                pb.ReplicateRequest(key=b"k", timestamp=7, keyspace="ks", expires_at_ms=9),
                pb.ReplicateRequest(key=b"k", timestamp=7, delete=True),
            ):
                assert await stub.Replicate(request) == pb.ReplicateResponse(success=True)

    run(scenario())
    assert node.requests == [
        ReplicateRequest("default", b"k", b"v", 7),
        ReplicateRequest("ks", b"k", b"", 7, 9),
        ReplicateRequest("default", b"k", None, 7),
    ]
    assert node.headers == []


def test_replicate_reports_every_rejection_in_its_response(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (stub, _):

            async def rejection(**fields: Any) -> tuple[str, bool]:
                response = await stub.Replicate(pb.ReplicateRequest(key=b"k", **fields))
                assert not response.success
                return response.error, response.retryable

            error, retryable = await rejection(delete=True, value=b"v")
            assert ("delete" in error, retryable) == (True, False)
            error, retryable = await rejection(expires_at_ms=-1)
            assert ("expires_at_ms is -1" in error, retryable) == (True, False)
            assert node.requests == []
            node.client_reply = lambda _: [ErrorResponse([0], Failure(ErrorKind.PRECONDITION, "a"))]
            assert await rejection() == ("a", False)
            node.client_reply = lambda _: [ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, "b"))]
            assert await rejection() == ("b", True)
            node.full = True
            assert await rejection() == (QUEUE_FULL.reason, True)

    run(scenario())


def test_heartbeat_returns_the_identity_and_passes_nothing_to_the_node(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (stub, _):
            pong = await stub.Heartbeat(pb.Ping())
        for field in pb.Pong.DESCRIPTOR.fields:
            assert getattr(pong, field.name) == getattr(node.header(), field.name)

    run(scenario())
    assert node.headers == node.peer_requests == node.requests == []


def test_the_timeout_of_a_request_reaches_the_node(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(WRITE))
            await node.until(lambda: node.timeouts_ms)

    run(scenario())
    assert node.timeouts_ms == [60_000]
