"""Claims about `dynakv.node.membership.heartbeat`: who counts as up, and who belongs to another
cluster.
"""

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.messages.effects import Now
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import PROTOCOL_VERSION, FailureReason, PeerFailure
from tests.support.cluster import START, Cluster, failure_of, get_response_of, put_response_of


def events(cluster: Cluster, name: str) -> list[str | int]:
    return [note.fields["peer"] for note in cluster.events if note.event == name]


def up(cluster: Cluster, node: str = "n1") -> dict[str, bool]:
    return cluster.nodes[node].context.peers.reachability.states()


def test_a_beat_of_another_cluster_or_layout_is_refused() -> None:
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
    assert events(cluster, "peer_incompatible") == ["n2"]  # said once


def test_a_foreign_peer_is_down_until_it_follows_the_same_layout() -> None:
    cluster = Cluster()
    node, context = cluster.nodes["n1"], cluster.nodes["n1"].context
    wrong = PeerHeartbeatRequest(context.topology.layout.cluster_id, 1, START.wall_ms)
    node.handle_request(901, wrong, cluster.now, "n2")
    assert not up(cluster)["n2"]
    node.handle_header(cluster.nodes["n2"].header(), cluster.now)
    assert not up(cluster)["n2"]
    cluster.pass_ms(1_200)  # its true beats arrive
    assert up(cluster)["n2"]


def test_a_peer_that_calls_this_node_foreign_is_foreign() -> None:
    cluster = Cluster()
    cluster.alter = lambda node, reply: (
        PeerFailure(FailureReason.CLUSTER_MISMATCH)
        if node == "n2" and isinstance(reply, PeerHeartbeatResponse)
        else reply
    )
    cluster.pass_ms(1_200)
    assert "n2" in events(cluster, "peer_incompatible")


def test_a_frame_of_a_stranger_is_not_used() -> None:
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
def test_a_peer_of_another_version_is_down_and_named_once_with_both_versions(version: int) -> None:
    cluster = Cluster(settled=False)
    cluster.unreachable |= {"n1", "n2", "n3"}
    node = cluster.nodes["n1"]
    other = replace(cluster.nodes["n2"].header(), version=version)
    for _ in range(3):
        assert not node.handle_header(other, cluster.now)
    cluster.run()
    (why,) = [note.fields["reason"] for note in cluster.events if note.event == "peer_incompatible"]
    assert f"speaks version {version} of the nodes' protocol" in str(why)
    assert f"this node version {PROTOCOL_VERSION}" in str(why)
    refusal = failure_of(cluster.put(b"k", b"v")).reason
    assert refusal == f"node n1 is not accepting requests because peer n2 is incompatible: {why}"
    cluster.unreachable.clear()
    cluster.pass_ms(3_000)  # it was started anew, with the same program as the others
    assert up(cluster)["n2"]
    put_response_of(cluster.put(b"k", b"v"))


def test_who_only_goes_by_the_name_of_a_peer_does_not_take_it_down() -> None:
    """As a staging cluster does that has the same names and an old address."""
    cluster = Cluster()
    node, header = cluster.nodes["n1"], cluster.nodes["n2"].header()
    twin = replace(header, version=PROTOCOL_VERSION + 1)
    assert not node.handle_header(twin, cluster.now)
    assert up(cluster)["n2"]
    node.context.peers.reachability.mark_down("n2")
    assert not node.handle_header(replace(twin, cluster_id=header.cluster_id + 1), cluster.now)
    assert not events(cluster, "peer_incompatible")
    assert not node.handle_header(twin, cluster.now)
    cluster.run()
    assert events(cluster, "peer_incompatible") == ["n2"]


def test_a_frame_from_beyond_the_clock_bound_does_not_drag_the_clock_along() -> None:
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


def test_peers_are_down_until_they_are_heard_from() -> None:
    cluster = Cluster(settled=False)
    assert up(cluster) == {"n2": False, "n3": False}
    cluster.run()
    assert up(cluster) == {"n2": True, "n3": True}


def test_any_good_answer_shows_that_a_peer_is_up_before_it_answers_a_heartbeat() -> None:
    cluster = Cluster()
    for node in ("n2", "n3"):
        cluster.hold(node, PeerHeartbeatRequest)
        cluster.nodes["n1"].context.peers.reachability.mark_down(node)
    get_response_of(cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL)))
    assert up(cluster) == {"n2": True, "n3": True}
    put_response_of(
        cluster.request(PutRequest("default", [b"k"], [b"v"], level=ConsistencyLevel.ALL))
    )


