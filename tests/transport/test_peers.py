"""Links to peers: a real server at the other end, its inbox a fake."""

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
SAVE = ReplicaWriteRequest(1, 2, [RECORD])
LOAD = ReplicaReadRequest(1, 2, [b"k"])
SCAN = ReplicaScanRequest(1, 2, [3], b"", None, None, 10, keys_only=False)
BEAT = PeerHeartbeatRequest(1, 2, 3)


class Clock:
    """A monotonic clock that a test sets."""

    def __init__(self) -> None:
        self.mono_ms = 0

    def __call__(self) -> int:
        return self.mono_ms


def ask(call: int, message: PeerRequest = SAVE, to: str = "n2") -> SendRequest:
    return SendRequest(call, to, message, 60_000)


def save_of_bytes(size: int) -> ReplicaWriteRequest:
    return ReplicaWriteRequest(1, 2, [make_record(b"k", bytes(size), 0, 3, 4)])


@contextlib.asynccontextmanager
async def linked(inbox: Any, peer_inbox: Any) -> AsyncIterator[tuple[PeerTransport, Clock, Any]]:
    """Yield links whose three lanes to n2 are open."""
    clock = Clock()
    server = await serve_peers(peer_inbox, "127.0.0.1:0")
    peers = PeerTransport(inbox, {"n2": f"127.0.0.1:{server.port}"}, mono_ms=clock)
    await inbox.until(lambda: len(inbox.headers) >= 3)
    yield peers, clock, server
    await peers.close()
    await server.stop()


@pytest.mark.parametrize(
    ("message", "reply"),
    [
        (SAVE, ReplicaWriteResponse(None, [RECORD])),
        (LOAD, ReplicaReadResponse(None, [RECORD])),
        (SCAN, ReplicaScanResponse([RECORD], b"k")),
        (BEAT, PeerHeartbeatResponse(4, 5, 6)),
        (SAVE, PeerFailure(FailureReason.WRONG_EPOCH)),
    ],
)
def test_an_ask_ends_in_its_reply(
    inbox: Any, peer_inbox: Any, run: Run, message: PeerRequest, reply: PeerResponse
) -> None:
    async def scenario() -> None:
        peer_inbox.peer_reply = lambda message: reply
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1 << 90, message))
            await inbox.until(lambda: inbox.replies)

    run(scenario())
    assert inbox.replies == {1 << 90: reply}
    assert peer_inbox.peer_asked == [("n1", message)]
    assert {header.node_id for header in peer_inbox.headers} == {"n1"}


def test_asks_of_one_turn_leave_in_one_frame(inbox: Any, peer_inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_inbox.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(inbox, peer_inbox) as (peers, _, _):
            for call in range(100):
                peers.send(ask(call))
            await inbox.until(lambda: len(inbox.replies) == 100)
            assert peers.metrics.frames_sent == 1

    run(scenario())
    assert len(peer_inbox.headers) == 1


def test_a_flush_sends_at_once_and_only_once(inbox: Any, peer_inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_inbox.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1))
            peers.flush()
            assert peers.metrics.frames_sent == 1
            await inbox.until(lambda: len(inbox.replies) == 1)
            assert peers.metrics.frames_sent == 1

    run(scenario())


