"""FLUSHDB and FLUSHALL: what they delete, and what they must not.

How long the door works on answers for clients that may have left.
"""

import pytest

from dynakv import limits
from dynakv.api.redis.commands.scan import CursorCache, cursor_matches, cursor_of
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import make_record
from dynakv.core.topology.layout import ConsistencyLevel, Mode
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages import CountKeys, List, Listed, Put
from tests.support.redis import Client, FakeNode, World, fill
from tests.support.redis_raft import RaftWorld


def test_the_same_position_has_the_same_cursor_everywhere() -> None:
    assert CursorCache().issue("a", b"k") == CursorCache().issue("a", b"k") == cursor_of("a", b"k")
    assert cursor_of("a", b"k") != cursor_of("b", b"k")


def test_the_positions_used_last_are_remembered() -> None:
    cursors = CursorCache(2)
    first, second = cursors.issue("a", b"1"), cursors.issue("a", b"2")
    cursors.issue("a", b"1")
    third = cursors.issue("a", b"3")
    assert cursors.find(first) == b"1"
    assert cursors.find(second) is None
    assert cursors.find(third) == b"3"


def test_a_cursor_at_a_deleted_key_stands_behind_the_one_before_it_that_exists() -> None:
    cursors = CursorCache()
    last = cursor_of("a", b"k")
    far, further = cursors.issue("a", b"l", last), cursors.issue("a", b"m", last)
    assert (cursors.find(far), cursors.find(further)) == (b"l", b"m")
    for cursor in (last, far, further):
        assert cursor_matches(cursor, "a", b"k")
        assert not cursor_matches(cursor, "a", b"l")
        assert not cursor_matches(cursor, "b", b"k")
    assert cursors.issue("a", b"k", last) == last


def test_flushdb_empties_one_keyspace_page_by_page(world: World, client: Client) -> None:
    fill(client, 600)
    client.say("SELECT 1")
    fill(client, 3)
    client.say("SELECT 0")
    world.asked()
    assert client.say("FLUSHDB") == b"OK"
    assert [type(m) for m in world.asked()] == [List, Put] * 3
    assert client.say("DBSIZE") == 0
    client.say("SELECT 1")
    assert client.say("DBSIZE") == 3
    assert client.say("FLUSHDB ASYNC") == b"OK"
    assert client.say("DBSIZE") == 0
    assert client.error("FLUSHDB FOO") == "ERR syntax error"


def test_flushall_empties_all_that_have_a_number(client: Client) -> None:
    fill(client, 3)
    client.say("SELECT 1")
    fill(client, 3)
    assert client.say("FLUSHALL") == b"OK"
    assert client.say("DBSIZE") == 0
    client.say("SELECT 0")
    assert client.say("DBSIZE") == 0


def test_flushall_at_a_chosen_level_leaves_it_out_where_a_keyspace_knows_none() -> None:
    world = World(FakeNode(Mode.RAFT))
    client = world.client()
    for command in ("SET a 1", "SELECT 1", "SET a 1", "SELECT 0", "DYNAKV.CONSISTENCY all"):
        assert client.say(command) == b"OK"
    world.asked()
    assert client.say("FLUSHALL") == b"OK"
    assert [m.level for m in world.asked() if isinstance(m, Put)] == [ConsistencyLevel.ALL]
    assert client.say("GET a") is None
    assert client.say("DYNAKV.CONSISTENCY default") == b"OK"
    assert client.say("SELECT 1") == b"OK"
    assert client.say("GET a") is None


def test_a_flush_that_fails_says_how_far_it_came(world: World, client: Client) -> None:
    fill(client, 300)
    lists = 0

    def failing(message: object, entry: int) -> Failure | None:
        nonlocal lists
        lists += isinstance(message, List)
        return Failure(ErrorKind.UNAVAILABLE, "too few replicas") if lists == 2 else None

    world.node.failing = failing
    text = client.error("FLUSHDB")
    assert text == "UNKNOWNOUTCOME stopped after 256 deleted keys: too few replicas"


