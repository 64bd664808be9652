"""Claims about `dynakv.node.multiraft.snapshot_transfer`: everything of a place goes, and nothing
else.

Claims about `dynakv.node.multiraft.snapshot_transfer`: a follower far behind becomes equal, in one
step.

Claims about `dynakv.node.multiraft.snapshot_transfer`: pages in order, each again if its answer was
lost.
"""

from collections import deque

from dynakv import limits
from dynakv.core.raft.messages import Message, MessageType, Snapshot
from dynakv.core.record import Record, make_record
from dynakv.core.statemachine.schema import data_keyspace, state_from_row, state_to_row
from dynakv.core.store import operations
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import MergeRecords, ScanRecords
from dynakv.node.messages.client import PutRequest
from dynakv.node.messages.effects import STORE, SendRequest
from dynakv.node.messages.raft import SnapshotChunkRequest, SnapshotChunkResponse
from dynakv.node.multiraft.snapshot import OutgoingSnapshot, create_snapshot
from dynakv.node.multiraft.snapshot_transfer import SNAPSHOT_GONE, GenerationCleanup
from tests.node.multiraft.test_membership import until_back, wipe
from tests.support.raft_cluster import RaftNodes

PLACE, OTHER = 1_001, 1_002


def test_every_row_of_the_places_goes_damaged_ones_too() -> None:
    nodes = RaftNodes()
    rows = nodes.disks["n1"].rows
    for place in (PLACE, OTHER):
        for group in (0, 1):
            for i in range(300):
                rows[place, group, b"%d" % i] = make_record(b"%d" % i, b"v", 0, 1, 1)
    rows[PLACE, 0, b"7"] = operations.Record(b"7", b"w", 1, 1, 0, 1, 1, 99)
    done: list[int] = []
    clearing = GenerationCleanup(nodes.nodes["n1"].context)
    clearing.clear([PLACE, OTHER], 0, lambda: done.append(1))
    clearing.clear([PLACE], 0, lambda: done.append(2))
    nodes.run()
    assert sorted(done) == [1, 2]
    left = {where[:2] for where in rows if where[0] in (PLACE, OTHER)}
    assert left == {(PLACE, 1), (OTHER, 1)}


def test_nothing_to_clear_is_done_at_once() -> None:
    done: list[int] = []
    GenerationCleanup(RaftNodes().nodes["n1"].context).clear([], 0, lambda: done.append(1))
    assert done == [1]


SMALL = {"raft_log_entries_max": 10, "raft_log_entries_kept": 2, "raft_page_rows": 256}
KEYS = [b"{k}%03d" % i for i in range(600)]


def behind() -> tuple[RaftNodes, str, str]:
    """Return nodes of which one follower of b"k" lacks what was compacted meanwhile."""
    nodes = RaftNodes(config=SMALL)
    leader = nodes.leader(b"k")
    follower = nodes.others(b"k")[0]
    nodes.put(b"k", b"old")
    nodes.pass_ms(200)  # applied there, too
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


def test_a_follower_behind_the_log_receives_what_the_others_have() -> None:
    nodes, leader, follower = behind()
    nodes.join_again(follower)
    nodes.pass_ms(3_000)
    assert nodes.requests_sent(SnapshotChunkRequest)
    assert values(nodes, follower) == values(nodes, leader)
    mine, theirs = nodes.member(follower, b"k").state, nodes.member(leader, b"k").state
    assert (mine.applied, mine.time) == (theirs.applied, theirs.time)
    assert mine.generation == 1
    assert any(note.event == "raft_snapshot_received" for note in nodes.events)
    nodes.put(b"k", b"after", at=follower)
    assert nodes.value(b"k", at=follower) == b"after"


def test_the_log_is_bounded_in_bytes_too() -> None:
    nodes = RaftNodes(config={"raft_log_bytes_max": 10_000})
    for i in range(60):
        nodes.put(b"k", b"x" * 1_000)
        nodes.put(b"k", b"%d" % i)
    for node_id in nodes.nodes:
        log = nodes.member(node_id, b"k").raft.member.log
        assert 5_000 < log.bytes <= 12_000
        assert log.offset > 80
    assert nodes.value(b"k") == b"59"


def test_the_generation_before_is_removed() -> None:
    nodes, _, follower = behind()
    group = nodes.group_of(b"k")
    nodes.join_again(follower)
    nodes.pass_ms(3_000)
    left = [w for w in nodes.disks[follower].rows if w[:2] == (nodes.keyspace_id, group)]
    assert left == []


def unused(nodes: RaftNodes, node_id: str) -> list[bytes]:
    """Return the keys that lie in the generation that is not the state of b"k"'s group."""
    group = nodes.member(node_id, b"k")
    place = data_keyspace(nodes.keyspace_id, group.state.generation + 1), group.id[1]
    return [where[2] for where in nodes.disks[node_id].rows if where[:2] == place]


