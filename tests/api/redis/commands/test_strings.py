"""Tests of the string commands in a leaderless keyspace, including commands with many keys."""

import pytest

from dynakv import limits
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import KEEP_EXPIRY
from tests.support.redis import WALL_MS, Client, Harness

SECOND = WALL_MS // 1000


def test_get_returns_the_value_that_was_set(client: Client) -> None:
    assert client.call("GET a") is None
    assert client.call("SET a 1") == b"OK"
    assert client.call("get a") == b"1"
    assert client.call([b"SET", b"a", b""]) == b"OK"
    assert client.call("GeT a") == b""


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
    harness: Harness, client: Client, options: str, ttl_ms: int, expiry_ms: int
) -> None:
    assert client.call(f"SET a 1 {options}") == b"OK"
    (put,) = harness.take_requests()
    assert (put.ttls_ms, put.expiries_ms) == ([ttl_ms], [expiry_ms])


def test_setex_and_psetex_are_sets_with_an_expiry(client: Client) -> None:
    assert client.call("SETEX a 10 v") == b"OK"
    assert client.call("PTTL a") == 10_000
    assert client.call("psetex a 500 w") == b"OK"
    assert (client.call("GET a"), client.call("PTTL a")) == (b"w", 500)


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
def test_invalid_commands_get_the_errors_of_redis(
    harness: Harness, client: Client, command: str, text: str
) -> None:
    assert client.error(command) == text
    assert harness.take_requests() == []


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
def test_read_modify_write_commands_are_rejected_with_the_reason(
    harness: Harness, client: Client, command: str
) -> None:
    text = client.error(command)
    assert text.startswith(f"ERR {command.split(maxsplit=1)[0]}")
    assert "leaderless keyspace 'default'" in text
    assert "it needs a Raft keyspace" in text
    assert harness.take_requests() == []


def test_getex_changes_the_expiry_of_an_existing_key(harness: Harness, client: Client) -> None:
    assert client.call("GETEX a EX 10") is None
    client.call("SET a 1")
    assert client.call("GETEX a") == b"1"
    assert client.call("TTL a") == -1
    assert client.call("GETEX a EX 10") == b"1"
    assert client.call("TTL a") == 10
    assert client.call("GETEX a PERSIST") == b"1"
    assert client.call("TTL a") == -1
    assert client.call("GETEX a PXAT 1") == b"1"
    assert client.call("GET a") is None


def test_mset_and_mget_handle_repeated_and_missing_keys(client: Client) -> None:
    assert client.call("MSET a 1 b 2 a 3") == b"OK"
    assert client.call("MGET a b c a") == [b"3", b"2", None, b"3"]


def test_a_command_with_many_keys_is_split_into_several_messages(
    harness: Harness, client: Client
) -> None:
    keys = [b"k%d" % i for i in range(2_500)]
    pairs = [word for key in keys for word in (key, key)]
    assert client.call([b"MSET", *pairs]) == b"OK"
    assert client.call([b"MGET", *keys]) == keys
    assert [len(m.keys) for m in harness.take_requests()] == [1_000, 1_000, 500] * 2
    assert client.call([b"DEL", *keys]) == 2_500


def test_strlen_and_getrange_return_lengths_and_slices(client: Client) -> None:
    client.call("SET a Hello")
    assert client.call("STRLEN a") == 5
    assert client.call("STRLEN b") == 0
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
        assert client.call(f"GETRANGE a {bounds}") == part, bounds
    assert client.call("SUBSTR a 0 0") == b"H"
    assert client.call("GETRANGE b 0 -1") == b""


@pytest.mark.parametrize("command", [[b"GET"], [b"DEL"], [b"TTL"], [b"EXISTS", b"a"], [b"MGET"]])
def test_an_empty_or_oversized_key_does_not_affect_other_commands(
    harness: Harness, client: Client, command: list[bytes]
) -> None:
    harness.client().send_all("GET fine")
    for key, problem in ((b"", "is empty"), (b"x" * 4_097, "has 4097 bytes")):
        text = client.error([*command, key])
        assert text == f"ERR key {problem}: 1 to 4096 bytes are allowed"
    assert client.call([b"EXISTS", b"x" * 4_096]) == 0


