"""Claims about `dynakv.node.raft_logs`: logs are bounded together, and the largest shrink first."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.statemachine.schema import log_keyspace
from dynakv.node.raft_logs import fair_share
from dynakv.node.raft_messages import FetchSnapshot, RaftStep
from tests.node.raft_nodes import RaftNodes

LARGE = b"x" * (256 << 10)
HEAVY = {"raft_log_bytes_max": 1 << 40}  # only what all logs weigh together counts


@given(st.lists(st.integers(0, 50), min_size=1), st.integers(0, 500))
def test_a_fair_share_is_the_largest_with_which_all_fit(sizes: list[int], together: int) -> None:
    share = fair_share(sizes, together)
    assert sum(min(size, share) for size in sizes) <= together
    if share < max(sizes):
        assert sum(min(size, share + 1) for size in sizes) > together


def test_a_follower_that_lags_a_little_needs_no_snapshot_however_many_groups_there_are() -> None:
    nodes = RaftNodes(groups=256)
    leader, slow = nodes.leader(b"k"), nodes.others(b"k")[0]
    nodes.hold(slow, RaftStep)
    for _ in range(32):  # 8 MiB, of which the half is on its way to `slow`
        nodes.put(b"k", LARGE, at=leader)
    nodes.release(slow)
    nodes.pass_ms(1_000)
    assert not nodes.asked(FetchSnapshot)
    applied = [nodes.member(node, b"k").state.applied for node in (leader, slow)]
    assert applied[0] == applied[1]


def test_entries_that_a_follower_lacks_are_kept_beyond_what_is_kept_otherwise() -> None:
    nodes = RaftNodes(config={"raft_log_entries_max": 20, "raft_log_entries_kept": 5})
    leader, slow = nodes.leader(b"k"), nodes.others(b"k")[0]
    log = nodes.member(leader, b"k").raft.member.log
    held = log.applied
    nodes.hold(slow, RaftStep)
    for _ in range(19):
        nodes.put(b"k", b"v", at=leader)
    assert log.offset <= held
    for _ in range(19):
        nodes.put(b"k", b"v", at=leader)
    assert log.applied - log.offset == 20


def test_where_all_logs_are_too_large_the_largest_shrinks_though_nobody_writes_to_it() -> None:
    nodes = RaftNodes(groups=2, config=HEAVY)
    other = next(
        k for k in (b"%d" % i for i in range(99)) if nodes.group_of(k) != nodes.group_of(b"k")
    )
    count = 2 * limits.RAFT_COMPACTED_MAX
    for _ in range(count):
        nodes.put(b"k", b"v", at=nodes.leader(b"k"))
    nodes.put(other, b"v", at=nodes.leader(other))
    nodes.pass_ms(5_000)
    large, small = (nodes.member("n1", key).raft.member.log for key in (b"k", other))
    before = small.offset
    assert large.last - large.offset > count
    large.bytes += limits.RAFT_LOGS_BYTES_MAX
    nodes.put(other, b"v", at=nodes.leader(other))
    nodes.pass_ms(500)
    assert large.last - large.offset < limits.RAFT_COMPACTED_MAX
    assert small.offset == before
    place = log_keyspace(nodes.keyspace_id), nodes.group_of(b"k")
    left = [where for where in nodes.disks["n1"].rows if where[:2] == place]
    assert len(left) < 2 * limits.RAFT_COMPACTED_MAX


def test_what_followers_lack_goes_last_where_all_logs_are_too_large() -> None:
    nodes = RaftNodes(groups=1, config=HEAVY)
    leader, slow = nodes.leader(b"k"), nodes.others(b"k")[0]
    log = nodes.member(leader, b"k").raft.member.log
    for _ in range(10):
        nodes.put(b"k", b"v", at=leader)
    held = log.applied
    nodes.hold(slow, RaftStep)
    for _ in range(10):
        nodes.put(b"k", b"v", at=leader)
    log.bytes += limits.RAFT_LOGS_BYTES_MAX * 7 // 8
    nodes.pass_ms(200)
    assert held - 2 <= log.offset <= held
    log.bytes += limits.RAFT_LOGS_BYTES_MAX // 4
    nodes.pass_ms(200)
    assert log.offset == log.applied
