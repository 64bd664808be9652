"""Claims about `dynakv.node.state.context`: asks, timers, deadlines, placement."""

from dynakv.node.messages.effects import Now, SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import ReplicaWriteResponse
from dynakv.node.state.context import Context
from tests.support.cluster import START, Cluster

SAVED = ReplicaWriteResponse(None, None)


def context(nodes: int = 3, **settings: object) -> Context:
    it = Cluster(nodes, **settings).nodes["n1"].context  # type: ignore[arg-type]
    it.runtime.effects.clear()
    return it


def test_a_reply_is_given_to_whoever_asked_once() -> None:
    ctx = context()
    got: list[object] = []
    call = ctx.runtime.send_request("n2", "message", 6_000, got.append)
    assert ctx.runtime.effects == [SendRequest(call, "n2", "message", 6_000)]
    ctx.peers.handle_response(call, SAVED)
    ctx.peers.handle_response(call, SAVED)
    assert got == [SAVED]


def test_a_reply_that_nobody_waits_for_is_dropped() -> None:
    ctx = context()
    got: list[object] = []
    call = ctx.runtime.send_request("n2", "message", 6_000, got.append)
    ctx.runtime.cancel_request(call)
    ctx.runtime.cancel_request(call)
    ctx.peers.handle_response(call, SAVED)
    ctx.peers.handle_response(987654321, SAVED)
    assert got == []


def test_calls_of_different_lives_differ() -> None:
    cluster = Cluster()
    first = cluster.nodes["n1"].context.runtime.send_request("n2", "m", 0, print)
    cluster.restart("n1")
    assert cluster.nodes["n1"].context.runtime.send_request("n2", "m", 0, print) > first + (1 << 32)


def test_an_unreachable_peer_counts_as_down_at_once() -> None:
    ctx = context()
    got: list[object] = []
    assert ctx.peers.is_up("n2")
    ctx.peers.handle_response(
        ctx.runtime.send_request("n2", "message", 6_000, got.append),
        PeerFailure(FailureReason.CONNECTION_LOST),
    )
    assert ctx.peers.is_up("n2")  # may live: only this answer is lost
    ctx.peers.handle_response(
        ctx.runtime.send_request("n2", "message", 6_000, got.append),
        PeerFailure(FailureReason.UNREACHABLE),
    )
    assert not ctx.peers.is_up("n2")
    assert len(got) == 2


def test_timers_run_in_order_never_early_and_once() -> None:
    ctx = context()
    ran: list[int] = []
    start = START.mono_ms
    for after in (120, 50, 51, 50):
        ctx.runtime.call_at(start + after, lambda after=after: ran.append(after))  # type: ignore[misc]
    woken = []
    while ctx.runtime._timers and len(ran) < 4:
        wake_ms = ctx.runtime.wake_at()
        assert wake_ms is not None
        woken.append(wake_ms - start)
        ctx.runtime.now = Now(0, wake_ms - 1)
        before = list(ran)
        ctx.runtime.run_timers()
        assert ran == before
        ctx.runtime.now = Now(0, wake_ms)
        ctx.runtime.run_timers()
        ctx.runtime.run_timers()
    assert ran == [50, 50, 51, 120]
    assert woken == [50, 60, 100, 120]  # in buckets of 10 ms; at 100 the heartbeats


def test_a_timer_may_set_the_next_one() -> None:
    ctx = context()
    ran: list[int] = []

    def again() -> None:
        ran.append(ctx.runtime.now.mono_ms)
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + 100, again)

    ctx.runtime.call_at(START.mono_ms + 50, again)
    for ms in range(0, 500, 10):
        ctx.runtime.now = Now(0, START.mono_ms + ms)
        ctx.runtime.run_timers()
    assert [ms - START.mono_ms for ms in ran] == [50, 150, 250, 350, 450]


def test_deadlines_are_rounded_up_so_that_they_are_shared() -> None:
    ctx = context()
    for timeout_ms, rounded_ms in ((1, 50), (50, 50), (51, 100), (99, 100)):
        assert ctx.runtime.deadline(timeout_ms) == START.mono_ms + rounded_ms
    assert ctx.runtime.deadline(0) == START.mono_ms + 2_000
    ctx.runtime.now = Now(0, START.mono_ms + 1)
    assert ctx.runtime.deadline(300) == START.mono_ms + 350


def test_a_cluster_smaller_than_the_wanted_copies_has_as_many_as_members() -> None:
    for nodes, quorum in ((1, (1, 1, 1)), (2, (2, 1, 2)), (3, (3, 2, 2)), (5, (3, 2, 2))):
        keyspace = context(nodes).topology.by_name["default"].keyspace
        assert (keyspace.n, keyspace.read_quorum, keyspace.write_quorum) == quorum
