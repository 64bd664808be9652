"""Tests that values older than the GC watermark stay readable while replicas change."""

import pytest

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import make_record
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import KeyspaceId, Member, NodeId, Replace
from dynakv.core.topology.unsafe_recovery import UnsafeRecovery, plan_unsafe_recovery
from dynakv.node.messages.client import ErrorResponse, GetRequest
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
)
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.state.placement import Placement
from dynakv.storage.unsafe_recovery import DirectoryState, metadata_changes
from tests.support.cluster import START, Cluster, warm_cluster

GROUPS = 16
KEYS = [b"%d" % i for i in range(100)]
NEW = Member(NodeId("n4"), "127.0.0.1:4")


def placement(cluster: Cluster) -> Placement:
    return cluster.nodes["n1"].context.topology.by_name["default"]


def cluster_replacing_n3(**config: object) -> Cluster:
    """Return a cluster whose keys are older than its watermarks, and in which n4 replaces n3."""
    config = {"gc_grace_ms": 20_000, "stamp_age_ms_max": 10_000_000, "cache_bytes_max": 0} | config
    cluster = warm_cluster(config=config, groups=GROUPS)
    old, cutoff = make_timestamp(START.wall_ms - 100_000), make_timestamp(START.wall_ms - 50_000)
    records = [make_record(key, b"v", 0, old, 9) for key in KEYS]
    keyspace, epoch = placement(cluster).keyspace_id, placement(cluster).epoch
    for node in cluster.nodes:
        cluster.request(
            ReplicaWriteRequest(keyspace, epoch, records, watermarks=[0] * len(KEYS)), node
        )
    for kind in (GCFenceRequest, GCWatermarkRequest):
        for node in cluster.nodes:
            (response,) = cluster.request(kind(keyspace, epoch, list(range(GROUPS)), cutoff), node)
            assert isinstance(response, GCFenceResponse | GCWatermarkResponse)
            assert all(response.accepted)
    cluster.pass_ms(500)
    cluster.unreachable.add("n3")
    cluster.pass_ms(6_000)
    cluster.request(ChangeRing((Replace(NodeId("n3"), NEW),), apply=True))
    cluster.admit("n4")
    return cluster


def read_errors(cluster: Cluster) -> list[str]:
    return [
        part.failure.reason
        for part in cluster.request(GetRequest("default", KEYS), "n1")
        if isinstance(part, ErrorResponse)
    ]


def test_every_key_can_be_read_while_a_dead_node_is_replaced() -> None:
    """Read repair copies the keys to the new replica, which reports no watermark yet."""
    cluster = cluster_replacing_n3(repair_pause_ms=10)
    while cluster.nodes["n1"].layout.change is not None:
        assert read_errors(cluster) == []
        cluster.pass_ms(100)
    assert read_errors(cluster) == []


@pytest.mark.parametrize("after_ms", [0, 3_000])
def test_rows_left_on_one_replica_are_readable_and_copied_after_an_unsafe_recovery(
    after_ms: int,
) -> None:
    cluster = cluster_replacing_n3(
        repair_pause_ms=250, repair_page_rows=2, recover_after_ms=0, repair=True
    )
    cluster.pass_ms(after_ms)  # n4 has started to stream.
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
        for name, encoded in metadata_changes(stored, found).items():
            disk.metadata.pop(name, None)
            if encoded is not None:
                disk.metadata[name] = encoded
    cluster.nodes = {node: cluster.start(node, starts=2) for node in ("n1", "n4")}
    cluster.run()
    cluster.pass_ms(10_000)
    assert read_errors(cluster) == []
    cluster.pass_ms(20_000)
    assert cluster.nodes["n1"].layout.change is None
    assert all(len(cluster.rows(key)) == 2 for key in KEYS)
