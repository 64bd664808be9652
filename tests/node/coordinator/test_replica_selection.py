"""Tests for the order in which replicas are contacted, and the time of a forced hedge."""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.coordinator.replica_selection import by_preference, forced_hedge_at_ms
from tests.support.cluster import warm_cluster

REPLICAS = (NodeId("n2"), NodeId("n1"), NodeId("n4"), NodeId("n3"))


def test_the_local_replica_comes_first_and_the_others_rotate() -> None:
    ctx = warm_cluster(4).nodes["n1"].context
    orders = []
    for ctx.metrics.gets in range(4):
        orders.append(by_preference(ctx, REPLICAS))
    assert {order[0] for order in orders} == {"n1"}
    assert {order[1] for order in orders} == {"n2", "n3", "n4"}


def test_slow_replicas_come_after_the_others_and_those_down_last() -> None:
    ctx = warm_cluster(4).nodes["n1"].context
    ctx.peers.reachability.mark_down("n2")
    ctx.runtime.latency.start_request(
        "n1", 1, ctx.runtime.now.mono_ms - limits.coordinator.SLOW_PEER_MS
    )
    for ctx.metrics.gets in range(4):
        first, second, *others = by_preference(ctx, REPLICAS)
        assert {first, second} == {"n3", "n4"}
        assert others == ["n1", "n2"]


def test_the_forced_hedge_comes_long_before_the_deadline() -> None:
    ctx = warm_cluster().nodes["n1"].context
    now_ms = ctx.runtime.now.mono_ms
    assert forced_hedge_at_ms(ctx.runtime, now_ms + 2_000) == now_ms + 500