def test_a_frame_of_the_data_lane_keeps_to_its_size(inbox: Any, peer_inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_inbox.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(inbox, peer_inbox) as (peers, _, _):
            for call in range(8):
                peers.send(ask(call, save_of_bytes(limits.transport.FRAME_BYTES_MAX // 3)))
            await inbox.until(lambda: len(inbox.replies) == 8)
            assert peers.metrics.frames_sent == 4

    run(scenario())


def test_heartbeats_pass_a_large_value_and_a_full_window(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    async def scenario() -> None:
        peer_inbox.peer_reply = lambda m: (
            PeerHeartbeatResponse(1, 2, 3) if isinstance(m, PeerHeartbeatRequest) else None
        )
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1, save_of_bytes(limits.transport.OUTSTANDING_BYTES_MAX + 1)))
            peers.send(ask(2, save_of_bytes(1)))
            peers.send(ask(3, BEAT))
            await inbox.until(lambda: 3 in inbox.replies)
            assert inbox.replies == {
                2: PeerFailure(FailureReason.OVERLOADED),
                3: PeerHeartbeatResponse(1, 2, 3),
            }
            await peer_inbox.until(lambda: len(peer_inbox.peer_asked) == 2)

    run(scenario())
    # the links were closed before its reply came
    assert inbox.reason(1) == FailureReason.CONNECTION_LOST


def test_a_refusal_is_never_reported_from_within_send(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1, to="n9"))
            assert inbox.replies == {}
            await inbox.until(lambda: inbox.replies)

    run(scenario())
    assert inbox.reason(1) == FailureReason.UNREACHABLE


def test_more_unanswered_asks_than_allowed_fail_at_once_and_count_again_when_answered(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    count = limits.transport.OUTSTANDING_REQUESTS_MAX

    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, _, _):
            for call in range(count + 1):
                peers.send(ask(call, LOAD))
            await inbox.until(lambda: inbox.replies)
            assert inbox.replies == {count: PeerFailure(FailureReason.OVERLOADED)}
            assert peers.metrics.overloaded == 1
            await peer_inbox.until(lambda: peer_inbox.peer_answers)
            peer_inbox.peer_answers[0](ReplicaReadResponse(None, [None]))
            await inbox.until(lambda: 0 in inbox.replies)
            peers.send(ask(count + 1, LOAD))
            await peer_inbox.until(lambda: len(peer_inbox.peer_asked) == count + 1)

    run(scenario())


def test_answered_bytes_count_no_longer(inbox: Any, peer_inbox: Any, run: Run) -> None:
    half = save_of_bytes(limits.transport.OUTSTANDING_BYTES_MAX // 2)

    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, _, _):
            for call in (1, 2, 3):
                peers.send(ask(call, half))
            await inbox.until(lambda: inbox.replies)
            assert inbox.replies == {3: PeerFailure(FailureReason.OVERLOADED)}
            await peer_inbox.until(lambda: len(peer_inbox.peer_answers) == 2)
            peer_inbox.peer_answers[0](ReplicaWriteResponse(None, None))
            await inbox.until(lambda: 1 in inbox.replies)
            peers.send(ask(4, half))
            await peer_inbox.until(lambda: len(peer_inbox.peer_answers) == 3)

    run(scenario())


@pytest.mark.parametrize("unanswered", [BEAT, save_of_bytes(1)])
def test_what_else_is_unanswered_leaves_room_for_the_largest_request(
    inbox: Any, peer_inbox: Any, run: Run, unanswered: PeerRequest
) -> None:
    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1, unanswered))
            peers.send(ask(2, save_of_bytes(limits.api.REQUEST_BYTES_MAX)))
            await peer_inbox.until(lambda: len(peer_inbox.peer_asked) == 2)

    run(scenario())


def test_an_ask_too_large_for_any_message_is_refused(inbox: Any, peer_inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1, save_of_bytes(limits.transport.MESSAGE_BYTES_MAX)))
            await inbox.until(lambda: inbox.replies)

    run(scenario())
    assert inbox.reason(1) == FailureReason.OVERLOADED


