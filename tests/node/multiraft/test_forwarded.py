"""Tests for serving forwarded requests: only the leader serves them, and followers name it."""

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.statemachine.commands import Applied, Delete, Put, RaftCommand
from dynakv.core.store.disk_space import DiskUsage
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.raft import (
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftBatchRequest,
    RaftRequest,
    RaftResult,
    TermAck,
)
from tests.node.multiraft.test_requests import same_group
from tests.support.raft_cluster import RaftNodes


def serve(nodes: RaftNodes, at: str, message: RaftRequest) -> object:
    replies: list[object] = []
    nodes.nodes[at].raft.handle("n9", message, replies.append)
    nodes.run()
    (reply,) = replies
    return reply


def test_a_follower_responds_with_the_leader() -> None:
    nodes = RaftNodes()
    keyspace, group = nodes.keyspace_id, nodes.group_of(b"k")
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    command = RaftCommand(0, 0, (Put(b"k", b"v"),), 1, 1)
    assert serve(
        nodes, follower, ForwardProposeRequest(keyspace, 1, group, [command])
    ) == ForwardProposeResponse([RaftResult.NOT_LEADER], [()], leader)
    assert serve(
        nodes, follower, ForwardReadRequest(keyspace, 1, group, [b"k"])
    ) == ForwardReadResponse(RaftResult.NOT_LEADER, [], leader)
    scan = ForwardScanRequest(keyspace, 1, group, b"", None, None, 10, False)
    assert serve(nodes, follower, scan) == ForwardScanResponse(
        RaftResult.NOT_LEADER, [], None, leader
    )


def test_a_leader_serves_commands_reads_and_scans() -> None:
    nodes = RaftNodes()
    keyspace, group, leader = nodes.keyspace_id, nodes.group_of(b"k"), nodes.leader(b"k")
    command = RaftCommand(0, 0, (Put(b"k", b"v"),), 1, 1, 0, nodes.now.wall_ms)
    ran = serve(nodes, leader, ForwardProposeRequest(keyspace, 1, group, [command, command]))
    assert isinstance(ran, ForwardProposeResponse)
    assert ran.statuses == [RaftResult.OK] * 2
    assert isinstance(ran.results[0][0], Applied)
    assert ran.results[0] == ran.results[1]
    found = serve(nodes, leader, ForwardReadRequest(keyspace, 1, group, [b"k", b"none"]))
    assert isinstance(found, ForwardReadResponse)
    assert [r and r.value for r in found.records] == [b"v", None]
    listed = serve(
        nodes, leader, ForwardScanRequest(keyspace, 1, group, b"", None, None, 10, False)
    )
    assert isinstance(listed, ForwardScanResponse)
    assert [r.key for r in listed.records] == [b"k"]


def test_an_unknown_keyspace_is_rejected_and_an_empty_request_succeeds() -> None:
    nodes = RaftNodes()
    keyspace, group, leader = nodes.keyspace_id, nodes.group_of(b"k"), nodes.leader(b"k")
    assert serve(nodes, leader, ForwardReadRequest(5, 1, group, [b"k"])) == PeerFailure(
        FailureReason.UNKNOWN_KEYSPACE
    )
    assert serve(
        nodes, leader, ForwardProposeRequest(keyspace, 1, group, [])
    ) == ForwardProposeResponse([], [], leader)


def test_a_request_with_another_layout_epoch_is_served() -> None:
    nodes = RaftNodes()
    keyspace, group, leader = nodes.keyspace_id, nodes.group_of(b"k"), nodes.leader(b"k")
    found = serve(nodes, leader, ForwardReadRequest(keyspace, 9, group, [b"k"]))
    assert found == ForwardReadResponse(RaftResult.OK, [None], leader)


def test_a_leader_with_a_full_disk_responds_busy_to_puts() -> None:
    nodes = RaftNodes(nodes=1)
    nodes.nodes["n1"].set_disk_usage(DiskUsage.ALMOST_FULL)
    command = RaftCommand(0, 0, (Put(b"k", b"v"),), 1, 1)
    forward = ForwardProposeRequest(nodes.keyspace_id, 1, nodes.group_of(b"k"), [command])
    assert serve(nodes, "n1", forward) == ForwardProposeResponse([RaftResult.BUSY], [()], "n1")


