"""Tests for counting keys from the counts that replicas report."""

import pytest

from dynakv.core.store.operations import CountLiveResult
from dynakv.node.messages.client import (
    CountRequest,
    CountResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    PutResponse,
)
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import ReplicaCountRequest
from dynakv.node.messages.replica import ReplicaScanRequest, ReplicaWriteRequest
from dynakv.node.request.count_progress import CountProgress
from tests.support.cluster import Cluster, warm_cluster


def count(cluster: Cluster, at: str = "n1", first: int = 0) -> CountResponse:
    """Return the response to one count request."""
    (part,) = cluster.request(CountRequest("default", first), at)
    assert isinstance(part, CountResponse)
    return part


def total(cluster: Cluster, at: str = "n1") -> tuple[int, list[int]]:
    """Return the key count of the groups whose replicas agree, and the list of the other groups."""
    keys, diverged, first = 0, list[int](), 0
    while True:
        part = count(cluster, at, first)
        keys += part.keys
        diverged += part.diverged_groups
        if part.next is None:
            return keys, diverged
        assert part.next == first + 32
        first = part.next


def list_keys(cluster: Cluster, groups: list[int]) -> list[bytes]:
    """Return the keys of some groups."""
    (part,) = cluster.request(ListRequest("default", groups=groups, keys_only=True))
    assert isinstance(part, ListResponse)
    return [record.key for record in part.records]


def cluster_with_keys(nodes: int = 3) -> Cluster:
    """Return a cluster with 100 keys, plus the key that `warm_cluster` writes."""
    cluster = warm_cluster(nodes)
    keys = [b"k%d" % i for i in range(100)]
    assert all(
        isinstance(part, PutResponse)
        for part in cluster.request(PutRequest("default", keys, [b"v"] * 100))
    )
    return cluster


def test_deleted_and_expired_keys_are_not_counted() -> None:
    for nodes in (1, 3, 5):
        cluster = cluster_with_keys(nodes)
        assert total(cluster) == (101, [])
        cluster.put(b"k1", None)
        cluster.put(b"k2", b"v", ttls_ms=[500])
        assert total(cluster) == (100, [])
        cluster.pass_ms(600)
        assert total(cluster) == (99, [])


def test_counting_transfers_no_keys() -> None:
    cluster = cluster_with_keys()
    cluster.sent.clear()
    total(cluster)
    peers = [request.message for sender, request in cluster.sent if request.to not in ("", sender)]
    assert {type(message) for message in peers} == {ReplicaCountRequest}
    assert len(peers) == 2  # 64 groups in two requests of 32.


def test_a_group_whose_replicas_differ_is_reported_and_can_be_listed() -> None:
    cluster = cluster_with_keys()
    (group,) = cluster.nodes["n1"].context.topology.by_name["default"].groups_of([b"new"])
    cluster.failing["n2", ReplicaWriteRequest] = cluster.failing["n3", ReplicaWriteRequest] = (
        FailureReason.CONNECTION_LOST
    )
    cluster.put(b"new", b"v", w=1)
    keys, diverged = total(cluster)
    assert diverged == [group]
    assert keys + len(list_keys(cluster, diverged)) == 102
    assert b"new" in list_keys(cluster, diverged)


def test_equal_counts_of_different_keys_do_not_count_as_agreement() -> None:
    cluster = warm_cluster()
    placement = cluster.nodes["n1"].context.topology.by_name["default"]
    (group,) = placement.groups_of([b"a"])
    other = next(k for i in range(9_999) if placement.groups_of([k := b"b%d" % i]) == [group])
    for node, key in (("n1", b"a"), ("n2", other)):
        for silent in {"n1", "n2", "n3"} - {node}:
            cluster.failing[silent, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
        cluster.put(key, b"v", at=node, w=1)
        cluster.failing.clear()
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # Makes n1 choose n2.
    assert group in total(cluster)[1]


def test_groups_without_enough_responses_must_be_listed() -> None:
    cluster = cluster_with_keys()
    cluster.failing["n2", ReplicaCountRequest] = cluster.failing["n3", ReplicaCountRequest] = (
        FailureReason.UNSUPPORTED
    )
    assert total(cluster) == (0, list(range(64)))
    cluster.failing.clear()
    cluster.hold("n2")
    cluster.hold("n3")
    call_id = cluster.submit(CountRequest("default", timeout_ms=300))
    cluster.run()
    assert cluster.responses_to(call_id) == []
    cluster.pass_ms(400)
    assert cluster.responses_to(call_id) == [CountResponse([0], 0, list(range(32)), 32)]


def exact_count(cluster: Cluster, start: bytes = b"", end: bytes | None = None) -> int:
    """Count a range as the APIs do."""
    progress, keys = CountProgress(), 0
    while not progress.is_complete:
        (part,) = cluster.request(progress.next_request("default", start, end))
        assert isinstance(part, CountResponse | ListResponse)
        keys += progress.advance(part)
    return keys


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("groups_counted", [1, 5])
def test_a_count_continues_with_the_groups_for_which_a_replica_had_no_time(
    nodes: int, groups_counted: int
) -> None:
    cluster = cluster_with_keys(nodes)

    def shorten(node: str, response: object) -> object:
        if not isinstance(response, CountLiveResult):
            return response
        return CountLiveResult(
            response.counts[:groups_counted],
            response.sums[:groups_counted],
            response.expiring[:groups_counted],
        )

    cluster.alter = shorten
    cluster.sent.clear()
    assert count(cluster).next in range(1, 32)
    assert exact_count(cluster) == 101
    assert cluster.requests_sent(ReplicaScanRequest) == []


@pytest.mark.parametrize("replicas_count", [True, False])
def test_a_range_is_counted_exactly_even_if_no_replica_can_count(*, replicas_count: bool) -> None:
    cluster = cluster_with_keys()
    for node in () if replicas_count else ("n2", "n3"):
        cluster.failing[node, ReplicaCountRequest] = FailureReason.OVERLOADED
    cluster.sent.clear()
    assert exact_count(cluster, b"k1", b"k2") == 11
    assert exact_count(cluster, b"k2", b"k1") == 0
    assert bool(cluster.requests_sent(ReplicaScanRequest)) != replicas_count


def test_a_recovering_replica_is_replaced_by_another() -> None:
    cluster = cluster_with_keys()
    cluster.nodes["n1"].context.store.recovering[cluster.keyspace_id, 5] = {}
    assert total(cluster) == (101, [])


def test_an_unreachable_replica_is_replaced_by_another() -> None:
    cluster = cluster_with_keys()
    cluster.unreachable.add("n2")
    assert total(cluster) == (101, [])


def test_a_silent_replica_is_replaced_by_another() -> None:
    cluster = cluster_with_keys()
    expected = count(cluster)
    cluster.hold("n2", ReplicaCountRequest)
    call_id = cluster.submit(CountRequest("default", timeout_ms=2_000))
    cluster.run()
    assert cluster.held_requests["n2"]
    assert cluster.responses_to(call_id) == []
    cluster.pass_ms(1_050)
    assert cluster.responses_to(call_id) == [expected]
