"""A node reports that a keyspace does not exist only when a majority confirms it."""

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
    """Partition a node from all other nodes, in both directions."""
    others = [other for other in cluster.nodes if other != name]
    cluster.cut_pairs = {(name, other) for other in others} | {(other, name) for other in others}


def test_a_keyspace_that_a_majority_does_not_have_does_not_exist() -> None:
    cluster = cluster_of()
    failure = failure_of(cluster.request(PUT, "n2"))
    assert failure.kind is ErrorKind.INVALID
    assert "keyspace 'x' does not exist" in failure.reason


def test_a_node_that_missed_the_creation_does_not_deny_the_keyspace() -> None:
    cluster = cluster_of()
    cut_off(cluster, "n3")
    cluster.pass_ms(100)  # n3 has not noticed the partition yet.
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


def test_a_request_that_arrives_during_a_poll_waits_for_a_new_poll() -> None:
    cluster = cluster_of()
    cluster.hold("n1", RebalanceStatusRequest)
    cluster.hold("n2", RebalanceStatusRequest)
    first = cluster.submit(PUT, "n3")
    cluster.run()
    second = cluster.submit(PUT, "n3")
    cluster.run()
    cluster.fail_held("n1", FailureReason.UNREACHABLE)
    held_requests = cluster.held_requests["n2"]
    assert len(held_requests) == 1
    cluster.release("n2")
    assert failure_of(cluster.responses_to(first)).kind is ErrorKind.INVALID
    assert failure_of(cluster.responses_to(second)).kind is ErrorKind.INVALID
    assert (
        len(
            [pair for pair in cluster.requests_sent(RebalanceStatusRequest) if pair == ("n3", "n2")]
        )
        == 2
    )


def test_requests_beyond_the_waiting_limit_are_rejected_immediately() -> None:
    cluster = cluster_of()
    cluster.hold("n1", RebalanceStatusRequest)
    cluster.hold("n2", RebalanceStatusRequest)
    calls = [
        cluster.submit(PUT, "n3") for _ in range(limits.topology.UNKNOWN_KEYSPACE_REQUESTS_MAX + 2)
    ]
    cluster.run()
    assert failure_of(cluster.responses_to(calls[-1])).kind is ErrorKind.EXHAUSTED
    assert cluster.responses_to(calls[0]) == []


@pytest.mark.parametrize("down_count", [1, 2])
def test_a_keyspace_is_not_dropped_while_unreachable_nodes_could_still_serve_it(
    down_count: int,
) -> None:
    cluster = cluster_of(5)
    (changed,) = cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=64)))
    assert isinstance(changed, ChangeResponse)
    stopped = ["n4", "n5"][:down_count]
    for name in stopped:
        del cluster.nodes[name]
    cluster.pass_ms(8_000)
    (reply,) = cluster.request(DropKeyspace("x"))
    if down_count == 1:
        assert isinstance(reply, ChangeResponse), reply
    else:
        failure = failure_of([reply])
        assert failure.kind is ErrorKind.UNAVAILABLE
        assert "could still be serving keyspace 'x': n4, n5" in failure.reason


def test_a_recovering_peer_cannot_confirm_that_a_keyspace_does_not_exist() -> None:
    cluster = cluster_of()
    cluster.unreachable.add("n1")
    for node in ("n2", "n3"):
        assert isinstance(failure_of(cluster.request(PUT, node)).kind, ErrorKind)
    cluster.nodes["n2"].context.store.recovering[0, 0] = {}
    assert failure_of(cluster.request(PUT, "n3")).kind is not ErrorKind.INVALID
