"""Claims about `dynakv.node.multiraft.forwarded`: only a leader serves, and the others name it."""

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
    RaftResult,
    TermAck,
)
from tests.node.multiraft.test_requests import same_group
from tests.support.raft_cluster import RaftNodes


def served(nodes: RaftNodes, at: str, message: object) -> object:
    replies: list[object] = []
    nodes.nodes[at].raft.handle("n9", message, replies.append)  # type: ignore[arg-type]
    nodes.run()
    (reply,) = replies
    return reply


def test_whoever_does_not_lead_names_who_does() -> None:
    nodes = RaftNodes()
    keyspace, group = nodes.keyspace_id, nodes.group_of(b"k")
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
    command = RaftCommand(0, 0, (Put(b"k", b"v"),), 1, 1)
    assert served(
        nodes, follower, ForwardProposeRequest(keyspace, 1, group, [command])
    ) == ForwardProposeResponse([RaftResult.NOT_LEADER], [()], leader)
    assert served(
        nodes, follower, ForwardReadRequest(keyspace, 1, group, [b"k"])
    ) == ForwardReadResponse(RaftResult.NOT_LEADER, [], leader)
    scan = ForwardScanRequest(keyspace, 1, group, b"", None, None, 10, False)
    assert served(nodes, follower, scan) == ForwardScanResponse(
        RaftResult.NOT_LEADER, [], None, leader
    )


def test_a_leader_runs_reads_and_scans() -> None:
    nodes = RaftNodes()
    keyspace, group, leader = nodes.keyspace_id, nodes.group_of(b"k"), nodes.leader(b"k")
    command = RaftCommand(0, 0, (Put(b"k", b"v"),), 1, 1, 0, nodes.now.wall_ms)
    ran = served(nodes, leader, ForwardProposeRequest(keyspace, 1, group, [command, command]))
    assert isinstance(ran, ForwardProposeResponse)
    assert ran.statuses == [RaftResult.OK] * 2
    assert isinstance(ran.results[0][0], Applied)
    assert ran.results[0] == ran.results[1]
    found = served(nodes, leader, ForwardReadRequest(keyspace, 1, group, [b"k", b"none"]))
    assert isinstance(found, ForwardReadResponse)
    assert [r and r.value for r in found.records] == [b"v", None]
    listed = served(
        nodes, leader, ForwardScanRequest(keyspace, 1, group, b"", None, None, 10, False)
    )
    assert isinstance(listed, ForwardScanResponse)
    assert [r.key for r in listed.records] == [b"k"]


def test_strangers_to_the_layout_are_refused() -> None:
    nodes = RaftNodes()
    keyspace, group, leader = nodes.keyspace_id, nodes.group_of(b"k"), nodes.leader(b"k")
    assert served(nodes, leader, ForwardReadRequest(5, 1, group, [b"k"])) == PeerFailure(
        FailureReason.UNKNOWN_KEYSPACE
    )
    assert served(
        nodes, leader, ForwardProposeRequest(keyspace, 1, group, [])
    ) == ForwardProposeResponse([], [], leader)


def test_who_knows_only_a_former_placement_is_served() -> None:
    nodes = RaftNodes()
    keyspace, group, leader = nodes.keyspace_id, nodes.group_of(b"k"), nodes.leader(b"k")
    found = served(nodes, leader, ForwardReadRequest(keyspace, 9, group, [b"k"]))
    assert found == ForwardReadResponse(RaftResult.OK, [None], leader)


def test_disks_that_are_full_take_no_puts_and_a_leader_says_so() -> None:
    nodes = RaftNodes(nodes=1)
    nodes.nodes["n1"].set_disk_usage(DiskUsage.ALMOST_FULL)
    command = RaftCommand(0, 0, (Put(b"k", b"v"),), 1, 1)
    forward = ForwardProposeRequest(nodes.keyspace_id, 1, nodes.group_of(b"k"), [command])
    assert served(nodes, "n1", forward) == ForwardProposeResponse([RaftResult.BUSY], [()], "n1")


