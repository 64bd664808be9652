"""Replica recovery, a joining replica and tombstone GC at the same time in one shard group.

Other tests cover each of them alone. Together, they must lose no acknowledged write and must not
bring back a deleted value.
"""

from copy import deepcopy

from dynakv.core.hlc import make_timestamp
from dynakv.core.store import metadata
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Member, NodeId, Replace, SetWeight, encode
from dynakv.node.messages.client import GetRequest, GetResponse
from tests.support.cluster import Cluster, Disk, put_response_of, warm_cluster
from tests.support.repair import keys_of
from tests.support.tombstone_gc import CONFIG, GCDriver

GROUPS = 4
# Slow repair, so that the processes overlap.
SLOW = {"repair_page_rows": 4, "repair_pause_ms": 300}


def member(node: str) -> Member:
    return Member(NodeId(node), f"127.0.0.1:{node[1:]}")


def cluster_of(nodes: int, **config: object) -> Cluster:
    return warm_cluster(
        nodes, groups=GROUPS, replicas=3, config={**CONFIG, "repair": True, **config}
    )


def put_all(cluster: Cluster, keys: list[bytes], value: bytes | None, w: int) -> None:
    for key in keys:
        put_response_of(cluster.put(key, value, w=w))


def run_tombstone_gc(cluster: Cluster) -> None:
    """Run tombstone GC, so that all replicas purge the keys that have been deleted so far."""
    cluster.pass_ms(30_000)
    cutoff = make_timestamp(cluster.now.wall_ms - 20_000)
    for group in range(GROUPS):
        GCDriver(cluster, keys_of(cluster, group, 1)[0]).run_gc(cutoff=cutoff)
    cluster.pass_ms(2_000)


def restart_with_data_loss(cluster: Cluster, node: str, disk: Disk) -> None:
    """Restart a node on another disk, with all its groups marked as recovering."""
    former = cluster.disks[node]
    disk.metadata[metadata.LAYOUT] = encode(cluster.nodes[node].layout)
    disk.hlc_upper_bound_ms = former.hlc_upper_bound_ms
    for group, replicas in enumerate(
        cluster.nodes[node].context.topology.by_name["default"].replicas
    ):
        if node in replicas:
            name = metadata.group_key(metadata.RECOVERING, cluster.keyspace_id, group)
            disk.metadata[name] = b"restored"
    cluster.disks[node] = disk
    cluster.restart(node)


def change_ring(cluster: Cluster, *changes: object) -> None:
    cluster.request(ChangeRing(changes, apply=True))  # type: ignore[arg-type]


def wait_for_ring_change(cluster: Cluster) -> None:
    for _ in range(90):
        cluster.pass_ms(1_000)
        if cluster.nodes["n1"].layout.change is None and not any(
            node.context.store.recovering for node in cluster.nodes.values()
        ):
            return
    raise AssertionError("the ring change did not finish")


def count_live_keys(cluster: Cluster, keys: list[bytes], at: str) -> int:
    parts = cluster.request(GetRequest("default", keys), at)
    assert all(isinstance(part, GetResponse) for part in parts), parts
    records = [record for part in parts for record in part.records]  # type: ignore[attr-defined]
    assert len(records) == len(keys)
    return sum(record is not None and record.value is not None for record in records)