def test_nothing_is_left_of_a_snapshot_that_did_not_fit() -> None:
    nodes, _, follower = behind()
    seen: list[int] = []

    def fill(node_id: str, reply: object) -> object:
        if isinstance(reply, SnapshotChunkResponse):
            seen.append(len(reply.records))
            nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
        return reply

    nodes.alter = fill
    nodes.join_again(follower)
    nodes.pass_ms(2_000)
    assert seen == [1]  # of two pages
    assert unused(nodes, follower) == []


def test_what_a_crash_left_of_another_generation_is_removed_when_the_group_is_loaded() -> None:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    nodes.pass_ms(200)
    group = nodes.member("n1", b"k").id[1]
    row = make_record(b"old", b"v", 0, 1, 1)
    nodes.disks["n1"].rows[data_keyspace(nodes.keyspace_id, 1), group, b"old"] = row
    assert unused(nodes, "n1") == [b"old"]
    nodes.restart("n1")
    assert unused(nodes, "n1") == []
    assert values(nodes, "n1") == {b"k": b"v"}


def test_a_member_that_dies_while_it_receives_is_as_it_was() -> None:
    nodes, leader, follower = behind()
    before = nodes.member(follower, b"k").state
    nodes.hold(leader, SnapshotChunkRequest)
    nodes.join_again(follower)
    nodes.pass_ms(1_000)
    assert nodes.held_requests[leader]
    nodes.cut_off(follower)
    nodes.restart(follower)
    after = nodes.member(follower, b"k").state
    assert (after.applied, after.generation) == (before.applied, before.generation)
    nodes.held_requests.pop(leader)
    nodes.held_kinds.pop(leader)
    nodes.join_again(follower)
    nodes.pass_ms(16_000)
    assert values(nodes, follower) == values(nodes, leader)


def test_a_snapshot_of_many_pages_is_one_moment_while_writes_go_on() -> None:
    nodes, leader, follower = behind()
    group = nodes.group_of(b"k")
    mine = [k for k in (b"key%d" % i for i in range(60_000)) if nodes.group_of(k) == group][:700]
    for start in range(0, len(mine), 100):
        part = mine[start : start + 100]
        nodes.request(PutRequest("default", part, [b"v"] * len(part)), leader)
    nodes.join_again(follower)
    for i in range(300):
        nodes.pass_ms(10)
        nodes.put(mine[i], b"new%d" % i, at=leader)
    nodes.pass_ms(2_000)
    assert len([1 for _, to in nodes.requests_sent(SnapshotChunkRequest) if to == leader]) >= 3
    assert values(nodes, follower) == values(nodes, leader)


def test_states_as_rows_are_what_they_were() -> None:
    nodes = RaftNodes()
    state = nodes.member("n1", b"k").state
    assert state_from_row(state_to_row(state)) == state


def test_an_offer_is_ignored_while_another_one_becomes_the_state() -> None:
    nodes = RaftNodes()
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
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


def test_the_offer_of_a_later_leader_replaces_one_of_more() -> None:
    nodes = RaftNodes()
    leader, (follower, later) = nodes.leader(b"k"), nodes.others(b"k")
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


def test_nothing_is_left_of_a_snapshot_whose_leader_was_replaced_meanwhile() -> None:
    nodes, _, follower = behind()
    seen: list[SnapshotChunkResponse] = []

    def replace_leader(node_id: str, reply: object) -> object:
        if isinstance(reply, SnapshotChunkResponse):
            seen.append(reply)
            nodes.member(follower, b"k").raft.member.term += reply.last
        return reply

    nodes.alter = replace_leader
    nodes.join_again(follower)
    while not (seen and seen[-1].last):
        nodes.pass_ms(10)
    assert unused(nodes, follower) == []
    assert not received(nodes)


class SlowDisk(RaftNodes):
    """Nodes one of which (`slow`) needs 200 ms for every page of a snapshot."""

    def __init__(self, **settings: object) -> None:
        self.slow = ""
        self._free_ms = 0
        self._queue: deque[tuple[int, SendRequest]] = deque()
        super().__init__(**settings)  # type: ignore[arg-type]

    def _perform(self, node_id: str, effect: object) -> None:
        if node_id != self.slow or not isinstance(effect, SendRequest) or effect.to != STORE:
            super()._perform(node_id, effect)
            return
        took_ms = 200 if isinstance(effect.message, MergeRecords) else 1
        self._free_ms = max(self._free_ms, self.now.mono_ms) + took_ms
        self._queue.append((self._free_ms, effect))

    def run(self) -> None:
        while self._queue and self._queue[0][0] <= self.now.mono_ms:
            self._serve(self.slow, self._queue.popleft()[1])
        super().run()


def received(nodes: RaftNodes) -> bool:
    return any(note.event == "raft_snapshot_received" for note in nodes.events)


def test_a_snapshot_is_finished_on_a_slow_disk_while_writes_go_on() -> None:
    nodes = SlowDisk(groups=1, config={**SMALL, "raft_page_rows": 50})
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.cut_off(follower)
    for i in range(200):
        nodes.put(b"%d" % i, b"v", at=leader)
    nodes.join_again(follower)
    nodes.slow = follower
    for i in range(500):
        nodes.submit(PutRequest("default", [b"%d" % (i % 200)], [b"w"]), leader)
        nodes.pass_ms(10)
        if received(nodes):
            return
    raise AssertionError


