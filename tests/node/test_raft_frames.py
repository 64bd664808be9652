"""Claims about `dynakv.node.raft_frames`: who is told what, and what a lost frame means."""

from dynakv.core.raft.messages import Entry, Kind, Message
from dynakv.core.raft.tracker import Flow
from dynakv.node.messages import Ask, Failed, Put, Reason
from dynakv.node.raft_frames import RaftFrames
from dynakv.node.raft_messages import RaftStep
from dynakv.node.raft_offers import Offer
from tests.node.raft_nodes import RaftNodes


def test_a_leader_stops_sending_ahead_to_a_peer_that_hears_nothing() -> None:
    nodes = RaftNodes()
    leader, lost = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.put(b"k", b"v")
    group = nodes.member(leader, b"k")
    (member,) = [m for m, node in group.nodes.items() if node == lost]
    assert group.raft.member.tracker.progress[member].flow is Flow.REPLICATE
    nodes.failing[lost, RaftStep] = Reason.BROKEN
    nodes.submit(Put("default", [b"k"], [b"w"]), leader)
    nodes.run()
    assert group.raft.member.tracker.progress[member].flow is Flow.PROBE
    nodes.failing.clear()
    nodes.pass_ms(500)
    assert group.raft.member.tracker.progress[member].match == group.raft.member.log.last


def test_a_snapshot_that_is_being_fetched_is_not_offered_anew_when_an_answer_is_lost() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
    group = nodes.member(leader, b"k")
    member = next(m for m, node in group.nodes.items() if node == follower)
    progress = group.raft.member.tracker.progress[member]
    frames = RaftFrames(
        nodes.nodes[leader].context, {group.where: group}, lambda _: None, lambda *_: None
    )
    for pages, flow in ((0, Flow.PROBE), (1, Flow.SNAPSHOT)):
        progress.become_snapshot(group.state.applied)
        group.offers[member] = Offer(group.state.applied, 0, 0, 0)
        group.offers[member].pages = pages
        message = Message(Kind.SNAPSHOT, member, group.raft.member.id)
        frames.send(group, (message,))
        frames.flush()
        ask = nodes.nodes[leader].context.effects.pop()
        assert isinstance(ask, Ask)
        nodes.nodes[leader].context.answered(ask.call, Failed(Reason.BROKEN))
        assert progress.flow is flow


def test_heartbeats_do_not_travel_with_many_bytes_of_another_group() -> None:
    nodes = RaftNodes()
    node = nodes.nodes[nodes.leader(b"k")]
    ctx, groups = node.context, node.raft.consensus.groups
    full, calm = list(groups.values())[:2]
    frames = RaftFrames(ctx, groups, lambda _: None, lambda *_: None)
    for size, steps in (
        (1_000, [[Kind.APPEND, Kind.HEARTBEAT, Kind.HEARTBEAT]]),
        (300 << 10, [[Kind.HEARTBEAT], [Kind.APPEND, Kind.HEARTBEAT]]),
    ):
        for group, kind in (
            (full, Kind.APPEND),
            (calm, Kind.HEARTBEAT),
            (full, Kind.HEARTBEAT),
        ):
            to = next(m for m, peer in group.nodes.items() if peer == nodes.others(b"k")[0])
            entries = (Entry(1, 1, data=bytes(size)),) if kind is Kind.APPEND else ()
            frames.send(group, (Message(kind, to, entries=entries),))
        ctx.effects.clear()
        frames.flush()
        sent = [effect.message for effect in ctx.effects if isinstance(effect, Ask)]
        assert [[m.kind for m in s.messages] for s in sent if isinstance(s, RaftStep)] == steps


def test_everybody_is_told_that_a_group_sleeps() -> None:
    nodes = RaftNodes()
    nodes.pass_ms(10_000)
    told = [a.message for _, a in nodes.sent if isinstance(a.message, RaftStep)]
    slept = {
        (to.to, where[:2])
        for _, to in nodes.sent
        if isinstance(to.message, RaftStep)
        for where in to.message.sleeping
    }
    assert told
    groups = len(nodes.nodes["n1"].raft.consensus.groups)
    assert len(slept) == 2 * groups
