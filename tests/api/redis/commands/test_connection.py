"""Tests of HELLO, AUTH, SELECT, DYNAKV.CONSISTENCY, RESET and CLIENT."""

import pytest

from dynakv.core.topology.keyspace_changes import (
    AlterKeyspace,
    CreateKeyspace,
    apply_keyspace_change,
)
from dynakv.core.topology.layout import ConsistencyLevel, KeyspaceId, KeyspaceSettings
from tests.support.redis import Client, Harness


def test_hello_returns_the_fields_that_clients_expect(client: Client) -> None:
    flat = client.call("HELLO")
    greeting = dict(zip(flat[::2], flat[1::2], strict=True))
    assert greeting[b"server"] == b"redis"
    assert greeting[b"proto"] == 2
    assert (greeting[b"mode"], greeting[b"role"]) == (b"standalone", b"master")
    assert greeting[b"modules"] == []
    greeting = client.call("HELLO 3 AUTH default x SETNAME me")
    assert (greeting[b"proto"], greeting[b"id"]) == (3, 1)
    assert client.call("CLIENT GETNAME") == b"me"


def test_hello_changes_the_protocol_of_later_replies_only(harness: Harness, client: Client) -> None:
    client.send_all("GET a", "HELLO 3", "GET a", "HELLO 2", "GET a")
    harness.run()
    data = client.take_bytes()
    assert data.startswith(b"$-1\r\n%7\r\n")
    assert b"\r\n*0\r\n_\r\n*14\r\n" in data
    assert data.endswith(b"*0\r\n$-1\r\n")


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("HELLO 4", "NOPROTO unsupported protocol version"),
        ("HELLO x", "ERR Protocol version is not an integer or out of range"),
        ("HELLO 3 FOO", "ERR Syntax error in HELLO option 'FOO'"),
        (
            "HELLO 3 AUTH root x",
            "WRONGPASS invalid username-password pair or user is disabled.",
        ),
        ("AUTH root x", "WRONGPASS invalid username-password pair or user is disabled."),
        (
            "AUTH x",
            (
                "ERR AUTH <password> called without any password configured for the default user."
                " Are you sure your configuration is correct?"
            ),
        ),
        ("AUTH a b c", "ERR syntax error"),
        ("PING a b", "ERR wrong number of arguments for 'ping' command"),
        ("SELECT 2", "ERR DB index is out of range"),
        ("SELECT -1", "ERR DB index is out of range"),
        ("SELECT x", "ERR value is not an integer or out of range"),
        ("CLIENT", "ERR wrong number of arguments for 'client' command"),
        ("CLIENT FOO", "ERR unknown subcommand 'FOO'. Try CLIENT HELP."),
        ("CLIENT SETNAME", "ERR wrong number of arguments for 'client|setname' command"),
        (
            "CLIENT MAINT_NOTIFICATIONS ON",
            "ERR unknown subcommand 'MAINT_NOTIFICATIONS'. Try CLIENT HELP.",
        ),
        ("CLIENT SETINFO foo bar", "ERR Unrecognized option 'foo'"),
        ("foo a b", "ERR unknown command 'foo', with args beginning with: 'a' 'b' "),
        ("LPUSH a b", "ERR unknown command 'LPUSH', with args beginning with: 'a' 'b' "),
        (
            "DYNAKV.CONSISTENCY two",
            "ERR invalid consistency level 'two': use one, quorum, all or default",
        ),
    ],
)
def test_invalid_commands_get_the_errors_of_redis(client: Client, command: str, text: str) -> None:
    assert client.error(command) == text


def test_client_names_that_could_forge_a_client_list_line_are_rejected(client: Client) -> None:
    expected = "ERR Client names cannot contain spaces, newlines or special characters."
    assert client.error([b"CLIENT", b"SETNAME", b"a\nid=7"]) == expected
    assert client.error([b"HELLO", b"3", b"SETNAME", b"a b"]) == expected
    assert client.call("CLIENT GETNAME") is None


def test_the_unknown_command_error_escapes_and_truncates_its_arguments(client: Client) -> None:
    text = client.error([b"\xff\r\n" * 100, b"x" * 1_000, b"y"])
    assert text.startswith("ERR unknown command '\\xff")
    assert len(text) < 1_000


def test_ping_and_echo(client: Client) -> None:
    assert client.call("PING") == b"PONG"
    assert client.call("ping hello") == b"hello"
    assert client.call("ECHO hello") == b"hello"


def test_select_changes_the_keyspace_of_later_commands(harness: Harness, client: Client) -> None:
    client.call("SET a 1")
    assert client.call("SELECT 1") == b"OK"
    assert client.call("GET a") is None
    assert [m.keyspace for m in harness.take_requests()] == ["default", "cache"]


