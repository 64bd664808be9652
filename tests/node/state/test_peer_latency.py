"""Hedged reads are rare and never early, and slow peers are tried last."""

import time

from dynakv import limits
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.replica import ReplicaReadRequest
from dynakv.node.state.peer_latency import PeerLatency
from tests.support.cluster import value_of, warm_cluster


def test_the_hedge_delay_follows_the_99th_percentile_up_to_its_maximum() -> None:
    latency = PeerLatency(["n2"], 50)
    assert latency.hedge_after_ms() == 50  # There are no samples yet.
    for nth in range(1_000):
        latency.record_read_latency(20 if nth % 50 == 0 else 2)  # 2 % of the reads are slow.
    assert latency.hedge_after_ms() == 20
    for _ in range(2_000):
        latency.record_read_latency(2)
    assert latency.hedge_after_ms() == 2
    for _ in range(2_000):
        latency.record_read_latency(9_000)
    assert latency.hedge_after_ms() == 50


def test_a_high_maximum_delay_does_not_slow_down_recording() -> None:
    def measure_ns(hedge_delay_ms: int) -> int:
        latency = PeerLatency(["n2"], hedge_delay_ms)
        started_ns = time.thread_time_ns()
        for _ in range(2_000):
            latency.record_read_latency(2)
        assert latency.hedge_after_ms() == 2
        return time.thread_time_ns() - started_ns

    usual_ns, highest_ns = (min(measure_ns(ms) for _ in range(5)) for ms in (50, 60_000))
    assert highest_ns < 10 * usual_ns


def test_after_the_burst_a_tenth_of_the_keys_may_be_hedged() -> None:
    latency = PeerLatency(["n2"], 50)
    assert latency.try_hedge(limits.coordinator.HEDGE_BURST_KEYS)
    assert not latency.try_hedge(1)
    latency.earn_hedge_budget(99)
    assert not latency.try_hedge(10)
    latency.earn_hedge_budget(1)
    assert latency.try_hedge(10)
    latency.earn_hedge_budget(1_000_000)
    assert not latency.try_hedge(limits.coordinator.HEDGE_BURST_KEYS + 1)


def test_a_peer_is_slow_while_its_oldest_request_is_overdue() -> None:
    latency = PeerLatency(["n2", "n3"], 50)
    latency.start_request("n2", 1, 1_000)
    latency.start_request("n2", 2, 1_040)
    assert not latency.is_slow("n2", 999 + limits.coordinator.SLOW_PEER_MS)
    assert latency.is_slow("n2", 1_000 + limits.coordinator.SLOW_PEER_MS)
    assert not latency.is_slow("n3", 5_000)
    latency.end_request("n2", 1)
    assert not latency.is_slow("n2", 1_000 + limits.coordinator.SLOW_PEER_MS)
    latency.end_request("n2", 2)
    assert not latency.is_slow("n2", 5_000)


def test_reads_avoid_a_stalled_peer_until_it_responds_again() -> None:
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


def test_a_read_is_hedged_once_other_reads_have_refilled_the_budget() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    latency = cluster.nodes["n1"].context.runtime.latency
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert latency.try_hedge(limits.coordinator.HEDGE_BURST_KEYS)
    cluster.pass_ms(60)
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    latency.earn_hedge_budget(10)
    cluster.pass_ms(60)
    assert sorted(cluster.requests_sent(ReplicaReadRequest)) == [("n1", "n2"), ("n1", "n3")]
    cluster.release("n3")
    cluster.release("n2")
    assert value_of(cluster.responses_to(call)) == b"v"
