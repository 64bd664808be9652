"""Tests that Raft logs are limited separately and together, and the largest shrink first."""

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.raft.log import RaftLog
from dynakv.core.raft.messages import MemberId
from dynakv.core.record import make_record
from dynakv.core.statemachine.schema import log_keyspace
from dynakv.core.store.memory_budget import DEFAULT_SHARES
from dynakv.node.messages.raft import RaftBatchRequest, SnapshotChunkRequest
from dynakv.node.multiraft.compaction import fair_share
from dynakv.node.multiraft.snapshot import OutgoingSnapshot
from tests.support.raft_cluster import RaftNodes

LARGE = b"x" * (256 << 10)
NO_PER_LOG_LIMIT = {"raft_log_bytes_max": 1 << 40}  # Only the limit on all logs together applies.
FAST_TICKS = {"raft_tick_ms": 20}
RETENTION_MS = limits.raft.LOG_RETENTION_TICKS * FAST_TICKS["raft_tick_ms"]


@given(st.lists(st.integers(0, 50), min_size=1), st.integers(0, 500))
def test_fair_share_is_the_largest_cap_that_fits_the_total(sizes: list[int], together: int) -> None:
    share = fair_share(sizes, together)
    assert sum(min(size, share) for size in sizes) <= together
    if share < max(sizes):
        assert sum(min(size, share + 1) for size in sizes) > together


def test_a_slightly_lagging_follower_needs_no_snapshot_even_with_many_groups() -> None:
    nodes = RaftNodes(groups=256)
    leader, slow = nodes.leader(b"k"), nodes.followers(b"k")[0]
    nodes.hold(slow, RaftBatchRequest)
    for _ in range(32):  # 8 MiB in total, half of which is in flight to `slow`.
        nodes.put(b"k", LARGE, at=leader)
    nodes.release(slow)
    nodes.pass_ms(1_000)
    assert not nodes.requests_sent(SnapshotChunkRequest)
    applied = [nodes.member(node, b"k").state.applied for node in (leader, slow)]
    assert applied[0] == applied[1]


def test_entries_that_a_follower_needs_are_kept_longer() -> None:
    nodes = RaftNodes(config={"raft_log_entries_max": 20, "raft_log_entries_kept": 5})
    leader, slow = nodes.leader(b"k"), nodes.followers(b"k")[0]
    log = nodes.member(leader, b"k").raft.member.log
    matched = log.applied
    nodes.hold(slow, RaftBatchRequest)
    for _ in range(19):
        nodes.put(b"k", b"v", at=leader)
    assert log.offset <= matched
    for _ in range(19):
        nodes.put(b"k", b"v", at=leader)
    assert log.applied - log.offset == 20


@pytest.mark.slow
def test_the_largest_log_is_compacted_even_if_idle_when_all_logs_are_too_large() -> None:
    nodes = RaftNodes(groups=2, config=NO_PER_LOG_LIMIT)
    other = next(
        k for k in (b"%d" % i for i in range(99)) if nodes.group_of(k) != nodes.group_of(b"k")
    )
    count = 2 * limits.raft.COMPACTED_ENTRIES_MAX
    for _ in range(count):
        nodes.put(b"k", b"v", at=nodes.leader(b"k"))
    nodes.put(other, b"v", at=nodes.leader(other))
    nodes.pass_ms(5_000)
    large, small = (nodes.member("n1", key).raft.member.log for key in (b"k", other))
    before = small.offset
    assert large.last - large.offset > count
    large.bytes += DEFAULT_SHARES.raft_logs_bytes
    nodes.put(other, b"v", at=nodes.leader(other))
    nodes.pass_ms(500)
    assert large.last - large.offset < limits.raft.COMPACTED_ENTRIES_MAX
    assert small.offset == before
    place = log_keyspace(nodes.keyspace_id), nodes.group_of(b"k")
    left = [where for where in nodes.disks["n1"].rows if where[:2] == place]
    assert len(left) < 2 * limits.raft.COMPACTED_ENTRIES_MAX


def test_entries_that_followers_need_are_compacted_last() -> None:
    nodes = RaftNodes(groups=1, config=NO_PER_LOG_LIMIT)
    leader, slow = nodes.leader(b"k"), nodes.followers(b"k")[0]
    log = nodes.member(leader, b"k").raft.member.log
    for _ in range(10):
        nodes.put(b"k", b"v", at=leader)
    matched = log.applied
    nodes.hold(slow, RaftBatchRequest)
    for _ in range(10):
        nodes.put(b"k", b"v", at=leader)
    log.bytes += DEFAULT_SHARES.raft_logs_bytes * 7 // 8
    nodes.pass_ms(200)
    assert matched - 2 <= log.offset <= matched
    log.bytes += DEFAULT_SHARES.raft_logs_bytes // 4
    nodes.pass_ms(200)
    assert log.offset == log.applied


