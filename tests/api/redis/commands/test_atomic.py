"""Tests of single commands in a Raft keyspace, including a comparison with the replies of Redis."""

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from dynakv.core.statemachine import commands
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ErrorResponse, ExecuteRequest, ExpireRequest, PutRequest
from tests.support.raft_groups import keys_in_groups
from tests.support.redis import Client
from tests.support.redis_raft import RaftHarness
from tests.support.redis_replies import SEQUENCES, Err
from tests.support.redis_server import SocketClient, running_redis_server


@pytest.fixture
def raft() -> RaftHarness:
    return RaftHarness()


def comparable(reply: Any) -> Any:
    """Return a reply with its exceptions converted to `Err` strings, which can be compared."""
    if isinstance(reply, list):
        return [comparable(one) for one in reply]
    return Err(reply) if isinstance(reply, Exception) else reply


@pytest.mark.parametrize("name", [*SEQUENCES])
@pytest.mark.parametrize("protocol", [2, 3])
def test_the_replies_are_those_of_redis(raft: RaftHarness, name: str, protocol: int) -> None:
    client = raft.client()
    client.call(f"HELLO {protocol}")
    for command, reply in SEQUENCES[name]:
        found = comparable(client.call(command))
        assert found == reply, command
        assert isinstance(found, Err) is isinstance(reply, Err), command


def test_the_same_commands_are_refused_in_leaderless_keyspaces(client: Client) -> None:
    for command in (
        "SETNX a 1",
        "INCR a",
        "SET a 1 NX",
        "WATCH a",
        "RENAME a b",
    ):
        assert "it needs a Raft keyspace" in client.error(command)


def test_cross_group_and_unsupported_commands_explain_their_rejection(raft: RaftHarness) -> None:
    client = raft.client()
    one, other = keys_in_groups(raft.raft_node.groups, "default", 2)
    pair = [one, b"1", other, b"2"]
    for words in ([b"MSETNX", *pair], [b"RENAME", one, other], [b"COPY", one, other]):
        text = client.error(words)
        assert text.startswith("CROSSSLOT Keys in request don't hash to the same slot")
        assert "give the keys a common {hash tag}" in text
    assert client.call([b"MSET", *pair]) == b"OK"  # MSET is not atomic, so it may span groups
    text = RaftHarness(hash_tags=False).client().error("MSETNX {t}a 1 {t}b 2 {t}c 3 {t}d 4")
    assert "use a keyspace with hash tags" in text
    assert client.error("INCRBYFLOAT a 1").startswith("ERR INCRBYFLOAT is not supported")
    assert client.error("COPY a b DB 1").startswith("ERR COPY to another database")
    assert client.error("DECRBY a -9223372036854775808").endswith("would overflow")


@pytest.mark.parametrize(
    "command",
    [
        "INCR {t}n",
        "APPEND {t}k x",
        "GETDEL {t}k",
        "SETNX {t}new 1",
        "RENAME {t}k {t}l",
    ],
)
def test_a_command_whose_result_is_lost_has_an_unknown_outcome(
    raft: RaftHarness, command: str
) -> None:
    client = raft.client()
    client.call("SET {t}k v")
    raft.raft_node.loses_results = True
    assert client.error(command).startswith("UNKNOWNOUTCOME the outcome is unknown")


def test_consistency_levels_are_rejected_in_raft_keyspaces(raft: RaftHarness) -> None:
    client = raft.client()
    client.call("DYNAKV.CONSISTENCY one")
    assert client.error("INCR a").startswith("ERR the Raft keyspace 'default' has no consistency")
    client.call("DYNAKV.CONSISTENCY default")
    assert client.call("INCR a") == 1


def test_values_without_an_expiry_get_the_default_ttl() -> None:
    harness = RaftHarness(default_ttl_ms=60_000)
    client = harness.client()
    for command in ("SETNX {t}a 1", "GETSET {t}a 1", "SET {t}a 1 XX", "MSETNX {t}b 1"):
        client.call(command)
        assert client.call("PTTL {t}" + command.split("}")[1][0]) == 60_000, command
    for command in ("INCR n", "APPEND n 1", "SETRANGE n 1 1"):
        client.call("DEL n")
        client.call(command)
        assert client.call("PTTL n") == 60_000, command
        client.call("PERSIST n")
        client.call(command)
        assert client.call("PTTL n") == -1, command
    client.call("PERSIST {t}a")
    client.call("SET {t}a 2 XX KEEPTTL")
    assert client.call("PTTL {t}a") == -1


