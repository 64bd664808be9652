"""Who waits for whom because of a key, against a twin that remembers every command.

What waits is taken out once nothing is in its way, and is counted in bytes until then.
"""

from random import Random

import pytest

from dynakv import limits
from dynakv.api.redis.protocol.batching import ReplySlot
from dynakv.api.redis.protocol.ordering import KeyOrder, WaitingCommand, WaitingCommands
from dynakv.node.messages import Put
from tests.support.redis import Client, World
from tests.support.redis_raft import RaftWorld


def told(blockers: list[ReplySlot], slots: list[ReplySlot]) -> set[int]:
    """Return the places of the blockers among the slots."""
    return {next(i for i, slot in enumerate(slots) if slot is one) for one in blockers}


@pytest.mark.parametrize("seed", range(20))
def test_whoever_shares_a_key_with_a_write_waits(client: Client, seed: int) -> None:
    """For it, or for one that waits for it."""
    dice = Random(seed)
    order = KeyOrder()
    slots: list[ReplySlot] = []
    named: list[tuple[set[bytes], bool]] = []
    waits_for: list[set[int]] = []  # directly or not
    for _ in range(200):
        slot = ReplySlot(None, client.connection)
        keys = [b"%d" % dice.randrange(6) for _ in range(dice.choice((1, 1, 3)))]
        writes = dice.random() < 0.3
        blockers = order.add_write(slot, keys, None) if writes else order.add_read(slot, keys)
        direct = told(blockers, slots)
        slots.append(slot)
        wanted = {
            i
            for i, (others, wrote) in enumerate(named)
            if slots[i].reply is None and (writes or wrote) and not others.isdisjoint(keys)
        }
        assert direct <= wanted
        waits_for.append(direct.union(*(waits_for[i] for i in direct)))
        assert wanted <= waits_for[-1]
        named.append((set(keys), writes))
        ready = [
            i
            for i, one in enumerate(slots)
            if one.reply is None and all(slots[j].reply is not None for j in waits_for[i])
        ]
        for i in dice.sample(ready, dice.randrange(min(3, len(ready) + 1))):
            slots[i].reply = b""
        order.prune()


def test_reads_of_several_keys_run_side_by_side(world: World, client: Client) -> None:
    client.send_all("MGET a b", "MGET b c", "GET b", "MGET c b", "MSET b 1 c 1")
    assert [m.keys for m in world.asked()] == [[b"a", b"b"], [b"b", b"c"], [b"c", b"b"], [b"b"]]
    for _ in range(3):
        world.node.answer(-1)  # the latest first
        assert world.asked() == []
    world.node.answer()
    assert [m.keys for m in world.asked()] == [[b"b", b"c"]]


def test_a_key_that_a_write_names_often_has_its_reads_in_the_way_once(client: Client) -> None:
    order = KeyOrder()
    reads = [ReplySlot(None, client.connection) for _ in range(100)]
    for read in reads:
        order.add_read(read, [b"a"])
    assert len(order.add_write(ReplySlot(None, client.connection), [b"a"] * 100, None)) == len(
        reads
    )


def test_answered_commands_are_forgotten_while_others_are_not(client: Client) -> None:
    order = KeyOrder()
    first = ReplySlot(None, client.connection)
    order.add_read(first, [b"a"])
    for i in range(10 * limits.RESP_UNANSWERED_MAX):
        slot = ReplySlot(None, client.connection)
        order.add_read(slot, [b"a", b"%d" % i])
        slot.reply = b""
        order.prune()
    assert order._tracked_count() <= 4 * limits.RESP_UNANSWERED_MAX
    assert order.add_write(ReplySlot(None, client.connection), [b"a"], None) == [first]


