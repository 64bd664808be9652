"""Claims about `dynakv.node.coordinator.batching`: many callers of a turn form one operation."""

from dynakv import limits
from dynakv.core.store.operations import MergeRecords
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.node.messages.client import ErrorResponse, GetRequest, PutRequest, PutResponse
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaWriteRequest
from tests.node.test_node import entries_of
from tests.support.cluster import get_response_of, put_response_of, value_of, values, warm_cluster


def test_puts_of_one_turn_become_one_operation_with_an_ask_per_peer() -> None:
    cluster = warm_cluster()
    calls = [cluster.submit(PutRequest("default", [b"k%d" % i], [b"%d" % i])) for i in range(64)]
    cluster.run()
    assert sorted(cluster.requests_sent(ReplicaWriteRequest)) == [("n1", "n2"), ("n1", "n3")]
    assert len(cluster.requests_sent(MergeRecords)) == 3
    times = [put_response_of(cluster.responses_to(call)).times for call in calls]
    assert times == sorted(times)
    for i in range(64):
        assert set(values(cluster, b"k%d" % i).values()) == {b"%d" % i}


def test_gets_of_one_turn_become_one_operation_and_each_gets_its_own() -> None:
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


def test_puts_of_one_key_in_one_turn_apply_in_the_order_they_came() -> None:
    cluster = warm_cluster()
    calls = [cluster.submit(PutRequest("default", [b"k"], [b"%d" % i])) for i in range(10)]
    cluster.run()
    times = [put_response_of(cluster.responses_to(call)).times[0] for call in calls]
    assert times == sorted(set(times))
    assert set(values(cluster, b"k").values()) == {b"9"}


def test_what_differs_in_shape_does_not_share_an_operation() -> None:
    cluster = warm_cluster()
    messages = [
        PutRequest("default", [b"a"], [b"1"]),
        PutRequest("default", [b"b"], [b"1"], ttls_ms=[5_000]),
        PutRequest("default", [b"c"], [b"1"], expiries_ms=[-1]),
        PutRequest("default", [b"d"], [b"1"], w=1),
        PutRequest("default", [b"e"], [b"1"], previous=True),
        PutRequest("default", [b"f"], [b"1"], timeout_ms=700),
    ]
    calls = [cluster.submit(message) for message in messages]
    cluster.run()
    assert cluster.requests_sent(ReplicaWriteRequest).count(("n1", "n2")) == len(messages)
    assert [put_response_of(cluster.responses_to(call)).previous for call in calls] == [
        *[None] * 4,
        [None],
        None,
    ]


def test_a_level_and_the_number_it_means_share_an_operation() -> None:
    cluster = warm_cluster()
    cluster.submit(PutRequest("default", [b"a"], [b"1"], level=ConsistencyLevel.QUORUM))
    cluster.submit(PutRequest("default", [b"b"], [b"1"], w=2))
    cluster.submit(PutRequest("default", [b"c"], [b"1"]))
    cluster.run()
    assert cluster.requests_sent(ReplicaWriteRequest).count(("n1", "n2")) == 1


def test_an_explicit_r_does_not_share_with_a_quorum_read_that_promises_more() -> None:
    cluster = warm_cluster()
    cluster.submit(GetRequest("default", [b"a"]))
    cluster.submit(GetRequest("default", [b"b"], r=2))
    cluster.run()
    assert len(cluster.requests_sent(ReplicaReadRequest)) == 2


def test_an_operation_is_bounded_in_keys() -> None:
    cluster = warm_cluster()
    calls = [
        cluster.submit(PutRequest("default", [b"%d/%d" % (c, i) for i in range(100)], [b"v"] * 100))
        for c in range(12)
    ]
    cluster.run()
    sizes = [
        len(ask.message.records)
        for _, ask in cluster.sent
        if isinstance(ask.message, ReplicaWriteRequest) and ask.to == "n2"
    ]
    assert sizes == [500, 500, 200]
    assert max(sizes) <= limits.coordinator.BATCH_KEYS_MAX
    for call in calls:
        assert entries_of(cluster, call) == list(range(100))


def test_an_operation_is_bounded_in_bytes() -> None:
    cluster = warm_cluster()
    third = b"x" * (limits.coordinator.BATCH_BYTES_MAX // 3)
    calls = [cluster.submit(PutRequest("default", [b"k%d" % i], [third])) for i in range(8)]
    large = cluster.submit(
        PutRequest("default", [b"large"], [b"x" * (limits.coordinator.BATCH_BYTES_MAX + 1)])
    )
    cluster.run()
    sizes = [
        len(ask.message.records)
        for _, ask in cluster.sent
        if isinstance(ask.message, ReplicaWriteRequest) and ask.to == "n2"
    ]
    assert sizes == [3, 3, 2, 1]
    for call in (*calls, large):
        assert put_response_of(cluster.responses_to(call)).entries == [0]


def test_puts_of_different_shape_in_one_turn_are_stamped_in_the_order_they_came() -> None:
    cluster = warm_cluster()
    first = cluster.submit(PutRequest("default", [b"k"], [b"first"]))
    second = cluster.submit(PutRequest("default", [b"k"], [b"second"], ttls_ms=[60_000]))
    cluster.run()
    assert (
        put_response_of(cluster.responses_to(first)).times
        < put_response_of(cluster.responses_to(second)).times
    )
    assert set(values(cluster, b"k").values()) == {b"second"}


def test_a_refused_message_does_not_touch_those_it_came_with() -> None:
    cluster = warm_cluster()
    good = cluster.submit(PutRequest("default", [b"k"], [b"v"]))
    bad = cluster.submit(PutRequest("default", [b""], [b"v"]))
    cluster.run()
    assert put_response_of(cluster.responses_to(good)).entries == [0]
    (refused,) = cluster.responses_to(bad)
    assert isinstance(refused, ErrorResponse)


def test_callers_of_one_operation_are_answered_by_the_replicas_of_their_own_keys() -> None:
    cluster = warm_cluster(5)
    good, bad = cluster.key_on("n1", absent=("n4", "n5")), cluster.key_on("n4", "n5")
    cluster.unreachable |= {"n4", "n5"}
    cluster.pass_ms(1_200)
    first = cluster.submit(PutRequest("default", [bad, good], [b"1", b"1"]))
    second = cluster.submit(PutRequest("default", [good], [b"2"]))
    third = cluster.submit(PutRequest("default", [good, bad, good], [b"3"] * 3))
    cluster.run()
    expected = {first: ([1], [0]), second: ([0], []), third: ([0, 2], [1])}
    for call, (done, failed) in expected.items():
        parts = cluster.responses_to(call)
        assert [p.entries for p in parts if isinstance(p, PutResponse)] == [done]
        assert [i for p in parts if isinstance(p, ErrorResponse) for i in p.entries] == failed
