"""`PeerTransport`, tested against a real peer server with a fake node behind it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest

from dynakv import limits
from dynakv.api.grpc.server import serve_peers
from dynakv.core.record import make_record
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerRequest, PeerResponse
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.transport.peers import PeerTransport

Run = Callable[[Coroutine[Any, Any, None]], None]
RECORD = make_record(b"k", b"v", 0, 3, 4)
WRITE = ReplicaWriteRequest(1, 2, [RECORD])
READ = ReplicaReadRequest(1, 2, [b"k"])
SCAN = ReplicaScanRequest(1, 2, [3], b"", None, None, 10, keys_only=False)
HEARTBEAT = PeerHeartbeatRequest(1, 2, 3)


class Clock:
    """A monotonic clock that a test sets."""

    def __init__(self) -> None:
        self.mono_ms = 0

    def __call__(self) -> int:
        return self.mono_ms


def request(call: int, message: PeerRequest = WRITE, to: str = "n2") -> SendRequest:
    return SendRequest(call, to, message, 60_000)


def write_of_size(size: int) -> ReplicaWriteRequest:
    return ReplicaWriteRequest(1, 2, [make_record(b"k", bytes(size), 0, 3, 4)])


@contextlib.asynccontextmanager
async def linked(node: Any, peer_node: Any) -> AsyncIterator[tuple[PeerTransport, Clock, Any]]:
    """Yield a transport whose three lanes to n2 are open, with its clock and n2's server."""
    clock = Clock()
    server = await serve_peers(peer_node, "127.0.0.1:0")
    peers = PeerTransport(node, {"n2": f"127.0.0.1:{server.port}"}, mono_ms=clock)
    await node.until(lambda: len(node.headers) >= 3)
    yield peers, clock, server
    await peers.close()
    await server.stop()


@pytest.mark.parametrize(
    ("message", "reply"),
    [
        (WRITE, ReplicaWriteResponse(None, [RECORD])),
        (READ, ReplicaReadResponse(None, [RECORD])),
        (SCAN, ReplicaScanResponse([RECORD], b"k")),
        (HEARTBEAT, PeerHeartbeatResponse(4, 5, 6)),
        (WRITE, PeerFailure(FailureReason.WRONG_EPOCH)),
    ],
)
def test_a_request_gets_its_response(
    node: Any, peer_node: Any, run: Run, message: PeerRequest, reply: PeerResponse
) -> None:
    async def scenario() -> None:
        peer_node.peer_reply = lambda message: reply
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1 << 90, message))
            await node.until(lambda: node.replies)

    run(scenario())
    assert node.replies == {1 << 90: reply}
    assert peer_node.peer_requests == [("n1", message)]
    assert {header.node_id for header in peer_node.headers} == {"n1"}


def test_requests_of_one_iteration_share_a_frame(node: Any, peer_node: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_node.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(node, peer_node) as (peers, _, _):
            for call in range(100):
                peers.send(request(call))
            await node.until(lambda: len(node.replies) == 100)
            assert peers.metrics.frames_sent == 1

    run(scenario())
    assert len(peer_node.headers) == 1


def test_a_flush_sends_at_once_and_only_once(node: Any, peer_node: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_node.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1))
            peers.flush()
            assert peers.metrics.frames_sent == 1
            await node.until(lambda: len(node.replies) == 1)
            assert peers.metrics.frames_sent == 1

    run(scenario())