def test_commands_of_one_iteration_share_messages(raft: RaftHarness) -> None:
    clients = [raft.client() for _ in range(5)]
    for client in clients:
        client.send_all("INCR n", "GETSET {k}a 1", "APPEND b x")
    without_previous, with_previous = raft.take_requests()
    assert (type(without_previous), len(without_previous.batches), without_previous.previous) == (
        ExecuteRequest,
        10,
        False,
    )
    assert (type(with_previous), len(with_previous.batches), with_previous.previous) == (
        ExecuteRequest,
        5,
        True,
    )
    raft.run()
    assert sorted(client.replies()[0] for client in clients) == [1, 2, 3, 4, 5]


def test_large_batches_do_not_share_a_message(raft: RaftHarness) -> None:
    client = raft.client()
    keys = [b"{t}%d" % i for i in range(600)]
    client.send_all([b"MSETNX", *(word for key in keys for word in (key, b"1"))], "INCR n")
    client.send_all([b"MSETNX", *(word for key in keys for word in (key, b"2"))])
    raft.run()
    assert [sum(map(len, message.batches)) for message in raft.take_requests()] == [601, 600]
    assert client.replies() == [1, 1, 0]


def test_a_failure_of_the_node_gets_the_matching_error_code(raft: RaftHarness) -> None:
    client = raft.client()
    for kind, code in (
        (ErrorKind.UNAVAILABLE, "UNAVAILABLE"),
        (ErrorKind.UNKNOWN, "UNKNOWNOUTCOME"),
    ):
        client.send_all("INCR a")
        raft.run_callbacks()
        _, answer = raft.node.waiting.popleft()
        answer(ErrorResponse([0], Failure(kind, "injected")))
        (reply,) = client.replies()
        assert str(reply) == f"{code} injected"
    raft.node.full = True
    assert client.error("INCR a").startswith("OVERLOADED")


def test_a_command_waits_for_earlier_ones_of_its_key(raft: RaftHarness) -> None:
    client = raft.client()
    client.send_all("SET a 5", "INCR a", "GET a", "INCR b")
    put, execute = raft.take_requests()
    assert [batch[0].key for batch in execute.batches] == [b"b"]
    assert put.keys == [b"a"]
    raft.run()
    assert client.replies() == [b"OK", 6, b"6", 1]


def test_rename_is_retried_if_the_value_changed(raft: RaftHarness) -> None:
    client = raft.client()
    client.call("SET {t}a 1")
    client.send_all("RENAME {t}a {t}b")
    raft.run_callbacks()
    raft.node.respond()
    raft.raft_node.groups.answer(PutRequest("default", [b"{t}a"], [b"2"]))
    raft.run()
    assert client.replies() == [b"OK"]
    assert (raft.raft_node.value(b"{t}a"), raft.raft_node.value(b"{t}b")) == (None, b"2")


@pytest.mark.parametrize(("command", "reply"), [("RENAME", b"OK"), ("COPY", 1)])
def test_rename_and_copy_use_the_latest_expiry(
    raft: RaftHarness, command: str, reply: object
) -> None:
    client = raft.client()
    client.call("SET {t}a 1 PX 60000")
    client.send_all(f"{command} {{t}}a {{t}}b")
    raft.run_callbacks()
    raft.node.respond()
    raft.raft_node.groups.answer(ExpireRequest("default", [b"{t}a"]))  # PERSIST
    raft.run()
    assert client.replies() == [reply]
    assert client.call("PTTL {t}b") == -1


def test_rename_gives_up_if_the_value_keeps_changing(raft: RaftHarness) -> None:
    client = raft.client()
    client.call("SET {t}a 0")
    client.send_all("RENAME {t}a {t}b")
    raft.run_callbacks()
    while raft.node.waiting:
        raft.node.respond()
        raft.raft_node.groups.answer(PutRequest("default", [b"{t}a"], [b"1"]))
        raft.run_callbacks()
    (reply,) = client.replies()
    assert str(reply).startswith("OVERLOADED the keys changed 8 times")
    assert raft.raft_node.value(b"{t}b") is None


def test_conditions_are_checked_by_the_shard_group(raft: RaftHarness) -> None:
    client = raft.client()
    client.send_all("SETNX a 1")
    (message,) = raft.take_requests()
    assert message.batches == [(commands.Put(b"a", b"1", condition=commands.IfAbsent()),)]


# --- against a real Redis --------------------------------------------------------------------


@pytest.mark.slow
def test_a_real_redis_gives_the_expected_replies(tmp_path: Path) -> None:
    with running_redis_server(tmp_path) as port, closing(SocketClient(port)) as redis:
        for name, sequence in SEQUENCES.items():
            redis.call("FLUSHALL")
            found = [(command, comparable(redis.call(command))) for command, _ in sequence]
            assert found == sequence, name
