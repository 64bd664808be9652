"""Claims about `dynakv.node.raft_waves`: all groups go on together, and none waits for long."""

from dynakv import limits
from dynakv.core.statemachine.write_batch import RaftWrite
from dynakv.node.messages import STORE, Get, Put
from dynakv.node.raft_messages import ForwardRead, RaftStep
from tests.node.raft_nodes import RaftNodes


def led_keys(nodes: RaftNodes, leader: str, count: int) -> list[bytes]:
    """Return keys of as many groups that this node leads."""
    found: dict[int, bytes] = {}
    for i in range(1_000):
        key = b"key%d" % i
        if nodes.leader(key) == leader:
            found.setdefault(nodes.group_of(key), key)
    return list(found.values())[:count]


def entries(nodes: RaftNodes) -> int:
    """Return how many log entries n1 has asked its disk to write since the last look."""
    asked = [ask.message for sender, ask in nodes.sent if sender == "n1" and ask.to == STORE]
    nodes.sent.clear()
    return sum(
        len(write.entries) for one in asked if isinstance(one, RaftWrite) for write in one.writes
    )


def test_commands_of_one_group_wait_for_those_of_another_and_leave_together() -> None:
    nodes = RaftNodes()
    first, second, third = led_keys(nodes, "n1", 3)
    nodes.hold("n2", RaftStep)
    nodes.hold("n3", RaftStep)
    early = nodes.submit(Put("default", [first], [b"v"]), "n1")
    nodes.run()
    nodes.sent.clear()
    late = [nodes.submit(Put("default", [key], [b"v"]), "n1") for key in (second, third)]
    nodes.run()
    assert entries(nodes) == 0
    nodes.release("n2")
    nodes.release("n3")
    assert entries(nodes) == 2
    assert all(nodes.parts(call) for call in (early, *late))


def test_a_group_that_takes_too_long_is_not_waited_for() -> None:
    nodes = RaftNodes()
    first, second = led_keys(nodes, "n1", 2)
    nodes.hold("n2", RaftStep)
    nodes.hold("n3", RaftStep)
    nodes.submit(Put("default", [first], [b"v"]), "n1")
    nodes.run()
    nodes.submit(Put("default", [second], [b"v"]), "n1")
    nodes.run()
    nodes.sent.clear()
    nodes.pass_ms(limits.RAFT_TICK_MS + 10)
    assert entries(nodes) == 1


def test_where_waves_are_slow_they_are_waited_for_longer_and_not_for_ever() -> None:
    nodes = RaftNodes()
    first, second = led_keys(nodes, "n1", 2)
    tick_ms = limits.RAFT_TICK_MS
    for _ in range(8):  # each takes four ticks
        for peer in ("n2", "n3"):
            nodes.hold(peer, RaftStep)
        call = nodes.submit(Put("default", [first], [b"v"]), "n1")
        nodes.run()
        nodes.pass_ms(4 * tick_ms)
        for peer in ("n2", "n3"):
            nodes.release(peer)
        assert nodes.parts(call)
    for peer in ("n2", "n3"):
        nodes.hold(peer, RaftStep)
    nodes.submit(Put("default", [first], [b"w"]), "n1")
    nodes.run()
    nodes.submit(Put("default", [second], [b"w"]), "n1")
    nodes.run()
    nodes.sent.clear()
    nodes.pass_ms(3 * tick_ms)
    assert entries(nodes) == 0
    nodes.pass_ms((limits.RAFT_WAVE_TICKS - 3) * tick_ms + 10)
    assert entries(nodes) == 1


def test_reads_wait_for_reads_and_not_for_commands() -> None:
    nodes = RaftNodes()
    first, second, third = led_keys(nodes, "n1", 3)
    for key in (first, second, third):
        nodes.put(key, b"v")
    nodes.hold("n2", RaftStep)
    nodes.hold("n3", RaftStep)
    nodes.submit(Put("default", [first], [b"w"]), "n1")
    nodes.run()
    nodes.sent.clear()
    reads = [nodes.submit(Get("default", [key]), "n1") for key in (second, third)]
    nodes.run()
    asked = [a.message for _, a in nodes.sent if isinstance(a.message, RaftStep)]
    assert [len(step.messages) for step in asked if step.messages[0].read_round] == [2, 2]
    nodes.release("n2")
    assert all(nodes.parts(call) for call in reads)


def test_a_read_that_is_passed_on_needs_no_round() -> None:
    nodes = RaftNodes()
    (key,) = led_keys(nodes, "n1", 1)
    nodes.put(key, b"v")
    nodes.sent.clear()
    assert nodes.value(key, at="n2") == b"v"
    assert nodes.asked(ForwardRead) == [("n2", "n1")]
    assert nodes.asked(RaftStep) == []
