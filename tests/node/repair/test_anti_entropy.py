"""Tests that repair sessions run a few at a time, and that each caller gets exactly one result."""

from dynakv.node.messages.repair import MerkleCompareRequest
from dynakv.node.repair.session import RepairOutcome, RepairResult
from tests.support.cluster import Cluster


def keyspace_of(cluster: Cluster) -> int:
    return int(cluster.layout.keyspaces[0].keyspace_id)


def start(cluster: Cluster, group: int, peer: str = "n2") -> list[RepairResult]:
    ended: list[RepairResult] = []
    cluster.nodes["n1"].anti_entropy.repair_group(keyspace_of(cluster), group, peer, ended.append)  # type: ignore[arg-type]
    cluster.run()
    return ended


def test_sessions_run_with_limited_concurrency_and_all_complete() -> None:
    cluster = Cluster(config={"repair_sessions": 2})
    cluster.hold("n2", MerkleCompareRequest)
    ended = [start(cluster, group) for group in range(5)]
    assert len(cluster.held_requests["n2"]) == 2
    cluster.release("n2")
    assert [len(each) for each in ended] == [1] * 5


def test_callers_share_a_queued_session_but_not_a_running_one() -> None:
    cluster = Cluster(config={"repair_sessions": 1})
    cluster.hold("n2", MerkleCompareRequest)
    ended = [start(cluster, group) for group in (1, 2, 2, 1)]
    cluster.release("n2")
    assert [len(each) for each in ended] == [1] * 4
    assert len(cluster.requests_sent(MerkleCompareRequest)) == 3


def test_many_sessions_that_end_immediately_all_complete() -> None:
    cluster = Cluster(config={"repair_sessions": 1})
    keyspace = keyspace_of(cluster)
    cluster.hold("n2", MerkleCompareRequest)
    first = start(cluster, 0)
    for group in range(1, 64):
        cluster.nodes["n1"].context.store.trees.invalidate(keyspace, group)
    ended = [start(cluster, group) for group in range(1, 64)]
    cluster.release("n2")
    assert first[0].outcome is RepairOutcome.DONE
    assert {each[0].outcome for each in ended} == {RepairOutcome.NOT_READY}


def test_an_impossible_repair_fails_with_a_reason() -> None:
    cluster = Cluster(4)
    placement = cluster.nodes["n1"].context.topology.by_id[keyspace_of(cluster)]
    other_group = placement.is_leaderless_replica.index(False)
    shared = next(g for g, r in enumerate(placement.replicas) if {"n1", "n2"} <= set(r))
    assert "there is no shard group 64" in start(cluster, 64)[0].reason
    assert "not replicated on both" in start(cluster, other_group)[0].reason
    assert "not replicated on both" in start(cluster, shared, "n1")[0].reason
    cluster.nodes["n1"].context.peers.reachability.mark_down("n2")
    assert start(cluster, shared)[0] == RepairResult(RepairOutcome.FAILED, "n2 is down")


def test_metrics_count_the_compared_and_differing_groups() -> None:
    cluster = Cluster()
    start(cluster, 3)
    metrics = cluster.nodes["n1"].context.metrics
    assert (metrics.groups_compared, metrics.groups_differing) == (1, 0)
