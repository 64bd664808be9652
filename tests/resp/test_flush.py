"""FLUSHDB and FLUSHALL: what they delete, and what they must not."""

import pytest

from dynakv.core.hlc import reading
from dynakv.core.topology.layout import Level, Mode
from dynakv.errors import Failure, Kind
from dynakv.node.messages import List, Put
from tests.resp.harness import Client, FakeNode, World, fill
from tests.resp.raft import RaftWorld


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
    assert [m.level for m in world.asked() if isinstance(m, Put)] == [Level.ALL]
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
        return Failure(Kind.UNAVAILABLE, "too few replicas") if lists == 2 else None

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
        latest = reading(world.now_ms + slowest_ms + bound_ms + 1)
        is_late = isinstance(message, Put) and message.times and message.times[entry] >= latest
        return Failure(Kind.INVALID, "stamp stands ahead") if is_late else None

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