@pytest.fixture(params=[World, RaftWorld])
def either(request: pytest.FixtureRequest) -> World:
    """A door on a keyspace of either mode."""
    world: World = request.param()
    return world


def pass_time(world: World, ms: int) -> None:
    world.now_ms += ms
    world.node.groups.now_ms += ms
    world.node.time += ms << 16


def test_a_flush_that_its_client_gave_up_deletes_nothing_that_was_written_later(
    either: World,
) -> None:
    client, other = either.client(), either.client()
    for key in ("a", "b"):
        assert client.say(f"SET {key} old") == b"OK"
    pass_time(either, 5_000)
    client.send_all("FLUSHDB")
    either.turns()
    client.connection.connection_lost(None)
    pass_time(either, 5_000)
    other.send_all("SET b new", "SET c new")
    either.turns()
    while len(either.node.waiting) > 1:
        either.node.answer(1)  # the new values are there before the flush lists its first page
    either.run()
    assert other.replies() == [b"OK", b"OK"]
    assert other.say("MGET a b c") == [None, b"new", b"new"]


def test_a_value_that_is_written_between_being_listed_and_deleted_stays(either: World) -> None:
    client, other = either.client(), either.client()
    assert client.say("SET a old") == b"OK"
    pass_time(either, 5_000)
    client.send_all("FLUSHDB")
    either.turns()
    either.node.answer()  # listed
    other.send_all("SET a new")
    either.turns()
    either.node.answer(1)
    either.run()
    assert client.replies() == other.replies() == [b"OK"]
    assert other.say("GET a") == b"new"


@pytest.mark.parametrize("bound_ms", [500, 5_000])
def test_a_flush_deletes_what_a_fast_clock_has_stamped_once_all_nodes_take_the_stamp(
    bound_ms: int,
) -> None:
    """Two clocks may be twice the bound apart; a node refuses stamps further ahead than once."""
    world = World(clock_bound_ms=bound_ms)
    client = world.client()
    slowest_ms = -bound_ms  # against the clock of the door

    def failing(message: object, entry: int) -> Failure | None:
        latest = make_timestamp(world.now_ms + slowest_ms + bound_ms + 1)
        is_late = isinstance(message, Put) and message.times and message.times[entry] >= latest
        return Failure(ErrorKind.INVALID, "stamp stands ahead") if is_late else None

    world.node.failing = failing
    world.node.time += (2 * bound_ms - 100) << 16
    keys = fill(client, 3)
    client.send_all("FLUSHDB")
    world.run()
    assert client.replies() == []
    [(seconds, _)] = world.later
    assert seconds <= 2 * bound_ms / 1000
    world.now_ms += int(seconds * 1000)
    world.wait()
    world.run()
    assert client.replies() == [b"OK"]
    assert client.say([b"EXISTS", *keys]) == 0


def test_a_flush_does_not_say_ok_where_stamps_are_ahead_of_the_clock(either: World) -> None:
    """A clock was an hour ahead, and has been set right: what it stamped could be new or old."""
    client = either.client()
    pass_time(either, 3_600_000)
    assert client.say("SET ahead 1") == b"OK"
    pass_time(either, -3_600_000)
    if isinstance(either, RaftWorld):  # group time never goes back
        assert client.error("FLUSHDB").startswith(
            "UNAVAILABLE stopped after 0 deleted keys: those stamped ahead"
        )
        return
    assert client.say("SET a 1") == b"OK"
    assert client.error("FLUSHDB").startswith(
        "UNKNOWNOUTCOME stopped after 1 deleted keys: those stamped ahead"
    )
    assert client.say("MGET ahead a") == [b"1", None]


