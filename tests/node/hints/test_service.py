"""Tests for storing hints: which writes become hints, for which targets, within which limits."""

from typing import Any

import pytest

from dynakv import limits
from dynakv.core.record import Record, make_record
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import CountRecords, MergeRecords
from dynakv.core.topology.layout import ConsistencyLevel, NodeId
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.node.messages.client import ExpireRequest, PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import KeyStatus, ReplicaWriteRequest, ReplicaWriteResponse
from tests.support.cluster import Cluster, failure_of, put_response_of, values, warm_cluster
from tests.support.hints import counter, drain_repair_queue

HINT_BYTES_MAX = 1 << 20


def cluster_with_hinting(nodes: int = 3, **config: object) -> Cluster:
    """Return a warm cluster that has hinted handoff enabled and no hints yet."""
    config = {"hint_bytes_max": HINT_BYTES_MAX, "cache_bytes_max": 0, **config}
    return warm_cluster(nodes, config=config)


def cluster_failing_writes_to(
    peer: str, reason: FailureReason = FailureReason.CONNECTION_LOST, **config: Any
) -> Cluster:
    """Return a cluster in which all write requests to `peer` fail."""
    cluster = cluster_with_hinting(**config)
    cluster.failing[peer, ReplicaWriteRequest] = reason
    return cluster


# --- which writes become hints ---------------------------------------------------------------


@pytest.mark.parametrize(
    "reason", [FailureReason.CONNECTION_LOST, FailureReason.UNREACHABLE, FailureReason.NO_SPACE]
)
def test_a_replica_that_missed_an_acknowledged_put_gets_a_hint(reason: FailureReason) -> None:
    cluster = cluster_failing_writes_to("n3", reason)
    put_response_of(cluster.put(b"k", b"v"))
    (row,) = cluster.hints("n1", "n3").values()
    assert row == cluster.disks["n1"].rows[_row_id(cluster, b"k")]
    assert cluster.hints("n1", "n2") == {}
    assert cluster.hints("n2", "n3") == {}
    assert counter(cluster, "hints_stored") == 1
    (stats,) = cluster.nodes["n1"].hints.pending()
    assert (stats.node_id, stats.rows) == ("n3", 1)
    assert stats.bytes == 2 + limits.repair.HINT_ROW_OVERHEAD_BYTES