def test_a_peer_that_does_not_answer_the_phone_is_unreachable_at_once(inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        peers = PeerTransport(inbox, {"n2": "127.0.0.1:1"}, mono_ms=Clock())
        for call, message in enumerate(
            (SAVE, BEAT, save_of_bytes(limits.transport.FRAME_BYTES_MAX))
        ):
            peers.send(ask(call, message))
        await inbox.until(lambda: len(inbox.replies) == 3)
        await peers.close()

    run(scenario())
    assert set(inbox.replies.values()) == {PeerFailure(FailureReason.UNREACHABLE)}


def test_a_broken_stream_breaks_its_asks_and_is_opened_again(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, _, server):
            peers.send(ask(1))
            await peer_inbox.until(lambda: peer_inbox.peer_asked)
            inbox.headers.clear()
            await server.stop()
            await inbox.until(lambda: inbox.replies)
            assert inbox.reason(1) == FailureReason.CONNECTION_LOST
            peers.send(ask(2))
            await inbox.until(lambda: 2 in inbox.replies)
            assert inbox.reason(2) == FailureReason.UNREACHABLE
            again = await serve_peers(peer_inbox, f"127.0.0.1:{server.port}")
            await inbox.until(lambda: len(inbox.headers) >= 3)
            peer_inbox.peer_reply = lambda message: ReplicaWriteResponse(None, None)
            peers.send(ask(3))
            await inbox.until(lambda: 3 in inbox.replies)
            await again.stop()

    run(scenario())
    assert inbox.replies[3] == ReplicaWriteResponse(None, None)


def test_what_was_never_written_is_unreachable_when_the_links_close(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1, save_of_bytes(7 << 20)))
            peers.send(ask(2, save_of_bytes(7 << 20)))
            frames_before = peers.metrics.frames_sent
            await asyncio.sleep(0)  # the first is being written, the second waits for it
            await peers.close()
            # How long the first takes is gRPC's affair; a second frame means it was long over.
            frames.append(peers.metrics.frames_sent - frames_before)

    frames: list[int] = []
    run(scenario())
    assert inbox.reason(1) == FailureReason.CONNECTION_LOST
    assert inbox.reason(2) == (
        FailureReason.UNREACHABLE if frames == [1] else FailureReason.CONNECTION_LOST
    )


def test_an_ask_past_its_deadline_is_forgotten_and_its_reply_is_late(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, clock, _):
            peers.send(ask(1))
            await peer_inbox.until(lambda: peer_inbox.peer_answers)
            clock.mono_ms = 60_001
            await inbox.until(lambda: inbox.replies)
            assert inbox.reason(1) == FailureReason.CONNECTION_LOST
            peer_inbox.peer_answers[0](ReplicaWriteResponse(None, None))
            peers.send(SendRequest(2, "n2", LOAD, 99_000))
            await peer_inbox.until(lambda: len(peer_inbox.peer_answers) == 2)
            peer_inbox.peer_answers[1](ReplicaReadResponse(None, [None]))
            await inbox.until(lambda: 2 in inbox.replies)
            assert peers.metrics.late_responses == 1

    run(scenario())


def test_an_ask_whose_deadline_has_passed_is_not_sent(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, clock, _):
            clock.mono_ms = 60_000
            peers.send(ask(1))
            await inbox.until(lambda: inbox.replies)

    run(scenario())
    assert inbox.reason(1) == FailureReason.OVERLOADED  # the link is up


def test_a_link_that_is_too_slow_for_an_ask_is_not_down(
    inbox: Any, peer_inbox: Any, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        limits.transport, "DEADLINE_POLL_MS", 0
    )  # before the peer can have read the first one

    async def scenario() -> None:
        async with linked(inbox, peer_inbox) as (peers, clock, _):
            peers.send(ask(1, save_of_bytes(7 << 20)))
            peers.send(ask(2, save_of_bytes(7 << 20)))
            clock.mono_ms = 60_001
            await inbox.until(lambda: len(inbox.replies) == 2)

    run(scenario())
    assert inbox.reason(1) == FailureReason.CONNECTION_LOST
    assert inbox.reason(2) == FailureReason.OVERLOADED


@pytest.mark.parametrize(
    ("message", "reply"),
    [
        (SAVE, ReplicaReadResponse(None, [None])),
        (LOAD, ReplicaReadResponse(None, [])),
        (LOAD, PeerHeartbeatResponse(1, 2, 3)),
        (SAVE, ReplicaWriteResponse(None, [None, None])),
        (BEAT, ReplicaScanResponse([], None)),
    ],
)
def test_a_reply_that_does_not_fit_its_ask_breaks_the_stream(
    inbox: Any, peer_inbox: Any, run: Run, message: PeerRequest, reply: PeerResponse
) -> None:
    async def scenario() -> None:
        peer_inbox.peer_reply = lambda message: reply
        async with linked(inbox, peer_inbox) as (peers, _, _):
            peers.send(ask(1, message))
            await inbox.until(lambda: inbox.replies)
            await inbox.until(lambda: len(inbox.headers) >= 5)  # the lane is open again
            assert peers.metrics.peer_errors == 1

    run(scenario())
    assert inbox.reason(1) == FailureReason.CONNECTION_LOST