def test_a_flush_whose_deletions_are_forgotten_does_not_say_ok() -> None:
    world = RaftWorld()
    client = world.client()
    assert client.say("SET a 1") == b"OK"
    world.raft.forgets = True
    assert "the outcome is unknown" in client.error("FLUSHDB")


def scan_all(client: Client, *options: str) -> tuple[list[bytes], int]:
    found: list[bytes] = []
    cursor, steps = b"0", 0
    while True:
        cursor, keys = client.say(" ".join(("SCAN", cursor.decode(), *options)))
        found += keys
        steps += 1
        if cursor == b"0":
            return found, steps


def test_keys_lists_what_matches_and_looks_no_further_than_the_prefix(
    world: World, client: Client
) -> None:
    keys = fill(client, 600)
    fill(client, 300, "other")
    world.asked()
    assert client.say("KEYS k*") == keys
    assert [(m.start, m.end) for m in world.asked()] == [(b"k", b"l")] * 3
    assert client.say("KEYS *01") == [k for k in client.say("KEYS *") if k.endswith(b"01")]
    assert client.say("KEYS nothing") == []


def test_scan_sees_every_key_once_in_steps_of_count(client: Client) -> None:
    keys = fill(client, 95)
    assert scan_all(client) == (keys, 10)
    assert scan_all(client, "COUNT", "50") == (keys, 2)
    assert scan_all(client, "COUNT", "100000") == (keys, 1)
    assert scan_all(client, "MATCH", "*7") == ([k for k in keys if k.endswith(b"7")], 10)
    assert scan_all(client, "TYPE", "string", "COUNT", "99") == (keys, 1)
    assert scan_all(client, "TYPE", "hash", "COUNT", "99") == ([], 1)


def test_a_count_above_a_page_takes_several_pages(world: World, client: Client) -> None:
    fill(client, 1_000)
    cursor, keys = client.say("SCAN 0 COUNT 700")
    assert len(keys) >= 700
    assert cursor != b"0"


def test_a_cursor_can_be_used_again_and_on_another_connection(world: World, client: Client) -> None:
    fill(client, 30)
    cursor, _ = client.say("SCAN 0")
    second = client.say(f"SCAN {cursor.decode()}")
    assert client.say(f"SCAN {cursor.decode()}") == second
    assert world.client().say(f"SCAN {cursor.decode()}") == second


def test_a_cursor_of_another_node_or_a_former_life_is_found_again(
    world: World, client: Client
) -> None:
    keys = fill(client, 700)
    cursor, _ = client.say("SCAN 0 COUNT 300")
    world.door.cursors._keys.clear()
    found = client.say(f"SCAN {cursor.decode()} COUNT 5000")
    assert found == [b"0", keys[keys.index(found[1][0]) :]]
    assert cursor_of("default", keys[keys.index(found[1][0]) - 1]) == int(cursor)


def test_cursors_fit_a_signed_number_of_64_bits() -> None:
    assert all(0 < cursor_of("default", b"%d" % i) < 1 << 63 for i in range(10_000))


@pytest.mark.parametrize("cursor", ["x", "-1", "18446744073709551616", "1" * 40, "1.0"])
def test_what_is_no_cursor_is_refused(world: World, client: Client, cursor: str) -> None:
    assert client.error(f"SCAN {cursor}") == "ERR invalid cursor"
    assert world.asked() == []


def test_a_cursor_that_nobody_gave_is_an_error_and_not_a_silent_end(client: Client) -> None:
    fill(client, 3)
    assert client.error("SCAN 12345").startswith("ERR invalid cursor: this node did not give it")


@pytest.mark.parametrize(
    "options", ["COUNT", "COUNT 0", "COUNT -1", "MATCH", "FOO 1", "TYPE string COUNT"]
)
def test_scan_options_that_are_none(client: Client, options: str) -> None:
    assert client.error(f"SCAN 0 {options}") == "ERR syntax error"