def test_deletes_and_expiry_changes_become_hints_too() -> None:
    cluster = cluster_with_hinting()
    put_response_of(cluster.put(b"k", b"v"))
    put_response_of(cluster.put(b"d", b"v"))
    cluster.failing["n3", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.request(ExpireRequest("default", [b"k"], ttls_ms=[60_000]))
    put_response_of(cluster.put(b"d", None))
    hints = cluster.hints("n1", "n3")
    assert isinstance(hints[b"k"], Record)
    assert (hints[b"k"].value_time, hints[b"k"].expiry_ms > 0) == (0, True)
    assert isinstance(hints[b"d"], Record)
    assert hints[b"d"].value is None


def test_a_replica_that_is_silent_until_the_deadline_gets_a_hint() -> None:
    cluster = cluster_with_hinting()
    cluster.hold("n3", ReplicaWriteRequest)
    put_response_of(cluster.put(b"k", b"v", timeout_ms=300))
    assert cluster.hints("n1", "n3") == {}
    cluster.pass_ms(400)
    assert set(cluster.hints("n1", "n3")) == {b"k"}


def test_every_error_except_not_replica_and_gc_fenced_creates_a_hint() -> None:
    for status in (
        KeyStatus.TIMESTAMP_IN_FUTURE,
        KeyStatus.CHECKSUM_MISMATCH,
        KeyStatus.RECOVERING,
    ):
        cluster = cluster_returning_status("n3", status)
        put_response_of(cluster.put(b"k", b"v"))
        assert set(cluster.hints("n1", "n3")) == {b"k"}, status
    cluster = cluster_returning_status("n3", KeyStatus.NOT_REPLICA)
    put_response_of(cluster.put(b"k", b"v"))
    assert (cluster.hints("n1", "n3"), drain_repair_queue(cluster)) == ({}, [])
    cluster = cluster_returning_status("n3", KeyStatus.GC_FENCED)
    put_response_of(cluster.put(b"k", b"v"))
    assert (cluster.hints("n1", "n3"), drain_repair_queue(cluster)) == ({}, ["n3"])


def cluster_returning_status(peer: str, status: KeyStatus) -> Cluster:
    cluster = cluster_with_hinting()

    def alter(node: str, response: object) -> object:
        refused = node == peer and isinstance(response, ReplicaWriteResponse)
        return ReplicaWriteResponse([status], None) if refused else response

    cluster.alter = alter
    return cluster


def test_an_unknown_outcome_with_one_acknowledgement_makes_hints() -> None:
    cluster = cluster_failing_writes_to("n2")
    cluster.failing["n3", ReplicaWriteRequest] = FailureReason.UNREACHABLE
    failure_of(cluster.put(b"k", b"v"))
    assert set(cluster.hints("n1", "n2")) == set(cluster.hints("n1", "n3")) == {b"k"}


def test_a_write_that_no_replica_stored_creates_no_hint() -> None:
    # The first reason gives a refusal, and the second an unknown outcome.
    for reason in (FailureReason.UNREACHABLE, FailureReason.CONNECTION_LOST):
        cluster = cluster_with_hinting(5)
        key = cluster.key_on("n2", "n3", "n4", absent=("n1",))
        for node in ("n2", "n3", "n4"):
            cluster.failing[node, ReplicaWriteRequest] = reason
        failure_of(cluster.put(key, b"v"))
        cluster.pass_ms(3_000)
        assert all(not cluster.hints("n1", node) for node in cluster.nodes)
        assert drain_repair_queue(cluster) == []


def test_a_hint_does_not_count_towards_the_quorum() -> None:
    cluster = cluster_failing_writes_to("n3")
    failure_of(cluster.put(b"k", b"v", level=ConsistencyLevel.ALL))
    cluster = cluster_failing_writes_to("n3")
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    failure_of(cluster.put(b"k", b"v"))


def test_the_response_does_not_wait_for_the_hint() -> None:
    cluster = cluster_with_hinting()
    cluster.hold("n3", ReplicaWriteRequest)
    parts = cluster.put(b"k", b"v", timeout_ms=300)
    cluster.hold_disk("n1")
    cluster.pass_ms(400)
    put_response_of(parts)
    assert cluster.hints("n1", "n3") == {}
    cluster.release_disk("n1")
    assert set(cluster.hints("n1", "n3")) == {b"k"}


def test_hints_for_one_key_are_merged() -> None:
    cluster = cluster_failing_writes_to("n3")
    for value in (b"1", b"22", b"333"):
        put_response_of(cluster.put(b"k", value))
    (row,) = cluster.hints("n1", "n3").values()
    assert isinstance(row, Record)
    assert row.value == b"333"
    (stats,) = cluster.nodes["n1"].hints.pending()
    assert (stats.rows, stats.bytes) == (1, 4 + limits.repair.HINT_ROW_OVERHEAD_BYTES)


def test_hints_that_replace_large_ones_are_written_in_parts_and_counted_correctly() -> None:
    cluster = cluster_failing_writes_to("n3", hint_bytes_max=1 << 30)
    keys = [b"%02d" % i for i in range(20)]
    for key in keys:
        cluster.put(key, bytes(1 << 20))
    cluster.sent.clear()
    cluster.request(PutRequest("default", keys, [None] * len(keys)))
    merges = [a.message for _, a in cluster.sent if isinstance(a.message, MergeRecords)]
    sizes = [len(m.records) for m in merges if m.keyspace != cluster.keyspace_id]
    assert sizes == [20, 4]
    (stats,) = cluster.nodes["n1"].hints.pending()
    assert (stats.rows, stats.bytes) == (20, 20 * (2 + limits.repair.HINT_ROW_OVERHEAD_BYTES))


def test_one_hint_transaction_is_in_flight_at_a_time_and_the_rest_is_buffered() -> None:
    cluster = cluster_failing_writes_to("n3")
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.hold_disk("n1")
    for i in range(5):
        cluster.nodes["n1"].hints.record_missed_write(
            cluster.nodes["n1"].context.topology.by_name["default"],
            NodeId("n3"),
            [_record(cluster, b"k%d" % i)],
            None,
        )
    cluster.run()
    merges = [
        request for request in cluster.held_disks["n1"] if isinstance(request.message, MergeRecords)
    ]
    assert len(merges) == 1
    cluster.release_disk("n1")
    assert len(cluster.hints("n1", "n3")) == 5
    sizes = [
        len(request.message.records)
        for _, request in cluster.sent
        if isinstance(request.message, MergeRecords)
        and request.message.keyspace != cluster.keyspace_id
    ]
    assert sizes == [1, 4]


def test_a_write_missed_by_the_local_replica_queues_anti_entropy() -> None:
    cluster = cluster_with_hinting()
    cluster.put(b"k", b"old")
    cluster.nodes["n1"].set_disk_backlogged(backlogged=True)
    put_response_of(cluster.put(b"k", b"new"))
    assert sorted(drain_repair_queue(cluster)) == ["n2", "n3"]
    assert values(cluster, b"k")["n2"] == b"new"


# --- bounds ----------------------------------------------------------------------------------


def test_hints_beyond_the_byte_limit_queue_anti_entropy_and_are_logged_once() -> None:
    cluster = cluster_failing_writes_to(
        "n3", hint_bytes_max=3 * (limits.repair.HINT_ROW_OVERHEAD_BYTES + 4)
    )
    for i in range(5):
        put_response_of(cluster.put(b"k%d" % i, b"vv"))
    assert len(cluster.hints("n1", "n3")) == 3
    assert counter(cluster, "hints_dropped_for_space") == 2
    assert drain_repair_queue(cluster) == ["n3", "n3"]
    assert [event.event for event in cluster.events].count("hint_store_full") == 1


def test_no_hint_is_written_to_a_full_disk() -> None:
    cluster = cluster_failing_writes_to("n3")
    cluster.hold_disk("n2")
    call_parts = cluster.put(b"k", b"v", w=1)
    cluster.nodes["n1"].set_disk_usage(DiskUsage.ALMOST_FULL)
    cluster.release_disk("n2")
    put_response_of(call_parts)
    assert cluster.hints("n1", "n3") == {}
    assert drain_repair_queue(cluster) == ["n3"]
    assert counter(cluster, "hints_dropped_for_space") == 1


def test_buffered_hints_are_replaced_by_anti_entropy_when_the_disk_fills_up() -> None:
    cluster = cluster_failing_writes_to("n3")
    cluster.hold("n3", ReplicaWriteRequest)
    ctx = cluster.nodes["n1"].context
    cluster.hold_disk("n1")
    for i in range(3):
        record = _record(cluster, b"k%d" % i)
        cluster.nodes["n1"].hints.record_missed_write(
            ctx.topology.by_name["default"], NodeId("n3"), [record], None
        )
    cluster.nodes["n1"].set_disk_usage(DiskUsage.ALMOST_FULL)
    cluster.release_disk("n1")
    assert set(cluster.hints("n1", "n3")) == {b"k0"}
    assert drain_repair_queue(cluster) == ["n3", "n3"]


def test_a_write_that_is_already_too_old_creates_no_hint() -> None:
    cluster = cluster_failing_writes_to("n3", hint_age_ms=5_000)
    time = cluster.nodes["n1"].context.clock.hlc.last - (6_000 << 16)
    put_response_of(cluster.put(b"k", b"v", times=[time], writers=[7]))
    assert cluster.hints("n1", "n3") == {}
    assert counter(cluster, "hints_dropped_for_age") == 1
    assert drain_repair_queue(cluster) == ["n3"]


# --- restarts --------------------------------------------------------------------------------


@pytest.mark.slow
def test_existing_hints_are_counted_after_a_restart() -> None:
    cluster = cluster_failing_writes_to("n3")
    put_response_of(cluster.put(b"k", b"v"))
    (before,) = cluster.nodes["n1"].hints.pending()
    cluster.unreachable.add("n3")
    cluster.nodes["n1"] = cluster.start("n1", starts=2)
    cluster.run()
    (after,) = cluster.nodes["n1"].hints.pending()
    assert (after.rows, after.bytes) == (before.rows, before.bytes)
    counts = [a.message for s, a in cluster.sent if s == "n1"]
    for peer in ("n2", "n3"):
        assert counts.count(CountRecords(hint_keyspace_id(NodeId(peer), cluster.keyspace_id))) == 1


def _record(cluster: Cluster, key: bytes) -> Record:
    return make_record(key, b"v", 0, cluster.nodes["n1"].context.clock.hlc.last, 1)


def _row_id(cluster: Cluster, key: bytes) -> tuple[int, int, bytes]:
    (row_id,) = [w for w in cluster.disks["n1"].rows if w[2] == key and w[0] == cluster.keyspace_id]
    return row_id
