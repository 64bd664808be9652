"""Tests that groups submit their proposals and reads together, with a bounded wait."""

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
