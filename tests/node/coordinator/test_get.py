"""Tests for the results that a get returns to clients."""

from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaWriteRequest
from tests.support.cluster import (
    diverged_cluster,
    get_response_of,
    put_response_of,
    value_of,
    warm_cluster,
)


def test_an_absent_key_is_none_and_a_deleted_one_a_tombstone() -> None:
    cluster = warm_cluster()
    assert cluster.get(b"k") is None
    cluster.put(b"k", b"v")
    time = put_response_of(cluster.put(b"k", None)).times[0]
    record = cluster.get(b"k")
    assert record is not None
    assert (record.value, record.value_time) == (None, time)


def test_an_expired_record_reads_as_a_tombstone_and_is_unchanged_on_disk() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v", ttls_ms=[100])
    before = cluster.rows(b"k")
    cluster.pass_ms(200)
    record = cluster.get(b"k")
    assert record is not None
    assert record.value is None
    assert cluster.rows(b"k") == before


def test_the_level_and_r_determine_how_many_replicas_are_read() -> None:
    cases = (
        (ConsistencyLevel.ONE, 0, 0),
        (ConsistencyLevel.QUORUM, 0, 1),
        (ConsistencyLevel.ALL, 0, 2),
        (None, 0, 1),
        (None, 3, 2),
    )
    for level, r, others in cases:
        cluster = warm_cluster()
        cluster.put(b"k", b"v")
        cluster.sent.clear()
        assert value_of(cluster.request(GetRequest("default", [b"k"], level, r))) == b"v"
        assert len(cluster.requests_sent(ReplicaReadRequest)) == others


def test_level_one_may_return_a_stale_value() -> None:
    cluster = diverged_cluster("n2")
    assert value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ONE))) == b"old"
    assert (
        value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.QUORUM), "n2"))
        == b"new"
    )


def test_level_all_returns_a_value_that_only_one_replica_has() -> None:
    cluster = diverged_cluster("n3")
    assert value_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))) == b"new"


def test_registers_of_different_replicas_are_merged() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", b"old", w=3, ttls_ms=[60_000])
    for node in ("n1", "n3"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"new", at="n2", w=1, expiries_ms=[-1])
    cluster.failing.clear()
    (record,) = get_response_of(
        cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    ).records
    assert record is not None
    assert record.value == b"new"
    assert record.expiry_ms > 0
    assert record.expiry_time < record.value_time