def test_answered_reads_of_many_keys_are_forgotten_too(client: Client) -> None:
    order = KeyOrder()
    last = ReplySlot(None, client.connection)
    order.add_read(last, [b"a"])
    for i in range(20):
        reads = [ReplySlot(None, client.connection) for _ in range(limits.RESP_UNANSWERED_MAX)]
        for read in reads:
            order.add_read(read, [b"%d" % i])
        last.reply, last = b"", reads.pop()  # something is unanswered always
        for read in reads:
            read.reply = b""
        order.prune()
    assert sum(map(len, order._earlier.values())) <= 4 * limits.RESP_UNANSWERED_MAX
    assert order.add_write(ReplySlot(None, client.connection), [b"19"], None) == [last]


def test_a_set_that_is_refused_does_not_hide_an_unanswered_one_of_its_key() -> None:
    world = World(value_bytes_max=3)
    client = world.client()
    client.send_all("MULTI", "SET k new", "SET k large", "GET k", "EXEC")
    assert [type(message) for message in world.asked()] == [Put]
    world.run()
    ok, refused, found = client.replies()[-1]
    assert (ok, found) == (b"OK", b"new")
    assert "value has 5 bytes" in str(refused)


MIB = 1 << 20


def waiting(client: Client, blockers: list[ReplySlot], size: int = 0) -> WaitingCommand:
    connection = client.connection
    command = connection.door.find_command(b"SET")
    assert command is not None
    slot = ReplySlot(None, connection)
    return WaitingCommand(command, connection.scope, [b"SET", b"a", b"1"], slot, blockers, size)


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


def test_one_blocker_of_many_keys_is_looked_at_once(client: Client) -> None:
    first, second = ReplySlot(None, client.connection), ReplySlot(None, client.connection)
    one = waiting(client, [first, second] * 1_000)
    WaitingCommands().add(one)
    assert one.blockers == [first, second]


def test_room_comes_back_with_what_is_taken_out(client: Client) -> None:
    blocker, stuck = ReplySlot(None, client.connection), ReplySlot(None, client.connection)
    commands = WaitingCommands()
    half = limits.RESP_WAITING_BYTES_MAX // 2
    assert commands.add(waiting(client, [blocker], half))
    assert not commands.add(waiting(client, [stuck], half))
    blocker.reply = b""
    commands.take_ready()
    assert commands.add(waiting(client, [stuck]))


def send_until_not_read(client: Client, *commands: str | list[bytes]) -> int:
    """Send the same commands again and again; return how often the connection took them."""
    times = 0
    while client.transport.reading:
        client.send_all(*commands)
        times += 1
    return times


def see_small_replies(client: Client) -> None:
    for _ in range(4):
        client.say("PING")


def test_a_pipeline_of_large_writes_of_one_key_is_not_read_without_end(
    world: World, client: Client
) -> None:
    see_small_replies(client)
    sent = send_until_not_read(client, [b"SET", b"a", bytes(MIB)])
    started = limits.RESP_COLUMN_BYTES_MAX // MIB + 1
    assert sent <= started + limits.RESP_WAITING_BYTES_MAX // MIB + 1
    world.run()
    assert client.replies() == [b"OK"] * sent
    assert client.transport.reading


def test_what_waits_between_multi_and_exec_counts_as_well() -> None:
    world = RaftWorld()
    client = world.client()
    see_small_replies(client)
    transaction = ("MULTI", *[[b"SET", b"a", bytes(MIB)]] * 8, "EXEC")
    sent = send_until_not_read(client, *transaction)
    assert sent <= 1 + limits.RESP_WAITING_BYTES_MAX // (8 * MIB) + 1
    world.run()
    assert client.replies().count([b"OK"] * 8) == sent
    assert client.transport.reading


def test_other_commands_go_on_once_a_large_one_is_answered(world: World, client: Client) -> None:
    see_small_replies(client)
    large = [bytes(MIB)] * (limits.RESP_WAITING_BYTES_MAX // MIB)
    pairs = [word for value in large for word in (b"a", value)]
    client.send_all("SET a 1", [b"MSET", *pairs], "GET b", "PING")
    world.turns()
    assert [message.keys for message in world.asked()] == [[b"a"]]
    world.run()
    assert client.replies() == [b"OK", b"OK", None, b"PONG"]