def test_no_answer_makes_a_foreign_peer_count_as_up() -> None:
    cluster = Cluster()
    wrong = PeerHeartbeatRequest(
        cluster.nodes["n1"].context.topology.layout.cluster_id, 1, START.wall_ms
    )
    cluster.nodes["n1"].handle_request(901, wrong, cluster.now, "n2")
    cluster.hold("n2", PeerHeartbeatRequest)
    cluster.request(GetRequest("default", [b"k"], ConsistencyLevel.ALL))
    assert not up(cluster)["n2"]


def test_a_silent_peer_is_down_after_suspect_ms_and_not_before() -> None:
    cluster = Cluster()
    cluster.hold("n1")
    cluster.hold("n2")
    cluster.hold("n3")
    cluster.pass_ms(limits.defaults.SUSPECT_TIMEOUT_MS)
    assert up(cluster) == {"n2": True, "n3": True}
    cluster.pass_ms(200)
    assert up(cluster) == {"n2": False, "n3": False}
    assert events(cluster, "peer_down").count("n2") == 2  # n1 and n3 say so, each once


def test_a_peer_behind_a_cut_link_is_down_with_the_next_beat() -> None:
    cluster = Cluster()
    cluster.unreachable.add("n2")
    cluster.hold("n1")  # nor does n2 reach n1
    cluster.pass_ms(limits.defaults.HEARTBEAT_INTERVAL_MS + 100)
    assert up(cluster) == {"n2": False, "n3": True}


def test_a_peer_is_up_again_with_its_first_sign_of_life() -> None:
    cluster = Cluster()
    cluster.unreachable.add("n2")
    cluster.pass_ms(3_000)
    cluster.unreachable.clear()
    cluster.pass_ms(300)  # a peer that is down is asked ten times as often
    assert up(cluster)["n2"]
    assert events(cluster, "peer_up").count("n2") > 1


def test_a_node_that_paused_itself_does_not_call_its_peers_silent() -> None:
    cluster = Cluster()
    for node in ("n1", "n2", "n3"):
        cluster.hold(node)
    cluster.now = Now(cluster.now.wall_ms + 20_000, cluster.now.mono_ms + 20_000)
    cluster.run()
    assert up(cluster) == {"n2": True, "n3": True}
    cluster.pass_ms(limits.defaults.SUSPECT_TIMEOUT_MS + 200)
    assert up(cluster) == {"n2": False, "n3": False}


def test_a_healthy_peer_is_asked_once_per_interval() -> None:
    cluster = Cluster()
    cluster.pass_ms(10_000)
    beats = cluster.requests_sent(PeerHeartbeatRequest)
    assert 9 <= beats.count(("n1", "n2")) <= 10


def test_a_node_that_doubts_its_clock_asks_ten_times_as_often() -> None:
    cluster = Cluster()
    cluster.skew_ms["n1"] = 3_600_000
    cluster.pass_ms(1_000)
    assert cluster.requests_sent(PeerHeartbeatRequest).count(("n1", "n2")) >= 8


def test_a_beat_is_answered_with_the_own_wall_clock() -> None:
    cluster = Cluster()
    cluster.skew_ms["n2"] = 120
    cluster.run()
    cluster.pass_ms(1_200)
    assert cluster.nodes["n1"].context.clock.monitor.peer_offset_ms("n2") == 120
    assert cluster.nodes["n2"].context.clock.monitor.peer_offset_ms("n1") == -120


def test_a_setting_that_differs_and_has_to_be_alike_is_named_once_with_both_values() -> None:
    cluster = Cluster(settled=False)
    cluster.config["gc_grace_ms"] = 7_200_000
    cluster.nodes["n2"] = cluster.start("n2")
    cluster.alter = lambda node, reply: (
        PeerFailure(FailureReason.CONNECTION_LOST)
        if node == "n1" and isinstance(reply, PeerHeartbeatResponse)
        else reply
    )  # n2 tells n1 again and again
    cluster.run()
    cluster.pass_ms(5_000)
    found = [note.fields for note in cluster.events if note.event == "config_mismatch"]
    name, ours, theirs = "gc.grace_ms", limits.defaults.GC_GRACE_MS, 7_200_000
    by_others = {"setting": name, "here": ours, "peer": "n2", "there": theirs}
    by_itself = [
        {"setting": name, "here": theirs, "peer": peer, "there": ours} for peer in ("n1", "n3")
    ]
    assert sorted(found, key=str) == sorted([by_others, by_others, *by_itself], key=str)
