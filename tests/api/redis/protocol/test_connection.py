"""Tests of one connection: command order, batching, flow control, closing and the fast path."""

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.api.redis.protocol.memory import InflightLimit
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import CountRequest, ExpireRequest, GetRequest, PutRequest
from tests.support.raft_groups import entry_count
from tests.support.redis import Client, Harness, encoded


def test_pipelined_commands_on_different_keys_run_concurrently(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "SET b 2", "GET c", "GET d")
    put, get = sorted(harness.take_requests(), key=lambda m: isinstance(m, GetRequest))
    assert (put.keys, get.keys) == ([b"a", b"b"], [b"c", b"d"])


def test_replies_are_sent_in_the_order_of_the_commands(harness: Harness, client: Client) -> None:
    client.send_all("SET a 1", "GET b", "PING", "GET a")
    harness.run_callbacks()
    harness.node.respond(1)  # the GET of b completes before the SET of a
    assert client.replies() == []
    harness.run()
    assert client.replies() == [b"OK", None, b"PONG", b"1"]


def test_a_read_waits_for_the_write_of_its_key(harness: Harness, client: Client) -> None:
    client.send_all("SET a 1", "GET a", "GET b")
    assert [(type(m), m.keys) for m in harness.take_requests()] == [
        (PutRequest, [b"a"]),
        (GetRequest, [b"b"]),
    ]
    harness.node.respond()
    assert [m.keys for m in harness.take_requests()] == [[b"a"]]


def test_a_write_waits_for_all_reads_of_its_key(harness: Harness, client: Client) -> None:
    client.send_all("GET a")
    harness.run_callbacks()
    client.send_all("GET a", "SET a 1")
    harness.take_requests()
    harness.node.respond(1)  # the later read completes first
    assert harness.take_requests() == []
    harness.node.respond()
    assert [type(m) for m in harness.take_requests()] == [PutRequest]


