"""Tests for sending Raft messages, and for rejecting peers that lost their data directory."""

from dynakv import limits
from dynakv.core.raft.messages import Entry, Message, MessageType
from dynakv.core.raft.tracker import ProgressState
from dynakv.core.store.metadata import RAFT_PEER
from dynakv.node.messages.client import PutRequest
from dynakv.node.messages.effects import SendRequest
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.raft import RaftBatchRequest, RaftJoinRequest
from dynakv.node.multiraft.snapshot import OutgoingSnapshot
from dynakv.node.multiraft.startup import member_id
from dynakv.node.multiraft.transport import RaftTransport
from tests.support.cluster import Disk
from tests.support.raft_cluster import RaftNodes


def test_a_leader_stops_pipelining_to_an_unreachable_peer() -> None:
    nodes = RaftNodes()
    leader, lost = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.put(b"k", b"v")
    group = nodes.member(leader, b"k")
    (member,) = [m for m, node in group.nodes.items() if node == lost]
    assert group.raft.member.tracker.progress[member].state is ProgressState.REPLICATE
    nodes.failing[lost, RaftBatchRequest] = FailureReason.CONNECTION_LOST
    nodes.submit(PutRequest("default", [b"k"], [b"w"]), leader)
    nodes.run()
    assert group.raft.member.tracker.progress[member].state is ProgressState.PROBE
    nodes.failing.clear()
    nodes.pass_ms(500)
    assert group.raft.member.tracker.progress[member].match == group.raft.member.log.last


def test_a_lost_response_does_not_restart_a_snapshot_that_is_being_fetched() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    group = nodes.member(leader, b"k")
    member = next(m for m, node in group.nodes.items() if node == follower)
    progress = group.raft.member.tracker.progress[member]
    transport = RaftTransport(
        nodes.nodes[leader].context.runtime,
        nodes.nodes[leader].context.store,
        nodes.nodes[leader].context.config,
        {group.id: group},
        lambda _: None,
        lambda *_: None,
    )
    for chunks, state in ((0, ProgressState.PROBE), (1, ProgressState.SNAPSHOT)):
        progress.become_snapshot(group.state.applied)
        group.outgoing_snapshots[member] = OutgoingSnapshot(group.state.applied, 0, 0, 0)
        group.outgoing_snapshots[member].chunks_sent = chunks
        message = Message(MessageType.SNAPSHOT, member, group.raft.member.id)
        transport.send(group, (message,))
        transport.flush()
        request = nodes.nodes[leader].context.runtime.effects.pop()
        assert isinstance(request, SendRequest)
        nodes.nodes[leader].context.peers.handle_response(
            request.call_id, PeerFailure(FailureReason.CONNECTION_LOST)
        )
        assert progress.state is state


def test_heartbeats_are_not_batched_with_large_appends_of_another_group() -> None:
    nodes = RaftNodes()
    node = nodes.nodes[nodes.leader(b"k")]
    ctx, groups = node.context, node.raft.host.groups
    full, calm = list(groups.values())[:2]
    transport = RaftTransport(
        ctx.runtime, ctx.store, ctx.config, groups, lambda _: None, lambda *_: None
    )
    for size, steps in (
        (1_000, [[MessageType.APPEND, MessageType.HEARTBEAT, MessageType.HEARTBEAT]]),
        (300 << 10, [[MessageType.HEARTBEAT], [MessageType.APPEND, MessageType.HEARTBEAT]]),
    ):
        for group, kind in (
            (full, MessageType.APPEND),
            (calm, MessageType.HEARTBEAT),
            (full, MessageType.HEARTBEAT),
        ):
            to = next(m for m, peer in group.nodes.items() if peer == nodes.followers(b"k")[0])
            entries = (Entry(1, 1, data=bytes(size)),) if kind is MessageType.APPEND else ()
            transport.send(group, (Message(kind, to, entries=entries),))
        ctx.runtime.effects.clear()
        transport.flush()
        sent = [effect.message for effect in ctx.runtime.effects if isinstance(effect, SendRequest)]
        assert [
            [m.kind for m in s.messages] for s in sent if isinstance(s, RaftBatchRequest)
        ] == steps


