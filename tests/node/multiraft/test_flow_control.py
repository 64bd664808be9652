"""Tests for log compaction and for the batching of proposals and reads across groups."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.statemachine.schema import log_keyspace
from dynakv.core.statemachine.write_batch import RaftWrite
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.raft import ForwardReadRequest, RaftBatchRequest, SnapshotChunkRequest
from dynakv.node.multiraft.flow_control import fair_share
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


def led_keys(nodes: RaftNodes, leader: str, count: int) -> list[bytes]:
    """Return `count` keys, each in a different group that `leader` leads."""
    found: dict[int, bytes] = {}
    for i in range(1_000):
        key = b"key%d" % i
        if nodes.leader(key) == leader:
            found.setdefault(nodes.group_of(key), key)
    return list(found.values())[:count]


def entries_written(nodes: RaftNodes) -> int:
    """Return the number of log entries that n1 has written since the last call."""
    messages = [
        request.message for sender, request in nodes.sent if sender == "n1" and request.to == STORE
    ]
    nodes.sent.clear()
    return sum(
        len(write.entries)
        for message in messages
        if isinstance(message, RaftWrite)
        for write in message.writes
    )


def test_commands_wait_for_other_groups_and_are_proposed_together() -> None:
    nodes = RaftNodes()
    first, second, third = led_keys(nodes, "n1", 3)
    nodes.hold("n2", RaftBatchRequest)
    nodes.hold("n3", RaftBatchRequest)
    early = nodes.submit(PutRequest("default", [first], [b"v"]), "n1")
    nodes.run()
    nodes.sent.clear()
    late = [nodes.submit(PutRequest("default", [key], [b"v"]), "n1") for key in (second, third)]
    nodes.run()
    assert entries_written(nodes) == 0
    nodes.release("n2")
    nodes.release("n3")
    assert entries_written(nodes) == 2
    assert all(nodes.responses_to(call) for call in (early, *late))


def test_a_slow_group_does_not_block_the_next_batch() -> None:
    nodes = RaftNodes()
    first, second = led_keys(nodes, "n1", 2)
    nodes.hold("n2", RaftBatchRequest)
    nodes.hold("n3", RaftBatchRequest)
    nodes.submit(PutRequest("default", [first], [b"v"]), "n1")
    nodes.run()
    nodes.submit(PutRequest("default", [second], [b"v"]), "n1")
    nodes.run()
    nodes.sent.clear()
    nodes.pass_ms(limits.defaults.RAFT_TICK_MS + 10)
    assert entries_written(nodes) == 1


def test_the_wait_grows_with_slow_batches_up_to_a_limit() -> None:
    nodes = RaftNodes()
    first, second = led_keys(nodes, "n1", 2)
    tick_ms = limits.defaults.RAFT_TICK_MS
    for _ in range(8):  # Each batch takes four ticks.
        for peer in ("n2", "n3"):
            nodes.hold(peer, RaftBatchRequest)
        call = nodes.submit(PutRequest("default", [first], [b"v"]), "n1")
        nodes.run()
        nodes.pass_ms(4 * tick_ms)
        for peer in ("n2", "n3"):
            nodes.release(peer)
        assert nodes.responses_to(call)
    for peer in ("n2", "n3"):
        nodes.hold(peer, RaftBatchRequest)
    nodes.submit(PutRequest("default", [first], [b"w"]), "n1")
    nodes.run()
    nodes.submit(PutRequest("default", [second], [b"w"]), "n1")
    nodes.run()
    nodes.sent.clear()
    nodes.pass_ms(3 * tick_ms)
    assert entries_written(nodes) == 0
    nodes.pass_ms((limits.raft.PROPOSAL_HOLD_TICKS_MAX - 3) * tick_ms + 10)
    assert entries_written(nodes) == 1


def test_reads_wait_for_reads_and_not_for_commands() -> None:
    nodes = RaftNodes()
    first, second, third = led_keys(nodes, "n1", 3)
    for key in (first, second, third):
        nodes.put(key, b"v")
    nodes.hold("n2", RaftBatchRequest)
    nodes.hold("n3", RaftBatchRequest)
    nodes.submit(PutRequest("default", [first], [b"w"]), "n1")
    nodes.run()
    nodes.sent.clear()
    reads = [nodes.submit(GetRequest("default", [key]), "n1") for key in (second, third)]
    nodes.run()
    messages = [a.message for _, a in nodes.sent if isinstance(a.message, RaftBatchRequest)]
    assert [len(batch.messages) for batch in messages if batch.messages[0].read_round] == [2, 2]
    nodes.release("n2")
    assert all(nodes.responses_to(call) for call in reads)


def test_a_forwarded_read_needs_no_read_index_round() -> None:
    nodes = RaftNodes()
    (key,) = led_keys(nodes, "n1", 1)
    nodes.put(key, b"v")
    nodes.sent.clear()
    assert nodes.value(key, at="n2") == b"v"
    assert nodes.requests_sent(ForwardReadRequest) == [("n2", "n1")]
    assert nodes.requests_sent(RaftBatchRequest) == []
