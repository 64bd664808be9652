"""Tests for tombstone GC: its coordinator, the order of its steps, and failed attempts."""

from collections.abc import Callable

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_record
from dynakv.core.store.operations import ScanRecords
from dynakv.core.topology.layout import META_NAME
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import GCFenceRequest, GCWatermarkRequest, MerkleCompareRequest
from dynakv.node.repair.session import RepairOutcome, RepairResult
from dynakv.node.repair.tombstone_gc import TombstoneGC
from dynakv.node.replica.gc_fence import GCFenceService
from tests.support.cluster import START, Cluster, warm_cluster
from tests.support.tombstone_gc import GCDriver

INTERVAL_MS = 1_000
CONFIG: dict[str, object] = {
    "gc_grace_ms": 20_000,
    "stamp_age_ms_max": 10_000_000,
    "gc_interval_ms": INTERVAL_MS,
    "gc_pause_ms": 0,
    "repair_pause_ms": 0,
}
OLD = make_timestamp(START.wall_ms - 100_000)
VALUE = make_record(b"k", b"v", 0, OLD - 1, 9)
TOMBSTONE = make_record(b"k", None, 0, OLD, 9)


def cluster_with_gc(nodes: int = 3, **config: object) -> GCDriver:
    return GCDriver(warm_cluster(nodes, config={**CONFIG, **config}))


def run_gc(gc: GCDriver, rounds: int = 1) -> None:
    """Wait until every node has completed its GC rounds and has purged."""
    gc.cluster.pass_ms((2 * rounds + 1) * INTERVAL_MS)


def purged_counts(cluster: Cluster) -> dict[str, int]:
    """Return the number of rows that each node has purged."""
    return {name: n.context.metrics.gc_purged_records for name, n in cluster.nodes.items()}


def test_a_tombstone_on_all_replicas_is_purged_everywhere() -> None:
    gc = cluster_with_gc()
    for node in gc.cluster.nodes:
        gc.write(node, TOMBSTONE)
    run_gc(gc)
    assert gc.cluster.rows(b"k") == {}
    assert purged_counts(gc.cluster) == {"n1": 1, "n2": 1, "n3": 1}


def test_a_tombstone_on_one_replica_is_repaired_before_it_is_purged() -> None:
    """The deleted value on the other replicas must not return, wherever the tombstone is."""
    for holder in ("n1", "n2", "n3"):
        gc = cluster_with_gc()
        cluster = gc.cluster
        other = next(k for k in (b"o%d" % i for i in range(9_999)) if _is_in_group(gc, k))
        # Gives the coordinator a reason to start.
        gc.write("n1", make_record(other, None, 0, OLD, 9))
        for node in cluster.nodes:
            gc.write(node, TOMBSTONE if node == holder else VALUE)
        run_gc(gc, 2)
        assert cluster.rows(b"k") == {}
        assert cluster.rows(other) == {}


def _is_in_group(gc: GCDriver, key: bytes) -> bool:
    placement = gc.cluster.nodes["n1"].context.topology.by_name["default"]
    return placement.groups_of([key]) == [gc.group]


def test_a_recent_tombstone_waits_for_the_grace_period() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    cluster.put(b"k", None)
    run_gc(gc)
    assert len(cluster.rows(b"k")) == 3
    assert cluster.requests_sent(GCFenceRequest) == []
    cluster.pass_ms(20_000)
    run_gc(gc)
    assert cluster.rows(b"k") == {}


def test_a_group_without_purgeable_records_is_only_scanned() -> None:
    gc = cluster_with_gc()
    gc.cluster.put(b"k", b"v")
    run_gc(gc, 20)
    assert gc.cluster.requests_sent(GCFenceRequest) == []
    assert len(gc.cluster.rows(b"k")) == 3


def test_an_expired_value_is_purged_and_a_live_one_is_kept() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    cluster.put(b"k", b"short", ttls_ms=[1_000])
    cluster.put(b"l", b"long", ttls_ms=[1_000_000])
    cluster.pass_ms(25_000)
    assert cluster.rows(b"k") == {}
    assert len(cluster.rows(b"l")) == 3


def test_gc_waits_for_a_replica_that_is_down_and_reports_it() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    for node in cluster.nodes:
        gc.write(node, TOMBSTONE)
    cluster.unreachable.add("n3")
    cluster.pass_ms(6_000)
    assert set(cluster.rows(b"k")) == {"n1", "n2", "n3"}
    tombstone_gc = cluster.nodes["n1"].tombstone_gc
    assert tombstone_gc.waits_for() == {"n3": 1}
    assert tombstone_gc.tombstones_waiting() == {gc.keyspace: 1, cluster.layout.meta.keyspace_id: 0}
    status = cluster.nodes["n1"].status()
    assert status.tombstones_waiting == {"default": 1, META_NAME: 0}
    assert status.gc_waits_for == {"n3": 1}
    cluster.unreachable.clear()
    cluster.pass_ms(6_000)
    assert cluster.rows(b"k") == {}
    assert tombstone_gc.waits_for() == {}
    assert tombstone_gc.tombstones_waiting() == {gc.keyspace: 0, cluster.layout.meta.keyspace_id: 0}


