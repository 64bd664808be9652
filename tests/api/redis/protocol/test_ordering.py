"""Tests of the ordering of commands by key, and of the memory limit for waiting commands."""

from random import Random

import pytest

from dynakv import limits
from dynakv.api.redis.protocol.batching import ReplySlot
from dynakv.api.redis.protocol.command import WaitingCommand
from dynakv.api.redis.protocol.ordering import KeyOrder, WaitingCommands
from dynakv.node.messages.client import PutRequest
from tests.support.redis import Client, Harness
from tests.support.redis_raft import RaftHarness


def blocker_indexes(blockers: list[ReplySlot], slots: list[ReplySlot]) -> set[int]:
    """Return the indexes of the blockers in `slots`."""
    return {next(i for i, slot in enumerate(slots) if slot is one) for one in blockers}


@pytest.mark.parametrize("seed", range(20))
def test_a_command_waits_for_every_earlier_command_that_conflicts_with_it(
    client: Client, seed: int
) -> None:
    """Compare with a model that keeps every command. A command may also wait indirectly."""
    rng = Random(seed)
    order = KeyOrder()
    slots: list[ReplySlot] = []
    named: list[tuple[set[bytes], bool]] = []
    waits_for: list[set[int]] = []  # directly or indirectly
    for _ in range(200):
        slot = ReplySlot(None, client.connection)
        keys = [b"%d" % rng.randrange(6) for _ in range(rng.choice((1, 1, 3)))]
        writes = rng.random() < 0.3
        blockers = order.add_write(slot, keys, None) if writes else order.add_read(slot, keys)
        direct = blocker_indexes(blockers, slots)
        slots.append(slot)
        conflicts = {
            i
            for i, (others, wrote) in enumerate(named)
            if slots[i].reply is None and (writes or wrote) and not others.isdisjoint(keys)
        }
        assert direct <= conflicts
        waits_for.append(direct.union(*(waits_for[i] for i in direct)))
        assert conflicts <= waits_for[-1]
        named.append((set(keys), writes))
        ready = [
            i
            for i, one in enumerate(slots)
            if one.reply is None and all(slots[j].reply is not None for j in waits_for[i])
        ]
        for i in rng.sample(ready, rng.randrange(min(3, len(ready) + 1))):
            slots[i].reply = b""
        order.prune()


def test_multi_key_reads_run_concurrently(harness: Harness, client: Client) -> None:
    client.send_all("MGET a b", "MGET b c", "GET b", "MGET c b", "MSET b 1 c 1")
    assert [m.keys for m in harness.take_requests()] == [
        [b"a", b"b"],
        [b"b", b"c"],
        [b"c", b"b"],
        [b"b"],
    ]
    for _ in range(3):
        harness.node.respond(-1)  # respond to the latest request first
        assert harness.take_requests() == []
    harness.node.respond()
    assert [m.keys for m in harness.take_requests()] == [[b"b", b"c"]]


def test_a_write_that_repeats_a_key_waits_for_each_read_once(client: Client) -> None:
    order = KeyOrder()
    reads = [ReplySlot(None, client.connection) for _ in range(100)]
    for read in reads:
        order.add_read(read, [b"a"])
    assert len(order.add_write(ReplySlot(None, client.connection), [b"a"] * 100, None)) == len(
        reads
    )


def test_pruning_removes_answered_commands_and_keeps_unanswered_ones(client: Client) -> None:
    order = KeyOrder()
    first = ReplySlot(None, client.connection)
    order.add_read(first, [b"a"])
    for i in range(10 * limits.redis.UNANSWERED_MAX):
        slot = ReplySlot(None, client.connection)
        order.add_read(slot, [b"a", b"%d" % i])
        slot.reply = b""
        order.prune()
    assert order._tracked_count() <= 4 * limits.redis.UNANSWERED_MAX
    assert order.add_write(ReplySlot(None, client.connection), [b"a"], None) == [first]


def test_pruning_removes_answered_reads_of_many_keys(client: Client) -> None:
    order = KeyOrder()
    last = ReplySlot(None, client.connection)
    order.add_read(last, [b"a"])
    for i in range(20):
        reads = [ReplySlot(None, client.connection) for _ in range(limits.redis.UNANSWERED_MAX)]
        for read in reads:
            order.add_read(read, [b"%d" % i])
        last.reply, last = b"", reads.pop()  # one read always stays unanswered
        for read in reads:
            read.reply = b""
        order.prune()
    assert sum(map(len, order._earlier.values())) <= 4 * limits.redis.UNANSWERED_MAX
    assert order.add_write(ReplySlot(None, client.connection), [b"19"], None) == [last]


