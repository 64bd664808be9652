"""Tests for the triggers of repair: the interval, a restart, a returning peer and the queue."""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import MerkleCompareRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from tests.support.cluster import Cluster
from tests.support.repair import keys_of, keyspace_of, record, rows, write_to

GROUP = 5
CONFIG: dict[str, object] = {"repair": True, "repair_interval_ms": 20_000, "cache_bytes_max": 0}


def pair(**config: object) -> Cluster:
    cluster = Cluster(2, replicas=2, config={**CONFIG, **config})
    cluster.pass_ms(1_500)
    cluster.sent.clear()
    return cluster


def equal(cluster: Cluster) -> bool:
    first, *others = (rows(cluster, node, GROUP) for node in cluster.nodes)
    return all(other == first for other in others)


def test_periodic_exchanges_are_started_by_the_smaller_node_id() -> None:
    cluster = pair()
    write_to(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.pass_ms(10_000)
    assert not equal(cluster)
    cluster.pass_ms(12_000)
    assert equal(cluster)
    assert {sender for sender, _ in cluster.requests_sent(MerkleCompareRequest)} == {"n1"}


def test_one_exchange_per_peer_waits_behind_a_long_one() -> None:
    cluster = Cluster(config=CONFIG)
    cluster.pass_ms(1_500)
    cluster.hold("n3", MerkleCompareRequest)
    cluster.pass_ms(100_000)
    running = [t for t in cluster.nodes["n1"].context.tasks.statuses(0) if t.state == "running"]
    assert sorted(task.subject for task in running) == ["with n2", "with n3"]
    write_to(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.release("n3")
    cluster.pass_ms(2_000)
    assert equal(cluster)


def test_equal_replicas_send_one_request_per_exchange() -> None:
    cluster = pair()
    cluster.pass_ms(61_000)
    assert 3 <= len(cluster.requests_sent(MerkleCompareRequest)) <= 4


def test_a_restarted_node_starts_an_exchange_at_once() -> None:
    cluster = pair()
    write_to(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.nodes["n1"].drain(lambda: None, cluster.now)
    cluster.restart("n1")
    cluster.pass_ms(2_000)
    assert equal(cluster)


def test_a_crashed_node_is_repaired_once_its_trees_are_rebuilt() -> None:
    cluster = pair()
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 2)[0]))
    write_to(cluster, "n2", record(keys_of(cluster, GROUP, 2)[1]))
    cluster.restart("n1")
    assert not cluster.nodes["n1"].context.store.trees.is_known(keyspace_of(cluster), GROUP)
    cluster.pass_ms(6_000)
    assert equal(cluster)


def test_after_a_partition_one_side_starts_an_exchange_soon() -> None:
    cluster = pair()
    write_to(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.unreachable = {"n1", "n2"}
    cluster.pass_ms(7_000)
    cluster.unreachable = set()
    cluster.sent.clear()
    cluster.pass_ms(3_000)
    assert equal(cluster)
    initiators = [
        sender
        for sender, request in cluster.sent
        if isinstance(request.message, MerkleCompareRequest) and len(request.message.groups) > 1
    ]
    assert initiators == ["n1"]


def test_a_queued_group_is_repaired_soon() -> None:
    cluster = pair()
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.nodes["n1"].context.tasks.repair_queue.add(keyspace_of(cluster), GROUP, "n2")  # type: ignore[arg-type]
    cluster.pass_ms(1_500)
    assert equal(cluster)


def test_a_queued_group_waits_for_its_peer() -> None:
    cluster = pair(repair_interval_ms=10**9)
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.unreachable = {"n2"}
    cluster.pass_ms(2_000)
    entry = (keyspace_of(cluster), GROUP, NodeId("n2"))
    cluster.nodes["n1"].context.tasks.repair_queue.add(*entry)
    cluster.pass_ms(2_000)
    assert entry in cluster.nodes["n1"].context.tasks.repair_queue
    cluster.unreachable = set()
    cluster.pass_ms(3_000)
    assert equal(cluster)


def overloaded() -> Cluster:
    """Return two replicas of which n2 lacks a record and currently rejects writes."""
    cluster = pair(repair_interval_ms=100_000)
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.OVERLOADED
    return cluster


def test_a_queued_group_that_failed_is_retried_after_a_delay() -> None:
    cluster = overloaded()
    cluster.nodes["n1"].context.tasks.repair_queue.add(keyspace_of(cluster), GROUP, "n2")  # type: ignore[arg-type]
    cluster.pass_ms(8_000)
    assert cluster.requests_sent(ReplicaWriteRequest) == [("n1", "n2")]
    cluster.failing.clear()
    cluster.pass_ms(5_000)
    assert equal(cluster)


def test_a_group_that_was_queued_repeatedly_is_retried_once() -> None:
    cluster = overloaded()
    for _ in range(4):
        cluster.nodes["n1"].context.tasks.repair_queue.add(keyspace_of(cluster), GROUP, "n2")  # type: ignore[arg-type]
        cluster.pass_ms(2_000)
    assert len(cluster.requests_sent(ReplicaWriteRequest)) == 4
    cluster.sent.clear()
    cluster.pass_ms(32_000)
    assert len(cluster.requests_sent(ReplicaWriteRequest)) == 3


def test_only_an_operator_can_start_a_repair_while_repair_is_paused() -> None:
    cluster = pair(repair=False)
    write_to(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.pass_ms(30_000)
    assert not equal(cluster)
    (task,) = cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(2_000)
    assert equal(cluster)
    (status,) = cluster.nodes["n1"].context.tasks.statuses(0)
    assert (status.task_id, status.kind, status.state) == (task, "repair", "done")
    assert (status.done, status.total) == (64, 64)
    assert status.bytes > 0


def test_an_operator_chooses_a_keyspace_or_a_group() -> None:
    cluster = Cluster(4)
    scheduler = cluster.nodes["n1"].repair_scheduler
    placement = cluster.nodes["n1"].context.topology.by_id[keyspace_of(cluster)]
    group = placement.is_leaderless_replica.index(True)
    assert len(scheduler.repair(keyspace_of(cluster))) == 3
    assert len(scheduler.repair(keyspace_of(cluster), group)) == 2
    assert (
        scheduler.repair(keyspace_of(cluster), placement.is_leaderless_replica.index(False)) == []
    )
    assert scheduler.repair(keyspace_of(cluster) + 1) == []


def test_many_differing_groups_are_all_repaired() -> None:
    cluster = pair(repair=False)
    given = 0
    for group in range(0, 64, 2):
        for node, key in zip(("n1", "n2"), keys_of(cluster, group, 2), strict=True):
            write_to(cluster, node, record(key))
            given += 1
    assert given > 2 * limits.repair.LEAF_GROUPS_MAX
    cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(6_000)
    for group in range(64):
        assert rows(cluster, "n1", group) == rows(cluster, "n2", group)
    (status,) = cluster.nodes["n1"].context.tasks.statuses(0)
    assert (status.done, status.state) == (64, "done")
