"""Tests of how Redis connections use the node's memory budget."""

from typing import Any

import pytest

from dynakv import limits
from dynakv.transport.memory import MemoryAccount
from tests.support.redis import Client, Harness, encoded, write_keys
from tests.support.redis_raft import RaftHarness

MIB = 1 << 20


def leave_free(harness: Harness, size: int) -> MemoryAccount:
    """Let another connection use all of the budget, including its reserve, but `size` bytes."""
    budget = harness.pool.memory
    account = budget.open_account(lambda: None)
    account.charge(budget.shared_bytes_max - size if size else budget.bytes_max)
    return account


def codes(replies: list[Any]) -> list[Any]:
    return [str(r).split()[0] if isinstance(r, Exception) else r for r in replies]


def send_in_pieces(client: Client, data: bytes, size: int) -> None:
    for start in range(0, len(data), size):
        client.send(data[start : start + size])


@pytest.mark.parametrize("piece_bytes", [7, 1_000, MIB])
def test_everything_is_released_once_the_replies_are_sent(piece_bytes: int) -> None:
    harness = Harness()
    client, value = harness.client(), bytes(5_000)
    commands: list[Any] = [[b"SET", b"a", value], "GET a", "MGET a a b", "GETEX a EX 9", "KEYS *"]
    commands += ["MULTI", [b"SET", b"b", value], "GET b", "EXEC", [b"ECHO", value], "NOPE"]
    send_in_pieces(client, b"".join(map(encoded, commands)), piece_bytes)
    assert harness.pool.memory.used_bytes > 3 * len(value)
    harness.run()
    assert len(client.replies()) == len(commands)
    assert harness.pool.memory.used_bytes == 0


def test_queued_commands_and_watched_keys_are_charged_until_exec() -> None:
    harness = RaftHarness()
    client, budget = harness.client(), harness.pool.memory
    client.call([b"WATCH", b"k" * 4_000])
    assert budget.used_bytes > 4_000
    client.call("MULTI")
    client.call([b"SET", b"k" * 4_000, bytes(MIB)])
    assert budget.used_bytes > MIB
    client.send_all("EXEC")
    harness.run_callbacks()
    assert budget.used_bytes > MIB
    harness.run()
    assert (client.replies(), budget.used_bytes) == ([[b"OK"]], 0)


@pytest.mark.parametrize("piece_bytes", [1, 999, MIB])
def test_a_large_request_is_rejected_alone_if_the_budget_is_short(piece_bytes: int) -> None:
    harness = Harness()
    client = harness.client()
    leave_free(harness, 0)
    commands: list[Any] = ["SET a 1", [b"MSET", b"a", bytes(6_000), b"b", b"2"], "GET a"]
    send_in_pieces(client, b"".join(map(encoded, commands)), piece_bytes)
    harness.run()
    assert codes(client.replies()) == [b"OK", "OVERLOADED", b"1"]


def test_a_rejected_request_aborts_its_transaction() -> None:
    harness = Harness()
    client = harness.client()
    leave_free(harness, 0)
    client.send_all("MULTI", [b"SET", b"a", bytes(6_000)], "EXEC")
    assert codes(client.replies()) == [b"OK", "OVERLOADED", "EXECABORT"]


def test_a_connection_whose_small_requests_do_not_fit_runs_none_of_them() -> None:
    harness = Harness()
    client = harness.client()
    leave_free(harness, 0)
    client.send_all(*["SET a 1"] * 1_000)
    assert codes(client.replies()) == ["OVERLOADED"]
    assert client.transport.ended
    assert not harness.node.requests


def test_the_gets_of_a_slow_reader_are_repeated_before_its_later_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits.redis, "PENDING_REPLY_BYTES_MAX", 100_000)
    monkeypatch.setattr(limits.redis, "INITIAL_REPLY_BYTES_ESTIMATE", 1)
    harness = Harness()
    client, value = harness.client(), bytes(10_000)
    client.call([b"SET", b"a", value])
    client.connection.pause_writing()
    client.send_all(*["GET a"] * 100, "SET a new", "GET a")
    harness.run()
    assert 100_000 < harness.pool.memory.used_bytes < 150_000
    client.connection.resume_writing()
    harness.run()
    assert client.replies() == [*[value] * 100, b"OK", b"new"]
    assert harness.pool.memory.used_bytes == 0


def test_replies_that_do_not_fit_say_whether_the_command_was_executed() -> None:
    harness = RaftHarness()
    client = harness.client()
    client.call([b"SET", b"a", bytes(MIB)])
    other = leave_free(harness, MIB // 2)
    for read in ("GET a", "MGET a a", "GETRANGE a 0 -1"):
        assert client.error(read).startswith("OVERLOADED")
    assert client.call("EXISTS a a") == 2
    assert client.error("GETDEL a").startswith("UNKNOWNOUTCOME")
    other.close()
    assert (client.call("GET a"), harness.pool.memory.used_bytes) == (None, 0)


def test_mget_and_keys_have_a_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness()
    client = harness.client()
    client.call([b"SET", b"a", bytes(MIB)])
    assert "read fewer keys" in client.error([b"MGET", *[b"a"] * 400])
    write_keys(client, 300)
    monkeypatch.setattr(limits.redis, "REPLY_BYTES_MAX", 1_000)
    assert "use SCAN" in client.error("KEYS *")
    assert harness.pool.memory.used_bytes == 0


def test_a_stalled_request_is_aborted_and_frees_its_slot() -> None:
    harness = Harness()
    client = harness.client()
    client.send(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1000000\r\nabc")
    harness.pool.abort_stalled(1)
    harness.pool.abort_stalled(limits.listeners.STALL_MS_MAX)
    assert client.transport.closed
    assert (harness.pool.connections, harness.pool.memory.used_bytes) == (0, 0)
