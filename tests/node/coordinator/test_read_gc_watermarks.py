"""Tests for reads, scans and expires of keys that some replicas have already purged."""

from typing import Any

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_record
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import ConsistencyLevel, Join, Member, NodeId
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import (
    ErrorResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    ListRequest,
    ListResponse,
)
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import KeyDigestsRequest
from dynakv.node.messages.replica import (
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaScanResponse,
    ReplicaWriteRequest,
)
from tests.support.cluster import START, Cluster, failure_of, get_response_of, put_response_of
from tests.support.tombstone_gc import CUTOFF, OLD_MS, GCDriver, gc_cluster

T_OLD = make_timestamp(OLD_MS)
VALUE = make_record(b"k", b"v", 0, T_OLD - 5, 9)
TOMBSTONE = make_record(b"k", None, 0, T_OLD, 9)


def purged_on(*purged_nodes: str, **config: Any) -> GCDriver:
    """Return a driver for a cluster in which the given replicas have purged a shared tombstone."""
    gc = GCDriver(gc_cluster(cache_bytes_max=0, **config))
    for node in gc.cluster.nodes:
        gc.write(node, TOMBSTONE)
    gc.run_gc(*purged_nodes)
    assert set(gc.cluster.rows(b"k")) == set(gc.cluster.nodes) - set(purged_nodes)
    gc.cluster.sent.clear()
    return gc


def make_responses_stale(gc: GCDriver, node: str, record: Record) -> None:
    """Make a node respond to reads as it would have before the GC."""

    def alter(node_id: str, response: object) -> object:
        if node_id == node and isinstance(response, ReplicaReadResponse):
            return ReplicaReadResponse(None, [record], None)
        return response

    gc.cluster.alter = alter


def test_a_tombstone_is_not_written_back_to_a_replica_that_purged_it() -> None:
    for level in (ConsistencyLevel.ALL, ConsistencyLevel.QUORUM):
        gc = purged_on("n2")
        for at in gc.cluster.nodes:
            assert gc.cluster.get(b"k", at, level) in {None, TOMBSTONE}
        assert gc.cluster.requests_sent(ReplicaWriteRequest) == []
        assert "n2" not in gc.cluster.rows(b"k")


def test_an_absent_key_without_a_watermark_gets_the_tombstone() -> None:
    gc = GCDriver(gc_cluster(cache_bytes_max=0))
    gc.write("n1", TOMBSTONE)
    assert gc.cluster.get(b"k", "n1", ConsistencyLevel.ALL) == TOMBSTONE
    assert len(gc.cluster.rows(b"k")) == 3


def test_a_response_from_before_the_gc_does_not_resurrect_a_value() -> None:
    gc = purged_on("n1", "n2", "n3")
    make_responses_stale(gc, "n2", VALUE)
    gc.cluster.unreachable.add("n3")
    assert gc.cluster.get(b"k", "n1") is None
    assert gc.cluster.rows(b"k") == {}


def test_a_late_stale_response_causes_no_repair() -> None:
    gc = purged_on("n1", "n2", "n3")
    make_responses_stale(gc, "n3", VALUE)
    assert gc.cluster.get(b"k", "n1", ConsistencyLevel.ALL) is None
    assert gc.cluster.get(b"k", "n1", ConsistencyLevel.ONE) is None
    assert gc.cluster.rows(b"k") == {}


def test_an_old_live_value_is_repaired_under_its_watermark() -> None:
    gc = GCDriver(gc_cluster(cache_bytes_max=0))
    gc.run_gc()  # All replicas now have the same watermark.
    gc.write("n1", VALUE, watermark=CUTOFF)
    found = gc.cluster.get(b"k", "n1", ConsistencyLevel.ALL)
    assert found == VALUE
    assert len(gc.cluster.rows(b"k")) == 3


def test_an_old_value_is_repaired_while_the_first_gc_is_in_progress() -> None:
    gc = GCDriver(gc_cluster(cache_bytes_max=0))
    gc.write("n1", VALUE)
    for node in gc.cluster.nodes:
        gc.raise_fence(node)
    assert gc.cluster.get(b"k", "n1", ConsistencyLevel.ALL) == VALUE
    assert len(gc.cluster.rows(b"k")) == 3