def log_of(nodes: RaftNodes, node_id: str) -> RaftLog:
    return nodes.member(node_id, b"k").raft.member.log


def test_old_entries_are_discarded_while_all_members_are_up() -> None:
    nodes = RaftNodes(groups=1, config=FAST_TICKS)
    for _ in range(20):
        nodes.put(b"k", b"v")
    nodes.pass_ms(RETENTION_MS - 100)
    for node_id in nodes.nodes:  # A new leader may still need the recent entries.
        assert log_of(nodes, node_id).last - log_of(nodes, node_id).offset >= 20
    nodes.pass_ms(RETENTION_MS + 500)
    assert [node.status().raft_logs_bytes for node in nodes.nodes.values()] == [0, 0, 0]
    assert nodes.value(b"k") == b"v"


def test_old_entries_are_kept_while_a_member_is_down() -> None:
    nodes = RaftNodes(groups=1, config={**FAST_TICKS, "suspect_timeout_ms": 2_000})
    leader, (down, up) = nodes.leader(b"k"), nodes.followers(b"k")
    matched = log_of(nodes, down).last
    nodes.cut_off(down)
    for _ in range(20):
        nodes.put(b"k", b"v", at=leader)
    nodes.pass_ms(3 * RETENTION_MS)
    assert max(log_of(nodes, leader).offset, log_of(nodes, up).offset) <= matched
    nodes.reconnect(down)
    nodes.pass_ms(3 * RETENTION_MS)
    assert not nodes.requests_sent(SnapshotChunkRequest)
    assert log_of(nodes, up).offset == log_of(nodes, down).applied > matched


@pytest.mark.parametrize(("value_bytes", "bytes_max"), [(1, 10_000), (1 << 20, 8 << 20)])
def test_the_logs_stay_within_their_memory_while_a_follower_lags(
    value_bytes: int, bytes_max: int
) -> None:
    nodes = RaftNodes(groups=4, config={"raft_memory_bytes_max": bytes_max})
    keys = [key for key in (b"%d" % i for i in range(99)) if nodes.leader(key) != "n3"][:10]
    nodes.hold("n3", RaftBatchRequest)
    peak_bytes = 0
    for _ in range(6):
        for key in keys:
            nodes.put(key, bytes(value_bytes), at=nodes.leader(key))
        nodes.pass_ms(100)
        peak_bytes = max(peak_bytes, *(n.status().raft_logs_bytes for n in nodes.nodes.values()))
    assert bytes_max // 2 < peak_bytes <= bytes_max
    nodes.release("n3")
    nodes.pass_ms(3_000)
    members = [nodes.member(node_id, keys[0]) for node_id in nodes.nodes]
    assert len({member.state.applied for member in members}) == 1


def test_an_outgoing_snapshot_takes_its_memory_from_the_logs() -> None:
    nodes = RaftNodes(groups=1, config={"raft_memory_bytes_max": 16 * len(LARGE)})
    leader = nodes.leader(b"k")
    for _ in range(10):
        nodes.put(b"k", LARGE, at=leader)
    group = nodes.member(leader, b"k")
    snapshot = OutgoingSnapshot(group.state.applied, 0, 0, nodes.now.mono_ms)
    snapshot.save_old_rows({b"old": make_record(b"old", LARGE * 10, 0, 1, 1)}, {})
    group.outgoing_snapshots[MemberId(99)] = snapshot
    nodes.pass_ms(200)
    assert 10 * len(LARGE) < nodes.nodes[leader].status().raft_logs_bytes <= 16 * len(LARGE)


@pytest.mark.parametrize("value_bytes", [1, 10_000])
def test_the_counted_size_of_a_log_covers_its_real_memory(value_bytes: int) -> None:
    nodes = RaftNodes(nodes=1, replicas=1, groups=1)
    tracemalloc.start()
    try:
        for _ in range(100):
            nodes.put(b"k", bytes(value_bytes))
        nodes.sent.clear()
        counted_bytes = nodes.nodes["n1"].status().raft_logs_bytes
        before_bytes, _ = tracemalloc.get_traced_memory()
        log_of(nodes, "n1").compact(log_of(nodes, "n1").applied)
        freed_bytes = before_bytes - tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert counted_bytes // 3 < freed_bytes <= counted_bytes
