"""New members and the members' statistics spread by gossip, also over indirect paths."""

from collections.abc import Callable

import pytest

from dynakv.core.gossip.messages import GossipRequest, Ping
from dynakv.core.gossip.stats import NodeStats, StatsReport
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.store.disk_space import DiskSpace
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Member, NodeId
from dynakv.node.messages.client import GetRequest
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.topology import FetchLayoutRequest
from tests.support.cluster import Cluster


class GossipOnlyCluster(Cluster):
    """A cluster in which some nodes exchange nothing but gossip and fetches of the layout.

    Heartbeats and Raft messages have the epoch in their headers too, so they must not get through.
    """

    gossip_only: tuple[str, ...] = ()

    def _deliver(self, sender: str, request: SendRequest) -> None:
        restricted = sender in self.gossip_only or request.to in self.gossip_only
        if restricted and not isinstance(request.message, GossipRequest | FetchLayoutRequest):
            self._fail(sender, request, FailureReason.CONNECTION_LOST)
        else:
            super()._deliver(sender, request)


def cut(cluster: Cluster, node: str, *others: str) -> None:
    for other in others:
        cluster.cut_pairs |= {(node, other), (other, node)}


def happens_within(cluster: Cluster, ms: int, condition: Callable[[], bool]) -> bool:
    for _ in range(0, ms, 100):
        cluster.pass_ms(100)
        if condition():
            return True
    return False


def join(cluster: Cluster, node: str) -> None:
    change = ChangeRing((Join(Member(NodeId(node), f"127.0.0.1:{node[1:]}")),), apply=True)
    cluster.request(change)
    assert node in cluster.nodes["n1"].member_views()


def report_of(cluster: Cluster, node: str, *, on: str) -> StatsReport:
    report = cluster.nodes[on].member_views()[node].report
    assert report is not None
    return report


@pytest.mark.parametrize("gossip", [True, False])
def test_a_node_that_is_cut_off_from_the_meta_leader_learns_of_a_new_member(gossip: bool) -> None:
    """The only path from the leader is n1, n3, n4, n5. Without gossip, the news stops at n3."""
    cluster = GossipOnlyCluster(5, config={"gossip": gossip})
    cluster.move_meta_leader("n1")
    cluster.gossip_only = ("n4", "n5")
    cut(cluster, "n4", "n1", "n2", "n6")
    cut(cluster, "n5", "n1", "n2", "n3", "n6")
    join(cluster, "n6")
    cluster.admit("n6")
    views = cluster.nodes["n5"].member_views
    assert happens_within(cluster, 10_000, lambda: "n6" in views()) is gossip
    if gossip:
        assert happens_within(cluster, 20_000, lambda: views()["n6"].report is not None)
        assert report_of(cluster, "n6", on="n5").stats.epoch > 1
        assert not views()["n6"].up


def test_a_new_layout_is_gossiped_without_waiting_for_the_next_probe() -> None:
    cluster = GossipOnlyCluster()
    cluster.move_meta_leader("n1")
    cluster.pass_ms(1_000)
    cluster.gossip_only = ("n3",)
    cluster.sent.clear()
    join(cluster, "n4")
    assert "n4" not in cluster.nodes["n3"].member_views()
    cluster.pass_ms(700)
    assert "n4" in cluster.nodes["n3"].member_views()
    # The targets are random. A probe would be only one ping.
    assert [sender for sender, _ in cluster.requests_sent(Ping)].count("n1") >= 3


def test_statistics_reach_a_node_that_has_no_direct_connection_and_age_when_they_stop() -> None:
    cluster = Cluster()
    cut(cluster, "n1", "n3")
    cluster.skew_ms["n3"] = 200  # Ages do not depend on wall clocks.
    cluster.nodes["n3"].set_disk_space(DiskSpace(10, 20, 40))
    for _ in range(50):
        cluster.request(GetRequest("default", [b"a", b"b"]), "n3")
        cluster.pass_ms(100)
    report = report_of(cluster, "n3", on="n1")
    assert report.stats == NodeStats(1, 20, 10, 20, 40)
    assert report.age_ms < 4_000
    assert report_of(cluster, "n1", on="n1").stats.requests_per_s == 0
    # Changing statistics cause no rumors, and so no extra pings.
    pings = [sent.message for _, sent in cluster.sent if isinstance(sent.message, Ping)]
    assert not any(ping.rumors for ping in pings)
    assert set(cluster.nodes["n1"].gossip_states().values()) == {Liveness.ALIVE}
    del cluster.nodes["n3"]
    cluster.pass_ms(5_000)
    assert 5_000 <= report_of(cluster, "n3", on="n1").age_ms <= 5_000 + report.age_ms


def test_statistics_from_before_a_restart_never_replace_newer_ones() -> None:
    cluster = Cluster()
    cluster.nodes["n3"].set_disk_space(DiskSpace(used_bytes=1))
    cluster.pass_ms(5_000)
    stale = Ping(cluster.layout.cluster_id, (), (report_of(cluster, "n3", on="n3"),))
    # After all nodes have restarted, only the delayed ping has the earlier sequence number.
    cluster.nodes.clear()
    for node in cluster.disks:
        cluster.restart(node)
    cluster.nodes["n3"].set_disk_space(DiskSpace(used_bytes=2))
    cluster.pass_ms(3_000)
    for sender in ("n2", "n3"):
        cluster.nodes["n1"].handle_request(901, stale, cluster.now, sender)
        assert report_of(cluster, "n3", on="n1").stats.disk_used_bytes == 2


def test_statistics_are_accepted_after_a_restart_with_a_clock_that_was_set_back() -> None:
    cluster = Cluster()
    cluster.pass_ms(3_000)
    cluster.skew_ms["n3"] = -3_600_000
    cluster.disks["n3"].hlc_upper_bound_ms = 0
    cluster.restart("n3")
    cluster.nodes["n3"].set_disk_space(DiskSpace(used_bytes=2))
    assert happens_within(
        cluster, 10_000, lambda: report_of(cluster, "n3", on="n1").stats.disk_used_bytes == 2
    )