def test_a_rejected_blocking_read_repair_fails_the_read_and_queues_anti_entropy() -> None:
    """Two responses with watermark 0 differ, and the stale replica then raises its watermark."""
    gc = GCDriver(gc_cluster(cache_bytes_max=0))
    cluster = gc.cluster
    gc.write("n1", VALUE)
    cluster.unreachable.add("n3")
    cluster.hold("n2", ReplicaWriteRequest)
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    gc.raise_fence("n2")
    gc.raise_watermark("n2")
    cluster.release("n2")
    (part,) = cluster.responses_to(call_id)
    assert isinstance(part, ErrorResponse)
    assert part.failure.kind is ErrorKind.UNAVAILABLE
    assert (gc.keyspace, gc.group, NodeId("n2")) in cluster.nodes["n1"].context.tasks.repair_queue
    assert list(cluster.rows(b"k")) == ["n1"]


def test_a_row_read_before_the_watermark_rose_is_not_reported_with_it() -> None:
    gc = GCDriver(gc_cluster(cache_bytes_max=0))
    cluster = gc.cluster
    gc.write("n1", VALUE)
    gc.raise_fence("n1")
    cluster.hold_disk("n1")
    call_id = cluster.submit(ReplicaReadRequest(gc.keyspace, gc.epoch, [b"k"]))
    cluster.run()
    (read,) = cluster.held_disks["n1"]
    response = cluster.disks["n1"].serve(read.message)
    cluster.held_disks["n1"].clear()
    cluster.release_disk("n1")
    gc.write("n1", TOMBSTONE, watermark=0)
    gc.raise_watermark("n1")
    cluster.nodes["n1"].handle_response(read.call_id, response, cluster.clock_of("n1"))
    cluster.run()
    (loaded,) = cluster.responses_to(call_id)
    assert isinstance(loaded, ReplicaReadResponse)
    assert loaded.watermarks == [CUTOFF]
    assert loaded.records != [VALUE]


def test_expire_of_a_purged_key_does_not_apply() -> None:
    gc = purged_on("n1", "n2", "n3")
    parts = gc.cluster.request(ExpireRequest("default", [b"k"], [60_000]))
    assert parts == [ExpireResponse([0], [False])]
    assert gc.cluster.rows(b"k") == {}


def test_a_scan_reports_the_watermarks_of_its_groups() -> None:
    gc = purged_on("n1")
    groups = [gc.group, (gc.group + 1) % 64]
    scan = ReplicaScanRequest(gc.keyspace, gc.epoch, groups, b"", None, None, 10, False)
    (page,) = gc.cluster.request(scan)
    assert isinstance(page, ReplicaScanResponse)
    assert page.watermarks == [CUTOFF, 0]
    (page,) = gc.cluster.request(scan, "n2")
    assert isinstance(page, ReplicaScanResponse)
    assert page.watermarks is None


def test_a_list_neither_returns_nor_repairs_obsolete_records() -> None:
    gc = GCDriver(gc_cluster(cache_bytes_max=0))
    cluster = gc.cluster
    gc.run_gc("n1")
    row_id = (gc.keyspace, gc.group, b"k")
    cluster.disks["n2"].rows[row_id] = cluster.disks["n3"].rows[row_id] = VALUE
    for keys_only in (False, True):
        (listed,) = cluster.request(ListRequest("default", b"k", b"l", keys_only=keys_only))
        assert isinstance(listed, ListResponse)
        assert listed.records == []
    assert cluster.requests_sent(ReplicaWriteRequest) == []


def test_repairs_by_a_list_pass_the_gc_fence() -> None:
    gc = GCDriver(gc_cluster(cache_bytes_max=0))
    cluster = gc.cluster
    gc.write("n1", make_record(b"k", b"older", 0, T_OLD - 9, 9))
    gc.write("n2", VALUE)
    for node in cluster.nodes:
        gc.raise_fence(node)
    cluster.unreachable.add("n3")
    (listed,) = cluster.request(ListRequest("default", b"k", b"l"))
    assert isinstance(listed, ListResponse)
    assert cluster.rows(b"k") == {"n1": VALUE, "n2": VALUE}


