"""A keyspace that was made is known wherever it is asked for, whoever was away meanwhile."""

import pytest

from dynakv import limits
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import KeyspaceSettings
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ChangeResponse, PutRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.topology import RebalanceStatusRequest
from tests.node.topology.test_meta_group import cluster_of
from tests.support.cluster import Cluster, failure_of, put_response_of

PUT = PutRequest("x", [b"k"], [b"v"])


def cut_off(cluster: Cluster, name: str) -> None:
    """Let a node hear nothing new, and be heard by nobody."""
    others = [other for other in cluster.nodes if other != name]
    cluster.cut_pairs = {(name, other) for other in others} | {(other, name) for other in others}


def test_what_no_majority_knows_does_not_exist() -> None:
    cluster = cluster_of()
    failure = failure_of(cluster.request(PUT, "n2"))
    assert failure.kind is ErrorKind.INVALID
    assert "keyspace 'x' does not exist" in failure.reason


def test_who_missed_the_creation_does_not_deny_the_keyspace() -> None:
    cluster = cluster_of()
    cut_off(cluster, "n3")
    cluster.pass_ms(100)  # it still believes that it hears the others
    call = cluster.submit(CreateKeyspace(KeyspaceSettings("x", groups=4), timeout_ms=20_000), "n1")
    denied = cluster.submit(PUT, "n3")
    cluster.run()
    cluster.pass_ms(12_000)
    (changed,) = cluster.responses_to(call)
    assert isinstance(changed, ChangeResponse), changed
    assert failure_of(cluster.responses_to(denied)).kind is ErrorKind.UNAVAILABLE
    assert failure_of(cluster.request(PUT, "n3")).kind is ErrorKind.UNAVAILABLE
    cluster.cut_pairs.clear()
    cluster.pass_ms(3_000)
    put_response_of(cluster.request(PUT, "n3"))


def test_a_request_that_comes_during_a_question_is_asked_about_anew() -> None:
    cluster = cluster_of()
    cluster.hold("n1", RebalanceStatusRequest)
    cluster.hold("n2", RebalanceStatusRequest)
    first = cluster.submit(PUT, "n3")
    cluster.run()
    second = cluster.submit(PUT, "n3")
    cluster.run()
    cluster.fail_held("n1", FailureReason.UNREACHABLE)
    held = cluster.held_requests["n2"]
    assert len(held) == 1
    cluster.release("n2")
    assert failure_of(cluster.responses_to(first)).kind is ErrorKind.INVALID
    assert failure_of(cluster.responses_to(second)).kind is ErrorKind.INVALID
    assert (
        len(
            [pair for pair in cluster.requests_sent(RebalanceStatusRequest) if pair == ("n3", "n2")]
        )
        == 2
    )


def test_more_than_may_wait_are_refused_at_once() -> None:
    cluster = cluster_of()
    cluster.hold("n1", RebalanceStatusRequest)
    cluster.hold("n2", RebalanceStatusRequest)
    calls = [
        cluster.submit(PUT, "n3") for _ in range(limits.topology.UNKNOWN_KEYSPACE_REQUESTS_MAX + 2)
    ]
    cluster.run()
    assert failure_of(cluster.responses_to(calls[-1])).kind is ErrorKind.EXHAUSTED
    assert cluster.responses_to(calls[0]) == []


@pytest.mark.parametrize("away", [1, 2])
def test_a_keyspace_is_dropped_only_when_nobody_could_go_on_answering_for_it(away: int) -> None:
    cluster = cluster_of(5)
    (changed,) = cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=64)))
    assert isinstance(changed, ChangeResponse)
    gone = ["n4", "n5"][:away]
    for name in gone:
        del cluster.nodes[name]
    cluster.pass_ms(8_000)
    (reply,) = cluster.request(DropKeyspace("x"))
    if away == 1:
        assert isinstance(reply, ChangeResponse), reply
    else:
        failure = failure_of([reply])
        assert failure.kind is ErrorKind.UNAVAILABLE
        assert "could go on answering for keyspace 'x': n4, n5" in failure.reason


def test_who_may_have_forgotten_a_keyspace_does_not_deny_it() -> None:
    cluster = cluster_of()
    cluster.unreachable.add("n1")
    for node in ("n2", "n3"):
        assert isinstance(failure_of(cluster.request(PUT, node)).kind, ErrorKind)
    cluster.nodes["n2"].context.store.recovering[0, 0] = None  # type: ignore[index]
    assert failure_of(cluster.request(PUT, "n3")).kind is not ErrorKind.INVALID
