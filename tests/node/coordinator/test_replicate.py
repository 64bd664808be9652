"""A `ReplicateRequest` merges one record into one replica, under the clock and GC checks."""

import pytest

from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import ConsistencyLevel, Mode
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ReplicateRequest
from tests.support.cluster import START, Cluster, failure_of, put_response_of, values, warm_cluster
from tests.support.tombstone_gc import CUTOFF, GCDriver, gc_cluster

NOW = make_timestamp(START.wall_ms)


def replicate(
    cluster: Cluster,
    value: bytes | None,
    timestamp: int = NOW,
    at: str = "n1",
    key: bytes = b"k",
    expiry_ms: int = 0,
) -> list[object]:
    return cluster.request(ReplicateRequest("default", key, value, timestamp, expiry_ms), at)


def read_all(cluster: Cluster) -> Record:
    record = cluster.get(b"k", level=ConsistencyLevel.ALL)
    assert record is not None
    return record


def test_the_record_is_acknowledged_once_it_is_on_the_disk_of_one_replica() -> None:
    cluster = warm_cluster()
    cluster.hold_disk("n2")
    call = cluster.submit(ReplicateRequest("default", b"k", b"v", NOW), "n2")
    cluster.run()
    assert cluster.responses_to(call) == []
    cluster.release_disk("n2")
    assert put_response_of(cluster.responses_to(call)).times == [NOW]
    assert values(cluster, b"k") == {"n2": b"v"}


def test_the_record_with_the_higher_timestamp_wins() -> None:
    cluster = warm_cluster()
    for value, timestamp, kept in [(b"a", NOW, b"a"), (b"b", NOW - 1, b"a"), (None, NOW + 1, None)]:
        put_response_of(replicate(cluster, value, timestamp))
        assert values(cluster, b"k") == {"n1": kept}


def test_the_same_request_makes_the_same_record_on_every_node_and_at_every_time() -> None:
    cluster = warm_cluster(default_ttl_ms=60_000)
    replicate(cluster, b"v")
    first = cluster.rows(b"k")["n1"]
    cluster.pass_ms(100)
    for node in cluster.nodes:
        put_response_of(replicate(cluster, b"v", at=node))
    assert cluster.rows(b"k") == dict.fromkeys(cluster.nodes, first)
    assert read_all(cluster).expiry_ms == START.wall_ms + 60_000


def test_different_records_with_one_timestamp_converge() -> None:
    cluster = warm_cluster()
    replicate(cluster, b"a", at="n1")
    replicate(cluster, b"b", at="n2")
    replicate(cluster, b"b", at="n3", expiry_ms=START.wall_ms + 60_000)
    winner = read_all(cluster)
    assert cluster.rows(b"k") == dict.fromkeys(cluster.nodes, winner)


def test_the_timestamp_of_a_get_does_not_replace_the_value_but_the_next_one_does() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"put", times=[NOW], writers=[1 << 40])  # Small for a random 64-bit ID.
    timestamp = read_all(cluster).value_time
    for number in range(50):
        put_response_of(replicate(cluster, b"%d" % number, timestamp))
    assert read_all(cluster).value == b"put"
    replicate(cluster, b"next", timestamp + 1)
    assert read_all(cluster).value == b"next"


def test_a_later_put_through_the_same_node_is_newer() -> None:
    cluster = warm_cluster()
    put_response_of(replicate(cluster, b"ahead", make_timestamp(cluster.now.wall_ms + 250)))
    cluster.put(b"k", b"put")
    assert read_all(cluster).value == b"put"


@pytest.mark.parametrize(
    "timestamp",
    [0, *(START.wall_ms * 10**digits // 1000 for digits in (0, 3, 6, 9)), (1 << 64) - 1],
    ids=["zero", "s", "ms", "us", "ns", "largest"],
)
def test_a_timestamp_in_another_unit_is_rejected_with_the_right_one(timestamp: int) -> None:
    cluster = warm_cluster()
    failure = failure_of(replicate(cluster, b"v", timestamp))
    assert failure.kind is ErrorKind.INVALID
    assert f"timestamp is {timestamp}" in failure.reason
    assert str(make_timestamp(cluster.now.wall_ms)) in failure.reason
    assert cluster.rows(b"k") == {}


@pytest.mark.parametrize(
    ("key", "value_bytes", "expiry_ms", "field"),
    [(b"", 1, 0, "key"), (b"k", (1 << 20) + 1, 0, "value"), (b"k", 1, 1 << 62, "expires_at_ms")],
)
def test_the_limits_of_a_put_apply(
    key: bytes, value_bytes: int, expiry_ms: int, field: str
) -> None:
    failure = failure_of(replicate(warm_cluster(), bytes(value_bytes), NOW, "n1", key, expiry_ms))
    assert (failure.kind, failure.reason.split()[0]) == (ErrorKind.INVALID, field)


def test_a_node_whose_clock_is_out_of_sync_rejects_the_record() -> None:
    cluster = warm_cluster()
    cluster.skew_ms["n1"] = 3_600_000
    for timestamp in (NOW, make_timestamp(START.wall_ms + 3_600_000)):
        failure = failure_of(replicate(cluster, b"v", timestamp))
        assert (failure.kind, "out of sync" in failure.reason) == (ErrorKind.UNAVAILABLE, True)
    assert cluster.rows(b"k") == {}


def test_the_gc_fence_rejects_an_old_record() -> None:
    gc = GCDriver(gc_cluster())
    gc.run_gc()
    failure = failure_of(replicate(gc.cluster, b"v", CUTOFF))
    assert failure.kind is ErrorKind.PRECONDITION
    assert f"GC fence {CUTOFF}" in failure.reason
    assert gc.cluster.rows(b"k") == {}
    put_response_of(replicate(gc.cluster, b"v", CUTOFF + 1))


def test_a_node_that_is_not_a_replica_names_the_replicas() -> None:
    cluster = warm_cluster(5)
    key = cluster.key_on(absent=("n1",))
    failure = failure_of(replicate(cluster, b"v", key=key))
    assert failure.kind is ErrorKind.PRECONDITION
    assert ", ".join(cluster.replicas_of(key)) in failure.reason
    assert cluster.rows(key) == {}


def test_a_raft_keyspace_is_rejected() -> None:
    failure = failure_of(replicate(Cluster(mode=Mode.RAFT, groups=1), b"v"))
    assert failure.kind is ErrorKind.PRECONDITION
    assert "Raft mode" in failure.reason


def test_disk_problems_are_temporary_errors() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"old")
    cluster.nodes["n1"].set_disk_usage(DiskUsage.FULL)
    cluster.nodes["n2"].set_disk_backlogged(backlogged=True)
    for node, kind, word in [
        ("n1", ErrorKind.UNAVAILABLE, "full"),
        ("n2", ErrorKind.EXHAUSTED, "overloaded"),
    ]:
        failure = failure_of(replicate(cluster, b"v", at=node))
        assert (failure.kind, word in failure.reason) == (kind, True)
