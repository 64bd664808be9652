"""The status reports of a node and of its Raft groups reflect the node's current state."""

from dynakv.core.store import metadata
from dynakv.core.store.disk_space import DiskUsage
from dynakv.node.state.metrics import Metrics
from dynakv.node.state.problems import Problem, ProblemKind
from dynakv.node.status import RaftStatus, build_node_status
from tests.support.cluster import Cluster
from tests.support.raft_cluster import RaftNodes


def test_the_status_contains_every_counter() -> None:
    ctx = Cluster().nodes["n1"].context
    for i, name in enumerate(Metrics.__slots__, 1):
        setattr(ctx.metrics, name, i)
    counters = build_node_status(ctx, 0).counters
    assert list(counters) == sorted(Metrics.__slots__)
    assert all(counters[name] == i for i, name in enumerate(Metrics.__slots__, 1))


def test_the_status_reflects_the_state_of_the_node() -> None:
    node = Cluster().nodes["n1"]
    ctx = node.context
    ctx.store.cache.hits, ctx.store.cache.misses = 7, 5
    ctx.peers.reachability.mark_down("n2")
    ctx.clock.monitor.jumps = 3
    ctx.store.disk_usage = DiskUsage.FULL
    node.set_commit_sequence(99)
    status = node.status()
    assert (status.cache_hits, status.cache_misses) == (7, 5)
    assert status.cache_bytes_max == ctx.store.cache.bytes_max
    assert [(p.node_id, p.up) for p in status.peers] == [("n2", False), ("n3", True)]
    assert (status.clock_jumps, status.disk_full, status.commit_sequence) == (3, True, 99)
    assert status.layout_digest == node.layout.digest()
    assert status.starts == ctx.store.persisted.starts


def test_a_peer_without_a_clock_sample_has_no_offset() -> None:
    ctx = Cluster().nodes["n1"].context
    ctx.clock.monitor.in_sync = False
    ctx.clock.monitor._samples_ms.clear()
    status = build_node_status(ctx, 0)
    assert [peer.clock_offset_ms for peer in status.peers] == [None, None]
    assert not status.clock_in_sync


def test_the_status_shows_how_long_a_peer_was_silent_and_the_maximum_downtime() -> None:
    cluster = Cluster(config={"downtime_ms_max": 60_000})
    cluster.unreachable.add("n2")
    cluster.hold("n1")
    cluster.pass_ms(4_000)
    status = cluster.nodes["n1"].status()
    silent_ms = {peer.node_id: peer.silent_ms for peer in status.peers}
    assert 3_900 <= silent_ms["n2"] <= 4_000
    assert silent_ms["n3"] <= 1_100
    assert status.downtime_ms_max == 60_000


def test_the_status_counts_merkle_trees_that_did_not_match_their_rows() -> None:
    ctx = Cluster().nodes["n1"].context
    ctx.store.trees.drifts = 3
    assert build_node_status(ctx, 0).tree_drifts == 3


def problems_of(cluster: Cluster) -> dict[ProblemKind, str]:
    return {problem.kind: problem.message for problem in cluster.nodes["n1"].status().problems}


def test_a_problem_is_reported_for_as_long_as_its_check_finds_it() -> None:
    cluster = Cluster()
    found = [Problem(ProblemKind.REPLICAS_DIVERGE, "diverges")]
    cluster.nodes["n1"].context.problems.add_check(lambda: found)
    assert problems_of(cluster) == {ProblemKind.REPLICAS_DIVERGE: "diverges"}
    found.clear()
    assert problems_of(cluster) == {}


def test_the_state_of_the_disk_is_reported_as_problems() -> None:
    cluster = Cluster()
    node = cluster.nodes["n1"]
    node.set_disk_usage(DiskUsage.ALMOST_FULL)
    node.set_disk_backlogged(backlogged=True)
    node.recovery.mark_recovering([(cluster.keyspace_id, 3)], "a test")
    assert list(problems_of(cluster)) == [
        ProblemKind.RECOVERING,
        ProblemKind.DISK_FULL,
        ProblemKind.DISK_BACKLOGGED,
    ]


def test_a_clock_bound_in_the_future_is_a_problem_until_the_clock_reaches_it() -> None:
    cluster = Cluster()
    cluster.disks["n1"].hlc_upper_bound_ms = cluster.now.wall_ms + 1_500
    cluster.restart("n1")
    assert "1,500 ms behind" in problems_of(cluster)[ProblemKind.CLOCK_BEHIND]
    cluster.pass_ms(1_100)
    assert problems_of(cluster) == {}


def test_a_clock_that_is_out_of_sync_is_distinguished_from_an_unchecked_one() -> None:
    cluster = Cluster()
    cluster.skew_ms["n1"] = 60_000
    cluster.pass_ms(100)
    assert problems_of(cluster)[ProblemKind.CLOCK_OUT_OF_SYNC].endswith("is out of sync")
    cluster.unreachable |= {"n2", "n3"}
    cluster.restart("n1")
    assert problems_of(cluster)[ProblemKind.CLOCK_OUT_OF_SYNC].endswith("clock with n2, n3")


def test_a_restored_node_without_peers_reports_that_it_rejects_writes() -> None:
    cluster = Cluster(1)
    cluster.disks["n1"].metadata[metadata.RESTORED] = b""
    cluster.restart("n1")
    assert list(problems_of(cluster)) == [ProblemKind.RESTORED_ALONE]


def default_groups(nodes: RaftNodes, node_id: str) -> list[RaftStatus]:
    """Return the status that a node reports for the groups of the keyspace `default`."""
    return [
        group_status
        for group_status in nodes.nodes[node_id].raft_status()
        if group_status.keyspace == "default"
    ]


def test_every_raft_group_is_shown_with_its_leader_and_log_indexes() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    reports = {node_id: default_groups(nodes, node_id) for node_id in nodes.nodes}
    number = nodes.group_of(b"k")
    for node_id, status in reports.items():
        assert [group_status.group for group_status in status] == list(range(64))
        own_group = status[number]
        assert own_group.leader == nodes.leader(b"k")
        assert (own_group.role == "leader") == (own_group.leader == node_id)
        assert own_group.keyspace == "default"
        assert own_group.active
        assert 1 < own_group.applied <= own_group.commit <= own_group.last


def test_a_stopped_raft_member_reports_the_reason() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    follower = nodes.followers(b"k")[0]
    nodes.pass_ms(200)  # Let the follower apply the write.
    nodes.corrupt_row(follower, b"k")
    nodes.put(b"k", b"w", at=nodes.leader(b"k"), previous=True)
    nodes.pass_ms(500)
    own_group = default_groups(nodes, follower)[nodes.group_of(b"k")]
    assert (own_group.role, own_group.reason) == ("stopped", "salvaged")
