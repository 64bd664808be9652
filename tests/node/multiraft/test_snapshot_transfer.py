"""Tests for sending, receiving and installing Raft snapshots, and for the cleanup after them."""

from collections import deque

import pytest

from dynakv.core.raft.messages import Message, MessageType, Snapshot
from dynakv.core.record import Record, make_record
from dynakv.core.statemachine.schema import data_keyspace, state_from_row, state_to_row
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import MergeRecords, ScanRecords
from dynakv.node.messages.client import PutRequest
from dynakv.node.messages.effects import STORE, SendRequest
from dynakv.node.messages.raft import SnapshotChunkRequest, SnapshotChunkResponse
from dynakv.node.multiraft.snapshot import OutgoingSnapshot, create_snapshot
from dynakv.node.multiraft.snapshot_transfer import SNAPSHOT_GONE, GenerationCleanup
from tests.support.raft_cluster import RaftNodes

KEYSPACE, OTHER = 1_001, 1_002


def test_cleanup_deletes_all_rows_of_the_group() -> None:
    nodes = RaftNodes()
    rows = nodes.disks["n1"].rows
    for place in (KEYSPACE, OTHER):
        for group in (0, 1):
            for i in range(300):
                rows[place, group, b"%d" % i] = make_record(b"%d" % i, b"v", 0, 1, 1)
    done: list[int] = []
    cleanup = GenerationCleanup(nodes.nodes["n1"].context)
    cleanup.clear([KEYSPACE, OTHER], 0, lambda: done.append(1))
    cleanup.clear([KEYSPACE], 0, lambda: done.append(2))
    nodes.run()
    assert sorted(done) == [1, 2]
    left = {where[:2] for where in rows if where[0] in (KEYSPACE, OTHER)}
    assert left == {(KEYSPACE, 1), (OTHER, 1)}


def test_a_cleanup_of_no_keyspaces_finishes_immediately() -> None:
    done: list[int] = []
    GenerationCleanup(RaftNodes().nodes["n1"].context).clear([], 0, lambda: done.append(1))
    assert done == [1]


SMALL = {"raft_log_entries_max": 10, "raft_log_entries_kept": 2, "raft_page_rows": 256}
KEYS = [b"{k}%03d" % i for i in range(600)]


def lagging_follower() -> tuple[RaftNodes, str, str]:
    """Return a cluster, the leader of b"k", and a cut-off follower that needs compacted entries."""
    nodes = RaftNodes(config=SMALL)
    leader = nodes.leader(b"k")
    follower = nodes.followers(b"k")[0]
    nodes.put(b"k", b"old")
    nodes.pass_ms(200)  # Wait until the follower has applied it.
    nodes.cut_off(follower)
    for i in range(40):
        nodes.put(b"k", b"%d" % i, at=leader)
    return nodes, leader, follower


def values(nodes: RaftNodes, node_id: str) -> dict[bytes, bytes | None]:
    group = nodes.member(node_id, b"k")
    place = data_keyspace(nodes.keyspace_id, group.state.generation)
    return {
        key: row.value
        for (keyspace, number, key), row in nodes.disks[node_id].rows.items()
        if keyspace == place and number == group.id[1] and isinstance(row, Record)
    }


def test_a_follower_behind_the_compacted_log_catches_up_with_a_snapshot() -> None:
    nodes, leader, follower = lagging_follower()
    nodes.reconnect(follower)
    nodes.pass_ms(3_000)
    assert nodes.requests_sent(SnapshotChunkRequest)
    assert values(nodes, follower) == values(nodes, leader)
    mine, theirs = nodes.member(follower, b"k").state, nodes.member(leader, b"k").state
    assert (mine.applied, mine.time) == (theirs.applied, theirs.time)
    assert mine.generation == 1
    assert any(entry.event == "raft_snapshot_received" for entry in nodes.events)
    nodes.put(b"k", b"after", at=follower)
    assert nodes.value(b"k", at=follower) == b"after"


def test_the_log_is_also_limited_in_bytes() -> None:
    nodes = RaftNodes(config={"raft_log_bytes_max": 10_000})
    for i in range(60):
        nodes.put(b"k", b"x" * 1_000)
        nodes.put(b"k", b"%d" % i)
    for node_id in nodes.nodes:
        log = nodes.member(node_id, b"k").raft.member.log
        assert 5_000 < log.bytes <= 12_000
        assert log.offset > 80
    assert nodes.value(b"k") == b"59"