def test_frames_on_the_data_lane_respect_the_size_limit(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        peer_node.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(node, peer_node) as (peers, _, _):
            for call in range(8):
                peers.send(request(call, write_of_size(limits.transport.FRAME_BYTES_MAX // 3)))
            await node.until(lambda: len(node.replies) == 8)
            assert peers.metrics.frames_sent == 4

    run(scenario())


def test_heartbeats_bypass_a_large_value_and_the_outstanding_limit(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        peer_node.peer_reply = lambda m: (
            PeerHeartbeatResponse(1, 2, 3) if isinstance(m, PeerHeartbeatRequest) else None
        )
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1, write_of_size(limits.transport.OUTSTANDING_BYTES_MAX + 1)))
            peers.send(request(2, write_of_size(1)))
            peers.send(request(3, HEARTBEAT))
            await node.until(lambda: 3 in node.replies)
            assert node.replies == {
                2: PeerFailure(FailureReason.OVERLOADED),
                3: PeerHeartbeatResponse(1, 2, 3),
            }
            await peer_node.until(lambda: len(peer_node.peer_requests) == 2)

    run(scenario())
    # The links were closed before the response arrived.
    assert node.reason(1) == FailureReason.CONNECTION_LOST


def test_a_failure_is_never_delivered_during_send(node: Any, peer_node: Any, run: Run) -> None:
    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1, to="n9"))
            assert node.replies == {}
            await node.until(lambda: node.replies)

    run(scenario())
    assert node.reason(1) == FailureReason.UNREACHABLE


def test_requests_beyond_the_outstanding_limit_fail_until_a_response_arrives(
    node: Any, peer_node: Any, run: Run
) -> None:
    count = limits.transport.OUTSTANDING_REQUESTS_MAX

    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, _, _):
            for call in range(count + 1):
                peers.send(request(call, READ))
            await node.until(lambda: node.replies)
            assert node.replies == {count: PeerFailure(FailureReason.OVERLOADED)}
            assert peers.metrics.overloaded == 1
            await peer_node.until(lambda: peer_node.peer_callbacks)
            peer_node.peer_callbacks[0](ReplicaReadResponse(None, [None]))
            await node.until(lambda: 0 in node.replies)
            peers.send(request(count + 1, READ))
            await peer_node.until(lambda: len(peer_node.peer_requests) == count + 1)

    run(scenario())


def test_a_response_releases_the_bytes_of_its_request(node: Any, peer_node: Any, run: Run) -> None:
    half = write_of_size(limits.transport.OUTSTANDING_BYTES_MAX // 2)

    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, _, _):
            for call in (1, 2, 3):
                peers.send(request(call, half))
            await node.until(lambda: node.replies)
            assert node.replies == {3: PeerFailure(FailureReason.OVERLOADED)}
            await peer_node.until(lambda: len(peer_node.peer_callbacks) == 2)
            peer_node.peer_callbacks[0](ReplicaWriteResponse(None, None))
            await node.until(lambda: 1 in node.replies)
            peers.send(request(4, half))
            await peer_node.until(lambda: len(peer_node.peer_callbacks) == 3)

    run(scenario())


@pytest.mark.parametrize("unanswered", [HEARTBEAT, write_of_size(1)])
def test_the_largest_request_can_be_sent_while_another_is_outstanding(
    node: Any, peer_node: Any, run: Run, unanswered: PeerRequest
) -> None:
    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1, unanswered))
            peers.send(request(2, write_of_size(limits.api.REQUEST_BYTES_MAX)))
            await peer_node.until(lambda: len(peer_node.peer_requests) == 2)

    run(scenario())


def test_a_request_larger_than_a_grpc_message_is_rejected(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1, write_of_size(limits.transport.MESSAGE_BYTES_MAX)))
            await node.until(lambda: node.replies)

    run(scenario())
    assert node.reason(1) == FailureReason.OVERLOADED


def test_requests_to_a_disconnected_peer_fail_immediately(node: Any, run: Run) -> None:
    async def scenario() -> None:
        peers = PeerTransport(node, {"n2": "127.0.0.1:1"}, mono_ms=Clock())
        messages: list[PeerRequest] = [
            WRITE,
            HEARTBEAT,
            write_of_size(limits.transport.FRAME_BYTES_MAX),
        ]
        for call, message in enumerate(messages):
            peers.send(request(call, message))
        await node.until(lambda: len(node.replies) == 3)
        await peers.close()

    run(scenario())
    assert set(node.replies.values()) == {PeerFailure(FailureReason.UNREACHABLE)}


