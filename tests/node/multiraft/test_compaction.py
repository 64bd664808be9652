"""Tests that Raft logs are limited separately and together, and the largest shrink first."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.statemachine.schema import log_keyspace
from dynakv.node.messages.raft import RaftBatchRequest, SnapshotChunkRequest
from dynakv.node.multiraft.compaction import fair_share
from tests.support.raft_cluster import RaftNodes

LARGE = b"x" * (256 << 10)
NO_PER_LOG_LIMIT = {"raft_log_bytes_max": 1 << 40}  # Only the limit on all logs together applies.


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
    large.bytes += limits.raft.ALL_LOGS_BYTES_MAX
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
    log.bytes += limits.raft.ALL_LOGS_BYTES_MAX * 7 // 8
    nodes.pass_ms(200)
    assert matched - 2 <= log.offset <= matched
    log.bytes += limits.raft.ALL_LOGS_BYTES_MAX // 4
    nodes.pass_ms(200)
    assert log.offset == log.applied