def test_the_previous_generation_is_deleted() -> None:
    nodes, _, follower = lagging_follower()
    group = nodes.group_of(b"k")
    nodes.reconnect(follower)
    nodes.pass_ms(3_000)
    left = [w for w in nodes.disks[follower].rows if w[:2] == (nodes.keyspace_id, group)]
    assert left == []


def unused_generation_keys(nodes: RaftNodes, node_id: str) -> list[bytes]:
    """Return the keys in the unused generation of the group of b"k"."""
    group = nodes.member(node_id, b"k")
    place = data_keyspace(nodes.keyspace_id, group.state.generation + 1), group.id[1]
    return [where[2] for where in nodes.disks[node_id].rows if where[:2] == place]


def test_the_chunks_of_a_snapshot_that_filled_the_disk_are_deleted() -> None:
    nodes, _, follower = lagging_follower()
    seen: list[int] = []

    def fill(node_id: str, reply: object) -> object:
        if isinstance(reply, SnapshotChunkResponse):
            seen.append(len(reply.records))
            nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
        return reply

    nodes.alter = fill
    nodes.reconnect(follower)
    nodes.pass_ms(2_000)
    assert seen == [1]  # Only the first of two chunks was fetched.
    assert unused_generation_keys(nodes, follower) == []


def test_an_unused_generation_left_by_a_crash_is_deleted_on_load() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    nodes.pass_ms(200)
    group = nodes.member("n1", b"k").id[1]
    row = make_record(b"old", b"v", 0, 1, 1)
    nodes.disks["n1"].rows[data_keyspace(nodes.keyspace_id, 1), group, b"old"] = row
    assert unused_generation_keys(nodes, "n1") == [b"old"]
    nodes.restart("n1")
    assert unused_generation_keys(nodes, "n1") == []
    assert values(nodes, "n1") == {b"k": b"v"}


def test_a_member_that_crashes_while_receiving_keeps_its_old_state() -> None:
    nodes, leader, follower = lagging_follower()
    before = nodes.member(follower, b"k").state
    nodes.hold(leader, SnapshotChunkRequest)
    nodes.reconnect(follower)
    nodes.pass_ms(1_000)
    assert nodes.held_requests[leader]
    nodes.cut_off(follower)
    nodes.restart(follower)
    after = nodes.member(follower, b"k").state
    assert (after.applied, after.generation) == (before.applied, before.generation)
    nodes.held_requests.pop(leader)
    nodes.held_kinds.pop(leader)
    nodes.reconnect(follower)
    nodes.pass_ms(16_000)
    assert values(nodes, follower) == values(nodes, leader)


@pytest.mark.slow
def test_a_snapshot_of_many_chunks_is_consistent_under_concurrent_writes() -> None:
    nodes, leader, follower = lagging_follower()
    group = nodes.group_of(b"k")
    mine = [k for k in (b"key%d" % i for i in range(60_000)) if nodes.group_of(k) == group][:700]
    for start in range(0, len(mine), 100):
        part = mine[start : start + 100]
        nodes.request(PutRequest("default", part, [b"v"] * len(part)), leader)
    nodes.reconnect(follower)
    for i in range(300):
        nodes.pass_ms(10)
        nodes.put(mine[i], b"new%d" % i, at=leader)
    nodes.pass_ms(2_000)
    assert len([1 for _, to in nodes.requests_sent(SnapshotChunkRequest) if to == leader]) >= 3
    assert values(nodes, follower) == values(nodes, leader)


def test_a_group_state_survives_encoding_as_a_row() -> None:
    nodes = RaftNodes()
    state = nodes.member("n1", b"k").state
    assert state_from_row(state_to_row(state)) == state


def test_a_snapshot_is_ignored_while_another_one_is_being_installed() -> None:
    nodes = RaftNodes()
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    group = nodes.member(follower, b"k")
    member = group.raft.member
    data = create_snapshot(group.state, 1).data
    index = group.state.applied + 50
    member.log.snapshot = Snapshot(index, member.term, group.state.membership, data)
    newer = Snapshot(index + 9, member.term, group.state.membership, data)
    message = Message(MessageType.SNAPSHOT, member.id, member.lead, member.term, snapshot=newer)
    node = nodes.nodes[follower]
    node.raft.host.on_snapshot(leader, group, message)
    assert node.take_effects() == []
    member.log.snapshot = None
    node.raft.host.on_snapshot(leader, group, message)
    assert node.take_effects() != []


