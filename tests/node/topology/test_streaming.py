"""Tests that a new replica copies all data of a group before it counts as caught up."""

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
from tests.support.repair import keys_of, record, write_to

NEW = Member(NodeId("n4"), "127.0.0.1:4")


def joining_cluster(meta_leader: str | None = None, **config: object) -> Cluster:
    """Return a cluster with data in which n4 has started to replace n3."""
    cluster = warm_cluster(config={"repair_pause_ms": 0, **config})
    if meta_leader is not None:
        cluster.move_meta_leader(meta_leader)
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    return cluster


def groups_streamed(cluster: Cluster, node: str) -> int:
    return cluster.nodes[node].context.metrics.groups_streamed


def simulate_unsafe_recovery(cluster: Cluster) -> None:
    """Apply a layout in which group 0 has gone through an unsafe recovery."""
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


def test_a_new_replica_catches_up_with_a_majority_and_reports_it() -> None:
    cluster = joining_cluster()
    while not (status := cluster.nodes["n4"]._rebalancer.local_status()).caught_up_groups:
        cluster.pass_ms(10)
    assert status.epoch == cluster.nodes["n4"].layout.epoch
    rows = {where for where in cluster.data_rows("n4") if where[1] in status.caught_up_groups}
    theirs = {where for where in cluster.data_rows("n1") if where[1] in status.caught_up_groups}
    assert rows == theirs


def test_a_replica_that_still_serves_the_previous_epoch_is_not_streamed_from() -> None:
    cluster = joining_cluster(meta_leader="n1")
    for node in ("n2", "n3"):  # These nodes receive no further layouts.
        cluster.hold(node, PushLayoutRequest)
        cluster.cut_pairs |= {(node, "n1"), (node, "n4")}
    epochs = [cluster.nodes[node].layout.epoch for node in ("n2", "n3")]
    cluster.pass_ms(2_000)
    assert [cluster.nodes[node].layout.epoch for node in ("n2", "n3")] == epochs
    assert groups_streamed(cluster, "n4") == 0


def test_a_new_replica_has_a_gc_fence_from_the_start() -> None:
    cluster = joining_cluster(gc_grace_ms=4_000)
    context = cluster.nodes["n4"].context
    while not any(context.topology.by_name["default"].is_leaderless_replica):
        cluster.pass_ms(10)
    assert groups_streamed(cluster, "n4") == 0
    replicated = [
        group
        for group, here in enumerate(context.topology.by_name["default"].is_leaderless_replica)
        if here
    ]
    fences = [context.store.gc_watermarks.fence(cluster.keyspace_id, group) for group in replicated]
    assert all(3_000 <= context.clock.wall_now_ms() - (fence >> 16) <= 4_000 for fence in fences)
    names = {
        metadata.group_key(metadata.GC_STATE, cluster.keyspace_id, group) for group in replicated
    }
    assert names <= cluster.disks["n4"].metadata.keys()


def test_a_node_whose_clock_is_out_of_sync_joins_no_group() -> None:
    """Without a reliable clock, the node cannot compute its GC fence."""
    cluster = joining_cluster()
    cluster.skew_ms["n4"] = 3_600_000
    cluster.pass_ms(3_000)
    assert not any(cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica)
    del cluster.skew_ms["n4"]
    cluster.pass_ms(3_000)
    assert any(cluster.nodes["n4"].context.topology.by_name["default"].is_leaderless_replica)


def test_groups_that_do_not_move_are_not_streamed() -> None:
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    cluster.sent.clear()
    cluster.request(ChangeRing((Join(Member(NodeId("n4"), "127.0.0.1:4", weight=0)),), apply=True))
    cluster.admit("n4")
    cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].layout.change is None
    assert not cluster.requests_sent(MerkleCompareRequest)
    assert not cluster.requests_sent(KeyDigestsRequest)
    assert not cluster.requests_sent(ReplicaWriteRequest)


def test_after_unsafe_recovery_a_replica_must_merge_all_survivors() -> None:
    """Any survivor may hold writes that no other one has (`core/topology/unsafe_recovery.py`)."""
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    cluster.cut_pairs |= {("n1", "n3"), ("n3", "n1")}
    simulate_unsafe_recovery(cluster)
    cluster.pass_ms(5_000)
    assert [groups_streamed(cluster, node) for node in ("n1", "n2", "n3")] == [0, 1, 0]
    cluster.cut_pairs.clear()
    cluster.pass_ms(5_000)
    assert [groups_streamed(cluster, node) for node in ("n1", "n2", "n3")] == [1, 1, 1]


def test_a_full_disk_does_not_keep_a_new_node_from_streaming() -> None:
    """The node may have been added precisely because a disk is full."""
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    cluster.nodes["n2"].set_disk_usage(DiskUsage.ALMOST_FULL)
    for i in range(60):
        put_response_of(cluster.put(b"%d" % i, b"v"))
    cluster.request(ChangeRing((Join(NEW),), apply=True))
    cluster.admit("n4")
    cluster.pass_ms(20_000)
    assert cluster.nodes["n1"].layout.change is None


@pytest.mark.parametrize("values", [[b"v"], [b"v", None]])
def test_a_replica_with_a_full_disk_still_counts_as_merged(values: list[bytes | None]) -> None:
    cluster = warm_cluster(config={"repair_pause_ms": 0})
    keys = keys_of(cluster, 0, len(values))
    write_to(cluster, "n1", *map(record, keys, values))
    cluster.nodes["n2"].set_disk_usage(DiskUsage.ALMOST_FULL)
    simulate_unsafe_recovery(cluster)
    cluster.pass_ms(5_000)
    assert [groups_streamed(cluster, node) for node in ("n1", "n3")] == [1, 1]
    # No write was retried.
    assert cluster.requests_sent(ReplicaWriteRequest).count(("n1", "n2")) <= 1


def test_merging_one_of_three_other_replicas_is_not_enough() -> None:
    """That replica may lack writes that the other two acknowledged."""
    cluster = joining_cluster()
    for node in ("n2", "n3"):
        cluster.failing[node, MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    cluster.pass_ms(3_000)
    assert groups_streamed(cluster, "n4") == 0
    cluster.failing.clear()
    cluster.pass_ms(3_000)
    assert groups_streamed(cluster, "n4")
