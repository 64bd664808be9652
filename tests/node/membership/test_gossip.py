"""Tests for gossip between nodes, and for its independence from the heartbeats."""

from unittest.mock import patch

from dynakv import limits
from dynakv.core.gossip.messages import Ack, Ping, PushPull
from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.suspicion import Liveness, MemberState
from dynakv.core.gossip.swim import GossipIntervals, Swim
from dynakv.node.membership.gossip import scale_intervals
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import CONTROL_REQUESTS, FailureReason, PeerFailure
from tests.support.cluster import Cluster


def gossip_states(cluster: Cluster, node: str) -> dict[str, Liveness]:
    views = cluster.nodes[node].member_views()
    return {name: view.gossip for name, view in views.items()}


def ping(cluster: Cluster, cluster_id: int | None = None, *rumors: Rumor) -> Ping:
    own = cluster.nodes["n1"].layout.cluster_id
    return Ping(own if cluster_id is None else cluster_id, rumors)


def test_nodes_that_respond_to_each_other_are_alive() -> None:
    cluster = Cluster()
    cluster.pass_ms(8_000)
    for node in cluster.nodes:
        assert set(gossip_states(cluster, node).values()) == {Liveness.ALIVE}


def test_a_false_rumor_is_accepted_logged_and_refuted_by_its_subject() -> None:
    cluster = Cluster()
    cluster.pass_ms(100)
    false_rumor = Rumor("n2", MemberState(Liveness.DEAD, 0), "n3")
    cluster.nodes["n1"].handle_request(901, ping(cluster, None, false_rumor), cluster.now, "n3")
    cluster.run()
    assert gossip_states(cluster, "n1")["n2"] is Liveness.DEAD
    cluster.pass_ms(4_000)
    assert gossip_states(cluster, "n1")["n2"] is Liveness.ALIVE
    seen = [event.event for event in cluster.events if event.fields.get("reason") == "gossip"]
    assert seen[0] == "peer_dead"
    assert "peer_alive" in seen


def test_the_gossip_state_does_not_affect_reachability() -> None:
    cluster = Cluster()
    cluster.pass_ms(1_500)
    false_rumor = Rumor("n2", MemberState(Liveness.DEAD, 0), "n3")
    cluster.nodes["n1"].handle_request(901, ping(cluster, None, false_rumor), cluster.now, "n3")
    assert gossip_states(cluster, "n1")["n2"] is Liveness.DEAD
    assert cluster.nodes["n1"].context.peers.is_up("n2")


def test_a_node_that_shuts_down_cleanly_is_left_until_it_restarts() -> None:
    cluster = Cluster()
    cluster.pass_ms(1_500)
    cluster.nodes["n3"].resign(cluster.now)
    cluster.pass_ms(limits.defaults.SHUTDOWN_DELAY_MS)
    del cluster.nodes["n3"]
    cluster.pass_ms(20_000)
    assert [gossip_states(cluster, node)["n3"] for node in ("n1", "n2")] == [
        Liveness.LEFT,
        Liveness.LEFT,
    ]
    cluster.restart("n3")
    cluster.pass_ms(2_000)
    assert [gossip_states(cluster, node)["n3"] for node in ("n1", "n2")] == [
        Liveness.ALIVE,
        Liveness.ALIVE,
    ]
    seen = [event.event for event in cluster.events if event.fields.get("reason") == "gossip"]
    assert seen == ["peer_left", "peer_left", "peer_alive", "peer_alive"]


def test_other_clusters_and_unknown_nodes_are_rejected() -> None:
    cluster = Cluster()
    own = cluster.nodes["n1"].layout.cluster_id
    for call_id, (cluster_id, sender) in enumerate([(own + 1, "n2"), (own, "n9")], 901):
        cluster.nodes["n1"].handle_request(call_id, ping(cluster, cluster_id), cluster.now, sender)
        cluster.run()
        assert cluster.responses_to(call_id) == [PeerFailure(FailureReason.CLUSTER_MISMATCH)]


def test_ping_and_push_pull_get_their_matching_responses() -> None:
    cluster = Cluster()
    node = cluster.nodes["n1"]
    node.handle_request(901, ping(cluster), cluster.now, "n2")
    node.handle_request(902, PushPull(node.layout.cluster_id, ()), cluster.now, "n2")
    cluster.run()
    (ack,) = cluster.responses_to(901)
    (push_pull,) = cluster.responses_to(902)
    assert isinstance(ack, Ack)
    assert ack.reports[0].node_id == "n1"
    assert isinstance(push_pull, PushPull)
    assert sorted(name for name, _ in push_pull.members) == ["n1", "n2", "n3"]


def test_a_slow_gossip_response_does_not_mark_a_peer_as_slow() -> None:
    """The response to an indirect ping is slow by design, because it waits for another ping."""
    cluster = Cluster()
    node, context = cluster.nodes["n1"], cluster.nodes["n1"].context
    context.runtime.send_request(
        "n2", ping(cluster), cluster.now.mono_ms + 500, lambda response: None, timed=False
    )
    (request,) = [e for e in node.take_effects() if isinstance(e, SendRequest) and e.to == "n2"][
        -1:
    ]
    assert isinstance(request.message, CONTROL_REQUESTS)
    assert not context.runtime.latency.is_slow("n2", cluster.now.mono_ms + 400)


def test_timers_do_not_accumulate_when_rumors_make_the_node_wake_earlier() -> None:
    cluster = Cluster()
    for counter in range(5):
        rumor = Rumor("n2", MemberState(Liveness.ALIVE, counter + 1), "n3")
        cluster.nodes["n1"].handle_request(901, ping(cluster, None, rumor), cluster.now, "n3")
        cluster.pass_ms(1_300)
    with patch.object(Swim, "tick", autospec=True, side_effect=Swim.tick) as tick:
        cluster.pass_ms(2_000)
    assert tick.call_count <= 3 * len(cluster.nodes)


def test_all_intervals_except_the_pause_scale_with_the_heartbeat_interval() -> None:
    assert scale_intervals(1_000) == GossipIntervals()
    assert scale_intervals(100) == GossipIntervals(
        probe_ms=100,
        probe_timeout_ms=50,
        suspicion_min_ms=400,
        suspicion_max_ms=1_200,
        gossip_ms=20,
        push_pull_ms=3_000,
    )