def test_a_newer_leaders_snapshot_replaces_one_with_a_higher_index() -> None:
    nodes = RaftNodes()
    leader, (follower, later) = nodes.leader(b"k"), nodes.followers(b"k")
    group = nodes.member(follower, b"k")
    state, member = group.state, group.raft.member
    nodes.hold(leader, SnapshotChunkRequest)
    nodes.hold(later, SnapshotChunkRequest)

    def offer(sender: str, term: int, index: int) -> None:
        data = create_snapshot(state, 1).data
        snapshot = Snapshot(state.applied + index, term, state.membership, data)
        message = Message(MessageType.SNAPSHOT, member.id, member.lead, term, snapshot=snapshot)
        nodes.nodes[follower].raft.host.on_snapshot(sender, group, message)
        nodes.run()

    offer(leader, member.term, 50)
    offer(later, member.term + 1, 40)
    offer(leader, member.term, 60)
    assert nodes.requests_sent(SnapshotChunkRequest) == [(follower, leader), (follower, later)]


def test_the_chunks_are_deleted_if_the_leader_changes_during_the_transfer() -> None:
    nodes, _, follower = lagging_follower()
    seen: list[SnapshotChunkResponse] = []

    def replace_leader(node_id: str, reply: object) -> object:
        if isinstance(reply, SnapshotChunkResponse):
            seen.append(reply)
            nodes.member(follower, b"k").raft.member.term += reply.last
        return reply

    nodes.alter = replace_leader
    nodes.reconnect(follower)
    while not (seen and seen[-1].last):
        nodes.pass_ms(10)
    assert unused_generation_keys(nodes, follower) == []
    assert not snapshot_received(nodes)


class SlowDisk(RaftNodes):
    """A cluster in which the node `slow` takes 200 ms to write each snapshot chunk."""

    def __init__(self, **settings: object) -> None:
        self.slow = ""
        self._free_ms = 0
        self._queue: deque[tuple[int, SendRequest]] = deque()
        super().__init__(**settings)  # type: ignore[arg-type]

    def _perform(self, node_id: str, effect: object) -> None:
        if node_id != self.slow or not isinstance(effect, SendRequest) or effect.to != STORE:
            super()._perform(node_id, effect)
            return
        duration_ms = 200 if isinstance(effect.message, MergeRecords) else 1
        self._free_ms = max(self._free_ms, self.now.mono_ms) + duration_ms
        self._queue.append((self._free_ms, effect))

    def run(self) -> None:
        while self._queue and self._queue[0][0] <= self.now.mono_ms:
            self._serve(self.slow, self._queue.popleft()[1])
        super().run()


def snapshot_received(nodes: RaftNodes) -> bool:
    return any(entry.event == "raft_snapshot_received" for entry in nodes.events)


def test_a_snapshot_finishes_on_a_slow_disk_under_concurrent_writes() -> None:
    nodes = SlowDisk(groups=1, config={**SMALL, "raft_page_rows": 50})
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.cut_off(follower)
    for i in range(200):
        nodes.put(b"%d" % i, b"v", at=leader)
    nodes.reconnect(follower)
    nodes.slow = follower
    for i in range(500):
        nodes.submit(PutRequest("default", [b"%d" % (i % 200)], [b"w"]), leader)
        nodes.pass_ms(10)
        if snapshot_received(nodes):
            return
    raise AssertionError


@pytest.mark.slow
def test_a_full_disk_accepts_neither_entries_nor_snapshots_until_it_has_space() -> None:
    nodes, leader, follower = lagging_follower()
    term = nodes.member(leader, b"k").raft.member.term
    nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.reconnect(follower)
    nodes.pass_ms(2_000)
    assert not snapshot_received(nodes)
    nodes.nodes[follower].set_disk_usage(DiskUsage.NORMAL)
    for _ in range(60):  # Wait until the leader abandons the first snapshot.
        nodes.pass_ms(1_000)
    assert snapshot_received(nodes)
    nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.put(b"k", b"later", at=leader)
    nodes.pass_ms(500)
    assert values(nodes, follower)[b"k"] != b"later"
    nodes.nodes[follower].set_disk_usage(DiskUsage.NORMAL)
    nodes.put(b"k", b"last", at=leader)
    nodes.pass_ms(1_000)
    assert values(nodes, follower)[b"k"] == b"last"
    assert nodes.member(leader, b"k").raft.member.term == term


