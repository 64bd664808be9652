"""Tests for read repair, which writes the winning version to stale replicas."""

from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import GetRequest, GetResponse, PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from tests.support.cluster import diverged_cluster, failure_of, value_of, values, warm_cluster


def test_the_winner_is_repaired_before_the_response_is_sent() -> None:
    cluster = diverged_cluster("n1")
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    assert cluster.requests_sent(ReplicaWriteRequest) == [("n1", "n2"), ("n1", "n3")]
    cluster.release("n3")
    assert value_of(cluster.responses_to(call_id)) == b"new"
    cluster.release("n2")
    assert set(values(cluster, b"k").values()) == {b"new"}
    assert len(cluster.responses_to(call_id)) == 1


def test_repair_messages_are_limited_in_size() -> None:
    cluster = warm_cluster()
    keys = [b"%d" % i for i in range(9)]
    cluster.failing["n3", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.request(PutRequest("default", keys, [bytes(1 << 20)] * len(keys)))
    cluster.failing.clear()
    cluster.sent.clear()
    cluster.hold("n2", ReplicaReadRequest)
    call_id = cluster.submit(GetRequest("default", keys))
    cluster.pass_ms(120)
    found = [part for part in cluster.responses_to(call_id) if isinstance(part, GetResponse)]
    assert sorted(i for part in found for i in part.entries) == list(range(9))
    saves = [
        a.message
        for _, a in cluster.sent
        if a.to == "n3" and isinstance(a.message, ReplicaWriteRequest)
    ]
    assert [len(save.records) for save in saves] == [4, 4, 1]
    assert all(len(cluster.rows(key)) == 3 for key in keys)


def test_quorum_reads_are_monotonic_after_a_partial_write() -> None:
    cluster = diverged_cluster("n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    cluster.unreachable.add("n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"new"


def test_a_repair_counts_only_when_it_is_on_disk() -> None:
    cluster = diverged_cluster("n1")
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.run()
    cluster.hold_disk("n2")
    cluster.release("n2")
    assert cluster.responses_to(call_id) == []
    cluster.release_disk("n2")
    assert value_of(cluster.responses_to(call_id)) == b"new"


def test_replicas_that_returned_the_winner_count_without_a_repair() -> None:
    cluster = diverged_cluster("n1")
    cluster.failing["n3", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"  # This repairs n2.
    cluster.failing.clear()
    cluster.hold("n3", ReplicaWriteRequest)
    parts = cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    assert value_of(parts) == b"new"  # n3 has not been repaired yet.
    cluster.release("n3")
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_a_failed_repair_does_not_fail_the_read_if_others_succeed() -> None:
    cluster = diverged_cluster("n1")
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    assert values(cluster, b"k") == {"n1": b"new", "n2": b"old", "n3": b"new"}


def test_a_read_fails_when_too_few_replicas_acknowledge_the_repair() -> None:
    cluster = diverged_cluster("n1")
    cluster.failing["n2", ReplicaWriteRequest] = cluster.failing["n3", ReplicaWriteRequest] = (
        FailureReason.CONNECTION_LOST
    )
    failure = failure_of(cluster.request(GetRequest("default", [b"k"])))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason.startswith("too few replicas acknowledged the read repair")


def test_a_rejected_repair_does_not_count() -> None:
    cluster = diverged_cluster("n1")

    def refuse(node: str, response: object) -> object:
        return (
            ReplicaWriteResponse([KeyStatus.TIMESTAMP_IN_FUTURE], None)
            if isinstance(response, ReplicaWriteResponse)
            else response
        )

    cluster.alter = refuse
    assert failure_of(cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE


def test_a_read_with_an_explicit_r_responds_first_and_repairs_afterwards() -> None:
    cluster = diverged_cluster("n1")
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    assert value_of(cluster.request(GetRequest("default", [b"k"], r=2))) == b"new"
    cluster.release("n2")
    cluster.release("n3")
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_a_late_response_triggers_repair_but_no_second_response() -> None:
    cluster = diverged_cluster("n3")
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.pass_ms(120)  # The hedge contacts the third replica.
    cluster.release("n2")
    assert value_of(cluster.responses_to(call_id)) == b"old"
    cluster.release("n3")
    assert len(cluster.responses_to(call_id)) == 1
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_a_response_during_a_blocking_read_repair_is_ignored() -> None:
    # Three of five responses are needed. n5 responds late with a newer record. If that were merged
    # while the copies of `new` are being counted, they would count as copies of `newest`.
    cluster = diverged_cluster("n1", replicas=5)
    for node in ("n1", "n2", "n3", "n4"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"newest", at="n5", w=1)
    cluster.failing.clear()
    for node in ("n2", "n3", "n4", "n5"):
        cluster.hold(node, ReplicaWriteRequest)
    cluster.hold("n5")
    cluster.nodes["n1"].context.peers.reachability.mark_down("n5")  # Makes n1 choose n5 last.
    call_id = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    cluster.pass_ms(120)
    assert cluster.responses_to(call_id) == []
    assert ("n1", "n5") in cluster.requests_sent(ReplicaReadRequest)
    cluster.release("n5")
    assert cluster.responses_to(call_id) == []
    for node in ("n2", "n3", "n4"):
        cluster.release(node)
    answered = value_of(cluster.responses_to(call_id))
    holders = list(values(cluster, b"k").values()).count(answered)
    assert (answered, holders >= 3) == (b"new", True)