def test_all_followers_are_notified_when_a_group_quiesces() -> None:
    nodes = RaftNodes()
    nodes.pass_ms(10_000)
    batches = [a.message for _, a in nodes.sent if isinstance(a.message, RaftBatchRequest)]
    quiesced = {
        (to.to, where[:2])
        for _, to in nodes.sent
        if isinstance(to.message, RaftBatchRequest)
        for where in to.message.quiesced
    }
    assert batches
    groups = len(nodes.nodes["n1"].raft.host.groups)
    assert len(quiesced) == 2 * groups


def test_peers_are_bound_durably_even_if_they_exchange_no_raft_messages() -> None:
    nodes = RaftNodes(groups=1)
    nodes.pass_ms(limits.raft.POLL_TICKS * limits.defaults.RAFT_TICK_MS)
    for node_id, disk in nodes.disks.items():
        prefix = f"{RAFT_PEER}/{nodes.keyspace_id:016x}"
        bound = [name for name in disk.metadata if name.startswith(prefix)]
        assert len(bound) == len(nodes.nodes) - 1, node_id


def test_a_node_that_returns_empty_is_not_a_member_and_no_write_is_lost() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    nodes.disks["n3"] = Disk()
    nodes.incarnations["n3"] = 77
    nodes.hold("n1", RaftJoinRequest)
    nodes.hold("n2", RaftJoinRequest)  # This keeps n3 from rejoining during the test.
    nodes.restart("n3", starts=1)
    nodes.pass_ms(4_000)
    assert any(entry.event == "data_loss_detected" for entry in nodes.events)
    leader = nodes.leader(b"k")
    assert leader != "n3"
    assert nodes.value(b"k", at="n3") == b"v"
    nodes.put(b"k", b"w", at="n3")
    other = next(n for n in ("n1", "n2") if n != leader)
    nodes.cut_off(other)
    nodes.pass_ms(5_000)
    # The empty node does not count as its old member, so the leader has no majority.
    assert not nodes.member(leader, b"k").is_leader
    where = (nodes.keyspace_id, nodes.group_of(b"k"))
    assert where in nodes.nodes["n3"].raft.host.stopped


def test_a_batch_from_an_unexpected_incarnation_is_still_acknowledged() -> None:
    nodes = RaftNodes()
    host = nodes.nodes["n1"].raft.host
    replies: list[object] = []
    sender = member_id(nodes.keyspace_id, "n2")
    message = Message(MessageType.HEARTBEAT, sender=sender, term=9)
    batch = RaftBatchRequest([nodes.keyspace_id], [0], [message], [], 5)
    host.handle_batch("n2", batch, replies.append)
    assert len(replies) == 1


def test_an_invalid_message_is_ignored_and_logged_once() -> None:
    nodes = RaftNodes()
    leader = nodes.leader(b"k")
    follower = nodes.followers(b"k")[0]
    group = nodes.member(leader, b"k")
    member, sender = group.raft.member, nodes.member(follower, b"k").raft.member.id
    more = Message(
        MessageType.APPEND_RESPONSE, member.id, sender, member.term, index=member.log.last + 1
    )
    batch = RaftBatchRequest([group.id[0]], [group.id[1]], [more], [], int(follower[1:]) * 1_000)
    for _ in range(2):
        nodes.nodes[leader].raft.host.handle_batch(follower, batch, lambda _: None)
    nodes.run()
    logged = [entry.fields for entry in nodes.events if entry.event == "raft_invalid_message"]
    assert logged == [{"peer": follower}]
    assert member.tracker.progress[sender].match <= member.log.last