def test_a_recovering_replica_keeps_rows_that_a_joining_replica_still_lacks() -> None:
    cluster = cluster_of(2, **SLOW)
    keys = keys_of(cluster, 0, 60)
    put_all(cluster, keys, b"v", w=2)
    change_ring(cluster, Join(Member(NodeId("n3"), "127.0.0.1:3", weight=0)))
    cluster.admit("n3")
    wait_for_ring_change(cluster)
    run_tombstone_gc(cluster)
    change_ring(cluster, SetWeight(NodeId("n3"), 1))
    while "n3" not in cluster.nodes["n1"].context.topology.by_name["default"].replicas[0]:
        cluster.pass_ms(10)
    cluster.pass_ms(1_500)
    assert cluster.nodes["n3"].context.store.gc_watermarks.watermark(cluster.keyspace_id, 0)
    cluster.cut_pairs = {("n2", "n3"), ("n3", "n2")}  # n3 therefore still lacks most of the keys.
    restart_with_data_loss(cluster, "n1", Disk())
    while cluster.nodes["n1"].context.store.recovering:
        cluster.pass_ms(10)
    assert all("n1" in cluster.rows(key) for key in keys)
    cluster.move_meta_leader("n1")  # It is the only node that reaches both others.
    wait_for_ring_change(cluster)
    assert [count_live_keys(cluster, keys, at) for at in ("n1", "n2", "n3")] == [60, 60, 60]


def test_a_replica_that_leaves_while_recovering_does_not_bring_back_deleted_keys() -> None:
    cluster = cluster_of(3, **SLOW)
    keys = keys_of(cluster, 3, 160)
    put_all(cluster, keys, b"deleted long ago", w=3)
    image = deepcopy(cluster.disks["n3"])
    put_all(cluster, keys, None, w=3)
    run_tombstone_gc(cluster)
    restart_with_data_loss(cluster, "n3", image)
    while not cluster.nodes["n3"].context.store.gc_watermarks.watermark(cluster.keyspace_id, 3):
        cluster.pass_ms(10)
    change_ring(cluster, Join(member("n4")))
    cluster.admit("n4")
    wait_for_ring_change(cluster)
    assert "n3" not in cluster.nodes["n1"].context.topology.by_name["default"].replicas[3]
    assert count_live_keys(cluster, keys, "n1") == 0


def test_recovery_does_not_start_with_a_joining_replica() -> None:
    """A joining replica has no GC watermark yet, so it would keep rows that others purged."""
    cluster = cluster_of(3)
    keys = keys_of(cluster, 0, 40)
    put_all(cluster, keys, b"deleted long ago", w=3)
    image = deepcopy(cluster.disks["n1"])
    put_all(cluster, keys, None, w=3)
    run_tombstone_gc(cluster)
    change_ring(cluster, Replace(NodeId("n3"), member("n10")))
    cluster.admit("n10")  # By name, it would be chosen before n2.
    while "n10" not in cluster.nodes["n2"].context.topology.by_name["default"].replicas[0]:
        cluster.pass_ms(10)
    restart_with_data_loss(cluster, "n1", image)
    wait_for_ring_change(cluster)
    assert count_live_keys(cluster, keys, "n2") == 0


def test_handoff_does_not_send_rows_to_a_joining_replica() -> None:
    cluster = cluster_of(3, repair_page_rows=8, repair_pause_ms=200)
    keys = [key for group in range(GROUPS) for key in keys_of(cluster, group, 20)]
    put_all(cluster, keys, b"deleted while n3 was away", w=3)
    cluster.disks["n3"].metadata[metadata.LAYOUT] = encode(cluster.layout)
    del cluster.nodes["n3"]
    cluster.unreachable.add("n3")
    cluster.pass_ms(6_000)
    change_ring(cluster, SetWeight(NodeId("n3"), 0), Join(member("n4")))
    cluster.admit("n4")
    wait_for_ring_change(cluster)
    put_all(cluster, keys, None, w=3)
    run_tombstone_gc(cluster)
    cluster.incarnations["n0"] = 99
    change_ring(cluster, Replace(NodeId("n4"), Member(NodeId("n0"), "127.0.0.1:99")))
    cluster.admit("n0")  # By name, the handoff would choose it first.
    while "n0" not in cluster.nodes["n1"].context.topology.by_name["default"].replicas[0]:
        cluster.pass_ms(10)
    cluster.unreachable.clear()
    cluster.restart("n3")
    wait_for_ring_change(cluster)
    assert not any(row_key[2] in keys for row_key in cluster.disks["n0"].rows)
    assert count_live_keys(cluster, keys, "n1") == 0