def test_scan_walks_over_deleted_keys_to_the_next_that_exists(client: Client) -> None:
    keys = fill(client, 600)
    assert client.say([b"DEL", *keys[10:590]]) == 580
    assert scan_all(client, "COUNT", "10")[0] == keys[:10] + keys[590:]


def test_one_step_of_a_scan_is_bounded_also_among_deleted_keys(
    world: World, client: Client
) -> None:
    keys = fill(client, 200)
    client.say([b"DEL", *keys[:199]])
    world.node.page_keys = 10
    world.asked()
    cursor, found = client.say("SCAN 0")
    assert found == []
    assert len(world.asked()) == 16
    assert client.say(f"SCAN {cursor.decode()}") == [b"0", [keys[-1]]]


@pytest.mark.parametrize("before", [0, 10])
def test_a_step_that_ends_among_deleted_keys_goes_on_at_any_node(
    world: World, client: Client, before: int
) -> None:
    keys = fill(client, 600)
    client.say([b"DEL", *keys[before:590]])
    world.node.page_keys = 10
    cursor, found = client.say("SCAN 0 COUNT 15")
    assert found == keys[:before]
    for _ in range(9):
        if cursor == b"0":
            break
        world.door.cursors._keys.clear()
        cursor, some = client.say(f"SCAN {cursor.decode()} COUNT 15")
        found += some
    assert (cursor, found) == (b"0", keys[:before] + keys[590:])


class LargeNode(FakeNode):
    """Has 10,000 keys, one a page."""

    def _list(self, message: List) -> Listed:
        number = int(message.after or b"0") + 1
        key = b"%05d" % number
        return Listed([0], [make_record(key, b"", 0, 1, 1)], key if number < 10_000 else None)


def test_a_cursor_is_found_however_far_it_stands() -> None:
    client = World(LargeNode()).client()
    cursor = cursor_of("default", b"09000")
    assert client.say(f"SCAN {cursor} COUNT 1")[1] == [b"09001"]


def test_a_cursor_is_found_for_a_client_that_gives_up_and_asks_again() -> None:
    world = World(LargeNode())
    cursor = cursor_of("default", b"03500")
    for _ in range(3):
        client = world.client()
        client.send_all(f"SCAN {cursor} COUNT 1")
        for _ in range(1_000):
            world.turns()
            world.node.answer()
        client.connection.connection_lost(None)
        world.run()
    world.asked()
    assert world.client().say(f"SCAN {cursor} COUNT 1")[1] == [b"03501"]
    assert len(world.asked()) < 1_000


def test_a_search_that_found_nothing_begins_anew(world: World, client: Client) -> None:
    cursor = cursor_of("default", b"k0001")
    for keys in (0, 3):
        fill(client, keys)
        found = client.say(f"SCAN {cursor}")
    assert found == [b"0", [b"k0002"]]


def test_dbsize_lists_only_what_replicas_count_differently(world: World, client: Client) -> None:
    keys = fill(client, 700)
    world.node.count_groups = 1
    for unlike in (set[int](), {1}, {0, 1, 2, 3}):
        world.node.unlike = unlike
        world.asked()
        assert client.say("DBSIZE") == 700
        asked = world.asked()
        assert [m.first for m in asked if isinstance(m, CountKeys)] == [0, 1, 2, 3]
        listed = [m.groups for m in asked if isinstance(m, List)]
        assert listed == [sorted(unlike)] * len(listed)
        assert bool(listed) == bool(unlike)
    client.say([b"DEL", *keys[:500]])
    assert client.say("DBSIZE") == 200


def test_dbsize_that_fails_says_why(world: World, client: Client) -> None:
    world.node.failing = lambda message, entry: Failure(ErrorKind.UNAVAILABLE, "no")
    assert "no" in client.error("DBSIZE")


def test_randomkey_draws_from_all_of_a_small_keyspace(client: Client) -> None:
    assert client.say("RANDOMKEY") is None
    keys = fill(client, 4)
    assert {client.say("RANDOMKEY") for _ in range(60)} == set(keys)


