"""The sums over a keyspace's shard groups follow failures, repairs and elections."""

import pytest

from dynakv.core.topology.layout import META_NAME
from dynakv.node.keyspace_stats import KeyspaceStats, RaftStats, build_keyspace_stats
from tests.support.cluster import Cluster
from tests.support.raft_cluster import RaftNodes


def stats_of(cluster: Cluster, node_id: str = "n1", name: str = "default") -> KeyspaceStats:
    node = cluster.nodes[node_id]
    return next(k for k in build_keyspace_stats(node.context, node.raft.host) if k.name == name)


def raft_of(cluster: Cluster, node_id: str) -> RaftStats:
    raft = stats_of(cluster, node_id).raft
    assert raft is not None
    return raft


@pytest.mark.parametrize(
    ("nodes", "down", "expected"),
    [
        (1, 0, (0, 0, 0)),
        (3, 0, (0, 0, 0)),
        (3, 1, (64, 64, 0)),
        (3, 2, (64, 0, 64)),
        (5, 1, (64, 0, 0)),
        (5, 2, (64, 64, 0)),
    ],
)
def test_quorums_of_groups_that_are_on_all_nodes(
    nodes: int, down: int, expected: tuple[int, int, int]
) -> None:
    cluster = Cluster(nodes, replicas=nodes)
    for i in range(down):
        cluster.nodes["n1"].context.peers.reachability.mark_down(f"n{i + 2}")
    stats = stats_of(cluster)
    assert (stats.under_replicated, stats.quorum_at_risk, stats.without_quorum) == expected


def test_only_the_groups_on_two_failed_nodes_lose_their_quorum() -> None:
    cluster = Cluster(5)
    for peer in ("n2", "n3"):
        cluster.nodes["n1"].context.peers.reachability.mark_down(peer)
    lost = [len({"n2", "n3"} & set(group)) for group in cluster.layout.keyspaces[0].placement]
    stats = stats_of(cluster)
    assert 0 < stats.without_quorum == lost.count(2) < 64
    assert stats.quorum_at_risk == lost.count(1)


def test_the_node_with_the_smaller_id_reports_the_repair_age_of_a_pair() -> None:
    cluster = Cluster(groups=4)
    assert stats_of(cluster, "n2").repair_ages_ms == {"n3": None}
    cluster.nodes["n2"].repair(None, None, cluster.clock_of("n2"))
    cluster.run()
    for _ in range(5):
        cluster.pass_ms(1_000)
    age_ms = stats_of(cluster, "n2").repair_ages_ms["n3"]
    assert age_ms is not None
    assert 0 < age_ms <= 5_000
    assert stats_of(cluster, "n3").repair_ages_ms == {}


def test_a_recovering_group_is_counted_in_its_keyspace() -> None:
    cluster = Cluster()
    cluster.nodes["n1"].context.store.recovering[cluster.keyspace_id, 3] = {}
    assert (stats_of(cluster).recovering, stats_of(cluster, name=META_NAME).recovering) == (1, 0)


def test_raft_statistics_follow_the_failure_of_a_leader() -> None:
    cluster = RaftNodes(groups=1)
    old, (one, other) = cluster.leader(b"k"), cluster.followers(b"k")
    assert [
        (raft_of(cluster, n).leaders, raft_of(cluster, n).elections_won) for n in (old, one)
    ] == [
        (1, 1),
        (0, 0),
    ]
    assert raft_of(cluster, old).replication_lag == {one: 0, other: 0}

    cluster.cut_off(old)
    cluster.nodes[one].context.peers.reachability.mark_down(old)
    assert raft_of(cluster, one).without_leader == 1

    cluster.put_and_wait(b"k", b"v", one)
    new = cluster.leader(b"k")
    stats = raft_of(cluster, new)
    assert (stats.groups, stats.leaders, stats.without_leader) == (1, 1, 0)
    assert (stats.elections_won, stats.leader_changes) == (1, 2)
    assert [peer for peer, lag in stats.replication_lag.items() if lag] == [old]