def test_a_write_waits_for_the_write_of_its_key_in_an_earlier_message(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1")
    harness.take_requests()
    client.send_all("SET a 2", "SET a 3 EX 10")
    assert harness.take_requests() == []
    harness.run()
    assert client.replies() == [b"OK"] * 3
    assert [m.values for m in harness.take_requests()] == [[b"2"], [b"3"]]


def test_sets_of_one_key_in_one_iteration_share_a_message_in_order(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "SET a 2", "SET a 3", "GET a")
    (put,) = harness.take_requests()
    assert put.values == [b"1", b"2", b"3"]
    harness.run()
    assert client.replies() == [b"OK"] * 3 + [b"3"]


def test_a_write_that_goes_into_another_message_waits_for_the_one_before(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "SET a 2 EX 10", "SET a 3", "DEL a")
    assert [m.values for m in harness.take_requests()] == [[b"1"]]
    harness.run()
    assert client.replies() == [b"OK", b"OK", b"OK", 1]


def test_writes_of_one_key_do_not_overtake_a_read_between_them(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "GET a", "SET a 2", "GET a")
    assert [m.values for m in harness.take_requests()] == [[b"1"]]
    harness.run()
    assert client.replies() == [b"OK", b"1", b"OK", b"2"]


def test_a_multi_key_command_waits_for_each_of_its_keys(harness: Harness, client: Client) -> None:
    client.send_all("SET a 1", "SET b 2 EX 9", "MGET a b c", "MSET c 1 a 2", "GET c")
    assert len(harness.take_requests()) == 2
    harness.node.respond()
    assert harness.take_requests() == []
    harness.node.respond()
    assert [m.keys for m in harness.take_requests()] == [[b"a", b"b", b"c"]]
    harness.run()
    assert client.replies() == [b"OK", b"OK", [b"1", b"2", None], b"OK", b"1"]


def test_commands_of_other_connections_and_keyspaces_do_not_wait(
    harness: Harness, client: Client
) -> None:
    other = harness.client()
    client.send_all("SET a 1", "SELECT 1", "GET a")
    other.send_all("GET a")
    assert len(harness.take_requests()) == 3
    harness.run()
    assert client.replies() == [b"OK", b"OK", None]


def test_a_waiting_command_stays_in_the_keyspace_it_was_sent_for(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "GET a", "SELECT 1", "GET a")
    harness.run()
    assert client.replies() == [b"OK", b"1", b"OK", None]


def test_a_barrier_waits_for_earlier_commands_and_blocks_later_ones(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "GET b", "DBSIZE", "SET c 1", "PING", "DBSIZE", "GET c")
    assert [type(m) for m in harness.take_requests()] == [PutRequest, GetRequest]
    harness.node.respond()
    assert harness.take_requests() == []
    harness.node.respond()
    assert [type(m) for m in harness.take_requests()] == [CountRequest]
    assert client.replies() == [b"OK", None]
    harness.node.respond()
    assert [type(m) for m in harness.take_requests()] == [PutRequest]
    harness.run()
    assert client.replies() == [1, b"OK", b"PONG", 2, b"1"]


def test_all_connections_share_one_message_per_kind_and_iteration(harness: Harness) -> None:
    clients = [harness.client() for _ in range(50)]
    for number, client in enumerate(clients):
        client.send_all(f"GET k{number}", f"SET k{number + 100} v")
    assert sorted((type(m).__name__, len(m.keys)) for m in harness.take_requests()) == [
        ("GetRequest", 50),
        ("PutRequest", 50),
    ]
    harness.node.respond()
    harness.node.respond()
    for client in clients:
        assert client.replies() == [None, b"OK"]
        assert client.transport.writes == 1


def test_a_batch_is_split_at_the_key_limit(harness: Harness, client: Client) -> None:
    many = [harness.client() for _ in range(3)]
    for one in many:
        raise_inflight_limit(harness, one)
    for index, one in enumerate(many):
        one.send_all(*(f"GET k{index}:{i}" for i in range(500)))
    assert [len(m.keys) for m in harness.take_requests()] == [1_000, 500]
    del client


def test_a_batch_is_split_at_the_size_limit(harness: Harness) -> None:
    value = bytes(1 << 20)
    for i in range(8):
        harness.client().send_all([b"SET", b"k%d" % i, value])
    assert [len(m.keys) for m in harness.take_requests()] == [5, 3]


def test_an_overloaded_node_rejects_every_command_immediately(
    harness: Harness, client: Client
) -> None:
    harness.node.full = True
    client.send_all("SET a 1", "GET b", "MGET a b", "DBSIZE", "DEL a", "EXPIRE a 1")
    harness.run()
    texts = [str(reply) for reply in client.replies()]
    assert len(texts) == 6
    assert all(text.startswith("OVERLOADED overloaded: this node") for text in texts)


@pytest.mark.parametrize(
    ("kind", "code"),
    [
        (ErrorKind.UNAVAILABLE, "UNAVAILABLE"),
        (ErrorKind.UNKNOWN, "UNKNOWNOUTCOME"),
        (ErrorKind.TIMEOUT, "TIMEOUT"),
        (ErrorKind.INVALID, "ERR"),
    ],
)
def test_a_failed_entry_fails_its_own_command_only(
    harness: Harness, client: Client, kind: ErrorKind, code: str
) -> None:
    harness.node.failing = lambda message, i: (
        Failure(kind, "because") if getattr(message, "keys", [b""])[i] == b"bad" else None
    )
    other = harness.client()
    client.send_all("SET bad 1", "GET bad", "SET good 1")
    other.send_all("SET fine 1", "DEL bad")
    harness.run()
    replies = client.replies()
    assert [str(r) for r in replies[:2]] == [f"{code} because"] * 2
    assert replies[2] == b"OK"
    replies = other.replies()
    assert (replies[0], str(replies[1])) == (b"OK", f"{code} because")


def test_a_command_after_a_failed_write_still_runs(harness: Harness, client: Client) -> None:
    harness.node.failing = lambda message, i: (
        Failure(ErrorKind.UNKNOWN, "x") if isinstance(message, PutRequest) else None
    )
    client.send_all("SET a 1", "GET a")
    harness.run()
    assert [str(r) for r in client.replies()] == ["UNKNOWNOUTCOME x", "None"]


# --- flow control ----------------------------------------------------------------------------


def raise_inflight_limit(harness: Harness, client: Client) -> None:
    """Raise the connection's in-flight limit by giving it a few small replies."""
    for _ in range(4):
        client.send_all("PING")
        assert client.replies() == [b"PONG"]


@pytest.mark.slow
def test_large_replies_reduce_the_number_of_gets_in_flight(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET large v")
    harness.run()
    assert client.replies() == [b"OK"]
    record = harness.node.records["default", b"large"]
    harness.node.records["default", b"large"] = replace(record, value=bytes(1 << 20))
    fresh = harness.client()
    fresh.send_all(*["GET large"] * 1_024)
    found = 0
    in_flight = []
    while found < 1_024:
        harness.run_callbacks()
        in_flight.append(sum(entry_count(message) for message, _ in harness.node.waiting))
        harness.node.respond()
        found += len(fresh.replies())
    first = limits.redis.PENDING_REPLY_BYTES_MAX // limits.redis.INITIAL_REPLY_BYTES_ESTIMATE
    assert in_flight[0] == first
    assert max(in_flight[1:]) <= limits.redis.PENDING_REPLY_BYTES_MAX >> 20


def test_reading_pauses_at_the_limit_of_unanswered_commands(
    harness: Harness, client: Client
) -> None:
    raise_inflight_limit(harness, client)
    count = limits.redis.UNANSWERED_MAX + 10
    client.send_all(*(f"GET k{i}" for i in range(count)))
    assert sum(len(m.keys) for m in harness.take_requests()) == limits.redis.UNANSWERED_MAX
    assert not client.transport.reading
    harness.run()
    assert len(client.replies()) == count
    assert client.transport.reading


def test_reading_pauses_for_a_slow_client_and_no_reply_is_lost(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1")
    harness.run()
    assert client.replies() == [b"OK"]
    client.connection.pause_writing()
    assert not client.transport.reading
    client.send_all(*["GET a"] * 5)
    harness.run()
    assert client.replies() == []
    client.connection.resume_writing()
    assert client.replies() == [b"1"] * 5
    assert client.transport.reading


def test_blocked_commands_run_while_the_client_reads_no_replies(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "GET a", "SET a 2")
    client.connection.pause_writing()
    harness.run()
    assert harness.node.records["default", b"a"].value == b"2"


def test_half_closed_connections_get_their_replies_before_they_close(
    harness: Harness, client: Client
) -> None:
    client.send_all("SET a 1", "GET a", "DBSIZE", "GET a")
    assert client.connection.eof_received()
    harness.run()
    assert client.replies() == [b"OK", b"1", 1, b"1"]
    assert client.transport.closed


def test_quit_is_answered_last_and_later_commands_do_not_run(harness: Harness) -> None:
    full = InflightLimit().slots
    # QUIT is within the in-flight limit, reaches it, or waits in the backlog.
    for before in (1, full - 1, full, 3 * full):
        client = harness.client()
        client.send_all(*["SET a 1"] * before, "QUIT", "SET b 1", b"*1\r\n$-5\r\n")
        harness.run()
        assert client.replies() == [b"OK"] * (before + 1)
        assert client.transport.closed
        assert ("default", b"b") not in harness.node.records


def test_a_protocol_error_is_sent_last_and_closes_the_connection(
    harness: Harness, client: Client
) -> None:
    client.send(encoded("SET a 1") + b"*1\r\n$-5\r\n" + encoded("SET b 1"))
    client.send(encoded("SET c 1"))
    harness.run()
    ok, error = client.replies()
    assert ok == b"OK"
    assert str(error).startswith("ERR Protocol error: invalid bulk length")
    assert client.transport.ended
    ((_, close),) = harness.timers  # until then, a client that is still sending can read the error
    assert not client.transport.closed
    close()
    assert client.transport.closed
    assert harness.client().call("MGET a b c") == [b"1", None, None]


@pytest.mark.parametrize("method", [b"POST", b"PUT", b"GET"])
def test_a_web_page_cannot_send_commands_in_the_body_of_a_request(
    harness: Harness, client: Client, method: bytes
) -> None:
    client.call("SET a 1")
    page = harness.client()
    page.send(method + b" / HTTP/1.1\r\nHost: localhost:6401\r\n\r\nFLUSHALL\r\n")
    page.send(b"FLUSHALL\r\n" + encoded("FLUSHALL"))
    harness.run()
    assert str(page.replies()[-1]) == "ERR Protocol error: got an HTTP request on the Redis port"
    assert page.transport.ended
    assert client.call("GET a") == b"1"


def test_a_lost_connection_releases_its_state(harness: Harness, client: Client) -> None:
    client.send_all("SET a 1", "GET a", "GET b", "DBSIZE")
    harness.run_callbacks()
    client.connection.connection_lost(None)
    harness.run()
    assert client.replies() == []
    assert harness.server.connection_count == 0
    assert client.connection.unanswered == 0


def test_key_tracking_stays_bounded_on_a_busy_connection(harness: Harness, client: Client) -> None:
    keys = 0
    client.send_all("GET k0")
    for _ in range(20):
        client.send_all(*(f"GET k{keys + i}" for i in range(500)))
        keys += 500
        harness.run_callbacks()
        while len(harness.node.waiting) > 1:  # always leave one request unanswered
            harness.node.respond()
            harness.run_callbacks()
    order = client.connection._order
    assert len(order._reads) <= 5 * limits.redis.UNANSWERED_MAX


# --- transactions ----------------------------------------------------------------------------


def test_exec_answers_one_array_with_a_reply_per_command(harness: Harness, client: Client) -> None:
    client.send_all("MULTI", "SET a 1", "GET a", "DBSIZE", "LPUSH", "EXEC")
    harness.run()
    replies = client.replies()
    assert replies[:4] == [b"OK", b"QUEUED", b"QUEUED", b"QUEUED"]
    assert str(replies[5]) == "EXECABORT Transaction discarded because of previous errors."
    client.send_all("MULTI", "SET a 1", "GET a", "INCR a", "DBSIZE", "GET a", "EXEC", "GET a")
    harness.run()
    replies = client.replies()
    assert replies[:6] == [b"OK"] + [b"QUEUED"] * 5
    assert replies[6][:2] == [b"OK", b"1"]
    assert "needs a Raft keyspace" in str(replies[6][2])
    assert replies[6][3:] == [1, b"1"]
    assert replies[7] == b"1"


def test_commands_after_exec_wait_only_for_their_own_keys(harness: Harness, client: Client) -> None:
    client.send_all("MULTI", "SET a 1", "SET b 1", "EXEC", "GET b", "GET c")
    assert [m.keys for m in harness.take_requests()] == [[b"a", b"b"], [b"c"]]


def test_a_transaction_is_bounded(harness: Harness, client: Client) -> None:
    value = bytes(1 << 20)
    client.send_all("MULTI", *([b"SET", b"a", value] for _ in range(17)), "EXEC")
    harness.run()
    replies = client.replies()
    assert "a transaction holds at most" in str(replies[17])
    assert str(replies[18]).startswith("EXECABORT")


def test_misplaced_transaction_commands_get_the_errors_of_redis(client: Client) -> None:
    assert client.error("EXEC") == "ERR EXEC without MULTI"
    assert client.error("DISCARD") == "ERR DISCARD without MULTI"
    assert client.call("MULTI") == b"OK"
    assert client.error("MULTI") == "ERR MULTI calls can not be nested"
    assert client.error("WATCH a") == "ERR WATCH inside MULTI is not allowed"
    assert client.call("DISCARD") == b"OK"
    assert client.call("MULTI") == b"OK"
    assert client.call("EXEC") == []
    assert "needs a Raft keyspace" in client.error("WATCH a")
    assert client.call("UNWATCH") == b"OK"


def test_an_expiry_waits_like_any_write(harness: Harness, client: Client) -> None:
    client.send_all("SET a 1", "EXPIRE a 10", "TTL a")
    assert [type(m) for m in harness.take_requests()] == [PutRequest]
    harness.node.respond()
    assert [type(m) for m in harness.take_requests()] == [ExpireRequest]
    harness.run()
    assert client.replies() == [b"OK", 1, 10]


@pytest.mark.parametrize(
    ("run", "later"),
    [(("SET a 1", "set b 1"), "GET a"), (("GET b", "get a", "GET c"), "SET a 1")],
)
def test_a_later_command_waits_for_its_key_on_the_fast_path(
    harness: Harness, client: Client, run: tuple[str, ...], later: str
) -> None:
    client.send_all(*run)
    assert len(harness.take_requests()) == 1
    client.send_all(later)
    assert harness.take_requests() == []
    harness.run()
    assert len(client.replies()) == len(run) + 1


def test_a_partly_answered_fast_path_run_still_blocks_its_remaining_keys(
    harness: Harness, client: Client
) -> None:
    for _ in range(limits.api.REQUEST_KEYS_MAX - 1):
        harness.client().send_all("GET other")
    client.send_all("GET a", "GET b")  # the last key of one batch and the first of the next
    assert len(harness.take_requests()) == 2
    harness.node.respond()
    harness.run_callbacks()
    client.send_all("SET a 1", "SET b 1")
    assert [(type(m), m.keys) for m in harness.take_requests()] == [(PutRequest, [b"a"])]


def test_writes_of_one_key_are_never_in_flight_in_two_batches(
    harness: Harness, client: Client
) -> None:
    for _ in range(limits.api.REQUEST_KEYS_MAX - 1):
        harness.client().send_all("SET other 0")
    client.send_all("SET a 1", "SET a 2")
    assert [m.values[-1] for m in harness.take_requests()] == [b"1"]
    harness.run()
    assert client.replies() == [b"OK", b"OK"]
    assert client.call("GET a") == b"2"


@pytest.mark.parametrize(
    "bad",
    [
        [b"SET", b"", b"v"],
        [b"SET", b"k" * (limits.api.KEY_BYTES_MAX + 1), b"v"],
        [b"SET", b"k", b"v" * 11],
        [b"GET", b"k", b"v"],
    ],
)
def test_an_invalid_command_is_not_added_to_a_batch(bad: list[bytes]) -> None:
    harness = Harness(value_bytes_max=10)
    harness.client().send_all("SET a 1", bad, "SET b 2")
    assert [m.keys for m in harness.take_requests()] == [[b"a", b"b"]]


def test_the_inflight_limit_rises_with_small_replies_and_stays_high() -> None:
    window = InflightLimit()
    assert 1 < window.slots < limits.redis.UNANSWERED_MAX
    for _ in range(4):
        window.record_replies(10, 50)
    assert window.slots == limits.redis.UNANSWERED_MAX
    window.record_replies(1, 5)
    assert window.slots == limits.redis.UNANSWERED_MAX


def test_the_inflight_limit_drops_with_large_replies_but_never_to_zero() -> None:
    window = InflightLimit()
    window.record_replies(2, 2 << 20)
    assert window.slots == limits.redis.PENDING_REPLY_BYTES_MAX >> 20
    window.record_replies(1, 2 * limits.redis.PENDING_REPLY_BYTES_MAX)
    assert window.slots == 1
    window.record_replies(1, 0)
    assert 1 <= window.slots <= 2


def test_commands_that_never_reach_the_node_are_counted(harness: Harness, client: Client) -> None:
    for command in ("NOSUCH", "GET", "SET a 1 EX soon"):
        client.error(command)
    client.call("GET a")
    assert [error for _, error in harness.node.rejections] == [ErrorKind.INVALID] * 3
