"""Tests for the responder, which compares Merkle trees and lists the keys in differing leaves."""

from dynakv import limits
from dynakv.core.store.merkle import LEAVES, leaf_of
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.repair import (
    KeyDigestsRequest,
    KeyDigestsResponse,
    MerkleCompareRequest,
    MerkleCompareResponse,
    TreeComparison,
)
from tests.support.cluster import Cluster


def send(cluster: Cluster, message: object, at: str = "n1") -> object:
    """Return a node's response to a repair request."""
    (response,) = cluster.request(message, at)
    return response


def keyspace_and_epoch(cluster: Cluster) -> tuple[int, int]:
    keyspace = cluster.layout.keyspaces[0]
    return int(keyspace.keyspace_id), keyspace.epoch


def compare(
    cluster: Cluster, groups: list[int], roots: list[int], at: str = "n1"
) -> MerkleCompareResponse:
    response = send(cluster, MerkleCompareRequest(*keyspace_and_epoch(cluster), groups, roots), at)
    assert isinstance(response, MerkleCompareResponse)
    return response


def roots_of(cluster: Cluster, node: str, groups: list[int]) -> list[int]:
    trees, (keyspace, _) = cluster.nodes[node].context.store.trees, keyspace_and_epoch(cluster)
    roots = [trees.root(keyspace, group) for group in groups]
    return [root for root in roots if root is not None]


def test_only_groups_with_different_roots_return_their_leaves() -> None:
    cluster = Cluster()
    cluster.put(b"k", b"v")
    keyspace, _ = keyspace_and_epoch(cluster)
    groups = list(range(64))
    roots = roots_of(cluster, "n2", groups)
    assert compare(cluster, groups, roots).comparisons == [TreeComparison.EQUAL] * 64
    (group,) = cluster.nodes["n1"].context.topology.by_id[keyspace].groups_of([b"k"])
    roots[group] += 1
    compared = compare(cluster, groups, roots)
    assert [g for g in groups if compared.comparisons[g] is TreeComparison.DIFFERS] == [group]
    assert compared.leaves == cluster.nodes["n1"].context.store.trees.leaves(keyspace, group)


def test_a_response_has_the_leaves_of_a_limited_number_of_groups() -> None:
    cluster = Cluster()
    compared = compare(cluster, list(range(64)), [1] * 64)
    fit = limits.repair.LEAF_GROUPS_MAX
    assert compared.comparisons == [TreeComparison.DIFFERS] * fit + [TreeComparison.RETRY] * (
        64 - fit
    )
    assert len(compared.leaves) == fit * LEAVES


def test_a_group_without_a_tree_or_replica_is_unknown() -> None:
    cluster = Cluster(4)
    keyspace, _ = keyspace_and_epoch(cluster)
    is_replica = cluster.nodes["n1"].context.topology.by_id[keyspace].is_leaderless_replica
    local_group, other_group = is_replica.index(True), is_replica.index(False)
    cluster.nodes["n1"].context.store.trees.invalidate(keyspace, local_group)
    comparisons = compare(cluster, [local_group, other_group, 64], [0, 0, 0]).comparisons
    assert comparisons == [TreeComparison.UNKNOWN] * 3


def test_a_comparison_reports_the_watermark_of_each_group() -> None:
    cluster = Cluster()
    keyspace, _ = keyspace_and_epoch(cluster)
    cluster.nodes["n1"].context.store.gc_watermarks.watermarks[keyspace, 3] = 77
    assert compare(cluster, [2, 3], [0, 0]).watermarks == [0, 77]


def test_a_page_lists_the_requested_leaves_without_values_and_examines_few_rows() -> None:
    cluster = Cluster()
    keyspace, epoch = keyspace_and_epoch(cluster)
    placement = cluster.nodes["n1"].context.topology.by_id[keyspace]
    keys = [key for key in (b"%05d" % i for i in range(6_000)) if placement.groups_of([key]) == [5]]
    keys = keys[:40]
    for key in keys:
        cluster.put(key, b"value")
    leaf = leaf_of(keys[7])
    wanted = [key for key in keys if leaf_of(key) == leaf]
    seen: list[bytes] = []
    after = None
    for _ in range(100):
        response = send(cluster, KeyDigestsRequest(keyspace, epoch, 5, [leaf], after, 10))
        assert isinstance(response, KeyDigestsResponse)
        assert {record.value for record in response.records} <= {b""}
        seen += [record.key for record in response.records]
        after = response.next
        if after is None:
            break
        assert keys.index(after) % 10 == 9
    assert seen == wanted


def test_requests_for_another_keyspace_epoch_or_group_are_rejected() -> None:
    cluster = Cluster(4)
    keyspace, epoch = keyspace_and_epoch(cluster)
    other_group = (
        cluster.nodes["n1"].context.topology.by_id[keyspace].is_leaderless_replica.index(False)
    )
    refusals = {
        FailureReason.UNKNOWN_KEYSPACE: KeyDigestsRequest(keyspace + 1, epoch, 0, [0], None, 10),
        FailureReason.WRONG_EPOCH: KeyDigestsRequest(keyspace, epoch - 1, 0, [0], None, 10),
    }
    for reason, message in refusals.items():
        assert send(cluster, message) == PeerFailure(reason)
    for group in (other_group, 64):
        message = KeyDigestsRequest(keyspace, epoch, group, [0], None, 10)
        assert send(cluster, message) == PeerFailure(FailureReason.WRONG_EPOCH)
    assert send(cluster, MerkleCompareRequest(keyspace, epoch - 1, [0], [0])) == PeerFailure(
        FailureReason.WRONG_EPOCH
    )
