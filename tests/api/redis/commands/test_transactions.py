"""Tests of WATCH, MULTI and EXEC in a Raft keyspace. See also `redis_replies.py`."""

from functools import partial

import pytest

from dynakv import limits
from dynakv.core.topology.layout import Mode
from dynakv.errors import ErrorKind, Failure
from dynakv.limits.defaults import VALUE_BYTES_MAX
from dynakv.node.messages.client import ErrorResponse, ExecuteRequest, PutRequest
from tests.support.raft_groups import keys_in_groups
from tests.support.redis import Client, FakeNode, Harness
from tests.support.redis_raft import RaftHarness


@pytest.fixture
def raft() -> RaftHarness:
    return RaftHarness()


def write(raft: RaftHarness, key: bytes, value: bytes | None) -> None:
    """Write a key as another client would."""
    raft.raft_node.groups.answer(PutRequest("default", [key], [value]))


def test_a_transaction_is_one_atomic_list_of_operations(raft: RaftHarness) -> None:
    client = raft.client()
    client.call("WATCH {t}a")
    raft.take_requests()
    client.send_all("MULTI", "SET {t}a 1", "INCR {t}n", "DEL {t}x {t}y", "EXEC")
    raft.run_callbacks()
    (message,) = raft.take_requests()
    assert isinstance(message, ExecuteRequest)
    assert [len(batch) for batch in message.batches] == [5]
    raft.run()
    assert client.replies() == [b"OK", b"QUEUED", b"QUEUED", b"QUEUED", [b"OK", 1, 0]]


def test_keys_of_several_groups_are_refused(raft: RaftHarness) -> None:
    client = raft.client()
    one, other = keys_in_groups(raft.raft_node.groups, "default", 2)
    client.call("MULTI")
    client.call([b"SET", one, b"1"])
    client.call([b"SET", other, b"1"])
    assert client.error("EXEC").startswith("CROSSSLOT")
    client.call([b"WATCH", one])
    client.call("MULTI")
    client.call([b"SET", other, b"1"])
    assert client.error("EXEC").startswith("CROSSSLOT")
    assert client.call("DBSIZE") == 0
    client.call("MULTI")
    client.call([b"SET", other, b"1"])
    assert client.call("EXEC") == [b"OK"]  # nothing is watched any more


def test_a_command_that_is_not_allowed_discards_the_transaction(raft: RaftHarness) -> None:
    client = raft.client()
    for command in ("KEYS *", "FLUSHDB", "SELECT 0", "RENAME {t}a {t}b", "DYNAKV.CONSISTENCY one"):
        client.call("MULTI")
        client.call("SET {t}a 1")
        assert client.call(command) == b"QUEUED"
        text = client.error("EXEC")
        assert text.startswith("EXECABORT Transaction discarded: in a Raft keyspace"), text
        assert client.call("GET {t}a") is None
    client.call("MULTI")
    client.error("NOPE")
    assert client.error("EXEC").startswith("EXECABORT")


def test_a_pipelined_watch_applies_to_its_exec(raft: RaftHarness) -> None:
    client = raft.client()
    write(raft, b"{t}a", b"1")
    client.send_all("SET {t}a 2", "WATCH {t}a", "MULTI", "INCR {t}a", "EXEC", "GET {t}a")
    raft.run()
    assert client.replies() == [b"OK", b"OK", b"OK", b"QUEUED", [3], b"3"]


@pytest.mark.parametrize(("value", "reply"), [(b"2", None), (None, None), (b"1", None)])
def test_watch_detects_a_write_by_another_client(
    raft: RaftHarness, value: bytes | None, reply: object
) -> None:
    client = raft.client()
    write(raft, b"{t}a", b"1")
    client.call("WATCH {t}a {t}none")
    write(raft, b"{t}a", value)
    client.call("MULTI")
    client.call("SET {t}b 1")
    assert client.call("EXEC") is reply
    assert client.call("GET {t}b") is None


def test_watch_detects_a_created_key_and_an_expired_key(raft: RaftHarness) -> None:
    client = raft.client()
    client.call("SET {t}a 1 PX 500")
    for change in (partial(write, raft, b"{t}none", b"1"), partial(raft.sleep, 600)):
        client.call("WATCH {t}a {t}none")
        change()
        client.call("MULTI")
        client.call("SET {t}b 1")
        assert client.call("EXEC") is None


def test_a_key_that_is_only_watched_is_not_written(raft: RaftHarness) -> None:
    client, other = raft.client(), raft.client()
    write(raft, b"{t}a", b"1")
    before = dict(raft.raft_node.groups.rows)
    for one in (client, other):
        one.call("WATCH {t}a")
        one.call("MULTI")
        one.call("SET {t}b 1")
    assert client.call("EXEC") == [b"OK"]
    assert other.call("EXEC") == [b"OK"]  # the first transaction did not write the watched key
    assert raft.raft_node.groups.rows["default", b"{t}a"] == before["default", b"{t}a"]


def test_a_watch_marker_serves_each_watcher_from_its_own_watch_on(raft: RaftHarness) -> None:
    first, second, third = raft.client(), raft.client(), raft.client()

    def commits(client: Client) -> bool:
        client.call("MULTI")
        return bool(client.call("EXEC") == [])

    first.call("WATCH a")
    raft.sleep(limits.raft.WATCH_MARKER_MS - 1)
    second.call("WATCH a")
    assert commits(first)
    first.call("WATCH a")
    raft.sleep(2)
    assert commits(second)

    third.call("SET a 1 PX 5")
    raft.sleep(10)
    second.call("WATCH a")
    assert not commits(first)
    assert commits(second)

    first.call("WATCH a")
    raft.sleep(limits.raft.WATCH_MARKER_MS)
    assert not commits(first)


