"""Tests for combining the requests of one driver iteration into batches."""

from dynakv import limits
from dynakv.core.store.operations import MergeRecords
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.node.messages.client import ErrorResponse, GetRequest, PutRequest, PutResponse
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaWriteRequest
from tests.node.test_node import entries_of
from tests.support.cluster import get_response_of, put_response_of, value_of, values, warm_cluster


def test_concurrent_puts_share_one_request_per_peer() -> None:
    cluster = warm_cluster()
    call_ids = [cluster.submit(PutRequest("default", [b"k%d" % i], [b"%d" % i])) for i in range(64)]
    cluster.run()
    assert sorted(cluster.requests_sent(ReplicaWriteRequest)) == [("n1", "n2"), ("n1", "n3")]
    assert len(cluster.requests_sent(MergeRecords)) == 3
    times = [put_response_of(cluster.responses_to(call_id)).times for call_id in call_ids]
    assert times == sorted(times)
    for i in range(64):
        assert set(values(cluster, b"k%d" % i).values()) == {b"%d" % i}


def test_concurrent_gets_share_one_read_and_get_their_own_results() -> None:
    cluster = warm_cluster()
    cluster.request(PutRequest("default", [b"a", b"b", b"c"], [b"1", b"2", b"3"]))
    cluster.sent.clear()
    two = cluster.submit(GetRequest("default", [b"c", b"a"]))
    one = cluster.submit(GetRequest("default", [b"b"]))
    none = cluster.submit(GetRequest("default", [b"x"]))
    cluster.run()
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 1
    assert [r and r.value for r in get_response_of(cluster.responses_to(two)).records] == [
        b"3",
        b"1",
    ]
    assert value_of(cluster.responses_to(one)) == b"2"
    assert get_response_of(cluster.responses_to(none)).records == [None]


def test_concurrent_puts_of_one_key_apply_in_arrival_order() -> None:
    cluster = warm_cluster()
    call_ids = [cluster.submit(PutRequest("default", [b"k"], [b"%d" % i])) for i in range(10)]
    cluster.run()
    times = [put_response_of(cluster.responses_to(call_id)).times[0] for call_id in call_ids]
    assert times == sorted(set(times))
    assert set(values(cluster, b"k").values()) == {b"9"}


def test_puts_with_different_options_are_not_batched_together() -> None:
    cluster = warm_cluster()
    messages = [
        PutRequest("default", [b"a"], [b"1"]),
        PutRequest("default", [b"b"], [b"1"], ttls_ms=[5_000]),
        PutRequest("default", [b"c"], [b"1"], expiries_ms=[-1]),
        PutRequest("default", [b"d"], [b"1"], w=1),
        PutRequest("default", [b"e"], [b"1"], previous=True),
        PutRequest("default", [b"f"], [b"1"], timeout_ms=700),
    ]
    call_ids = [cluster.submit(message) for message in messages]
    cluster.run()
    assert cluster.requests_sent(ReplicaWriteRequest).count(("n1", "n2")) == len(messages)
    assert [put_response_of(cluster.responses_to(call_id)).previous for call_id in call_ids] == [
        *[None] * 4,
        [None],
        None,
    ]


def test_a_level_is_batched_with_the_equivalent_explicit_w() -> None:
    cluster = warm_cluster()
    cluster.submit(PutRequest("default", [b"a"], [b"1"], level=ConsistencyLevel.QUORUM))
    cluster.submit(PutRequest("default", [b"b"], [b"1"], w=2))
    cluster.submit(PutRequest("default", [b"c"], [b"1"]))
    cluster.run()
    assert cluster.requests_sent(ReplicaWriteRequest).count(("n1", "n2")) == 1


def test_an_explicit_r_is_not_batched_with_a_quorum_read() -> None:
    cluster = warm_cluster()
    cluster.submit(GetRequest("default", [b"a"]))
    cluster.submit(GetRequest("default", [b"b"], r=2))
    cluster.run()
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 2


def test_a_batch_is_limited_in_keys() -> None:
    cluster = warm_cluster()
    call_ids = [
        cluster.submit(PutRequest("default", [b"%d/%d" % (c, i) for i in range(100)], [b"v"] * 100))
        for c in range(12)
    ]
    cluster.run()
    sizes = [
        len(request.message.records)
        for _, request in cluster.sent
        if isinstance(request.message, ReplicaWriteRequest) and request.to == "n2"
    ]
    assert sizes == [500, 500, 200]
    assert max(sizes) <= limits.coordinator.BATCH_KEYS_MAX
    for call_id in call_ids:
        assert entries_of(cluster, call_id) == list(range(100))


def test_a_batch_is_limited_in_bytes() -> None:
    cluster = warm_cluster()
    third = b"x" * (limits.coordinator.BATCH_BYTES_MAX // 3)
    call_ids = [cluster.submit(PutRequest("default", [b"k%d" % i], [third])) for i in range(8)]
    large = cluster.submit(
        PutRequest("default", [b"large"], [b"x" * (limits.coordinator.BATCH_BYTES_MAX + 1)])
    )
    cluster.run()
    sizes = [
        len(request.message.records)
        for _, request in cluster.sent
        if isinstance(request.message, ReplicaWriteRequest) and request.to == "n2"
    ]
    assert sizes == [3, 3, 2, 1]
    for call_id in (*call_ids, large):
        assert put_response_of(cluster.responses_to(call_id)).entries == [0]


def test_puts_in_different_batches_get_timestamps_in_arrival_order() -> None:
    cluster = warm_cluster()
    first = cluster.submit(PutRequest("default", [b"k"], [b"first"]))
    second = cluster.submit(PutRequest("default", [b"k"], [b"second"], ttls_ms=[60_000]))
    cluster.run()
    assert (
        put_response_of(cluster.responses_to(first)).times
        < put_response_of(cluster.responses_to(second)).times
    )
    assert set(values(cluster, b"k").values()) == {b"second"}


def test_an_invalid_request_does_not_affect_concurrent_requests() -> None:
    cluster = warm_cluster()
    good = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    bad = cluster.submit(PutRequest("default", [b""], [b"v"]))
    cluster.run()
    assert put_response_of(cluster.responses_to(good)).entries == [0]
    (refused,) = cluster.responses_to(bad)
    assert isinstance(refused, ErrorResponse)


def test_callers_in_one_batch_succeed_or_fail_by_their_own_keys() -> None:
    cluster = warm_cluster(5)
    good, bad = cluster.key_on("n1", absent=("n4", "n5")), cluster.key_on("n4", "n5")
    cluster.unreachable |= {"n4", "n5"}
    cluster.pass_ms(1_200)
    first = cluster.submit(PutRequest("default", [bad, good], [b"1", b"1"]))
    second = cluster.submit(PutRequest("default", [good], [b"2"]))
    third = cluster.submit(PutRequest("default", [good, bad, good], [b"3"] * 3))
    cluster.run()
    expected = {first: ([1], [0]), second: ([0], []), third: ([0, 2], [1])}
    for call_id, (done, failed) in expected.items():
        parts = cluster.responses_to(call_id)
        assert [p.entries for p in parts if isinstance(p, PutResponse)] == [done]
        assert [i for p in parts if isinstance(p, ErrorResponse) for i in p.entries] == failed
