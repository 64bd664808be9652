import pytest

from dynakv import limits
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages import KEEP_EXPIRY
from tests.support.redis import WALL_MS, Client, World

SECOND = WALL_MS // 1000


def test_what_was_set_is_got(client: Client) -> None:
    assert client.say("GET a") is None
    assert client.say("SET a 1") == b"OK"
    assert client.say("get a") == b"1"
    assert client.say([b"SET", b"a", b""]) == b"OK"
    assert client.say("GeT a") == b""


@pytest.mark.parametrize(
    ("options", "ttl_ms", "expiry_ms"),
    [
        ("EX 10", 10_000, 0),
        ("px 10", 10, 0),
        (f"EXAT {SECOND + 5}", 0, (SECOND + 5) * 1000),
        (f"PXAT {WALL_MS + 5}", 0, WALL_MS + 5),
        ("KEEPTTL", 0, KEEP_EXPIRY),
    ],
)
def test_expiries_of_set_reach_the_node(
    world: World, client: Client, options: str, ttl_ms: int, expiry_ms: int
) -> None:
    assert client.say(f"SET a 1 {options}") == b"OK"
    (put,) = world.asked()
    assert (put.ttls_ms, put.expiries_ms) == ([ttl_ms], [expiry_ms])


def test_setex_and_psetex_are_sets_with_an_expiry(client: Client) -> None:
    assert client.say("SETEX a 10 v") == b"OK"
    assert client.say("PTTL a") == 10_000
    assert client.say("psetex a 500 w") == b"OK"
    assert (client.say("GET a"), client.say("PTTL a")) == (b"w", 500)


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("SET a", "ERR wrong number of arguments for 'set' command"),
        ("GET a b", "ERR wrong number of arguments for 'get' command"),
        ("MSET a", "ERR wrong number of arguments for 'mset' command"),
        ("MSET a 1 b", "ERR wrong number of arguments for 'mset' command"),
        ("SET a 1 EX", "ERR syntax error"),
        ("SET a 1 FOO", "ERR syntax error"),
        ("SET a 1 EX 1 PX 1", "ERR syntax error"),
        ("SET a 1 EX 1 KEEPTTL", "ERR syntax error"),
        ("SET a 1 NX XX", "ERR syntax error"),
        ("SET a 1 EX x", "ERR value is not an integer or out of range"),
        ("SET a 1 EX 0", "ERR invalid expire time in 'set' command"),
        ("SET a 1 PX -1", "ERR invalid expire time in 'set' command"),
        ("SET a 1 EX 9223372036854775807", "ERR invalid expire time in 'set' command"),
        ("SETEX a 0 v", "ERR invalid expire time in 'setex' command"),
        ("PSETEX a -5 v", "ERR invalid expire time in 'psetex' command"),
        ("GETEX a EX 0", "ERR invalid expire time in 'getex' command"),
        ("GETEX a EX", "ERR syntax error"),
        ("GETEX a EX 1 PERSIST", "ERR syntax error"),
        ("GETRANGE a x 1", "ERR value is not an integer or out of range"),
    ],
)
def test_mistakes_are_named_in_the_words_of_redis(
    world: World, client: Client, command: str, text: str
) -> None:
    assert client.error(command) == text
    assert world.asked() == []


@pytest.mark.parametrize(
    "command",
    [
        "SETNX a 1",
        "GETSET a 1",
        "GETDEL a",
        "APPEND a 1",
        "SETRANGE a 0 x",
        "INCR a",
        "DECR a",
        "INCRBY a 2",
        "DECRBY a 2",
        "INCRBYFLOAT a 2",
        "MSETNX a 1",
        "SET a 1 NX",
        "SET a 1 XX EX 10",
        "SET a 1 GET",
        "EXPIRE a 10 NX",
        "PEXPIREAT a 10 GT",
        "RENAME a b",
        "RENAMENX a b",
        "COPY a b",
        "WATCH a",
    ],
)
def test_what_reads_and_writes_in_one_step_is_refused_and_says_why(
    world: World, client: Client, command: str
) -> None:
    text = client.error(command)
    assert text.startswith(f"ERR {command.split(maxsplit=1)[0]}")
    assert "leaderless keyspace 'default'" in text
    assert text.endswith("it needs a Raft keyspace")
    assert world.asked() == []


def test_getex_changes_the_expiry_of_a_key_that_is_there(world: World, client: Client) -> None:
    assert client.say("GETEX a EX 10") is None
    client.say("SET a 1")
    assert client.say("GETEX a") == b"1"
    assert client.say("TTL a") == -1
    assert client.say("GETEX a EX 10") == b"1"
    assert client.say("TTL a") == 10
    assert client.say("GETEX a PERSIST") == b"1"
    assert client.say("TTL a") == -1
    assert client.say("GETEX a PXAT 1") == b"1"
    assert client.say("GET a") is None


def test_many_keys_at_once(client: Client) -> None:
    assert client.say("MSET a 1 b 2 a 3") == b"OK"
    assert client.say("MGET a b c a") == [b"3", b"2", None, b"3"]


def test_more_keys_than_a_message_holds_become_several(world: World, client: Client) -> None:
    keys = [b"k%d" % i for i in range(2_500)]
    pairs = [word for key in keys for word in (key, key)]
    assert client.say([b"MSET", *pairs]) == b"OK"
    assert client.say([b"MGET", *keys]) == keys
    assert [len(m.keys) for m in world.asked()] == [1_000, 1_000, 500] * 2
    assert client.say([b"DEL", *keys]) == 2_500


