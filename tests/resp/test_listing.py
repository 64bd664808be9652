import pytest

from dynakv import limits
from dynakv.core.record import written
from dynakv.errors import Failure, Kind
from dynakv.node.messages import CountKeys, List, Listed
from dynakv.resp.cursors import cursor_of
from tests.resp.harness import Client, FakeNode, World, fill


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
        return Listed([0], [written(key, b"", 0, 1, 1)], key if number < 10_000 else None)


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
    world.node.failing = lambda message, entry: Failure(Kind.UNAVAILABLE, "no")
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
    world.node.failing = lambda message, i: Failure(Kind.TIMEOUT, "too slow")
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
