"""Gossip inside nodes: what they come to believe of each other, and what does not disturb them."""

from dynakv import limits
from dynakv.core.gossip.messages import Ack, NodeMeta, Ping, PushPull
from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.suspicion import Liveness, MemberState
from dynakv.core.gossip.swim import GossipIntervals
from dynakv.node.membership.gossip import scale_intervals
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import CONTROL_REQUESTS, FailureReason, PeerFailure
from tests.support.cluster import Cluster


def beliefs(cluster: Cluster, node: str) -> dict[str, Liveness]:
    views = cluster.nodes[node].member_views()
    return {name: view.gossip for name, view in views.items()}


def probe(cluster: Cluster, cluster_id: int | None = None, *rumors: Rumor) -> Ping:
    own = cluster.nodes["n1"].layout.cluster_id
    return Ping(own if cluster_id is None else cluster_id, NodeMeta(), rumors)


def test_nodes_that_answer_each_other_are_alive() -> None:
    cluster = Cluster()
    cluster.pass_ms(8_000)
    for node in cluster.nodes:
        assert set(beliefs(cluster, node).values()) == {Liveness.ALIVE}


def test_a_rumour_is_believed_noted_and_refuted_by_who_it_is_about() -> None:
    cluster = Cluster()
    cluster.pass_ms(100)
    lie = Rumor("n2", MemberState(Liveness.DEAD, 0), "n3")
    cluster.nodes["n1"].handle_request(901, probe(cluster, None, lie), cluster.now, "n3")
    cluster.run()
    assert beliefs(cluster, "n1")["n2"] is Liveness.DEAD
    cluster.pass_ms(4_000)
    assert beliefs(cluster, "n1")["n2"] is Liveness.ALIVE
    seen = [note.event for note in cluster.events if note.fields.get("reason") == "gossip"]
    assert seen[0] == "peer_dead"
    assert "peer_alive" in seen


def test_what_is_believed_of_a_peer_does_not_say_whether_it_is_up() -> None:
    cluster = Cluster()
    cluster.pass_ms(1_500)
    lie = Rumor("n2", MemberState(Liveness.DEAD, 0), "n3")
    cluster.nodes["n1"].handle_request(901, probe(cluster, None, lie), cluster.now, "n3")
    assert beliefs(cluster, "n1")["n2"] is Liveness.DEAD
    assert cluster.nodes["n1"].context.peers.is_up("n2")


def test_who_stops_in_good_order_has_left_until_it_is_started_again() -> None:
    cluster = Cluster()
    cluster.pass_ms(1_500)
    cluster.nodes["n3"].resign(cluster.now)
    cluster.pass_ms(limits.server.SHUTDOWN_REJECT_MS)
    del cluster.nodes["n3"]
    cluster.pass_ms(20_000)
    assert [beliefs(cluster, node)["n3"] for node in ("n1", "n2")] == [Liveness.LEFT, Liveness.LEFT]
    cluster.restart("n3")
    cluster.pass_ms(2_000)
    assert [beliefs(cluster, node)["n3"] for node in ("n1", "n2")] == [
        Liveness.ALIVE,
        Liveness.ALIVE,
    ]
    seen = [note.event for note in cluster.events if note.fields.get("reason") == "gossip"]
    assert seen == ["peer_left", "peer_left", "peer_alive", "peer_alive"]


def test_members_of_another_cluster_and_strangers_are_refused() -> None:
    cluster = Cluster()
    own = cluster.nodes["n1"].layout.cluster_id
    for call, (cluster_id, sender) in enumerate([(own + 1, "n2"), (own, "n9")], 901):
        cluster.nodes["n1"].handle_request(call, probe(cluster, cluster_id), cluster.now, sender)
        cluster.run()
        assert cluster.responses_to(call) == [PeerFailure(FailureReason.CLUSTER_MISMATCH)]


def test_every_probe_and_sync_is_answered_by_its_kind() -> None:
    cluster = Cluster()
    node = cluster.nodes["n1"]
    node.handle_request(901, probe(cluster), cluster.now, "n2")
    node.handle_request(902, PushPull(node.layout.cluster_id, ()), cluster.now, "n2")
    cluster.run()
    (probed,) = cluster.responses_to(901)
    (synced,) = cluster.responses_to(902)
    assert isinstance(probed, Ack)
    assert probed.meta.version != ""
    assert isinstance(synced, PushPull)
    assert sorted(name for name, _, _ in synced.members) == ["n1", "n2", "n3"]


def test_a_slow_answer_to_gossip_makes_no_peer_slow() -> None:
    """A helper answers only when it has tried."""
    cluster = Cluster()
    node, context = cluster.nodes["n1"], cluster.nodes["n1"].context
    context.runtime.send_request(
        "n2", probe(cluster), cluster.now.mono_ms + 500, lambda reply: None, timed=False
    )
    (ask,) = [e for e in node.take_effects() if isinstance(e, SendRequest) and e.to == "n2"][-1:]
    assert isinstance(ask.message, CONTROL_REQUESTS)
    assert not context.runtime.latency.is_slow("n2", cluster.now.mono_ms + 400)


def test_other_heartbeats_scale_all_times_but_that_of_a_pause() -> None:
    assert scale_intervals(1_000) == GossipIntervals()
    assert scale_intervals(100) == GossipIntervals(
        probe_ms=100,
        probe_timeout_ms=50,
        suspicion_min_ms=400,
        suspicion_max_ms=1_200,
        gossip_ms=20,
        push_pull_ms=3_000,
    )
