"""Tests of DEL, EXISTS, the expiry commands, OBJECT and MEMORY in a leaderless keyspace."""

import pytest

from tests.support.redis import WALL_MS, Client, Harness


def test_del_counts_the_keys_that_had_a_value(client: Client) -> None:
    client.call("MSET a 1 b 2")
    assert client.call("DEL a") == 1
    assert client.call("DEL a") == 0
    assert client.call("UNLINK a b b c") == 1


def test_exists_counts_a_key_as_often_as_it_is_named(client: Client) -> None:
    client.call("MSET a 1 b 2")
    assert client.call("EXISTS a a b c") == 3
    assert client.call("TOUCH a c") == 1
    assert client.call("TYPE a") == b"string"
    assert client.call("TYPE c") == b"none"


def test_ttl_commands_report_and_remove_the_expiry(harness: Harness, client: Client) -> None:
    assert client.call("TTL a") == client.call("PTTL a") == client.call("EXPIRETIME a") == -2
    client.call("SET a 1")
    assert client.call("TTL a") == client.call("PTTL a") == client.call("PEXPIRETIME a") == -1
    assert client.call("EXPIRE a 100") == 1
    harness.now_ms += 600
    assert client.call("PTTL a") == 99_400
    assert client.call("TTL a") == 99
    assert client.call("PEXPIRETIME a") == WALL_MS + 100_000
    assert client.call("EXPIRETIME a") == WALL_MS // 1000 + 100
    assert client.call("PERSIST a") == 1
    assert client.call("PERSIST a") == 0
    assert client.call("PERSIST b") == 0
    assert client.call("TTL a") == -1


@pytest.mark.parametrize(
    ("command", "remaining_ms"),
    [
        ("EXPIRE a 10", 10_000),
        ("PEXPIRE a 10", 10),
        (f"EXPIREAT a {WALL_MS // 1000 + 7}", 7_000),
        (f"PEXPIREAT a {WALL_MS + 7}", 7),
    ],
)
def test_every_expire_variant_sets_the_expiry(
    client: Client, command: str, remaining_ms: int
) -> None:
    assert client.call(command) == 0
    client.call("SET a 1")
    assert client.call(command.lower()) == 1
    assert client.call("PTTL a") == remaining_ms


@pytest.mark.parametrize("command", ["EXPIRE a 0", "EXPIRE a -1", "PEXPIREAT a -5", "EXPIREAT a 1"])
def test_an_expiry_in_the_past_deletes(client: Client, command: str) -> None:
    client.call("SET a 1")
    assert client.call(command) == 1
    assert client.call("EXISTS a") == 0


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("EXPIRE a x", "ERR value is not an integer or out of range"),
        ("EXPIRE a 9223372036854775807", "ERR invalid expire time in 'expire' command"),
        ("EXPIRE a 10 FOO", "ERR Unsupported option FOO"),
        (
            "EXPIRE a 10 NX XX",
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ),
        ("EXPIRE a 10 GT LT", "ERR GT and LT options at the same time are not compatible"),
        ("OBJECT FOO a", "ERR unknown subcommand 'FOO'. Try OBJECT HELP."),
        ("OBJECT ENCODING", "ERR wrong number of arguments for 'object|encoding' command"),
        ("MEMORY DOCTOR", "ERR unknown subcommand 'DOCTOR'. Try MEMORY HELP."),
        ("MEMORY USAGE a SAMPLES", "ERR syntax error"),
        ("MEMORY USAGE a FOO 1", "ERR syntax error"),
    ],
)
def test_invalid_commands_get_the_errors_of_redis(client: Client, command: str, text: str) -> None:
    assert client.error(command) == text


def test_object_and_memory_describe_a_value(harness: Harness, client: Client) -> None:
    assert client.call("OBJECT ENCODING a") is None
    assert client.call("MEMORY USAGE a") is None
    for value, encoding in ((b"12", b"int"), (b"x" * 44, b"embstr"), (b"x" * 45, b"raw")):
        client.call([b"SET", b"a", value])
        assert client.call("OBJECT ENCODING a") == encoding
    assert client.call("MEMORY USAGE a SAMPLES 0") == 72 + 1 + 45
    assert client.call("OBJECT REFCOUNT a") == 1
    harness.now_ms += 5_000
    assert client.call("OBJECT IDLETIME a") == 5
    assert isinstance(client.call("OBJECT HELP"), list)
    assert "not tracked" in client.error("OBJECT FREQ a")
