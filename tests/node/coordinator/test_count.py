"""Claims about `dynakv.node.coordinator.count`: when replicas' counts are the number of keys."""

from dynakv.core.topology.layout import Mode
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
from dynakv.node.messages.replica import ReplicaWriteRequest
from tests.support.cluster import Cluster, warm_cluster


def count(cluster: Cluster, at: str = "n1", first: int = 0) -> CountResponse:
    """Return the answer to one message."""
    (part,) = cluster.request(CountRequest("default", first), at)
    assert isinstance(part, CountResponse)
    return part


def total(cluster: Cluster, at: str = "n1") -> tuple[int, list[int]]:
    """Return the keys of all groups that replicas agree on, and the other groups."""
    keys, unlike, first = 0, list[int](), 0
    while True:
        part = count(cluster, at, first)
        keys += part.keys
        unlike += part.diverged_groups
        if part.next is None:
            return keys, unlike
        assert part.next == first + 32
        first = part.next


def listed(cluster: Cluster, groups: list[int]) -> list[bytes]:
    """Return the keys of some groups."""
    (part,) = cluster.request(ListRequest("default", groups=groups, keys_only=True))
    assert isinstance(part, ListResponse)
    return [record.key for record in part.records]


def filled(nodes: int = 3) -> Cluster:
    """Return a cluster with 100 keys, and `warm`."""
    cluster = warm_cluster(nodes)
    keys = [b"k%d" % i for i in range(100)]
    assert all(
        isinstance(part, PutResponse)
        for part in cluster.request(PutRequest("default", keys, [b"v"] * 100))
    )
    return cluster


def test_deleted_and_expired_keys_are_not_counted() -> None:
    for nodes in (1, 3, 5):
        cluster = filled(nodes)
        assert total(cluster) == (101, [])
        cluster.put(b"k1", None)
        cluster.put(b"k2", b"v", ttls_ms=[500])
        assert total(cluster) == (100, [])
        cluster.pass_ms(600)
        assert total(cluster) == (99, [])


def test_no_key_travels() -> None:
    cluster = filled()
    cluster.sent.clear()
    total(cluster)
    peers = [ask.message for sender, ask in cluster.sent if ask.to not in ("", sender)]
    assert {type(message) for message in peers} == {ReplicaCountRequest}
    assert len(peers) == 2  # 64 groups, two times 32


def test_a_group_whose_replicas_differ_is_named_and_can_be_listed() -> None:
    cluster = filled()
    (group,) = cluster.nodes["n1"].context.topology.by_name["default"].groups_of([b"new"])
    cluster.failing["n2", ReplicaWriteRequest] = cluster.failing["n3", ReplicaWriteRequest] = (
        FailureReason.CONNECTION_LOST
    )
    cluster.put(b"new", b"v", w=1)
    keys, unlike = total(cluster)
    assert unlike == [group]
    assert keys + len(listed(cluster, unlike)) == 102
    assert b"new" in listed(cluster, unlike)


def test_as_many_other_keys_are_no_agreement() -> None:
    cluster = warm_cluster()
    placement = cluster.nodes["n1"].context.topology.by_name["default"]
    (group,) = placement.groups_of([b"a"])
    other = next(k for i in range(9_999) if placement.groups_of([k := b"b%d" % i]) == [group])
    for node, key in (("n1", b"a"), ("n2", other)):
        for silent in {"n1", "n2", "n3"} - {node}:
            cluster.failing[silent, ReplicaWriteRequest] = FailureReason.CONNECTION_LOST
        cluster.put(key, b"v", at=node, w=1)
        cluster.failing.clear()
    cluster.nodes["n1"].context.peers.reachability.mark_down("n3")  # so that n2 is asked
    assert group in total(cluster)[1]


def test_groups_of_a_replica_that_fails_or_is_silent_are_left_to_a_list() -> None:
    cluster = filled()
    cluster.failing["n2", ReplicaCountRequest] = cluster.failing["n3", ReplicaCountRequest] = (
        FailureReason.UNSUPPORTED
    )
    assert total(cluster) == (0, list(range(64)))
    cluster.failing.clear()
    cluster.hold("n2")
    cluster.hold("n3")
    call = cluster.submit(CountRequest("default", timeout_ms=300))
    cluster.run()
    assert cluster.responses_to(call) == []
    cluster.pass_ms(400)
    assert cluster.responses_to(call) == [CountResponse([0], 0, list(range(32)), 32)]


def test_of_a_raft_keyspace_all_groups_are_left_to_a_list() -> None:
    cluster = Cluster(mode=Mode.RAFT, groups=4)
    assert total(cluster) == (0, [0, 1, 2, 3])


def test_of_a_replica_that_recovers_another_one_counts() -> None:
    cluster = filled()
    cluster.nodes["n1"].context.store.recovering[cluster.keyspace_id, 5] = None
    assert total(cluster) == (101, [])


def test_in_place_of_a_replica_that_has_just_gone_the_third_counts() -> None:
    cluster = filled()
    cluster.unreachable.add("n2")
    assert total(cluster) == (101, [])


def test_in_place_of_a_replica_that_is_silent_but_up_the_third_counts() -> None:
    cluster = filled()
    whole = count(cluster)
    cluster.hold("n2", ReplicaCountRequest)
    call = cluster.submit(CountRequest("default", timeout_ms=2_000))
    cluster.run()
    assert cluster.held_requests["n2"]
    assert cluster.responses_to(call) == []
    cluster.pass_ms(1_050)
    assert cluster.responses_to(call) == [whole]
