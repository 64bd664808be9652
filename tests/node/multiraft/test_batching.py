"""Tests that groups submit their proposals together, with a bounded wait."""

from dynakv import limits
from dynakv.core.statemachine.write_batch import RaftWrite
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.raft import ForwardReadRequest, RaftBatchRequest
from tests.support.raft_cluster import RaftNodes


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


def slow_batch(nodes: RaftNodes, coordinators: tuple[str, ...]) -> int:
    """Put a key through each coordinator, with followers that take 10 ms to respond.

    Return the number of log entries that the leader n1 wrote in those 10 ms.
    """
    nodes.sent.clear()
    for peer in ("n2", "n3"):
        nodes.hold(peer, RaftBatchRequest)
    for coordinator in coordinators:
        nodes.submit(PutRequest("default", [b"k"], [b"v"]), coordinator)
        nodes.run()
    written = entries_written(nodes)
    nodes.pass_ms(10)
    for peer in ("n2", "n3"):
        nodes.release(peer)
    return written


def lingering_cluster() -> RaftNodes:
    """Return a cluster whose leader n1 has just answered n2, and holds a put from n3."""
    nodes = RaftNodes()
    assert nodes.leader(b"k") == "n1"
    for _ in range(8):  # The leader learns how long a batch takes.
        slow_batch(nodes, ("n2",))
    slow_batch(nodes, ("n2", "n3"))
    assert entries_written(nodes) == 0
    nodes.responses.clear()
    return nodes


def test_a_batch_waits_for_the_coordinator_that_was_just_answered() -> None:
    nodes = lingering_cluster()
    nodes.put(b"k", b"w", "n2")
    assert entries_written(nodes) == 1
    assert len(nodes.responses) == 2


def test_a_large_batch_does_not_wait_for_other_coordinators() -> None:
    count = limits.server.BATCH_TARGET_KEYS
    put = PutRequest("default", [b"k"] * count, [b"v"] * count)
    assert lingering_cluster().request(put, "n3")


def test_the_wait_for_a_coordinator_ends_on_time() -> None:
    nodes = lingering_cluster()
    leader = nodes.nodes["n1"]
    due_ms = leader.raft.host.batcher.wake_at()
    assert due_ms is not None
    assert due_ms <= nodes.now.mono_ms + limits.raft.PROPOSAL_LINGER_MS_MAX
    nodes.pass_ms(due_ms - nodes.now.mono_ms - 10)  # Time passes in steps of 10 ms.
    assert leader.wake_at() == due_ms
    assert not nodes.responses
    nodes.pass_ms(10)
    assert len(nodes.responses) == 1
    assert leader.raft.host.batcher.wake_at() is None


def test_a_single_client_never_waits_even_if_it_changes_coordinators() -> None:
    nodes = RaftNodes()
    assert [slow_batch(nodes, (node_id,)) for node_id in ("n1", "n2", "n3") * 3] == [1] * 9


def test_the_leader_stops_waiting_for_coordinators_that_do_not_come() -> None:
    nodes = lingering_cluster()
    waits = 0
    for _ in range(12):
        nodes.pass_ms(limits.raft.PROPOSAL_LINGER_MS_MAX)
        slow_batch(nodes, ("n2", "n3"))
        waits += not entries_written(nodes)
    assert 0 < waits <= 4


def test_reads_do_not_wait_for_commands() -> None:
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
