"""Tests for expire and persist, which write only the expiry register of live keys."""

from dynakv.core.record import NO_EXPIRY, Record
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, ExpireRequest, ExpireResponse, GetRequest
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaWriteRequest
from tests.support.cluster import (
    START,
    Cluster,
    failure_of,
    put_response_of,
    value_of,
    values,
    warm_cluster,
)

# With this setting, a write whose stamp is 400 ms ahead does not have to wait.
WIDE_OFFSET = {"clock_offset_ms_max": 1_000}


def applied_of(parts: list[object]) -> dict[int, bool]:
    result: dict[int, bool] = {}
    for part in parts:
        assert isinstance(part, ExpireResponse)
        for entry, applied in zip(part.entries, part.applied, strict=True):
            assert entry not in result
            result[entry] = applied
    return result


def expire(cluster: Cluster, *keys: bytes, ttl_ms: int = 0, at: str = "n1") -> dict[int, bool]:
    ttls_ms = [ttl_ms] * len(keys) if ttl_ms else None
    return applied_of(cluster.request(ExpireRequest("default", list(keys), ttls_ms), at))


def persist(cluster: Cluster, key: bytes, at: str = "n1") -> bool:
    return expire(cluster, key, at=at)[0]


def test_absent_and_deleted_keys_are_not_touched() -> None:
    cluster = warm_cluster()
    cluster.put(b"deleted", b"v")
    cluster.put(b"deleted", None)
    before = cluster.rows(b"deleted")
    assert expire(cluster, b"absent", b"deleted", ttl_ms=500) == {0: False, 1: False}
    assert cluster.rows(b"absent") == {}
    assert cluster.rows(b"deleted") == before


def test_persist_never_revives_an_expired_value() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v", ttls_ms=[100])
    cluster.pass_ms(150)
    before = cluster.rows(b"k")
    assert not persist(cluster, b"k")
    assert expire(cluster, b"k", ttl_ms=60_000) == {0: False}
    assert cluster.rows(b"k") == before


def test_a_timestamp_after_the_expiry_changes_nothing_even_if_the_wall_clock_lags() -> None:
    # The coordinator's wall clock is before the expiry, but its HLC timestamps are after it. Other
    # readers may have seen the value as expired before that timestamp.
    cluster = warm_cluster(config=WIDE_OFFSET)
    deadline_ms = START.wall_ms + 200
    cluster.put(b"k", b"v", expiries_ms=[deadline_ms])
    ahead = [(START.wall_ms + 400) << 16]
    cluster.put(b"other", b"v", times=ahead, writers=[77])
    assert not persist(cluster, b"k")
    rows = cluster.rows(b"k").values()
    assert {row.expiry_ms for row in rows if isinstance(row, Record)} == {deadline_ms}


def test_expire_is_refused_while_the_clock_is_out_of_sync() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.skew_ms["n1"] = 3_600_000
    cluster.run()
    failure = failure_of(cluster.request(ExpireRequest("default", [b"k"], [500])))
    assert failure.kind is ErrorKind.UNAVAILABLE


def test_nothing_is_written_if_the_read_fails() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.unreachable |= {"n2", "n3"}
    cluster.sent.clear()
    assert (
        failure_of(cluster.request(ExpireRequest("default", [b"k"], [500]))).kind
        is ErrorKind.UNAVAILABLE
    )
    assert cluster.requests_sent(ReplicaWriteRequest) == []


def test_an_expire_with_too_few_acknowledgements_has_an_unknown_outcome() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call_id = cluster.submit(ExpireRequest("default", [b"k"], [5000]))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    cluster.pass_ms(2100)
    assert failure_of(cluster.responses_to(call_id)).kind is ErrorKind.UNKNOWN


def test_expire_succeeds_when_w_replicas_have_it_on_disk() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call_id = cluster.submit(ExpireRequest("default", [b"k"], [5000]))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    cluster.release("n2")
    assert applied_of(cluster.responses_to(call_id)) == {0: True}


def test_expire_writes_only_the_expiry() -> None:
    cluster = warm_cluster()
    time = put_response_of(cluster.put(b"k", b"v")).times[0]
    assert expire(cluster, b"k", ttl_ms=5000) == {0: True}
    for row in cluster.rows(b"k").values():
        assert isinstance(row, Record)
        assert (row.value, row.value_time) == (b"v", time)
        assert row.expiry_time > time
        assert row.expiry_ms == (row.expiry_time >> 16) + 5000


def test_a_sliding_ttl_never_brings_an_older_value_back() -> None:
    cluster = warm_cluster(config={"cache_bytes_max": 0})
    cluster.put(b"k", b"old", w=3)
    cluster.hold("n1", ReplicaWriteRequest)
    put_response_of(cluster.put(b"k", b"new", at="n2"))
    cluster.pass_ms(10)
    expire(cluster, b"k", ttl_ms=5000, at="n1")  # n1 still has the old value.
    cluster.release("n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    assert set(values(cluster, b"k").values()) == {b"new"}
    assert all(isinstance(r, Record) and r.expiry_ms for r in cluster.rows(b"k").values())


def test_persist_before_the_expiry_keeps_the_value() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v", ttls_ms=[200])
    assert persist(cluster, b"k")
    cluster.pass_ms(500)
    record = cluster.get(b"k")
    assert record is not None
    assert (record.value, record.expiry_ms) == (b"v", NO_EXPIRY)


def test_persist_of_a_key_without_expiry_applies() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    assert persist(cluster, b"k")


def test_a_value_written_after_an_old_expiry_can_get_a_new_expiry() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"1", ttls_ms=[50])
    cluster.pass_ms(100)
    cluster.put(b"k", b"2", expiries_ms=[-1])
    assert expire(cluster, b"k", ttl_ms=300) == {0: True}
    cluster.pass_ms(400)
    record = cluster.get(b"k")
    assert record is not None
    assert record.value is None


