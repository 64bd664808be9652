"""Old values stay readable while replicas of a group that was collected come, go and merge."""

import pytest

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import make_record
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import KeyspaceId, Member, NodeId, Replace
from dynakv.core.topology.unsafe_recovery import UnsafeRecovery, plan_unsafe_recovery
from dynakv.node.messages.client import ErrorResponse, GetRequest
from dynakv.node.messages.repair import GCFenceRequest, GCWatermarkRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.state.placement import Placement
from dynakv.storage.unsafe_recovery import DirectoryState, metadata_changes
from tests.support.cluster import START, Cluster, warm_cluster

GROUPS = 16
KEYS = [b"%d" % i for i in range(100)]
NEW = Member(NodeId("n4"), "127.0.0.1:4")


def placement(cluster: Cluster) -> Placement:
    return cluster.nodes["n1"].context.topology.by_name["default"]


def collected(**config: object) -> Cluster:
    """Return a cluster whose keys are older than its floors, after which n3 died."""
    config = {"gc_grace_ms": 20_000, "stamp_age_ms_max": 10_000_000, "cache_bytes_max": 0} | config
    cluster = warm_cluster(config=config, groups=GROUPS)
    old, cut = make_timestamp(START.wall_ms - 100_000), make_timestamp(START.wall_ms - 50_000)
    records = [make_record(key, b"v", 0, old, 9) for key in KEYS]
    keyspace, epoch = placement(cluster).keyspace_id, placement(cluster).epoch
    for node in cluster.nodes:
        cluster.request(
            ReplicaWriteRequest(keyspace, epoch, records, watermarks=[0] * len(KEYS)), node
        )
    for kind in (GCFenceRequest, GCWatermarkRequest):
        for node in cluster.nodes:
            (reply,) = cluster.request(kind(keyspace, epoch, list(range(GROUPS)), cut), node)
            assert all(reply.accepted)
    cluster.pass_ms(500)
    cluster.unreachable.add("n3")
    cluster.pass_ms(6_000)
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    return cluster


def refused(cluster: Cluster) -> list[str]:
    return [
        part.failure.reason
        for part in cluster.request(GetRequest("default", KEYS), "n1")
        if isinstance(part, ErrorResponse)
    ]


def test_every_key_can_be_read_while_a_dead_node_is_replaced() -> None:
    """The read brings it to the newcomer, which stands under no floor yet."""
    cluster = collected(repair_pause_ms=10)
    while cluster.nodes["n1"].layout.change is not None:
        assert refused(cluster) == []
        cluster.pass_ms(100)
    assert refused(cluster) == []


@pytest.mark.parametrize("after_ms", [0, 3_000])
def test_what_only_one_replica_is_left_with_is_read_and_copied_after_a_loss(after_ms: int) -> None:
    cluster = collected(repair_pause_ms=250, repair_page_rows=2, recover_after_ms=0, repair=True)
    cluster.pass_ms(after_ms)  # n4 has begun to copy
    found = plan_unsafe_recovery(
        cluster.nodes["n1"].layout, [NodeId("n2"), NodeId("n3")], 777, KeyspaceId(888)
    )
    assert isinstance(found, UnsafeRecovery)
    for node in ("n2", "n3"):
        del cluster.nodes[node], cluster.disks[node]
    cluster.unreachable.clear()
    cluster.layout = found.layout
    for node in ("n1", "n4"):
        disk = cluster.disks[node]
        stored = DirectoryState(NodeId(node), 1, found.layout, dict(disk.metadata))
        for name, fact in metadata_changes(stored, found).items():
            disk.metadata.pop(name, None)
            if fact is not None:
                disk.metadata[name] = fact
    cluster.nodes = {node: cluster.start(node, starts=2) for node in ("n1", "n4")}
    cluster.run()
    cluster.pass_ms(10_000)
    assert refused(cluster) == []
    cluster.pass_ms(20_000)
    assert cluster.nodes["n1"].layout.change is None
    assert all(len(cluster.rows(key)) == 2 for key in KEYS)
