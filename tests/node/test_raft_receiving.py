"""Claims about `dynakv.node.raft_receiving`: a follower far behind becomes equal, in one step."""

from collections import deque

from dynakv.core.raft.messages import Kind, Message, Snapshot
from dynakv.core.record import Record, written
from dynakv.core.statemachine.schema import data_keyspace, state_of, state_row
from dynakv.core.store.disk_space import Fullness
from dynakv.core.store.operations import MergeRecords
from dynakv.node.messages import STORE, Ask, Put
from dynakv.node.raft_messages import FetchSnapshot, SnapshotPage
from dynakv.node.raft_snapshot import snapshot_of
from tests.node.raft_nodes import RaftNodes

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
        if keyspace == place and number == group.where[1] and isinstance(row, Record)
    }


def test_a_follower_behind_the_log_receives_what_the_others_have() -> None:
    nodes, leader, follower = behind()
    nodes.join_again(follower)
    nodes.pass_ms(3_000)
    assert nodes.asked(FetchSnapshot)
    assert values(nodes, follower) == values(nodes, leader)
    mine, theirs = nodes.member(follower, b"k").state, nodes.member(leader, b"k").state
    assert (mine.applied, mine.time) == (theirs.applied, theirs.time)
    assert mine.generation == 1
    assert any(note.event == "raft_snapshot_received" for note in nodes.notes)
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
    place = data_keyspace(nodes.keyspace_id, group.state.generation + 1), group.where[1]
    return [where[2] for where in nodes.disks[node_id].rows if where[:2] == place]


def test_nothing_is_left_of_a_snapshot_that_did_not_fit() -> None:
    nodes, _, follower = behind()
    seen: list[int] = []

    def fill(node_id: str, reply: object) -> object:
        if isinstance(reply, SnapshotPage):
            seen.append(len(reply.records))
            nodes.nodes[follower].disk_is(Fullness.FULL)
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
    group = nodes.member("n1", b"k").where[1]
    row = written(b"old", b"v", 0, 1, 1)
    nodes.disks["n1"].rows[data_keyspace(nodes.keyspace_id, 1), group, b"old"] = row
    assert unused(nodes, "n1") == [b"old"]
    nodes.restart("n1")
    assert unused(nodes, "n1") == []
    assert values(nodes, "n1") == {b"k": b"v"}


def test_a_member_that_dies_while_it_receives_is_as_it_was() -> None:
    nodes, leader, follower = behind()
    before = nodes.member(follower, b"k").state
    nodes.hold(leader, FetchSnapshot)
    nodes.join_again(follower)
    nodes.pass_ms(1_000)
    assert nodes.held[leader]
    nodes.cut_off(follower)
    nodes.restart(follower)
    after = nodes.member(follower, b"k").state
    assert (after.applied, after.generation) == (before.applied, before.generation)
    nodes.held.pop(leader)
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
        nodes.ask(Put("default", part, [b"v"] * len(part)), leader)
    nodes.join_again(follower)
    for i in range(300):
        nodes.pass_ms(10)
        nodes.put(mine[i], b"new%d" % i, at=leader)
    nodes.pass_ms(2_000)
    assert len([1 for _, to in nodes.asked(FetchSnapshot) if to == leader]) >= 3
    assert values(nodes, follower) == values(nodes, leader)


def test_states_as_rows_are_what_they_were() -> None:
    nodes = RaftNodes()
    state = nodes.member("n1", b"k").state
    assert state_of(state_row(state)) == state


def test_an_offer_is_ignored_while_another_one_becomes_the_state() -> None:
    nodes = RaftNodes()
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
    group = nodes.member(follower, b"k")
    member = group.raft.member
    data = snapshot_of(group.state, 1).data
    index = group.state.applied + 50
    member.log.snapshot = Snapshot(index, member.term, group.state.membership, data)
    newer = Snapshot(index + 9, member.term, group.state.membership, data)
    message = Message(Kind.SNAPSHOT, member.id, member.lead, member.term, snapshot=newer)
    node = nodes.nodes[follower]
    node.raft.consensus.on_snapshot(leader, group, message)
    assert node.take_effects() == []
    member.log.snapshot = None
    node.raft.consensus.on_snapshot(leader, group, message)
    assert node.take_effects() != []


def test_the_offer_of_a_later_leader_replaces_one_of_more() -> None:
    nodes = RaftNodes()
    leader, (follower, later) = nodes.leader(b"k"), nodes.others(b"k")
    group = nodes.member(follower, b"k")
    state, member = group.state, group.raft.member
    nodes.hold(leader, FetchSnapshot)
    nodes.hold(later, FetchSnapshot)

    def offer(sender: str, term: int, index: int) -> None:
        data = snapshot_of(state, 1).data
        snapshot = Snapshot(state.applied + index, term, state.membership, data)
        message = Message(Kind.SNAPSHOT, member.id, member.lead, term, snapshot=snapshot)
        nodes.nodes[follower].raft.consensus.on_snapshot(sender, group, message)
        nodes.run()

    offer(leader, member.term, 50)
    offer(later, member.term + 1, 40)
    offer(leader, member.term, 60)
    assert nodes.asked(FetchSnapshot) == [(follower, leader), (follower, later)]


def test_nothing_is_left_of_a_snapshot_whose_leader_was_replaced_meanwhile() -> None:
    nodes, _, follower = behind()
    seen: list[SnapshotPage] = []

    def replace_leader(node_id: str, reply: object) -> object:
        if isinstance(reply, SnapshotPage):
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
        self._queue: deque[tuple[int, Ask]] = deque()
        super().__init__(**settings)  # type: ignore[arg-type]

    def _perform(self, node_id: str, effect: object) -> None:
        if node_id != self.slow or not isinstance(effect, Ask) or effect.to != STORE:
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
    return any(note.event == "raft_snapshot_received" for note in nodes.notes)


def test_a_snapshot_is_finished_on_a_slow_disk_while_writes_go_on() -> None:
    nodes = SlowDisk(groups=1, config={**SMALL, "raft_page_rows": 50})
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.cut_off(follower)
    for i in range(200):
        nodes.put(b"%d" % i, b"v", at=leader)
    nodes.join_again(follower)
    nodes.slow = follower
    for i in range(500):
        nodes.submit(Put("default", [b"%d" % (i % 200)], [b"w"]), leader)
        nodes.pass_ms(10)
        if received(nodes):
            return
    raise AssertionError


def test_a_full_disk_takes_neither_entries_nor_snapshots_until_it_has_room() -> None:
    nodes, leader, follower = behind()
    term = nodes.member(leader, b"k").raft.member.term
    nodes.nodes[follower].disk_is(Fullness.FULL)
    nodes.join_again(follower)
    nodes.pass_ms(2_000)
    assert not received(nodes)
    nodes.nodes[follower].disk_is(Fullness.ROOMY)
    for _ in range(60):  # until the leader gives the first offer up
        nodes.pass_ms(1_000)
    assert received(nodes)
    nodes.nodes[follower].disk_is(Fullness.FULL)
    nodes.put(b"k", b"later", at=leader)
    nodes.pass_ms(500)
    assert values(nodes, follower)[b"k"] != b"later"
    nodes.nodes[follower].disk_is(Fullness.ROOMY)
    nodes.put(b"k", b"last", at=leader)
    nodes.pass_ms(1_000)
    assert values(nodes, follower)[b"k"] == b"last"
    assert nodes.member(leader, b"k").raft.member.term == term