def test_lengths_and_parts(client: Client) -> None:
    client.say("SET a Hello")
    assert client.say("STRLEN a") == 5
    assert client.say("STRLEN b") == 0
    for bounds, part in {
        "0 -1": b"Hello",
        "1 3": b"ell",
        "-3 -2": b"ll",
        "3 1": b"",
        "-1 -3": b"",
        "0 -100": b"H",
        "-100 1": b"He",
        "5 10": b"",
        "2 100": b"llo",
    }.items():
        assert client.say(f"GETRANGE a {bounds}") == part, bounds
    assert client.say("SUBSTR a 0 0") == b"H"
    assert client.say("GETRANGE b 0 -1") == b""


@pytest.mark.parametrize("command", [[b"GET"], [b"DEL"], [b"TTL"], [b"EXISTS", b"a"], [b"MGET"]])
def test_keys_outside_their_bounds_harm_nobody_else(
    world: World, client: Client, command: list[bytes]
) -> None:
    world.client().send_all("GET fine")
    for key, what in ((b"", "is empty"), (b"x" * 4_097, "has 4097 bytes")):
        text = client.error([*command, key])
        assert text == f"ERR key {what}: 1 to 4096 bytes are allowed"
    assert client.say([b"EXISTS", b"x" * 4_096]) == 0


def test_a_value_above_the_limit_is_refused_alone(world: World) -> None:
    world = World(value_bytes_max=10)
    client = world.client()
    client.send_all([b"SET", b"a", b"x" * 10], [b"SET", b"b", b"x" * 11], [b"SET", b"c", b""])
    world.run()
    good, bad, fine = client.replies()
    assert (good, fine) == (b"OK", b"OK")
    text = "value has 11 bytes: at most 10 are allowed (limits.value_bytes_max)"
    assert str(bad) == f"ERR {text}"
    assert client.error([b"MSET", b"a", b"x" * 11]) == f"ERR {text}"
    assert client.error([b"SETEX", b"a", b"1", b"x" * 11]) == f"ERR {text}"


def test_one_unknown_outcome_makes_that_of_all_unknown(world: World, client: Client) -> None:
    kinds = [ErrorKind.UNAVAILABLE, ErrorKind.UNKNOWN, ErrorKind.UNAVAILABLE]
    world.node.failing = lambda message, i: Failure(kinds[i], kinds[i].value)
    assert client.error("MSET a 1 b 2 c 3") == "UNKNOWNOUTCOME unknown"


def test_an_mset_says_how_much_of_it_failed(world: World, client: Client) -> None:
    world.node.failing = lambda message, i: Failure(ErrorKind.UNKNOWN, "who knows") if i else None
    assert client.error("MSET a 1 b 2 c 3") == (
        "UNKNOWNOUTCOME 2 of 3 keys failed, the others did not: who knows"
    )


MANY = 2 * limits.REQUEST_KEYS_MAX + 500


def many(command: bytes) -> list[bytes]:
    """Return a command with more keys than two messages hold."""
    names = [b"%d" % i for i in range(MANY)]
    if command == b"MSET":
        return [command, *(word for name in names for word in (name, name))]
    return [command, *names]


@pytest.mark.parametrize("command", [b"MSET", b"MGET", b"DEL", b"EXISTS"])
def test_many_keys_ask_the_node_for_one_message_at_a_time(
    world: World, client: Client, command: bytes
) -> None:
    client.say(many(b"MSET"))
    world.asked()
    client.send_all(many(command))
    sizes = []
    while asked := world.asked():
        assert len(asked) == 1
        sizes.append(len(asked[0].keys))
        world.node.answer()
    assert sizes == [1_000, 1_000, 500]
    whole: dict[bytes, object] = {
        b"MSET": b"OK",
        b"MGET": [b"%d" % i for i in range(MANY)],
    }
    assert client.replies() == [whole.get(command, MANY)]


@pytest.mark.parametrize(("command", "code"), [(b"DEL", "UNKNOWNOUTCOME"), (b"MGET", "OVERLOADED")])
def test_who_is_refused_in_the_middle_is_not_told_that_nothing_was_done(
    world: World, client: Client, command: bytes, code: str
) -> None:
    client.send_all(many(command))
    world.turns()
    world.node.full = True
    world.node.answer()
    world.turns()
    waited_s = 0.0
    while world.later:
        waited_s += world.later[0][0]
        world.wait()
    assert 1.9 < waited_s < 2
    (error,) = client.replies()
    assert str(error) == (
        f"{code} 1500 of 2500 keys failed, the others did not: overloaded: this node has too many"
        " unfinished requests; come back later"
    )
    assert not world.node.waiting
    assert client.error(many(command)).endswith("nothing was done, come back later")


def test_a_command_that_is_under_way_waits_for_room(world: World, client: Client) -> None:
    pairs = [word for i in range(2_500) for word in (b"k%04d" % i, b"v")]
    world.node.unlike = {1}
    for command in ([b"MSET", *pairs], [b"KEYS", b"*"], [b"DBSIZE"], [b"FLUSHALL"]):
        client.send_all(command)
        world.turns()
        while world.node.waiting:
            world.node.full = True
            world.node.answer()
            world.turns()
            world.node.full = False
            world.wait()
        (reply,) = client.replies()
        assert reply in (b"OK", 2_500) or len(reply) == 2_500
    assert client.say("DBSIZE") == 0
    world.node.full = True
    for command in ("KEYS *", "SCAN 0", "DBSIZE", "FLUSHALL"):
        assert client.error(command).endswith("nothing was done, come back later")