def test_randomkey_looks_at_a_bounded_part(world: World, client: Client) -> None:
    fill(client, 300)
    world.node.page_keys = 2
    world.asked()
    client.say("RANDOMKEY")
    assert len(world.asked()) == limits.RESP_SAMPLE_PAGES_MAX


@pytest.mark.parametrize("command", ["KEYS", "SCAN 0 MATCH", "SCAN 77 MATCH", "CONFIG GET"])
def test_a_pattern_is_no_longer_than_a_key(client: Client, command: str) -> None:
    words = command.encode().split()
    complaint = client.error([*words, b"*" * (limits.KEY_BYTES_MAX + 1)])
    assert complaint == "ERR pattern has 4097 bytes: at most 4096 are allowed"
    client.send_all([*words, b"*" * limits.KEY_BYTES_MAX])
    assert "pattern" not in str(client.replies())


@pytest.mark.parametrize("command", ["KEYS *", "SCAN 0", "SCAN 77", "DBSIZE", "RANDOMKEY"])
def test_a_list_that_fails_is_an_error(world: World, client: Client, command: str) -> None:
    world.node.failing = lambda message, i: Failure(ErrorKind.TIMEOUT, "too slow")
    assert client.error(command) == "TIMEOUT too slow"


def test_a_cursor_stands_at_a_key_that_exists_where_the_page_ends_in_deleted_ones(
    client: Client,
) -> None:
    keys = fill(client, 30)
    client.say([b"DEL", *keys[4:10]])
    cursor, found = client.say("SCAN 0 COUNT 4")
    assert found == keys[:4]
    client.say([b"DEL", *keys[10:20]])
    cursor, found = client.say("SCAN 0 COUNT 5")
    assert found == [*keys[:4], keys[20]]
    assert int(cursor) == cursor_of("default", keys[20])


LONG = ["KEYS *", "DBSIZE", "SCAN 77"]


@pytest.fixture(params=LONG)
def busy(request: pytest.FixtureRequest, world: World, client: Client) -> World:
    """A door that has begun with an answer of several steps, a millisecond each."""
    fill(client, 3_000)
    world.node.count_groups = 1
    client.send_all(request.param)
    world.turns()
    return world


def steps(world: World, ms: int) -> int:
    """Let the node answer until nothing more is asked; each answer takes so long."""
    count = 0
    while world.node.waiting:
        world.now_ms += ms
        world.node.answer()
        world.turns()
        count += 1
    return count


def test_a_client_that_has_said_all_gets_his_answer(busy: World, client: Client) -> None:
    client.connection.eof_received()
    assert steps(busy, 1) > 3
    assert len(client.replies()) == 1
    assert client.transport.closed


def test_work_for_a_client_that_has_closed_ends_soon_and_says_why(
    busy: World, client: Client
) -> None:
    client.connection.eof_received()
    assert steps(busy, limits.ATTEMPT_MS) == 2
    (reply,) = client.replies()
    assert str(reply).startswith("TIMEOUT this takes longer: keep the connection open")
    assert client.transport.closed


def test_an_end_is_seen_behind_a_few_commands_and_more_are_not_read(
    busy: World, client: Client
) -> None:
    client.send_all("PING")
    assert client.transport.reading
    client.send_all(*["PING"] * (limits.RESP_AHEAD_BYTES_MAX // 14))
    assert not client.transport.reading
    steps(busy, 1)
    assert client.transport.reading
    assert len(client.replies()) > 1_000


def test_work_for_a_lost_connection_ends_at_once(busy: World, client: Client) -> None:
    client.connection.connection_lost(None)
    assert steps(busy, 1) == 1


def test_a_client_that_waits_gets_every_answer(busy: World, client: Client) -> None:
    assert steps(busy, limits.ATTEMPT_MS) > 3
    (reply,) = client.replies()
    assert "TIMEOUT" not in str(reply)
