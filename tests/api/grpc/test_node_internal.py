"""The NodeInternal service, tested over real gRPC with a fake node."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import grpc
import pytest

from dynakv.api.grpc import node_internal
from dynakv.api.grpc.server import serve_peers
from dynakv.codec import frame as codec_frame
from dynakv.core.record import make_record
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import (
    PROTOCOL_VERSION,
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.replica import (
    KeyStatus,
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
METHOD = "/dynakv.v1.NodeInternal/Exchange"


@contextlib.asynccontextmanager
async def serving(node: Any) -> AsyncIterator[tuple[Any, Any]]:
    """Start a peer server, and yield a stub and an open Exchange stream."""
    server = await serve_peers(node, "127.0.0.1:0")
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", UNBOUNDED) as channel:
        exchange: Any = channel.stream_stream(METHOD)()
        hello = codec_frame.decode_frame(await exchange.read())
        assert hello == codec_frame.Frame(node.header(), [], [], [])
        yield node_internal_pb2_grpc.NodeInternalStub(channel), exchange
        exchange.cancel()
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
    header = Header(version, "n2", 1, 2, 3, 4, 5)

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
            with pytest.raises(grpc.aio.AioRpcError):
                await exchange.read()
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
        node.peer_reply = lambda message: (
            big if isinstance(message, ReplicaReadRequest) else PeerHeartbeatResponse(1, 2, 3)
        )
        async with serving(node) as (stub, exchange):
            for call in range(10):
                part = codec_frame.encode_request(call, 60_000, READ)
                await exchange.write(codec_frame.encode_frame(HEADER, [part]))
            await node.until(lambda: len(node.peer_requests) >= 3)
            for _ in range(20):
                request = pb.HeartbeatRequest(header=codec_frame.encode_header(HEADER))
                await stub.Heartbeat(request)
            assert len([m for _, m in node.peer_requests if isinstance(m, ReplicaReadRequest)]) < 10
            assert len(await read_responses(exchange, 10)) == 10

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


def test_replicate_submits_one_write(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.peer_reply = lambda message: ReplicaWriteResponse(
            [KeyStatus.TIMESTAMP_IN_FUTURE], [None]
        )
        envelope = pb.Frame.FromString(codec_frame.encode_request(1, 2, WRITE)).requests[0]
        request = pb.ReplicateRequest(
            header=codec_frame.encode_header(HEADER), write=envelope.replica_write
        )
        async with serving(node) as (stub, _):
            reply = await stub.Replicate(request)
            assert list(reply.write.statuses) == [pb.KEY_STATUS_TIMESTAMP_IN_FUTURE]
            assert list(reply.write.previous.absent) == [0]
            assert reply.header.node_id == "n1"
            node.known = False
            assert (
                await stub.Replicate(request)
            ).failure.reason == pb.FAILURE_REASON_CLUSTER_MISMATCH
            node.known, node.full = True, True
            assert (await stub.Replicate(request)).failure.reason == pb.FAILURE_REASON_OVERLOADED

    run(scenario())
    assert node.peer_requests == [("n2", WRITE)]


def test_heartbeat_returns_the_response_of_the_node(node: Any, run: Run) -> None:
    async def scenario() -> None:
        node.peer_reply = lambda message: PeerHeartbeatResponse(4, 5, 6, epoch=8)
        beat = pb.PeerHeartbeatRequest(cluster_id=1, layout_digest=2, wall_ms=3, epoch=7)
        async with serving(node) as (stub, _):
            request = pb.HeartbeatRequest(header=codec_frame.encode_header(HEADER), heartbeat=beat)
            reply = await stub.Heartbeat(request)
        assert reply.heartbeat == pb.PeerHeartbeatResponse(
            cluster_id=4, layout_digest=5, wall_ms=6, epoch=8
        )

    run(scenario())
    assert node.peer_requests == [("n2", PeerHeartbeatRequest(1, 2, 3, epoch=7))]


def test_a_unary_request_without_a_header_is_an_invalid_argument(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (stub, _):
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await stub.Heartbeat(pb.HeartbeatRequest())
        assert caught.value.code() == grpc.StatusCode.INVALID_ARGUMENT

    run(scenario())


def test_the_timeout_of_a_request_reaches_the_node(node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with serving(node) as (_, exchange):
            await exchange.write(request_frame(WRITE))
            await node.until(lambda: node.timeouts_ms)

    run(scenario())
    assert node.timeouts_ms == [60_000]