def test_a_value_written_after_the_purge_is_read_normally() -> None:
    gc = purged_on("n1", "n2")
    cluster: Cluster = gc.cluster
    cluster.put(b"k", b"new")
    found = get_response_of(cluster.request(GetRequest("default", [b"k"])))
    assert found.records[0] is not None
    assert found.records[0].value == b"new"
    assert found.records[0].value_time > make_timestamp(START.wall_ms)


def test_a_read_of_a_purged_key_still_needs_a_quorum() -> None:
    gc = purged_on("n1", "n2", "n3")
    gc.cluster.failing["n2", ReplicaReadRequest] = FailureReason.CONNECTION_LOST
    gc.cluster.failing["n3", ReplicaReadRequest] = FailureReason.CONNECTION_LOST
    assert (
        failure_of(gc.cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE
    )


def test_an_unpurged_tombstone_is_not_sent_to_replicas_that_purged_it() -> None:
    gc = purged_on("n1", "n2", "n3")
    gc.cluster.disks["n2"].rows[gc.keyspace, gc.group, b"k"] = TOMBSTONE
    assert gc.cluster.get(b"k", "n1", ConsistencyLevel.ALL) == TOMBSTONE
    assert set(gc.cluster.rows(b"k")) == {"n2"}


def test_a_page_read_before_the_watermark_rose_is_not_reported_with_it() -> None:
    gc = GCDriver(gc_cluster())
    cluster = gc.cluster
    gc.write("n1", TOMBSTONE)
    gc.raise_fence("n1")
    cluster.hold_disk("n1")
    scan = ReplicaScanRequest(gc.keyspace, gc.epoch, [gc.group], b"", None, None, 10, False)
    call_id = cluster.submit(scan)
    cluster.run()
    (read,) = cluster.held_disks["n1"]
    response = cluster.disks["n1"].serve(read.message)
    cluster.held_disks["n1"].clear()
    cluster.release_disk("n1")
    gc.raise_watermark("n1")
    cluster.pass_ms(100)
    cluster.nodes["n1"].handle_response(read.call_id, response, cluster.clock_of("n1"))
    cluster.run()
    assert cluster.responses_to(call_id) == [ReplicaScanResponse([], None, [CUTOFF])]


def test_a_joining_replica_reports_no_watermark() -> None:
    """It may learn a watermark before it has streamed the live rows that are older than it."""
    cluster = gc_cluster(cache_bytes_max=0)
    put_response_of(cluster.put(b"k", b"v"))
    for node in ("n1", "n2", "n3"):
        # Prevent streaming.
        cluster.failing[node, KeyDigestsRequest] = FailureReason.CONNECTION_LOST
    new = Member(NodeId("n4"), "127.0.0.1:4")
    cluster.request(ChangeRing((Join(new),), apply=True))
    cluster.admit("n4")
    cluster.pass_ms(1_000)
    placement = cluster.nodes["n4"].context.topology.by_name["default"]
    group = next(
        group
        for group in placement.transitions
        if placement.is_joining(group, NodeId("n4")) and placement.is_leaderless_replica[group]
    )
    key = next(k for i in range(99_999) if placement.groups_of([k := b"%d" % i]) == [group])
    gc_watermarks = cluster.nodes["n4"].context.store.gc_watermarks
    gc_watermarks.request_watermark(placement.keyspace_id, group, CUTOFF)
    gc_watermarks.activate_watermark(placement.keyspace_id, group, CUTOFF)
    load = ReplicaReadRequest(placement.keyspace_id, placement.epoch, [key])
    assert cluster.request(load, "n4") == [ReplicaReadResponse(None, [None], None)]
    scan = ReplicaScanRequest(
        placement.keyspace_id, placement.epoch, [group], b"", None, None, 10, False
    )
    (page,) = cluster.request(scan, "n4")
    assert isinstance(page, ReplicaScanResponse)
    assert page.watermarks is None
