"""Tests for heartbeats: which peers count as up, and which are incompatible."""

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.messages.effects import Now
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import FailureReason, PeerFailure
from tests.support.cluster import START, Cluster, failure_of, get_response_of, put_response_of


def events(cluster: Cluster, name: str) -> list[str | int]:
    return [event.fields["peer"] for event in cluster.events if event.event == name]


def up(cluster: Cluster, node: str = "n1") -> dict[str, bool]:
    return cluster.nodes[node].context.peers.reachability.states()


def test_a_heartbeat_from_another_cluster_or_layout_is_rejected() -> None:
    cluster = Cluster()
    context = cluster.nodes["n1"].context
    right = PeerHeartbeatRequest(
        context.topology.layout.cluster_id, context.topology.layout_digest, START.wall_ms
    )
    for wrong in (
        PeerHeartbeatRequest(right.cluster_id + 1, right.layout_digest, START.wall_ms),
        PeerHeartbeatRequest(right.cluster_id, right.layout_digest + 1, START.wall_ms),
    ):
        cluster.nodes["n1"].handle_request(901, wrong, cluster.now, "n2")
        cluster.run()
        assert cluster.responses_to(901) == [PeerFailure(FailureReason.CLUSTER_MISMATCH)]
        cluster.responses.clear()
    assert events(cluster, "peer_incompatible") == ["n2"]  # Logged only once.


def test_an_incompatible_peer_is_down_until_it_has_the_same_layout() -> None:
    cluster = Cluster()
    node, context = cluster.nodes["n1"], cluster.nodes["n1"].context
    wrong = PeerHeartbeatRequest(context.topology.layout.cluster_id, 1, START.wall_ms)
    node.handle_request(901, wrong, cluster.now, "n2")
    assert not up(cluster)["n2"]
    node.handle_header(cluster.nodes["n2"].header(), cluster.now)
    assert not up(cluster)["n2"]
    cluster.pass_ms(1_200)  # Its real heartbeats arrive.
    assert up(cluster)["n2"]


def test_a_peer_that_rejects_this_node_is_incompatible() -> None:
    cluster = Cluster()
    cluster.alter = lambda node, response: (
        PeerFailure(FailureReason.CLUSTER_MISMATCH)
        if node == "n2" and isinstance(response, PeerHeartbeatResponse)
        else response
    )
    cluster.pass_ms(1_200)
    assert "n2" in events(cluster, "peer_incompatible")


def test_a_frame_from_an_unknown_peer_is_rejected() -> None:
    cluster = Cluster()
    node = cluster.nodes["n1"]
    good = cluster.nodes["n2"].header()
    for bad in (
        replace(good, node_id="n9"),
        replace(good, cluster_id=good.cluster_id + 1),
        replace(good, version=PROTOCOL_VERSION + 1),
    ):
        assert not node.handle_header(bad, cluster.now)
    assert node.context.metrics.rejected_frames == 3
    assert node.handle_header(good, cluster.now)


@pytest.mark.parametrize("version", [PROTOCOL_VERSION - 1, PROTOCOL_VERSION + 1])
def test_a_peer_with_another_protocol_version_is_down_and_logged_once(version: int) -> None:
    cluster = Cluster(settled=False)
    cluster.unreachable |= {"n1", "n2", "n3"}
    node = cluster.nodes["n1"]
    other = replace(cluster.nodes["n2"].header(), version=version)
    for _ in range(3):
        assert not node.handle_header(other, cluster.now)
    cluster.run()
    (reason,) = [
        event.fields["reason"] for event in cluster.events if event.event == "peer_incompatible"
    ]
    assert f"it uses protocol version {version}" in str(reason)
    assert f"this node uses version {PROTOCOL_VERSION}" in str(reason)
    refusal = failure_of(cluster.put(b"k", b"v")).reason
    assert refusal == f"node n1 is not accepting requests because peer n2 is incompatible: {reason}"
    cluster.unreachable.clear()
    cluster.pass_ms(3_000)  # The peer now runs the same version as the others.
    assert up(cluster)["n2"]
    put_response_of(cluster.put(b"k", b"v"))


def test_another_process_with_a_peers_id_does_not_mark_it_as_down() -> None:
    """This happens with a staging cluster that has the same node IDs and an outdated address."""
    cluster = Cluster()
    node, header = cluster.nodes["n1"], cluster.nodes["n2"].header()
    impostor = replace(header, version=PROTOCOL_VERSION + 1)
    assert not node.handle_header(impostor, cluster.now)
    assert up(cluster)["n2"]
    node.context.peers.reachability.mark_down("n2")
    assert not node.handle_header(replace(impostor, cluster_id=header.cluster_id + 1), cluster.now)
    assert not events(cluster, "peer_incompatible")
    assert not node.handle_header(impostor, cluster.now)
    cluster.run()
    assert events(cluster, "peer_incompatible") == ["n2"]


def test_a_frame_beyond_the_maximum_clock_offset_does_not_advance_the_clock() -> None:
    cluster = Cluster()
    node = cluster.nodes["n1"]
    good = cluster.nodes["n2"].header()
    before = node.header().hlc
    ahead = (START.wall_ms + 501) << 16
    assert node.handle_header(replace(good, hlc=ahead), cluster.now)
    assert node.header().hlc == before
    assert node.context.metrics.rejected_timestamps == 1
    inside = (START.wall_ms + 500) << 16
    node.handle_header(replace(good, hlc=inside), cluster.now)
    assert node.header().hlc == inside