def test_an_oversized_value_fails_only_its_own_command(harness: Harness) -> None:
    harness = Harness(value_bytes_max=10)
    client = harness.client()
    client.send_all([b"SET", b"a", b"x" * 10], [b"SET", b"b", b"x" * 11], [b"SET", b"c", b""])
    harness.run()
    good, bad, fine = client.replies()
    assert (good, fine) == (b"OK", b"OK")
    text = "value has 11 bytes: at most 10 are allowed (limits.value_bytes_max)"
    assert str(bad) == f"ERR {text}"
    assert client.error([b"MSET", b"a", b"x" * 11]) == f"ERR {text}"
    assert client.error([b"SETEX", b"a", b"1", b"x" * 11]) == f"ERR {text}"


def test_one_unknown_outcome_makes_the_outcome_of_the_command_unknown(
    harness: Harness, client: Client
) -> None:
    kinds = [ErrorKind.UNAVAILABLE, ErrorKind.UNKNOWN, ErrorKind.UNAVAILABLE]
    harness.node.failing = lambda message, i: Failure(kinds[i], kinds[i].value)
    assert client.error("MSET a 1 b 2 c 3") == "UNKNOWNOUTCOME unknown"


def test_mset_reports_how_many_keys_failed(harness: Harness, client: Client) -> None:
    harness.node.failing = lambda message, i: (
        Failure(ErrorKind.UNKNOWN, "no response") if i else None
    )
    assert client.error("MSET a 1 b 2 c 3") == (
        "UNKNOWNOUTCOME 2 of 3 keys failed and the others succeeded: no response"
    )


MANY = 2 * limits.api.REQUEST_KEYS_MAX + 500


def command_with_many_keys(command: bytes) -> list[bytes]:
    """Return a command with more keys than fit into two messages."""
    names = [b"%d" % i for i in range(MANY)]
    if command == b"MSET":
        return [command, *(word for name in names for word in (name, name))]
    return [command, *names]


@pytest.mark.parametrize("command", [b"MSET", b"MGET", b"DEL", b"EXISTS"])
def test_the_messages_of_a_large_command_are_sent_one_at_a_time(
    harness: Harness, client: Client, command: bytes
) -> None:
    client.call(command_with_many_keys(b"MSET"))
    harness.take_requests()
    client.send_all(command_with_many_keys(command))
    sizes = []
    while requests := harness.take_requests():
        assert len(requests) == 1
        sizes.append(len(requests[0].keys))
        harness.node.respond()
    assert sizes == [1_000, 1_000, 500]
    expected: dict[bytes, object] = {
        b"MSET": b"OK",
        b"MGET": [b"%d" % i for i in range(MANY)],
    }
    assert client.replies() == [expected.get(command, MANY)]


@pytest.mark.parametrize(("command", "code"), [(b"DEL", "UNKNOWNOUTCOME"), (b"MGET", "OVERLOADED")])
def test_a_command_rejected_midway_does_not_report_that_nothing_was_done(
    harness: Harness, client: Client, command: bytes, code: str
) -> None:
    client.send_all(command_with_many_keys(command))
    harness.run_callbacks()
    harness.node.full = True
    harness.node.respond()
    harness.run_callbacks()
    waited_s = 0.0
    while harness.timers:
        waited_s += harness.timers[0][0]
        harness.fire_timers()
    assert 1.9 < waited_s < 2
    (error,) = client.replies()
    assert str(error) == (
        f"{code} 1500 of 2500 keys failed and the others succeeded: overloaded: this node has too"
        " many unfinished requests; try again later"
    )
    assert not harness.node.waiting
    assert client.error(command_with_many_keys(command)).endswith(
        "nothing was done, try again later"
    )


def test_a_command_in_progress_retries_while_the_node_is_overloaded(
    harness: Harness, client: Client
) -> None:
    pairs = [word for i in range(2_500) for word in (b"k%04d" % i, b"v")]
    harness.node.differing_groups = {1}
    for command in ([b"MSET", *pairs], [b"KEYS", b"*"], [b"DBSIZE"], [b"FLUSHALL"]):
        client.send_all(command)
        harness.run_callbacks()
        while harness.node.waiting:
            harness.node.full = True
            harness.node.respond()
            harness.run_callbacks()
            harness.node.full = False
            harness.fire_timers()
        (reply,) = client.replies()
        assert reply in (b"OK", 2_500) or len(reply) == 2_500
    assert client.call("DBSIZE") == 0
    harness.node.full = True
    for line in ("KEYS *", "SCAN 0", "DBSIZE", "FLUSHALL"):
        assert client.error(line).endswith("nothing was done, try again later")
