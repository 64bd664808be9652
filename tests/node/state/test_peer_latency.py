"""Claims about `dynakv.node.state.peer_latency`: few hedges, none too early, and slow peers last."""

import time

from dynakv import limits
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.replica import ReplicaReadRequest
from dynakv.node.state.peer_latency import PeerLatency
from tests.support.cluster import value_of, warm_cluster


def test_a_hedge_waits_for_the_percentile_but_never_longer_than_its_bound() -> None:
    pace = PeerLatency(["n2"], 50)
    assert pace.hedge_after_ms() == 50  # nothing is known yet
    for nth in range(1_000):
        pace.record_read_latency(20 if nth % 50 == 0 else 2)  # 2 % take longer
    assert pace.hedge_after_ms() == 20
    for _ in range(2_000):
        pace.record_read_latency(2)
    assert pace.hedge_after_ms() == 2
    for _ in range(2_000):
        pace.record_read_latency(9_000)
    assert pace.hedge_after_ms() == 50


def test_a_bound_that_is_never_reached_costs_the_loads_nothing() -> None:
    def took_ns(hedge_delay_ms: int) -> int:
        pace = PeerLatency(["n2"], hedge_delay_ms)
        began_ns = time.thread_time_ns()
        for _ in range(2_000):
            pace.record_read_latency(2)
        assert pace.hedge_after_ms() == 2
        return time.thread_time_ns() - began_ns

    usual_ns, highest_ns = (min(took_ns(ms) for _ in range(5)) for ms in (50, 60_000))
    assert highest_ns < 10 * usual_ns


def test_a_tenth_of_the_keys_read_may_be_hedged_beyond_the_burst() -> None:
    pace = PeerLatency(["n2"], 50)
    assert pace.try_hedge(limits.coordinator.HEDGE_BURST_KEYS)
    assert not pace.try_hedge(1)
    pace.earn_hedge_budget(99)
    assert not pace.try_hedge(10)
    pace.earn_hedge_budget(1)
    assert pace.try_hedge(10)
    pace.earn_hedge_budget(1_000_000)
    assert not pace.try_hedge(limits.coordinator.HEDGE_BURST_KEYS + 1)


def test_a_peer_is_slow_while_its_oldest_ask_is_unanswered_for_long() -> None:
    pace = PeerLatency(["n2", "n3"], 50)
    pace.start_request("n2", 1, 1_000)
    pace.start_request("n2", 2, 1_040)
    assert not pace.is_slow("n2", 999 + limits.coordinator.SLOW_PEER_MS)
    assert pace.is_slow("n2", 1_000 + limits.coordinator.SLOW_PEER_MS)
    assert not pace.is_slow("n3", 5_000)
    pace.end_request("n2", 1)
    assert not pace.is_slow("n2", 1_000 + limits.coordinator.SLOW_PEER_MS)
    pace.end_request("n2", 2)
    assert not pace.is_slow("n2", 5_000)


def test_reads_go_around_a_peer_that_stopped_and_return_to_it() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.hold("n2", ReplicaReadRequest)
    calls = []
    while ("n1", "n2") not in cluster.requests_sent(ReplicaReadRequest):
        calls.append(cluster.submit(GetRequest("default", [b"k"])))
        cluster.run()
    cluster.pass_ms(60)
    cluster.sent.clear()
    for _ in range(6):
        assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"v"
    assert set(cluster.requests_sent(ReplicaReadRequest)) == {("n1", "n3")}
    cluster.release("n2")
    cluster.run()
    for _ in range(6):
        cluster.request(GetRequest("default", [b"k"]))
    assert ("n1", "n2") in cluster.requests_sent(ReplicaReadRequest)


def test_a_read_without_a_hedge_left_is_hedged_when_others_have_paid_for_it() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    pace = cluster.nodes["n1"].context.runtime.latency
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert pace.try_hedge(limits.coordinator.HEDGE_BURST_KEYS)
    cluster.pass_ms(60)
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    pace.earn_hedge_budget(10)
    cluster.pass_ms(60)
    assert sorted(cluster.requests_sent(ReplicaReadRequest)) == [("n1", "n2"), ("n1", "n3")]
    cluster.release("n3")
    cluster.release("n2")
    assert value_of(cluster.responses_to(call)) == b"v"