def test_a_full_disk_takes_neither_entries_nor_snapshots_until_it_has_room() -> None:
    nodes, leader, follower = behind()
    term = nodes.member(leader, b"k").raft.member.term
    nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.join_again(follower)
    nodes.pass_ms(2_000)
    assert not received(nodes)
    nodes.nodes[follower].set_disk_usage(DiskUsage.NORMAL)
    for _ in range(60):  # until the leader gives the first offer up
        nodes.pass_ms(1_000)
    assert received(nodes)
    nodes.nodes[follower].set_disk_usage(DiskUsage.ALMOST_FULL)
    nodes.put(b"k", b"later", at=leader)
    nodes.pass_ms(500)
    assert values(nodes, follower)[b"k"] != b"later"
    nodes.nodes[follower].set_disk_usage(DiskUsage.NORMAL)
    nodes.put(b"k", b"last", at=leader)
    nodes.pass_ms(1_000)
    assert values(nodes, follower)[b"k"] == b"last"
    assert nodes.member(leader, b"k").raft.member.term == term


def offered() -> tuple[RaftNodes, str, str, SnapshotChunkRequest]:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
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


def test_pages_come_in_order_and_the_last_one_again() -> None:
    nodes, leader, follower, first = offered()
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


def test_a_page_that_is_asked_for_twice_at_once_is_read_once() -> None:
    nodes, leader, follower, first = offered()
    fetch(nodes, leader, follower, first)
    sessions = SnapshotChunkRequest(first.keyspace, first.group, first.index, 1)
    replies: list[object] = []
    nodes.put(b"k", b"w", at=leader)  # what was before is kept for the snapshot, and given once
    for _ in range(2):
        nodes.nodes[leader].raft.handle(follower, sessions, replies.append)
    nodes.run()
    assert len(replies) == 2
    assert replies[0] == replies[1]


def test_nobody_else_and_no_other_snapshot_is_served() -> None:
    nodes, leader, follower, first = offered()
    other = next(n for n in nodes.nodes if n not in (leader, follower))
    assert fetch(nodes, leader, other, first) == SNAPSHOT_GONE
    assert fetch(nodes, leader, "n9", first) == SNAPSHOT_GONE
    wrong = SnapshotChunkRequest(first.keyspace, first.group, first.index + 1, 0)
    assert fetch(nodes, leader, follower, wrong) == SNAPSHOT_GONE


def test_a_damaged_row_is_not_passed_on() -> None:
    nodes, leader, follower, first = offered()
    nodes.corrupt_row(leader, b"k")
    assert fetch(nodes, leader, follower, first) == SNAPSHOT_GONE
    assert nodes.member(leader, b"k").outgoing_snapshots == {}
    assert not nodes.member(leader, b"k").paused


def test_a_leader_with_a_damaged_row_lets_another_one_send_the_snapshot() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(3_000)
    leader, lost = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.corrupt_row(leader, b"k")
    wipe(nodes, lost)
    until_back(nodes, lost)


def test_leaders_that_all_have_damaged_rows_do_not_hand_over_again_and_again() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(3_000)
    leader, (lost, other) = nodes.leader(b"k"), nodes.others(b"k")
    for name in (leader, other):
        nodes.corrupt_row(name, b"k")
    term = nodes.member(leader, b"k").raft.member.term
    wipe(nodes, lost)
    nodes.pass_ms(20_000)
    assert nodes.member(leader, b"k").raft.member.term - term <= 12
    nodes.put(b"other", b"v", at=leader)


def test_the_group_goes_on_after_a_page() -> None:
    nodes, leader, follower, first = offered()
    fetch(nodes, leader, follower, first)
    nodes.put(b"k", b"w", at=leader)
    assert nodes.value(b"k", at=follower) == b"w"


def test_what_is_kept_for_all_snapshots_of_a_node_is_bounded() -> None:
    nodes, leader, _, _ = offered()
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
        limits.raft.ALL_LOGS_BYTES_MAX // 2
    )
    nodes.put(b"k", b"w", at=leader)
    nodes.pass_ms(150)
    assert not group.outgoing_snapshots
    assert other.outgoing_snapshots


def test_the_next_page_is_read_before_it_is_asked_for_and_shows_the_same_moment() -> None:
    nodes, leader, follower, first = offered()
    nodes.sent.clear()
    fetch(nodes, leader, follower, first)
    scans = [a.message for who, a in nodes.sent if who == leader and a.to == STORE]
    assert sum(isinstance(scan, ScanRecords) for scan in scans) == 2
    nodes.put(b"other", b"w", at=leader)
    nodes.sent.clear()
    second = SnapshotChunkRequest(first.keyspace, first.group, first.index, 1)
    page = fetch(nodes, leader, follower, second)
    assert isinstance(page, SnapshotChunkResponse)
    assert page.last
    assert not any(isinstance(a.message, ScanRecords) for _, a in nodes.sent)
