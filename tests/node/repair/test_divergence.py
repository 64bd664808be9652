"""Replicas are reported as diverging only if repeated repairs do not make them equal."""

from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.state.problems import ProblemKind
from tests.support.cluster import Cluster
from tests.support.repair import keys_of, keyspace_of, record, write_to

GROUP = 5
INTERVAL_MS = 2_000


def pair() -> Cluster:
    config = {"repair": True, "repair_interval_ms": INTERVAL_MS, "repair_recheck_ms": 10}
    return Cluster(2, replicas=2, groups=8, config={"cache_bytes_max": 0, **config})


def divergences(cluster: Cluster, node: str = "n1") -> list[str]:
    problems = cluster.nodes[node].status().problems
    return [p.message for p in problems if p.kind is ProblemKind.REPLICAS_DIVERGE]


def test_repairs_that_keep_failing_are_reported_until_one_succeeds() -> None:
    cluster = pair()
    write_to(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.failing["n1", ReplicaWriteRequest] = FailureReason.NO_SPACE
    cluster.nodes["n1"].context.tasks.set_repair_paused(paused=True)
    cluster.pass_ms(100)
    assert divergences(cluster, "n2") == []
    # The node with the larger ID starts no periodic exchanges, but it does check again.
    cluster.pass_ms(1_500)
    (message,) = divergences(cluster, "n2")
    assert message.startswith("diverges from n1 in 1 shard group(s): group 5 of keyspace default")
    assert "no_space" in message
    cluster.failing.clear()
    cluster.pass_ms(1_000)
    assert divergences(cluster, "n2") == []


def test_repairs_that_succeed_without_effect_are_reported_also_during_writes() -> None:
    cluster = pair()
    lost, rewritten = keys_of(cluster, GROUP, 2)
    write_to(cluster, "n1", record(lost))
    del cluster.disks["n1"].rows[keyspace_of(cluster), GROUP, lost]  # The tree still has the row.
    for ms in range(20):
        for node in cluster.nodes:
            write_to(cluster, node, record(rewritten, ms=ms))
        cluster.pass_ms(INTERVAL_MS // 10)
    (message,) = divergences(cluster)
    assert "did not change the Merkle trees" in message


def test_new_differences_that_are_repaired_are_not_a_divergence() -> None:
    cluster = pair()
    for node in cluster.nodes.values():  # No exchange may find the replicas equal in between.
        node.context.tasks.set_repair_paused(paused=True)
    key = keys_of(cluster, GROUP, 1)[0]
    for ms in range(6):
        write_to(cluster, "n1", record(key, ms=ms))
        cluster.nodes["n1"].repair_scheduler.repair()
        cluster.pass_ms(200)
        assert divergences(cluster) == []
    assert cluster.nodes["n1"].context.metrics.groups_differing >= 6
