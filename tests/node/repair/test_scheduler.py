"""Replicas become equal by themselves: after a start, a return, a mark, at every interval."""

from dynakv import limits
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import MerkleCompareRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from tests.support.cluster import Cluster
from tests.support.repair import give, keys_of, keyspace_of, record, rows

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


def test_routine_rounds_come_every_interval_and_from_the_smaller_id() -> None:
    cluster = pair()
    give(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.pass_ms(10_000)
    assert not equal(cluster)
    cluster.pass_ms(12_000)
    assert equal(cluster)
    assert {sender for sender, _ in cluster.requests_sent(MerkleCompareRequest)} == {"n1"}


def test_behind_a_long_round_one_of_each_peer_waits() -> None:
    cluster = Cluster(config=CONFIG)
    cluster.pass_ms(1_500)
    cluster.hold("n3", MerkleCompareRequest)
    cluster.pass_ms(100_000)
    running = [t for t in cluster.nodes["n1"].context.tasks.statuses(0) if t.state == "running"]
    assert sorted(task.subject for task in running) == ["with n2", "with n3"]
    give(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.release("n3")
    cluster.pass_ms(2_000)
    assert equal(cluster)


def test_equal_replicas_exchange_one_message_per_round() -> None:
    cluster = pair()
    cluster.pass_ms(61_000)
    assert 3 <= len(cluster.requests_sent(MerkleCompareRequest)) <= 4


def test_a_node_that_was_started_compares_itself_at_once() -> None:
    cluster = pair()
    give(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.nodes["n1"].drain(lambda: None, cluster.now)
    cluster.restart("n1")
    cluster.pass_ms(2_000)
    assert equal(cluster)


def test_a_node_that_crashed_compares_itself_when_its_trees_are_known() -> None:
    cluster = pair()
    give(cluster, "n1", record(keys_of(cluster, GROUP, 2)[0]))
    give(cluster, "n2", record(keys_of(cluster, GROUP, 2)[1]))
    cluster.restart("n1")
    assert not cluster.nodes["n1"].context.store.trees.is_known(keyspace_of(cluster), GROUP)
    cluster.pass_ms(6_000)
    assert equal(cluster)


def test_a_peer_that_was_cut_off_is_compared_soon_and_by_one_side_only() -> None:
    cluster = pair()
    give(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.unreachable = {"n1", "n2"}
    cluster.pass_ms(7_000)
    cluster.unreachable = set()
    cluster.sent.clear()
    cluster.pass_ms(3_000)
    assert equal(cluster)
    rounds = [
        sender
        for sender, ask in cluster.sent
        if isinstance(ask.message, MerkleCompareRequest) and len(ask.message.groups) > 1
    ]
    assert rounds == ["n1"]


def test_a_marked_group_is_compared_soon() -> None:
    cluster = pair()
    give(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.nodes["n1"].context.tasks.repair_queue.add(keyspace_of(cluster), GROUP, "n2")  # type: ignore[arg-type]
    cluster.pass_ms(1_500)
    assert equal(cluster)


def test_a_mark_waits_for_its_peer() -> None:
    cluster = pair(repair_interval_ms=10**9)
    give(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.unreachable = {"n2"}
    cluster.pass_ms(2_000)
    mark = (keyspace_of(cluster), GROUP, "n2")
    cluster.nodes["n1"].context.tasks.repair_queue.add(*mark)  # type: ignore[arg-type]
    cluster.pass_ms(2_000)
    assert mark in cluster.nodes["n1"].context.tasks.repair_queue
    cluster.unreachable = set()
    cluster.pass_ms(3_000)
    assert equal(cluster)


def overloaded() -> Cluster:
    """Return a pair of which n2 lacks a record of n1, and takes none now."""
    cluster = pair(repair_interval_ms=100_000)
    give(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.OVERLOADED
    return cluster


def test_a_marked_group_that_could_not_be_made_equal_is_tried_again_after_a_pause() -> None:
    cluster = overloaded()
    cluster.nodes["n1"].context.tasks.repair_queue.add(keyspace_of(cluster), GROUP, "n2")  # type: ignore[arg-type]
    cluster.pass_ms(8_000)
    assert cluster.requests_sent(ReplicaWriteRequest) == [("n1", "n2")]
    cluster.failing.clear()
    cluster.pass_ms(5_000)
    assert equal(cluster)


def test_a_group_that_was_marked_often_is_tried_again_once() -> None:
    cluster = overloaded()
    for _ in range(4):
        cluster.nodes["n1"].context.tasks.repair_queue.add(keyspace_of(cluster), GROUP, "n2")  # type: ignore[arg-type]
        cluster.pass_ms(2_000)
    assert len(cluster.requests_sent(ReplicaWriteRequest)) == 4
    cluster.sent.clear()
    cluster.pass_ms(32_000)
    assert len(cluster.requests_sent(ReplicaWriteRequest)) == 3


def test_nothing_is_compared_while_repair_is_paused_but_for_an_operator() -> None:
    cluster = pair(repair=False)
    give(cluster, "n2", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.pass_ms(30_000)
    assert not equal(cluster)
    (task,) = cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(2_000)
    assert equal(cluster)
    (figures,) = cluster.nodes["n1"].context.tasks.statuses(0)
    assert (figures.task_id, figures.kind, figures.state) == (task, "repair", "done")
    assert (figures.done, figures.total) == (64, 64)
    assert figures.bytes > 0


def test_an_operator_chooses_a_keyspace_or_a_group() -> None:
    cluster = Cluster(4)
    rounds = cluster.nodes["n1"].repair_scheduler
    placement = cluster.nodes["n1"].context.topology.by_id[keyspace_of(cluster)]
    group = placement.is_leaderless_replica.index(True)
    assert len(rounds.repair(keyspace_of(cluster))) == 3
    assert len(rounds.repair(keyspace_of(cluster), group)) == 2
    assert rounds.repair(keyspace_of(cluster), placement.is_leaderless_replica.index(False)) == []
    assert rounds.repair(keyspace_of(cluster) + 1) == []


def test_many_groups_that_differ_are_all_made_equal() -> None:
    cluster = pair(repair=False)
    given = 0
    for group in range(0, 64, 2):
        for node, key in zip(("n1", "n2"), keys_of(cluster, group, 2), strict=True):
            give(cluster, node, record(key))
            given += 1
    assert given > 2 * limits.repair.LEAF_GROUPS_MAX
    cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(6_000)
    for group in range(64):
        assert rows(cluster, "n1", group) == rows(cluster, "n2", group)
    (figures,) = cluster.nodes["n1"].context.tasks.statuses(0)
    assert (figures.done, figures.state) == (64, "done")