def test_a_broken_stream_fails_its_requests_and_reconnects(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, _, server):
            peers.send(request(1))
            await peer_node.until(lambda: peer_node.peer_requests)
            node.headers.clear()
            await server.stop()
            await node.until(lambda: node.replies)
            assert node.reason(1) == FailureReason.CONNECTION_LOST
            peers.send(request(2))
            await node.until(lambda: 2 in node.replies)
            assert node.reason(2) == FailureReason.UNREACHABLE
            again = await serve_peers(peer_node, f"127.0.0.1:{server.port}")
            await node.until(lambda: len(node.headers) >= 3)
            peer_node.peer_reply = lambda message: ReplicaWriteResponse(None, None)
            peers.send(request(3))
            await node.until(lambda: 3 in node.replies)
            await again.stop()

    run(scenario())
    assert node.replies[3] == ReplicaWriteResponse(None, None)


def test_an_unwritten_request_is_unreachable_when_the_links_close(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1, write_of_size(7 << 20)))
            peers.send(request(2, write_of_size(7 << 20)))
            frames_before = peers.metrics.frames_sent
            await asyncio.sleep(0)  # the first is being written, the second waits for it
            await peers.close()
            # The first write may finish quickly. In that case a second frame was sent.
            frames.append(peers.metrics.frames_sent - frames_before)

    frames: list[int] = []
    run(scenario())
    assert node.reason(1) == FailureReason.CONNECTION_LOST
    assert node.reason(2) == (
        FailureReason.UNREACHABLE if frames == [1] else FailureReason.CONNECTION_LOST
    )


def test_an_expired_request_fails_and_its_response_counts_as_late(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, clock, _):
            peers.send(request(1))
            await peer_node.until(lambda: peer_node.peer_callbacks)
            clock.mono_ms = 60_001
            await node.until(lambda: node.replies)
            assert node.reason(1) == FailureReason.CONNECTION_LOST
            peer_node.peer_callbacks[0](ReplicaWriteResponse(None, None))
            peers.send(SendRequest(2, "n2", READ, 99_000))
            await peer_node.until(lambda: len(peer_node.peer_callbacks) == 2)
            peer_node.peer_callbacks[1](ReplicaReadResponse(None, [None]))
            await node.until(lambda: 2 in node.replies)
            assert peers.metrics.late_responses == 1

    run(scenario())


def test_a_request_whose_deadline_has_passed_is_not_sent(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, clock, _):
            clock.mono_ms = 60_000
            peers.send(request(1))
            await node.until(lambda: node.replies)

    run(scenario())
    assert node.reason(1) == FailureReason.OVERLOADED  # the link is up


def test_a_slow_link_reports_overloaded_instead_of_unreachable(
    node: Any, peer_node: Any, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        limits.transport, "DEADLINE_POLL_MS", 0
    )  # Expire the requests before the peer can read the first one.

    async def scenario() -> None:
        async with linked(node, peer_node) as (peers, clock, _):
            peers.send(request(1, write_of_size(7 << 20)))
            peers.send(request(2, write_of_size(7 << 20)))
            clock.mono_ms = 60_001
            await node.until(lambda: len(node.replies) == 2)

    run(scenario())
    assert node.reason(1) == FailureReason.CONNECTION_LOST
    assert node.reason(2) == FailureReason.OVERLOADED