def test_select_rejects_an_unassigned_database_number(client: Client) -> None:
    assert client.error("SELECT 2") == "ERR DB index is out of range"
    assert client.error("SELECT 64") == "ERR DB index is out of range"
    assert client.error("SELECT -1") == "ERR DB index is out of range"


def test_a_node_with_an_old_layout_does_not_deny_that_a_database_exists(
    harness: Harness, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(harness.node, "may_have_old_layout", lambda: True)
    assert client.error("SELECT 2").startswith("UNAVAILABLE")
    assert client.error("INCR k").startswith("UNAVAILABLE")  # The keyspace may use Raft by now.


def test_a_keyspace_that_gets_a_number_can_be_selected_at_once(
    harness: Harness, client: Client
) -> None:
    layout = harness.node.layout()
    later = apply_keyspace_change(
        layout, CreateKeyspace(KeyspaceSettings("new", redis_db=2)), KeyspaceId(7)
    )
    harness.node.current_layout = later
    assert client.call("SELECT 2") == b"OK"
    client.call("GET a")
    assert [m.keyspace for m in harness.take_requests()] == ["new"]
    harness.node.current_layout = apply_keyspace_change(
        later, AlterKeyspace("new", redis_db=None), KeyspaceId(0)
    )
    assert client.error("SELECT 2").startswith("ERR DB index is out of range")
    client.call("GET a")  # a connection that has selected the keyspace keeps it
    assert [m.keyspace for m in harness.take_requests()][-1] == "new"


def test_whole_database_commands_use_the_selected_keyspace(
    harness: Harness, client: Client
) -> None:
    client.call("SELECT 1")
    for command in ("DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "FLUSHDB"):
        client.call(command)
    assert {m.keyspace for m in harness.take_requests()} == {"cache"}
    client.call("FLUSHALL")
    assert {m.keyspace for m in harness.take_requests()} == {"cache", "default"}


def test_the_level_is_chosen_per_connection(harness: Harness, client: Client) -> None:
    assert client.call("DYNAKV.CONSISTENCY") == b"default"
    for word, level in (
        ("one", ConsistencyLevel.ONE),
        ("QUORUM", ConsistencyLevel.QUORUM),
        ("all", ConsistencyLevel.ALL),
    ):
        assert client.call(f"DYNAKV.CONSISTENCY {word}") == b"OK"
        client.call("SELECT 1")
        client.send_all("GET a", "SET b 1", "MGET a b", "DEL a", "EXPIRE a 5")
        harness.run()
        assert len(client.replies()) == 5
        assert {m.level for m in harness.take_requests()} == {level}
        assert client.call("DYNAKV.CONSISTENCY") == word.lower().encode()
    harness.client().call("GET a")
    assert [m.level for m in harness.take_requests()] == [None]
    assert client.call("DYNAKV.CONSISTENCY default") == b"OK"
    client.call("GET a")
    assert [m.level for m in harness.take_requests()] == [None]


def test_reset_restores_the_settings_of_a_new_connection(harness: Harness, client: Client) -> None:
    for command in ("HELLO 3 SETNAME me", "SELECT 1", "DYNAKV.CONSISTENCY one", "MULTI"):
        client.call(command)
    client.send_all("RESET", "GET a")
    harness.run()
    assert client.take_bytes() == b"+RESET\r\n$-1\r\n"
    assert harness.take_requests()[-1].keyspace == "default"
    assert client.call("CLIENT GETNAME") is None
    assert client.call("DYNAKV.CONSISTENCY") == b"default"


def test_client_list_and_client_info_describe_the_connections(
    harness: Harness, client: Client
) -> None:
    other = harness.client()
    assert client.call("CLIENT ID") == 1
    assert other.call("CLIENT ID") == 2
    assert other.call("CLIENT SETNAME me") == b"OK"
    assert other.call("CLIENT SETINFO lib-name redis-py") == b"OK"
    harness.now_ms += 3_000
    mine, others = client.call("CLIENT LIST").decode().splitlines()
    assert mine.startswith("id=1 addr=127.0.0.1:5 ")
    assert "name=me age=3 flags=N db=0 " in others
    assert "lib-name=redis-py" in others
    assert other.call("CLIENT INFO").decode().startswith("id=2 addr=127.0.0.1:5 laddr= name=me ")


def test_client_switches_without_effect_are_accepted(client: Client) -> None:
    for command in ("NO-EVICT ON", "NO-TOUCH off", "REPLY ON", "TRACKING OFF"):
        assert client.call(f"CLIENT {command}") == b"OK"
    assert "client-side caching" in client.error("CLIENT TRACKING ON")
    assert client.call("CLIENT GETREDIR") == -1
    assert isinstance(client.call("CLIENT HELP"), list)
