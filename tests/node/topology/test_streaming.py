"""Who comes to a group has all of it before it counts for what was there before."""

import pytest
from msgspec.structs import replace

from dynakv.core.store import metadata
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Member, NodeId, Replace, ReplicaTransition, encode
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import KeyDigestsRequest, MerkleCompareRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.messages.topology import PushLayoutRequest
from tests.support.cluster import Cluster, put_response_of, warm_cluster
from tests.support.repair import give, keys_of, record

NEW = Member(NodeId("n4"), "127.0.0.1:4")


def joining(meta_leader: str | None = None, **config: object) -> Cluster:
    """Return a cluster with data in which n4 takes the place of n3."""
    cluster = warm_cluster(config={"repair_pause_ms": 0, **config})
    if meta_leader is not None:
        cluster.move_meta_leader(meta_leader)
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    return cluster


def settled(cluster: Cluster, node: str) -> int:
    return cluster.nodes[node].context.metrics.groups_streamed


def lose_others(cluster: Cluster) -> None:
    """Let the replicas of group 0 be those that are left of more."""
    layout = cluster.nodes["n1"].layout
    epoch = layout.epoch + 1
    keyspace = replace(
        layout.keyspaces[0], transitions=(ReplicaTransition(0, epoch, (), 0),), epoch=epoch
    )
    layout = replace(
        layout, epoch=epoch, keyspaces=(replace(keyspace, oldest_accepted_epoch=epoch),)
    )
    for node in cluster.nodes.values():
        node._layout_sync.receive(encode(layout), lambda _: None)


def test_a_new_replica_settles_with_a_majority_and_says_so() -> None:
    cluster = joining()
    while not (told := cluster.nodes["n4"]._rebalancer.local_status()).caught_up_groups:
        cluster.pass_ms(10)
    assert told.epoch == cluster.nodes["n4"].layout.epoch
    rows = {where for where in cluster.data_rows("n4") if where[1] in told.caught_up_groups}
    theirs = {where for where in cluster.data_rows("n1") if where[1] in told.caught_up_groups}
    assert rows == theirs


def test_nobody_settles_with_a_replica_that_still_serves_the_epoch_before() -> None:
    cluster = joining(meta_leader="n1")
    for node in ("n2", "n3"):  # they hear of no layout any more
        cluster.hold(node, PushLayoutRequest)
        cluster.cut_pairs |= {(node, "n1"), (node, "n4")}
    epochs = [cluster.nodes[node].layout.epoch for node in ("n2", "n3")]
    cluster.pass_ms(2_000)
    assert [cluster.nodes[node].layout.epoch for node in ("n2", "n3")] == epochs
    assert settled(cluster, "n4") == 0


def test_a_new_replica_refuses_from_the_first_moment_what_others_may_have_forgotten() -> None:
    cluster = joining(gc_grace_ms=4_000)
    context = cluster.nodes["n4"].context
    while not any(context.topology.by_name["default"].is_leaderless_replica):
        cluster.pass_ms(10)
    assert settled(cluster, "n4") == 0
    held = [
        group
        for group, here in enumerate(context.topology.by_name["default"].is_leaderless_replica)
        if here
    ]
    fences = [context.store.gc_watermarks.fence(cluster.keyspace_id, group) for group in held]
    assert all(3_000 <= context.clock.wall_now_ms() - (fence >> 16) <= 4_000 for fence in fences)
    names = {metadata.group_key(metadata.GC_STATE, cluster.keyspace_id, group) for group in held}
    assert names <= cluster.disks["n4"].metadata.keys()


def test_who_doubts_its_clock_comes_to_no_group() -> None:
    """It could not say which fence is old enough."""
    cluster = joining()
    cluster.skew_ms["n4"] = 3_600_000
    cluster.pass_ms(3_000)
    assert not any(cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica)
    del cluster.skew_ms["n4"]
    cluster.pass_ms(3_000)
    assert any(cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica)


def test_groups_that_stay_where_they_are_need_nothing() -> None:
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    cluster.sent.clear()
    cluster.request(ChangeRing((Join(Member(NodeId("n4"), "127.0.0.1:4", weight=0)),), apply=True))
    cluster.admit("n4")
    cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].layout.change is None
    assert not cluster.requests_sent(MerkleCompareRequest)
    assert not cluster.requests_sent(KeyDigestsRequest)
    assert not cluster.requests_sent(ReplicaWriteRequest)


def test_where_replicas_were_lost_for_good_one_settles_only_with_all_that_are_left() -> None:
    """Any of them may hold what no other does (`core/topology/unsafe_recovery.py`)."""
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    cluster.cut_pairs |= {("n1", "n3"), ("n3", "n1")}
    lose_others(cluster)
    cluster.pass_ms(5_000)
    assert [settled(cluster, node) for node in ("n1", "n2", "n3")] == [0, 1, 0]
    cluster.cut_pairs.clear()
    cluster.pass_ms(5_000)
    assert [settled(cluster, node) for node in ("n1", "n2", "n3")] == [1, 1, 1]


def test_a_full_disk_does_not_keep_a_newcomer_from_taking_its_groups() -> None:
    """It may have been asked to come for that."""
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    cluster.nodes["n2"].set_disk_usage(DiskUsage.ALMOST_FULL)
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.request(ChangeRing((Join(NEW),), apply=True))
    cluster.admit("n4")
    cluster.pass_ms(20_000)
    assert cluster.nodes["n1"].layout.change is None


@pytest.mark.parametrize("values", [[b"v"], [b"v", None]])
def test_a_replica_without_room_for_what_others_have_is_merged(values: list[bytes | None]) -> None:
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    keys = keys_of(cluster, 0, len(values))
    give(cluster, "n1", *map(record, keys, values))
    cluster.nodes["n2"].set_disk_usage(DiskUsage.ALMOST_FULL)
    lose_others(cluster)
    cluster.pass_ms(5_000)
    assert [settled(cluster, node) for node in ("n1", "n3")] == [1, 1]
    # nothing was tried again
    assert cluster.requests_sent(ReplicaWriteRequest).count(("n1", "n2")) <= 1


def test_who_merged_one_of_three_others_is_not_settled() -> None:
    """That one may lack what the two others took."""
    cluster = joining()
    for node in ("n2", "n3"):
        cluster.failing[node, MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    cluster.pass_ms(3_000)
    assert settled(cluster, "n4") == 0
    cluster.failing.clear()
    cluster.pass_ms(3_000)
    assert settled(cluster, "n4")