def test_an_expiry_in_the_past_deletes() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    parts = cluster.request(ExpireRequest("default", [b"k"], expiries_ms=[START.wall_ms - 1]))
    assert applied_of(parts) == {0: True}
    assert set(values(cluster, b"k").values()) == {None}


def test_an_absolute_expiry_takes_precedence_over_a_ttl() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.request(ExpireRequest("default", [b"k"], [500], [START.wall_ms + 60_000]))
    record = cluster.get(b"k")
    assert record is not None
    assert record.expiry_ms == START.wall_ms + 60_000


def cluster_with_future_key() -> tuple[Cluster, bytes]:
    """Return five nodes and a key whose timestamp is ahead of the clock of n5.

    The cluster also has the ordinary key `other`.
    """
    cluster = warm_cluster(5, config=WIDE_OFFSET)
    key = cluster.key_on("n1", absent=("n5",))
    cluster.put(b"other", b"v", at="n5")
    cluster.put(key, b"v", times=[(START.wall_ms + 400) << 16], writers=[77])
    return cluster, key


def test_an_expire_older_than_the_key_is_refused_and_its_retry_applies() -> None:
    cluster, key = cluster_with_future_key()
    before = cluster.rows(key)
    failure = failure_of(cluster.request(ExpireRequest("default", [key], [5_000]), "n5"))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason.startswith("nothing was written: the key's timestamp is ahead")
    assert cluster.rows(key) == before
    assert expire(cluster, key, ttl_ms=5_000, at="n5") == {0: True}
    record = cluster.get(key)
    assert record is not None
    assert record.expiry_ms > START.wall_ms


def test_a_retried_expire_into_the_past_deletes_the_key() -> None:
    cluster, key = cluster_with_future_key()
    message = ExpireRequest("default", [key], expiries_ms=[1])
    assert failure_of(cluster.request(message, "n5")).kind is ErrorKind.UNAVAILABLE
    assert applied_of(cluster.request(message, "n5")) == {0: True}
    assert set(values(cluster, key).values()) == {None}


def test_the_retry_gets_a_higher_timestamp_even_after_all_nodes_restarted() -> None:
    cluster, key = cluster_with_future_key()
    # Restart all nodes at once.
    cluster.nodes = {node: cluster.start(node, starts=2) for node in cluster.nodes}
    cluster.run()
    assert max(node.header().hlc for node in cluster.nodes.values()) < (START.wall_ms + 400) << 16
    assert (
        failure_of(cluster.request(ExpireRequest("default", [key], [5_000]), "n5")).kind
        is ErrorKind.UNAVAILABLE
    )
    assert expire(cluster, key, ttl_ms=5_000, at="n5") == {0: True}


def test_an_expire_into_the_past_is_refused_if_only_the_value_is_newer() -> None:
    cluster = warm_cluster(5, config=WIDE_OFFSET)
    key = cluster.key_on("n1", absent=("n5",))
    cluster.put(key, b"old")
    ahead = [(START.wall_ms + 400) << 16]
    cluster.put(key, b"new", expiries_ms=[-1], times=ahead, writers=[77])
    message = ExpireRequest("default", [key], expiries_ms=[1])
    assert failure_of(cluster.request(message, "n5")).kind is ErrorKind.UNAVAILABLE
    assert set(values(cluster, key).values()) == {b"new"}
    assert applied_of(cluster.request(message, "n5")) == {0: True}
    assert set(values(cluster, key).values()) == {None}


def test_only_the_keys_with_newer_timestamps_are_refused() -> None:
    cluster, key = cluster_with_future_key()
    parts = cluster.request(ExpireRequest("default", [b"absent", key, b"other"], [5_000] * 3), "n5")
    assert [part.entries for part in parts if isinstance(part, ErrorResponse)] == [[1]]
    rest = [part for part in parts if isinstance(part, ExpireResponse)]
    assert applied_of(list(rest)) == {0: False, 2: True}


def test_each_key_gets_exactly_one_result() -> None:
    cluster = warm_cluster(5)
    there, absent = cluster.key_on("n1", absent=("n4", "n5")), b"absent"
    while not {"n4", "n5"}.isdisjoint(cluster.replicas_of(absent)):
        absent += b"+"
    lost = cluster.key_on("n4", "n5")
    cluster.put(there, b"v")
    cluster.unreachable |= {"n4", "n5"}
    cluster.pass_ms(1200)
    parts = cluster.request(ExpireRequest("default", [absent, there, lost, there], [500] * 4))
    refused = [part for part in parts if isinstance(part, ErrorResponse)]
    assert [part.entries for part in refused] == [[2]]
    rest = [part for part in parts if isinstance(part, ExpireResponse)]
    assert applied_of(list(rest)) == {0: False, 1: True, 3: True}


def test_expire_reads_at_quorum_regardless_of_its_write_level() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    cluster.sent.clear()
    cluster.request(ExpireRequest("default", [b"k"], [500], w=1))
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1  # The other read is local.