def test_peers_are_down_until_they_respond() -> None:
    cluster = Cluster(settled=False)
    assert up(cluster) == {"n2": False, "n3": False}
    cluster.run()
    assert up(cluster) == {"n2": True, "n3": True}


def test_any_successful_response_marks_a_peer_as_up() -> None:
    cluster = Cluster()
    for node in ("n2", "n3"):
        cluster.hold(node, PeerHeartbeatRequest)
        cluster.nodes["n1"].context.peers.reachability.mark_down(node)
    get_response_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL)))
    assert up(cluster) == {"n2": True, "n3": True}
    put_response_of(
        cluster.request(PutRequest("default", [b"k"], [b"v"], level=ConsistencyLevel.ALL))
    )


def test_no_response_marks_an_incompatible_peer_as_up() -> None:
    cluster = Cluster()
    wrong = PeerHeartbeatRequest(
        cluster.nodes["n1"].context.topology.layout.cluster_id, 1, START.wall_ms
    )
    cluster.nodes["n1"].handle_request(901, wrong, cluster.now, "n2")
    cluster.hold("n2", PeerHeartbeatRequest)
    cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    assert not up(cluster)["n2"]


def test_a_silent_peer_is_down_after_the_suspect_timeout_and_not_before() -> None:
    cluster = Cluster()
    cluster.hold("n1")
    cluster.hold("n2")
    cluster.hold("n3")
    cluster.pass_ms(limits.defaults.SUSPECT_TIMEOUT_MS)
    assert up(cluster) == {"n2": True, "n3": True}
    cluster.pass_ms(200)
    assert up(cluster) == {"n2": False, "n3": False}
    assert events(cluster, "peer_down").count("n2") == 2  # n1 and n3 each log it once.


def test_an_unreachable_peer_is_down_after_the_next_heartbeat() -> None:
    cluster = Cluster()
    cluster.unreachable.add("n2")
    cluster.hold("n1")  # n2 cannot reach n1 either.
    cluster.pass_ms(limits.defaults.HEARTBEAT_INTERVAL_MS + 100)
    assert up(cluster) == {"n2": False, "n3": True}


def test_a_peer_is_up_again_after_its_first_response() -> None:
    cluster = Cluster()
    cluster.unreachable.add("n2")
    cluster.pass_ms(3_000)
    cluster.unreachable.clear()
    cluster.pass_ms(300)  # A peer that is down gets ten times as many heartbeats.
    assert up(cluster)["n2"]
    assert events(cluster, "peer_up").count("n2") > 1


def test_a_paused_node_does_not_mark_its_peers_as_down() -> None:
    cluster = Cluster()
    for node in ("n1", "n2", "n3"):
        cluster.hold(node)
    cluster.now = Now(cluster.now.wall_ms + 20_000, cluster.now.mono_ms + 20_000)
    cluster.run()
    assert up(cluster) == {"n2": True, "n3": True}
    cluster.pass_ms(limits.defaults.SUSPECT_TIMEOUT_MS + 200)
    assert up(cluster) == {"n2": False, "n3": False}


def test_a_healthy_peer_gets_one_heartbeat_per_interval() -> None:
    cluster = Cluster()
    cluster.pass_ms(10_000)
    heartbeats = cluster.requests_sent(PeerHeartbeatRequest)
    assert 9 <= heartbeats.count(("n1", "n2")) <= 10


def test_a_node_with_an_unsynchronized_clock_sends_ten_times_as_many_heartbeats() -> None:
    cluster = Cluster()
    cluster.skew_ms["n1"] = 3_600_000
    cluster.pass_ms(1_000)
    assert cluster.requests_sent(PeerHeartbeatRequest).count(("n1", "n2")) >= 8


def test_a_heartbeat_response_carries_the_wall_clock() -> None:
    cluster = Cluster()
    cluster.skew_ms["n2"] = 120
    cluster.run()
    cluster.pass_ms(1_200)
    assert cluster.nodes["n1"].context.clock.monitor.peer_offset_ms("n2") == 120
    assert cluster.nodes["n2"].context.clock.monitor.peer_offset_ms("n1") == -120


def test_a_mismatched_shared_setting_is_logged_once_with_both_values() -> None:
    cluster = Cluster(settled=False)
    cluster.config["gc_grace_ms"] = 7_200_000
    cluster.nodes["n2"] = cluster.start("n2")
    # The responses of n1 are lost, so n2 keeps sending its settings.
    cluster.alter = lambda node, response: (
        PeerFailure(FailureReason.CONNECTION_LOST)
        if node == "n1" and isinstance(response, PeerHeartbeatResponse)
        else response
    )
    cluster.run()
    cluster.pass_ms(5_000)
    found = [event.fields for event in cluster.events if event.event == "config_mismatch"]
    name, ours, theirs = "gc.grace_ms", limits.defaults.GC_GRACE_MS, 7_200_000
    by_others = {"setting": name, "here": ours, "peer": "n2", "there": theirs}
    by_itself = [
        {"setting": name, "here": theirs, "peer": peer, "there": ours} for peer in ("n1", "n3")
    ]
    assert sorted(found, key=str) == sorted([by_others, by_others, *by_itself], key=str)