def count_heartbeats(nodes: RaftNodes, term_ack: TermAck | None, sender: str) -> int:
    """Return the number of heartbeats that the leader sends for a read with this `term_ack`."""
    nodes.sent.clear()
    leader = nodes.leader(b"k")
    read = ForwardReadRequest(nodes.keyspace_id, 1, nodes.group_of(b"k"), [b"k"], term_ack)
    replies: list[object] = []
    nodes.nodes[leader].raft.handle(sender, read, replies.append)
    nodes.run()
    (found,) = replies
    assert isinstance(found, ForwardReadResponse)
    assert [r and r.value for r in found.records] == [b"v"]
    messages = [a.message for source, a in nodes.sent if source == leader]
    return sum(
        len(message.messages) for message in messages if isinstance(message, RaftBatchRequest)
    )


def test_only_a_valid_term_ack_saves_the_read_index_round() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    follower, other = nodes.followers(b"k")
    group_id = (nodes.keyspace_id, nodes.group_of(b"k"))
    term_ack = nodes.nodes[follower].raft.host.term_ack(group_id)
    assert term_ack is not None
    assert count_heartbeats(nodes, term_ack, follower) == 0
    assert count_heartbeats(nodes, None, follower) == 2
    assert count_heartbeats(nodes, term_ack, other) == 2
    for wrong in (
        replace(term_ack, term=term_ack.term + 1),
        replace(term_ack, incarnation=term_ack.incarnation + 1),
        replace(term_ack, member=nodes.member(nodes.leader(b"k"), b"k").raft.member.id),
    ):
        assert count_heartbeats(nodes, wrong, follower) == 2


def test_a_deposed_leader_serves_no_read_with_a_term_ack() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    old = nodes.leader(b"k")
    nodes.cut_off(old)
    # The others elect a new leader. The old one may or may not have stepped down.
    nodes.pass_ms(1_500)
    assert nodes.leader(b"k") != old
    follower = next(n for n in nodes.followers(b"k") if n != old)
    term_ack = nodes.nodes[follower].raft.host.term_ack((nodes.keyspace_id, nodes.group_of(b"k")))
    read = ForwardReadRequest(nodes.keyspace_id, 1, nodes.group_of(b"k"), [b"k"], term_ack)
    replies: list[object] = []
    nodes.nodes[old].raft.handle(follower, read, replies.append)
    assert not any(isinstance(r, ForwardReadResponse) and r.records for r in replies)


def test_an_overflow_result_is_not_returned_for_another_group() -> None:
    """Request IDs are per group, so a client may use the same ID in another group."""
    nodes = RaftNodes()
    keys = same_group(
        nodes, limits.coordinator.READ_RESPONSE_BYTES_MAX // limits.defaults.VALUE_BYTES_MAX + 1
    )
    for key in keys:
        nodes.put(key, bytes(limits.defaults.VALUE_BYTES_MAX))
    group, leader, now_ms = nodes.group_of(keys[0]), nodes.leader(keys[0]), nodes.now.wall_ms
    names = (b"other%d" % i for i in range(1_000))
    other = next(n for n in names if nodes.group_of(n) != group)
    nodes.move_leader(other, leader)
    removing = [RaftCommand(0, 0, (Delete(k),), 7, i, 1, now_ms) for i, k in enumerate(keys, 1)]
    removed = serve(nodes, leader, ForwardProposeRequest(nodes.keyspace_id, 1, group, removing))
    assert isinstance(removed, ForwardProposeResponse)
    assert removed.statuses[-1] is RaftResult.RESULT_TOO_LARGE
    put = RaftCommand(0, 0, (Put(other, b"v"),), 7, len(keys), 1, now_ms)
    serve(nodes, leader, ForwardProposeRequest(nodes.keyspace_id, 1, nodes.group_of(other), [put]))
    assert nodes.value(other) == b"v"
