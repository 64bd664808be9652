"""Claims about `dynakv.node.raft_sending`: pages in order, each again if its answer was lost."""

from dynakv import limits
from dynakv.core.store.operations import ScanRecords
from dynakv.node.messages import STORE
from dynakv.node.raft_messages import FetchSnapshot, SnapshotPage
from dynakv.node.raft_offers import Offer
from dynakv.node.raft_sending import GONE
from tests.node.raft_nodes import RaftNodes
from tests.node.test_raft_joining import until_back, wipe


def offered() -> tuple[RaftNodes, str, str, FetchSnapshot]:
    nodes = RaftNodes()
    nodes.put(b"k", b"v")
    leader, follower = nodes.leader(b"k"), nodes.others(b"k")[0]
    group = nodes.member(leader, b"k")
    member = next(m for m, node in group.nodes.items() if node == follower)
    group.offers[member] = Offer(group.state.applied, 0, 0, nodes.now.mono_ms)
    return nodes, leader, follower, FetchSnapshot(*group.where, group.state.applied, 0)


def fetch(nodes: RaftNodes, at: str, sender: str, message: FetchSnapshot) -> object:
    replies: list[object] = []
    nodes.nodes[at].raft.asked(sender, message, replies.append)
    nodes.run()
    (reply,) = replies
    return reply


def test_pages_come_in_order_and_the_last_one_again() -> None:
    nodes, leader, follower, first = offered()
    page = fetch(nodes, leader, follower, first)
    assert isinstance(page, SnapshotPage)
    assert [record.key for record in page.records] == [b"k"]
    assert fetch(nodes, leader, follower, first) == page
    second = FetchSnapshot(first.keyspace, first.group, first.index, 1)
    last = fetch(nodes, leader, follower, second)
    assert isinstance(last, SnapshotPage)
    assert last.last
    assert len(last.sessions) == 1
    assert fetch(nodes, leader, follower, first) == GONE


def test_a_page_that_is_asked_for_twice_at_once_is_read_once() -> None:
    nodes, leader, follower, first = offered()
    fetch(nodes, leader, follower, first)
    sessions = FetchSnapshot(first.keyspace, first.group, first.index, 1)
    replies: list[object] = []
    nodes.put(b"k", b"w", at=leader)  # what was before is kept for the snapshot, and given once
    for _ in range(2):
        nodes.nodes[leader].raft.asked(follower, sessions, replies.append)
    nodes.run()
    assert len(replies) == 2
    assert replies[0] == replies[1]


def test_nobody_else_and_no_other_snapshot_is_served() -> None:
    nodes, leader, follower, first = offered()
    other = next(n for n in nodes.nodes if n not in (leader, follower))
    assert fetch(nodes, leader, other, first) == GONE
    assert fetch(nodes, leader, "n9", first) == GONE
    wrong = FetchSnapshot(first.keyspace, first.group, first.index + 1, 0)
    assert fetch(nodes, leader, follower, wrong) == GONE


def test_a_damaged_row_is_not_passed_on() -> None:
    nodes, leader, follower, first = offered()
    nodes.flip(leader, b"k")
    assert fetch(nodes, leader, follower, first) == GONE
    assert nodes.member(leader, b"k").offers == {}
    assert not nodes.member(leader, b"k").paused


def test_a_leader_with_a_damaged_row_lets_another_one_send_the_snapshot() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(3_000)
    leader, lost = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.flip(leader, b"k")
    wipe(nodes, lost)
    until_back(nodes, lost)


def test_leaders_that_all_have_damaged_rows_do_not_hand_over_again_and_again() -> None:
    nodes = RaftNodes(groups=1)
    nodes.put(b"k", b"v")
    nodes.pass_ms(3_000)
    leader, (lost, other) = nodes.leader(b"k"), nodes.others(b"k")
    for name in (leader, other):
        nodes.flip(name, b"k")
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
    ((member, offer),) = group.offers.items()
    nodes.put(b"k", b"w" * 1_000, at=leader)
    assert offer.log_bytes > 1_000
    led = [g for g in nodes.nodes[leader].raft.consensus.groups.values() if g.leads]
    other = next(g for g in led if g is not group)
    other.offers[member] = Offer(other.state.applied, 0, 0, nodes.now.mono_ms)
    nodes.nodes[leader].raft.consensus.busy(other.where)
    offer.log_bytes = other.offers[member].log_bytes = limits.RAFT_LOGS_BYTES_MAX // 2
    nodes.put(b"k", b"w", at=leader)
    nodes.pass_ms(150)
    assert not group.offers
    assert other.offers


def test_the_next_page_is_read_before_it_is_asked_for_and_shows_the_same_moment() -> None:
    nodes, leader, follower, first = offered()
    nodes.sent.clear()
    fetch(nodes, leader, follower, first)
    scans = [a.message for who, a in nodes.sent if who == leader and a.to == STORE]
    assert sum(isinstance(scan, ScanRecords) for scan in scans) == 2
    nodes.put(b"other", b"w", at=leader)
    nodes.sent.clear()
    second = FetchSnapshot(first.keyspace, first.group, first.index, 1)
    page = fetch(nodes, leader, follower, second)
    assert isinstance(page, SnapshotPage)
    assert page.last
    assert not any(isinstance(a.message, ScanRecords) for _, a in nodes.sent)
