"""Claims about `dynakv.node.status`: they are the node's own state, complete and in order.

Claims about `dynakv.node.status`: who leads what, and which members are out of it.
"""

from dynakv.core.store.disk_space import DiskUsage
from dynakv.node.state.metrics import Metrics
from dynakv.node.status import RaftStatus, build_node_status
from tests.support.cluster import Cluster
from tests.support.raft_cluster import RaftNodes


def test_every_counter_of_the_node_has_its_figure() -> None:
    ctx = Cluster().nodes["n1"].context
    for i, name in enumerate(Metrics.__slots__, 1):
        setattr(ctx.metrics, name, i)
    counters = build_node_status(ctx, 0).counters
    assert list(counters) == sorted(Metrics.__slots__)
    assert all(counters[name] == i for i, name in enumerate(Metrics.__slots__, 1))


def test_figures_are_those_of_the_state_they_are_read_from() -> None:
    node = Cluster().nodes["n1"]
    ctx = node.context
    ctx.store.cache.hits, ctx.store.cache.misses = 7, 5
    ctx.peers.reachability.mark_down("n2")
    ctx.clock.monitor.jumps = 3
    ctx.store.disk_usage = DiskUsage.FULL
    node.set_commit_sequence(99)
    figures = node.status()
    assert (figures.cache_hits, figures.cache_misses) == (7, 5)
    assert figures.cache_bytes_max == ctx.store.cache.bytes_max
    assert [(p.node_id, p.up) for p in figures.peers] == [("n2", False), ("n3", True)]
    assert (figures.clock_jumps, figures.disk_full, figures.commit_sequence) == (3, True, 99)
    assert figures.layout_digest == node.layout.digest()
    assert figures.starts == ctx.store.persisted.starts


def test_a_clock_that_nobody_sampled_has_no_offset() -> None:
    ctx = Cluster().nodes["n1"].context
    ctx.clock.monitor.in_sync = False
    ctx.clock.monitor._samples_ms.clear()
    figures = build_node_status(ctx, 0)
    assert [peer.clock_offset_ms for peer in figures.peers] == [None, None]
    assert not figures.clock_in_sync


def test_it_is_told_for_how_long_a_peer_has_been_silent_and_how_long_it_may_be() -> None:
    cluster = Cluster(config={"downtime_ms_max": 60_000})
    cluster.unreachable.add("n2")
    cluster.hold("n1")
    cluster.pass_ms(4_000)
    figures = cluster.nodes["n1"].status()
    silent_ms = {peer.node_id: peer.silent_ms for peer in figures.peers}
    assert 3_900 <= silent_ms["n2"] <= 4_000
    assert silent_ms["n3"] <= 1_100
    assert figures.downtime_ms_max == 60_000


def test_trees_that_drifted_are_counted() -> None:
    ctx = Cluster().nodes["n1"].context
    ctx.store.trees.drifts = 3
    assert build_node_status(ctx, 0).tree_drifts == 3


def default_groups(nodes: RaftNodes, node_id: str) -> list[RaftStatus]:
    """Return the status that a node reports for the groups of the keyspace `default`."""
    return [one for one in nodes.nodes[node_id].raft_status() if one.keyspace == "default"]


def test_every_group_is_shown_with_its_leader_and_how_far_it_is() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    shown = {node_id: default_groups(nodes, node_id) for node_id in nodes.nodes}
    number = nodes.group_of(b"k")
    for node_id, figures in shown.items():
        assert [one.group for one in figures] == list(range(64))
        mine = figures[number]
        assert mine.leader == nodes.leader(b"k")
        assert (mine.role == "leader") == (mine.leader == node_id)
        assert mine.keyspace == "default"
        assert mine.active
        assert 1 < mine.applied <= mine.commit <= mine.last


def test_a_stopped_member_says_why() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    follower = nodes.others(b"k")[0]
    nodes.pass_ms(200)  # applied there, too
    nodes.corrupt_row(follower, b"k")
    nodes.put(b"k", b"w", at=nodes.leader(b"k"), previous=True)
    nodes.pass_ms(500)
    mine = default_groups(nodes, follower)[nodes.group_of(b"k")]
    assert (mine.role, mine.reason) == ("stopped", "the row of key b'k' is damaged")