def start_snapshot() -> tuple[RaftNodes, str, str, SnapshotChunkRequest]:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader, follower = nodes.leader(b"k"), nodes.followers(b"k")[0]
    group = nodes.member(leader, b"k")
    member = next(m for m, node in group.nodes.items() if node == follower)
    group.outgoing_snapshots[member] = OutgoingSnapshot(
        group.state.applied, 0, 0, nodes.now.mono_ms
    )
    return nodes, leader, follower, SnapshotChunkRequest(*group.id, group.state.applied, 0)


def fetch(nodes: RaftNodes, at: str, sender: str, message: SnapshotChunkRequest) -> object:
    replies: list[object] = []
    nodes.nodes[at].raft.handle(sender, message, replies.append)
    nodes.run()
    (reply,) = replies
    return reply


def test_chunks_are_served_in_order_and_only_the_last_can_be_repeated() -> None:
    nodes, leader, follower, first = start_snapshot()
    page = fetch(nodes, leader, follower, first)
    assert isinstance(page, SnapshotChunkResponse)
    assert [record.key for record in page.records] == [b"k"]
    assert fetch(nodes, leader, follower, first) == page
    second = SnapshotChunkRequest(first.keyspace, first.group, first.index, 1)
    last = fetch(nodes, leader, follower, second)
    assert isinstance(last, SnapshotChunkResponse)
    assert last.last
    assert len(last.sessions) == 1
    assert fetch(nodes, leader, follower, first) == SNAPSHOT_GONE


def test_a_chunk_that_is_requested_twice_concurrently_is_read_once() -> None:
    nodes, leader, follower, first = start_snapshot()
    fetch(nodes, leader, follower, first)
    sessions = SnapshotChunkRequest(first.keyspace, first.group, first.index, 1)
    replies: list[object] = []
    nodes.put(b"k", b"w", at=leader)  # The old row is saved for the snapshot, and sent once.
    for _ in range(2):
        nodes.nodes[leader].raft.handle(follower, sessions, replies.append)
    nodes.run()
    assert len(replies) == 2
    assert replies[0] == replies[1]


def test_chunks_are_served_only_to_the_recipient_and_for_the_right_index() -> None:
    nodes, leader, follower, first = start_snapshot()
    other = next(n for n in nodes.nodes if n not in (leader, follower))
    assert fetch(nodes, leader, other, first) == SNAPSHOT_GONE
    assert fetch(nodes, leader, "n9", first) == SNAPSHOT_GONE
    wrong = SnapshotChunkRequest(first.keyspace, first.group, first.index + 1, 0)
    assert fetch(nodes, leader, follower, wrong) == SNAPSHOT_GONE


def test_the_group_resumes_after_a_chunk_is_read() -> None:
    nodes, leader, follower, first = start_snapshot()
    fetch(nodes, leader, follower, first)
    nodes.put(b"k", b"w", at=leader)
    assert nodes.value(b"k", at=follower) == b"w"


def test_the_memory_of_all_snapshots_of_a_node_is_limited() -> None:
    nodes, leader, _, _ = start_snapshot()
    group = nodes.member(leader, b"k")
    ((member, offer),) = group.outgoing_snapshots.items()
    nodes.put(b"k", b"w" * 1_000, at=leader)
    assert offer.log_bytes > 1_000
    led = [g for g in nodes.nodes[leader].raft.host.groups.values() if g.is_leader]
    other = next(g for g in led if g is not group)
    other.outgoing_snapshots[member] = OutgoingSnapshot(
        other.state.applied, 0, 0, nodes.now.mono_ms
    )
    nodes.nodes[leader].raft.host.schedule(other.id)
    offer.log_bytes = other.outgoing_snapshots[member].log_bytes = (
        nodes.nodes[leader].context.config.raft_memory_bytes_max // 2
    )
    nodes.put(b"k", b"w", at=leader)
    nodes.pass_ms(150)
    assert not group.outgoing_snapshots
    assert other.outgoing_snapshots


def test_the_next_chunk_is_prefetched_and_is_consistent() -> None:
    nodes, leader, follower, first = start_snapshot()
    nodes.sent.clear()
    fetch(nodes, leader, follower, first)
    scans = [a.message for source, a in nodes.sent if source == leader and a.to == STORE]
    assert sum(isinstance(scan, ScanRecords) for scan in scans) == 2
    nodes.put(b"other", b"w", at=leader)
    nodes.sent.clear()
    second = SnapshotChunkRequest(first.keyspace, first.group, first.index, 1)
    page = fetch(nodes, leader, follower, second)
    assert isinstance(page, SnapshotChunkResponse)
    assert page.last
    assert not any(isinstance(a.message, ScanRecords) for _, a in nodes.sent)
