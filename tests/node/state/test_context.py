"""Requests, timers, deadlines and peer state in the shared state of a node."""

from dynakv.node.messages.effects import Now, SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.replica import ReplicaWriteResponse
from dynakv.node.state.context import Context
from tests.support.cluster import START, Cluster

RESPONSE = ReplicaWriteResponse(None, None)


def context(nodes: int = 3, **settings: object) -> Context:
    ctx = Cluster(nodes, **settings).nodes["n1"].context  # type: ignore[arg-type]
    ctx.runtime.effects.clear()
    return ctx


def test_a_response_is_passed_to_its_callback_once() -> None:
    ctx = context()
    received: list[object] = []
    call_id = ctx.runtime.send_request("n2", "message", 6_000, received.append)
    assert ctx.runtime.effects == [SendRequest(call_id, "n2", "message", 6_000)]
    ctx.peers.handle_response(call_id, RESPONSE)
    ctx.peers.handle_response(call_id, RESPONSE)
    assert received == [RESPONSE]


def test_a_response_to_a_cancelled_or_unknown_request_is_dropped() -> None:
    ctx = context()
    received: list[object] = []
    call_id = ctx.runtime.send_request("n2", "message", 6_000, received.append)
    ctx.runtime.cancel_request(call_id)
    ctx.runtime.cancel_request(call_id)
    ctx.peers.handle_response(call_id, RESPONSE)
    ctx.peers.handle_response(987654321, RESPONSE)
    assert received == []


def test_call_ids_differ_between_runs() -> None:
    cluster = Cluster()
    first = cluster.nodes["n1"].context.runtime.send_request("n2", "m", 0, print)
    cluster.restart("n1")
    second = cluster.nodes["n1"].context.runtime.send_request("n2", "m", 0, print)
    assert abs(second - first) > 1 << 32  # The ranges are derived from a hash, in no fixed order.


def test_an_unreachable_peer_is_marked_down_immediately() -> None:
    ctx = context()
    received: list[object] = []
    assert ctx.peers.is_up("n2")
    ctx.peers.handle_response(
        ctx.runtime.send_request("n2", "message", 6_000, received.append),
        PeerFailure(FailureReason.CONNECTION_LOST),
    )
    assert ctx.peers.is_up("n2")  # The peer may be alive, because only one response was lost.
    ctx.peers.handle_response(
        ctx.runtime.send_request("n2", "message", 6_000, received.append),
        PeerFailure(FailureReason.UNREACHABLE),
    )
    assert not ctx.peers.is_up("n2")
    assert len(received) == 2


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
    # Timers use buckets of 10 ms. The one at 100 ms is the heartbeat's.
    assert woken == [50, 60, 100, 120]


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


def test_a_cluster_with_fewer_nodes_than_replicas_has_one_replica_per_node() -> None:
    for nodes, quorum in ((1, (1, 1, 1)), (2, (2, 1, 2)), (3, (3, 2, 2)), (5, (3, 2, 2))):
        keyspace = context(nodes).topology.by_name["default"].keyspace
        assert (keyspace.n, keyspace.read_quorum, keyspace.write_quorum) == quorum