def test_a_replica_that_rejects_the_fence_ends_the_attempt() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    for node in cluster.nodes:
        gc.write(node, TOMBSTONE)
    cluster.nodes["n2"].context.store.recovering[gc.keyspace, gc.group] = {}
    run_gc(gc)
    assert len(cluster.rows(b"k")) == 3
    assert cluster.requests_sent(GCWatermarkRequest) == []
    assert cluster.nodes["n1"].tombstone_gc.waits_for() == {"n2": 1}


def test_a_failed_repair_ends_the_attempt() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    for node in cluster.nodes:
        gc.write(node, TOMBSTONE)
    cluster.failing["n3", MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    run_gc(gc)
    assert len(cluster.rows(b"k")) == 3
    assert cluster.requests_sent(GCWatermarkRequest) == []
    cluster.failing.clear()
    run_gc(gc)
    assert cluster.rows(b"k") == {}


def test_a_replica_that_missed_the_watermark_adopts_it_from_a_later_repair() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    for node in cluster.nodes:
        gc.write(node, TOMBSTONE)
    cluster.failing["n3", GCWatermarkRequest] = FailureReason.CONNECTION_LOST
    run_gc(gc)
    assert list(cluster.rows(b"k")) == ["n3"]
    ended: list[RepairResult] = []
    cluster.nodes["n3"].anti_entropy.repair_group(gc.keyspace, gc.group, "n1", ended.append)  # type: ignore[arg-type]
    cluster.pass_ms(1_500)
    assert [result.outcome for result in ended] == [RepairOutcome.DONE]
    assert cluster.rows(b"k") == {}


def test_only_the_replica_with_the_smallest_id_coordinates() -> None:
    gc = cluster_with_gc(5)
    cluster = gc.cluster
    for node in cluster.replicas_of(b"k"):
        gc.write(node, TOMBSTONE)
    run_gc(gc)
    assert cluster.rows(b"k") == {}
    coordinators = {sender for sender, _ in cluster.requests_sent(GCFenceRequest)}
    assert coordinators == {min(cluster.replicas_of(b"k"))}


def test_a_node_with_an_unsynchronized_clock_starts_no_gc() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    for node in cluster.nodes:
        gc.write(node, TOMBSTONE)
    cluster.skew_ms["n1"] = 3_600_000
    run_gc(gc)
    assert cluster.requests_sent(GCFenceRequest) == []
    assert len(cluster.rows(b"k")) == 3


def test_a_single_node_purges_on_its_own() -> None:
    gc = GCDriver(warm_cluster(1, replicas=1, config=CONFIG))
    gc.write("n1", TOMBSTONE)
    run_gc(gc)
    assert gc.cluster.rows(b"k") == {}


def test_scans_are_throttled() -> None:
    gc = cluster_with_gc(gc_pause_ms=100)
    gc.cluster.sent.clear()
    gc.cluster.pass_ms(2_000)
    scans = [a for n, a in gc.cluster.sent if n == "n1" and isinstance(a.message, ScanRecords)]
    assert 0 < len(scans) <= 21


def test_two_repair_passes_run_between_fence_and_watermark() -> None:
    """Check the order of the steps with a repair function that the test controls."""
    gc = cluster_with_gc(gc_interval_ms=0)
    cluster = gc.cluster
    for node in cluster.nodes:
        gc.write(node, TOMBSTONE)
    ctx = cluster.nodes["n1"].context
    steps: list[str] = []
    callbacks: list[Callable[[RepairResult], None]] = []

    def sync(
        keyspace_id: int, group: int, peer: str, callback: Callable[[RepairResult], None]
    ) -> None:
        assert (keyspace_id, group) == (gc.keyspace, gc.group)
        assert [to for _, to in cluster.requests_sent(GCFenceRequest)] == ["n2", "n3"]
        assert cluster.requests_sent(GCWatermarkRequest) == []
        steps.append(peer)
        callbacks.append(callback)

    config = ctx.config
    ctx.config = type(config)(config.node_id, **{**CONFIG, "gc_interval_ms": 10})  # type: ignore[arg-type]
    TombstoneGC(ctx, GCFenceService(ctx, lambda *_: None), sync)
    cluster.pass_ms(3_000)
    while callbacks:
        callbacks.pop()(RepairResult(RepairOutcome.DONE))
        cluster.run()
    assert steps == ["n2", "n3", "n2", "n3"]
    assert [to for _, to in cluster.requests_sent(GCWatermarkRequest)] == ["n2", "n3"]


def test_an_old_write_during_the_repair_passes_is_rejected() -> None:
    gc = cluster_with_gc()
    cluster = gc.cluster
    for node in cluster.nodes:
        gc.write(node, TOMBSTONE)
    cluster.hold("n3", MerkleCompareRequest)
    run_gc(gc)
    late: Record = make_record(b"k", b"late", 0, OLD - 50, 8)
    assert cluster.requests_sent(GCFenceRequest) != []
    gc.write("n2", late)
    assert cluster.rows(b"k")["n2"] == TOMBSTONE
    other = make_record(b"k", b"late", 0, OLD + 50, 8)
    assert gc.write("n2", other).statuses is not None
    cluster.release("n3")
    run_gc(gc)
    assert cluster.rows(b"k") == {}