def test_a_failed_watch_watches_nothing(raft: RaftHarness) -> None:
    client = raft.client()
    client.send_all("WATCH {t}a")
    raft.run_callbacks()
    _, answer = raft.node.waiting.popleft()
    answer(ErrorResponse([0], Failure(ErrorKind.UNAVAILABLE, "injected")))
    (reply,) = client.replies()
    assert str(reply) == "UNAVAILABLE injected"
    assert not client.connection.watched.conditions


def test_exec_reports_an_unknown_outcome(raft: RaftHarness) -> None:
    client = raft.client()
    client.send_all("MULTI", "INCR {t}a", "EXEC")
    raft.run_callbacks()
    _, answer = raft.node.waiting.popleft()
    answer(ErrorResponse([0], Failure(ErrorKind.UNKNOWN, "injected")))
    assert str(client.replies()[-1]) == "UNKNOWNOUTCOME injected"


def test_a_transaction_whose_result_is_lost_is_not_sent_again(raft: RaftHarness) -> None:
    client = raft.client()
    client.call("MULTI")
    client.call("INCR {t}n")
    raft.raft_node.loses_results = True
    assert client.error("EXEC").startswith("UNKNOWNOUTCOME")
    assert raft.raft_node.value(b"{t}n") == b"1"


def test_a_failed_condition_is_checked_again_in_the_retry(raft: RaftHarness) -> None:
    """If the key that made SET NX fail is deleted before the retry, the SET must be applied."""
    client = raft.client()
    write(raft, b"{t}a", b"1")
    client.send_all("MULTI", "SET {t}a 2 NX", "INCR {t}n", "EXEC")
    raft.run_callbacks()
    raft.node.respond()
    write(raft, b"{t}a", None)
    raft.run()
    assert client.replies()[-1] == [b"OK", 1]
    assert (raft.raft_node.value(b"{t}a"), raft.raft_node.value(b"{t}n")) == (b"2", b"1")


def test_exec_gives_up_if_the_keys_keep_changing(raft: RaftHarness) -> None:
    client = raft.client()
    client.send_all("MULTI", "SET {t}a 2 NX", "INCR {t}n", "EXEC")
    raft.run_callbacks()
    rounds = 0
    while raft.node.waiting:
        write(raft, b"{t}a", b"1" if rounds % 2 == 0 else None)
        raft.node.respond()
        raft.run_callbacks()
        rounds += 1
    assert rounds == 8
    assert str(client.replies()[-1]).startswith("OVERLOADED the keys changed 8 times")
    assert raft.raft_node.value(b"{t}n") is None


def test_the_number_of_operations_in_a_transaction_is_limited(raft: RaftHarness) -> None:
    client = raft.client()
    client.send_all("MULTI", *["INCR {t}n"] * 1001, "EXEC")
    raft.run()
    assert "at most 1000 are allowed" in str(client.replies()[-1])


def test_later_commands_on_its_keys_wait_for_a_transaction(raft: RaftHarness) -> None:
    client = raft.client()
    client.send_all("SET {t}a 1", "MULTI", "INCR {t}a", "EXEC", "GET {t}a", "GET other")
    first = raft.take_requests()
    assert {key for message in first for key in message.keys} == {b"{t}a", b"other"}
    raft.run()
    assert client.replies() == [b"OK", b"OK", b"QUEUED", [2], b"2", None]


def test_an_oversized_transaction_changes_nothing(raft: RaftHarness) -> None:
    client = raft.client()
    client.call("SET {t}balance 100")
    large = bytes(VALUE_BYTES_MAX - 100)
    for i in range(16):
        client.call([b"SET", b"{t}%d" % i, large])
    client.call("MULTI")
    client.call("DECRBY {t}balance 10")
    for i in range(16):
        client.call([b"GET", b"{t}%d" % i])
    client.call([b"SET", b"{t}receipt", large])
    assert "nothing was done: the values that the batch writes" in client.error("EXEC")
    assert client.call("GET {t}balance") == b"100"


def test_previous_values_that_no_reply_needs_do_not_count_towards_the_size(
    raft: RaftHarness,
) -> None:
    client = raft.client()
    for i in range(17):
        client.call([b"SET", b"{t}%d" % i, bytes(VALUE_BYTES_MAX)])
    client.call("MULTI")
    for i in range(17):
        client.call([b"SET", b"{t}%d" % i, b"small"])
    assert client.call("EXEC") == [b"OK"] * 17


def test_exec_in_a_leaderless_keyspace_fails_if_another_keyspace_is_watched() -> None:
    client = Harness(FakeNode(Mode.RAFT)).client()
    for command in ("SELECT 1", "WATCH k", "SELECT 0", "MULTI"):
        assert client.call(command) == b"OK"
    client.call("SET a 1")
    assert client.error("EXEC").endswith("keys of another keyspace are watched")
    assert client.call("GET a") is None
    client.call("MULTI")
    client.call("SET a 1")
    assert client.call("EXEC") == [b"OK"]  # nothing is watched any more