@pytest.mark.parametrize(
    ("message", "reply"),
    [
        (WRITE, ReplicaReadResponse(None, [None])),
        (READ, ReplicaReadResponse(None, [])),
        (READ, PeerHeartbeatResponse(1, 2, 3)),
        (WRITE, ReplicaWriteResponse(None, [None, None])),
        (HEARTBEAT, ReplicaScanResponse([], None)),
    ],
)
def test_a_mismatched_response_closes_the_stream(
    node: Any, peer_node: Any, run: Run, message: PeerRequest, reply: PeerResponse
) -> None:
    async def scenario() -> None:
        peer_node.peer_reply = lambda message: reply
        async with linked(node, peer_node) as (peers, _, _):
            peers.send(request(1, message))
            await node.until(lambda: node.replies)
            await node.until(lambda: len(node.headers) >= 5)  # the lane is open again
            assert peers.metrics.peer_errors == 1

    run(scenario())
    assert node.reason(1) == FailureReason.CONNECTION_LOST


def test_a_response_from_an_unknown_peer_is_discarded(node: Any, peer_node: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_node.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(node, peer_node) as (peers, _, _):
            node.known = False
            peers.send(request(1))
            await node.until(lambda: node.replies)

    run(scenario())
    assert node.reason(1) == FailureReason.CONNECTION_LOST


def test_a_failure_from_an_unknown_peer_is_delivered(node: Any, peer_node: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_node.known = False
        async with linked(node, peer_node) as (peers, _, _):
            node.known = False
            peers.send(request(1))
            await node.until(lambda: node.replies)

    run(scenario())
    assert node.reason(1) == FailureReason.CLUSTER_MISMATCH


def test_an_address_that_leads_to_another_node_is_never_used(
    node: Any, peer_node: Any, run: Run
) -> None:
    async def scenario() -> None:
        server = await serve_peers(peer_node, "127.0.0.1:0")
        peers = PeerTransport(node, {"n3": f"127.0.0.1:{server.port}"}, mono_ms=Clock())
        while peers.metrics.peer_errors == 0:  # noqa: ASYNC110 - a counter sets no event
            await asyncio.sleep(0)
        peers.send(request(1, to="n3"))
        await node.until(lambda: node.replies)
        await peers.close()
        await server.stop()

    run(scenario())
    assert node.reason(1) == FailureReason.UNREACHABLE
    assert node.headers == []
    assert peer_node.peer_requests == []


def test_links_follow_membership_changes_after_a_grace_period(
    node: Any, peer_node: Any, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.transport, "REMOVED_PEER_GRACE_MS", 100)

    async def scenario() -> None:
        peer_node.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(node, peer_node) as (peers, _, server):
            peers.set_peers({})
            peers.send(request(1))
            await node.until(lambda: 1 in node.replies)
            await asyncio.sleep(0.2)
            peers.send(request(2))
            await node.until(lambda: 2 in node.replies)
            known = len(node.headers)
            peers.set_peers({"n2": f"127.0.0.1:{server.port}"})
            await node.until(lambda: len(node.headers) >= known + 3)
            peers.send(request(3))
            await node.until(lambda: 3 in node.replies)
            peers.set_peers({"n2": "127.0.0.1:1"})  # The peer's address has changed.
            peers.send(request(4))
            await node.until(lambda: 4 in node.replies)

    run(scenario())
    assert isinstance(node.replies[1], ReplicaWriteResponse)
    assert isinstance(node.replies[3], ReplicaWriteResponse)
    assert node.reason(2) == node.reason(4) == FailureReason.UNREACHABLE


@pytest.mark.slow
def test_a_silent_peer_is_detected_before_the_suspect_timeout(
    node: Any, peer_node: Any, proxy: Any, run: Run
) -> None:
    async def scenario() -> None:
        server = await serve_peers(peer_node, "127.0.0.1:0")
        async with proxy.forward_to(server.port) as port:
            peers = PeerTransport(node, {"n2": f"127.0.0.1:{port}"}, mono_ms=Clock())
            await node.until(lambda: len(node.headers) >= 3)
            proxy.silent = True
            peers.send(request(1))
            async with asyncio.timeout(limits.defaults.SUSPECT_TIMEOUT_MS / 1000):
                await node.until(lambda: node.replies)
            assert node.reason(1) == FailureReason.CONNECTION_LOST
            await peers.close()
        await server.stop()

    run(scenario())