def test_a_rejected_set_does_not_hide_an_earlier_unanswered_set() -> None:
    harness = Harness(value_bytes_max=3)
    client = harness.client()
    client.send_all("MULTI", "SET k new", "SET k large", "GET k", "EXEC")
    assert [type(message) for message in harness.take_requests()] == [PutRequest]
    harness.run()
    ok, refused, found = client.replies()[-1]
    assert (ok, found) == (b"OK", b"new")
    assert "value has 5 bytes" in str(refused)


MIB = 1 << 20


def waiting(client: Client, blockers: list[ReplySlot], size: int = 0) -> WaitingCommand:
    connection = client.connection
    command = connection.server.find_command(b"SET")
    assert command is not None
    slot = ReplySlot(None, connection)
    return WaitingCommand(command, connection.batches, [b"SET", b"a", b"1"], slot, blockers, size)


def test_a_command_is_ready_when_all_its_blockers_are_answered(client: Client) -> None:
    first, second = ReplySlot(None, client.connection), ReplySlot(None, client.connection)
    one, other = waiting(client, [first, second]), waiting(client, [second])
    commands = WaitingCommands()
    assert commands.add(one)
    assert commands.add(other)
    second.reply = b""
    assert commands.take_ready() == [other]
    assert commands.take_ready() == []
    first.reply = b""
    assert commands.take_ready() == [one]
    assert not commands


def test_duplicate_blockers_are_removed(client: Client) -> None:
    first, second = ReplySlot(None, client.connection), ReplySlot(None, client.connection)
    one = waiting(client, [first, second] * 1_000)
    WaitingCommands().add(one)
    assert one.blockers == [first, second]


def test_taking_ready_commands_frees_their_memory(client: Client) -> None:
    blocker, stuck = ReplySlot(None, client.connection), ReplySlot(None, client.connection)
    commands = WaitingCommands()
    half = limits.redis.WAITING_BYTES_MAX // 2
    assert commands.add(waiting(client, [blocker], half))
    assert not commands.add(waiting(client, [stuck], half))
    blocker.reply = b""
    commands.take_ready()
    assert commands.add(waiting(client, [stuck]))


def send_until_not_read(client: Client, *commands: str | list[bytes]) -> int:
    """Send the same commands until the connection stops reading. Return the number of rounds."""
    times = 0
    while client.transport.reading:
        client.send_all(*commands)
        times += 1
    return times


def raise_inflight_limit(client: Client) -> None:
    for _ in range(4):
        client.call("PING")


def test_reading_pauses_for_a_pipeline_of_large_writes_of_one_key(
    harness: Harness, client: Client
) -> None:
    raise_inflight_limit(client)
    sent = send_until_not_read(client, [b"SET", b"a", bytes(MIB)])
    started = limits.api.BATCH_BYTES_MAX // MIB + 1
    assert sent <= started + limits.redis.WAITING_BYTES_MAX // MIB + 1
    harness.run()
    assert client.replies() == [b"OK"] * sent
    assert client.transport.reading


def test_waiting_transactions_count_towards_the_memory_limit() -> None:
    harness = RaftHarness()
    client = harness.client()
    raise_inflight_limit(client)
    transaction: list[str | list[bytes]] = ["MULTI", *[[b"SET", b"a", bytes(MIB)]] * 8, "EXEC"]
    sent = send_until_not_read(client, *transaction)
    assert sent <= 1 + limits.redis.WAITING_BYTES_MAX // (8 * MIB) + 1
    harness.run()
    assert client.replies().count([b"OK"] * 8) == sent
    assert client.transport.reading


def test_other_commands_resume_after_a_large_command_is_answered(
    harness: Harness, client: Client
) -> None:
    raise_inflight_limit(client)
    large = [bytes(MIB)] * (limits.redis.WAITING_BYTES_MAX // MIB)
    pairs = [word for value in large for word in (b"a", value)]
    client.send_all("SET a 1", [b"MSET", *pairs], "GET b", "PING")
    harness.run_callbacks()
    assert [message.keys for message in harness.take_requests()] == [[b"a"]]
    harness.run()
    assert client.replies() == [b"OK", b"OK", None, b"PONG"]