def test_a_stranger_s_reply_counts_for_nothing(inbox: Any, peer_inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_inbox.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(inbox, peer_inbox) as (peers, _, _):
            inbox.known = False
            peers.send(ask(1))
            await inbox.until(lambda: inbox.replies)

    run(scenario())
    assert inbox.reason(1) == FailureReason.CONNECTION_LOST


def test_a_stranger_s_refusal_is_believed(inbox: Any, peer_inbox: Any, run: Run) -> None:
    async def scenario() -> None:
        peer_inbox.known = False
        async with linked(inbox, peer_inbox) as (peers, _, _):
            inbox.known = False
            peers.send(ask(1))
            await inbox.until(lambda: inbox.replies)

    run(scenario())
    assert inbox.reason(1) == FailureReason.CLUSTER_MISMATCH


def test_an_address_that_leads_to_another_node_is_never_used(
    inbox: Any, peer_inbox: Any, run: Run
) -> None:
    async def scenario() -> None:
        server = await serve_peers(peer_inbox, "127.0.0.1:0")
        peers = PeerTransport(inbox, {"n3": f"127.0.0.1:{server.port}"}, mono_ms=Clock())
        while peers.metrics.peer_errors == 0:  # noqa: ASYNC110 - a counter sets no event
            await asyncio.sleep(0)
        peers.send(ask(1, to="n3"))
        await inbox.until(lambda: inbox.replies)
        await peers.close()
        await server.stop()

    run(scenario())
    assert inbox.reason(1) == FailureReason.UNREACHABLE
    assert inbox.headers == []
    assert peer_inbox.peer_asked == []


def test_links_follow_the_members_and_say_farewell(
    inbox: Any, peer_inbox: Any, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits.transport, "REMOVED_PEER_GRACE_MS", 100)

    async def scenario() -> None:
        peer_inbox.peer_reply = lambda message: ReplicaWriteResponse(None, None)
        async with linked(inbox, peer_inbox) as (peers, _, server):
            peers.set_peers({})
            peers.send(ask(1))
            await inbox.until(lambda: 1 in inbox.replies)
            await asyncio.sleep(0.2)
            peers.send(ask(2))
            await inbox.until(lambda: 2 in inbox.replies)
            known = len(inbox.headers)
            peers.set_peers({"n2": f"127.0.0.1:{server.port}"})
            await inbox.until(lambda: len(inbox.headers) >= known + 3)
            peers.send(ask(3))
            await inbox.until(lambda: 3 in inbox.replies)
            peers.set_peers({"n2": "127.0.0.1:1"})  # it is said to have moved
            peers.send(ask(4))
            await inbox.until(lambda: 4 in inbox.replies)

    run(scenario())
    assert isinstance(inbox.replies[1], ReplicaWriteResponse)
    assert isinstance(inbox.replies[3], ReplicaWriteResponse)
    assert inbox.reason(2) == inbox.reason(4) == FailureReason.UNREACHABLE


@pytest.mark.slow
def test_a_peer_that_falls_silent_is_noticed_before_it_would_be_suspected(
    inbox: Any, peer_inbox: Any, proxy: Any, run: Run
) -> None:
    async def scenario() -> None:
        server = await serve_peers(peer_inbox, "127.0.0.1:0")
        async with proxy.before(server.port) as port:
            peers = PeerTransport(inbox, {"n2": f"127.0.0.1:{port}"}, mono_ms=Clock())
            await inbox.until(lambda: len(inbox.headers) >= 3)
            proxy.silent = True
            peers.send(ask(1))
            async with asyncio.timeout(limits.defaults.SUSPECT_TIMEOUT_MS / 1000):
                await inbox.until(lambda: inbox.replies)
            assert inbox.reason(1) == FailureReason.CONNECTION_LOST
            await peers.close()
        await server.stop()

    run(scenario())