def asked_rounds(nodes: RaftNodes, vouch: TermAck | None, sender: str) -> int:
    """Return how many heartbeats a leader sends for a read that comes with this vouch."""
    nodes.sent.clear()
    leader = nodes.leader(b"k")
    read = ForwardReadRequest(nodes.keyspace_id, 1, nodes.group_of(b"k"), [b"k"], vouch)
    replies: list[object] = []
    nodes.nodes[leader].raft.handle(sender, read, replies.append)  # type: ignore[arg-type]
    nodes.run()
    (found,) = replies
    assert isinstance(found, ForwardReadResponse)
    assert [r and r.value for r in found.records] == [b"v"]
    steps = [a.message for who, a in nodes.sent if who == leader]
    return sum(len(one.messages) for one in steps if isinstance(one, RaftBatchRequest))


def test_only_the_word_of_a_member_that_remembers_its_votes_spares_a_round() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    follower, other = nodes.others(b"k")
    where = (nodes.keyspace_id, nodes.group_of(b"k"))
    vouch = nodes.nodes[follower].raft.host.term_ack(where)
    assert vouch is not None
    assert asked_rounds(nodes, vouch, follower) == 0
    assert asked_rounds(nodes, None, follower) == 2
    assert asked_rounds(nodes, vouch, other) == 2
    for wrong in (
        replace(vouch, term=vouch.term + 1),
        replace(vouch, incarnation=vouch.incarnation + 1),
        replace(vouch, member=nodes.member(nodes.leader(b"k"), b"k").raft.member.id),
    ):
        assert asked_rounds(nodes, wrong, follower) == 2


def test_a_leader_without_a_majority_is_believed_by_nobody() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    old = nodes.leader(b"k")
    nodes.cut_off(old)
    nodes.pass_ms(1_500)  # the others elect another one; the old one has not given up yet, or has
    assert nodes.leader(b"k") != old
    follower = next(n for n in nodes.others(b"k") if n != old)
    vouch = nodes.nodes[follower].raft.host.term_ack((nodes.keyspace_id, nodes.group_of(b"k")))
    read = ForwardReadRequest(nodes.keyspace_id, 1, nodes.group_of(b"k"), [b"k"], vouch)
    replies: list[object] = []
    nodes.nodes[old].raft.handle(follower, read, replies.append)  # type: ignore[arg-type]
    assert not any(isinstance(r, ForwardReadResponse) and r.records for r in replies)


def test_a_result_that_is_held_is_given_to_nobody_else() -> None:
    """Request ids are those of a group: a client may use the same in another one."""
    nodes = RaftNodes()
    keys = same_group(
        nodes, limits.coordinator.READ_RESPONSE_BYTES_MAX // limits.defaults.VALUE_BYTES_MAX + 1
    )
    for key in keys:
        nodes.put(key, bytes(limits.defaults.VALUE_BYTES_MAX))
    group, leader, now_ms = nodes.group_of(keys[0]), nodes.leader(keys[0]), nodes.now.wall_ms
    names = (b"other%d" % i for i in range(1_000))
    other = next(n for n in names if nodes.group_of(n) != group and nodes.leader(n) == leader)
    removing = [RaftCommand(0, 0, (Delete(k),), 7, i, 1, now_ms) for i, k in enumerate(keys, 1)]
    removed = served(nodes, leader, ForwardProposeRequest(nodes.keyspace_id, 1, group, removing))
    assert isinstance(removed, ForwardProposeResponse)
    assert removed.statuses[-1] is RaftResult.RESULT_TOO_LARGE
    put = RaftCommand(0, 0, (Put(other, b"v"),), 7, len(keys), 1, now_ms)
    served(nodes, leader, ForwardProposeRequest(nodes.keyspace_id, 1, nodes.group_of(other), [put]))
    assert nodes.value(other) == b"v"
