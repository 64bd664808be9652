"""Claims about `dynakv.node.coordinator.read`: how a winner is written back."""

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


def test_the_winner_is_written_back_before_the_answer_leaves() -> None:
    cluster = diverged_cluster("n1")
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    assert cluster.responses_to(call) == []
    assert cluster.requests_sent(ReplicaWriteRequest) == [("n1", "n2"), ("n1", "n3")]
    cluster.release("n3")
    assert value_of(cluster.responses_to(call)) == b"new"
    cluster.release("n2")
    assert set(values(cluster, b"k").values()) == {b"new"}
    assert len(cluster.responses_to(call)) == 1


def test_winners_are_written_back_in_messages_of_bounded_size() -> None:
    cluster = warm_cluster()
    keys = [b"%d" % i for i in range(9)]
    cluster.failing["n3", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.request(PutRequest("default", keys, [bytes(1 << 20)] * len(keys)))
    cluster.failing.clear()
    cluster.sent.clear()
    cluster.hold("n2", ReplicaReadRequest)
    call = cluster.submit(GetRequest("default", keys))
    cluster.pass_ms(120)
    found = [part for part in cluster.responses_to(call) if isinstance(part, GetResponse)]
    assert sorted(i for part in found for i in part.entries) == list(range(9))
    saves = [
        a.message
        for _, a in cluster.sent
        if a.to == "n3" and isinstance(a.message, ReplicaWriteRequest)
    ]
    assert [len(save.records) for save in saves] == [4, 4, 1]
    assert all(len(cluster.rows(key)) == 3 for key in keys)


def test_a_quorum_read_never_goes_back_to_what_a_partial_write_replaced() -> None:
    cluster = diverged_cluster("n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    cluster.unreachable.add("n1")
    assert value_of(cluster.request(GetRequest("default", [b"k"]), "n2")) == b"new"


def test_a_write_back_counts_only_when_it_is_on_disk() -> None:
    cluster = diverged_cluster("n1")
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    cluster.run()
    cluster.hold_disk("n2")
    cluster.release("n2")
    assert cluster.responses_to(call) == []
    cluster.release_disk("n2")
    assert value_of(cluster.responses_to(call)) == b"new"


def test_replicas_that_answered_with_the_winner_count_without_a_write_back() -> None:
    cluster = diverged_cluster("n1")
    cluster.failing["n3", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"  # n2 has it now
    cluster.failing.clear()
    cluster.hold("n3", ReplicaWriteRequest)
    parts = cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    assert value_of(parts) == b"new"  # though n3 was not repaired yet
    cluster.release("n3")
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_a_failed_write_back_does_not_fail_the_read_when_others_suffice() -> None:
    cluster = diverged_cluster("n1")
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"new"
    assert values(cluster, b"k") == {"n1": b"new", "n2": b"old", "n3": b"new"}


def test_a_read_fails_when_too_few_replicas_take_the_winner() -> None:
    cluster = diverged_cluster("n1")
    cluster.failing["n2", ReplicaWriteRequest] = cluster.failing["n3", ReplicaWriteRequest] = (
        FailureReason.CONNECTION_LOST
    )
    failure = failure_of(cluster.request(GetRequest("default", [b"k"])))
    assert failure.kind is ErrorKind.UNAVAILABLE
    assert failure.reason.startswith("too few replicas took the winner of differing answers")


def test_a_refused_write_back_does_not_count() -> None:
    cluster = diverged_cluster("n1")

    def refuse(node: str, reply: object) -> object:
        return (
            ReplicaWriteResponse([KeyStatus.TIMESTAMP_IN_FUTURE], None)
            if isinstance(reply, ReplicaWriteResponse)
            else reply
        )

    cluster.alter = refuse
    assert failure_of(cluster.request(GetRequest("default", [b"k"]))).kind is ErrorKind.UNAVAILABLE


def test_a_read_with_an_explicit_r_answers_first_and_repairs_afterwards() -> None:
    cluster = diverged_cluster("n1")
    cluster.hold("n2", ReplicaWriteRequest)
    cluster.hold("n3", ReplicaWriteRequest)
    assert value_of(cluster.request(GetRequest("default", [b"k"], r=2))) == b"new"
    cluster.release("n2")
    cluster.release("n3")
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_a_late_answer_repairs_what_it_shows_to_be_stale_and_answers_nothing() -> None:
    cluster = diverged_cluster("n3")
    cluster.hold("n2", ReplicaReadRequest)
    cluster.hold("n3", ReplicaReadRequest)
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.pass_ms(120)  # the hedge asks the third replica
    cluster.release("n2")
    assert value_of(cluster.responses_to(call)) == b"old"
    cluster.release("n3")
    assert len(cluster.responses_to(call)) == 1
    assert set(values(cluster, b"k").values()) == {b"new"}


def test_an_answer_that_comes_while_the_winner_is_written_back_is_not_counted() -> None:
    # Three answers of five are needed; n5, asked late, has a newer record. Were it merged while
    # `new` is being counted, three holders of `new` would pass for holders of `newest`.
    cluster = diverged_cluster("n1", replicas=5)
    for node in ("n1", "n2", "n3", "n4"):
        cluster.failing[node, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
    cluster.put(b"k", b"newest", at="n5", w=1)
    cluster.failing.clear()
    for node in ("n2", "n3", "n4", "n5"):
        cluster.hold(node, ReplicaWriteRequest)
    cluster.hold("n5")
    cluster.nodes["n1"].context.peers.reachability.mark_down("n5")  # so that it is asked last
    call = cluster.submit(GetRequest("default", [b"k"]))
    cluster.run()
    cluster.pass_ms(120)
    assert cluster.responses_to(call) == []
    assert ("n1", "n5") in cluster.requests_sent(ReplicaReadRequest)
    cluster.release("n5")
    assert cluster.responses_to(call) == []
    for node in ("n2", "n3", "n4"):
        cluster.release(node)
    answered = value_of(cluster.responses_to(call))
    holders = list(values(cluster, b"k").values()).count(answered)
    assert (answered, holders >= 3) == (b"new", True)
