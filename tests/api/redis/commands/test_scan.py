"""Tests of KEYS, SCAN, DBSIZE and RANDOMKEY, and of their time budget."""

import pytest

from dynakv import limits
from dynakv.api.redis.protocol.cursors import cursor_of
from dynakv.core.record import make_record
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import CountRequest, ListRequest, ListResponse
from tests.support.redis import Client, FakeNode, Harness, write_keys


def scan_all(client: Client, *options: str) -> tuple[list[bytes], int]:
    found: list[bytes] = []
    cursor, steps = b"0", 0
    while True:
        cursor, keys = client.call(" ".join(("SCAN", cursor.decode(), *options)))
        found += keys
        steps += 1
        if cursor == b"0":
            return found, steps


def test_keys_returns_the_matches_and_lists_only_the_range_of_the_prefix(
    harness: Harness, client: Client
) -> None:
    keys = write_keys(client, 600)
    write_keys(client, 300, "other")
    harness.take_requests()
    assert client.call("KEYS k*") == keys
    assert [(m.start, m.end) for m in harness.take_requests()] == [(b"k", b"l")] * 3
    assert client.call("KEYS *01") == [k for k in client.call("KEYS *") if k.endswith(b"01")]
    assert client.call("KEYS nothing") == []


def test_scan_sees_every_key_once_in_steps_of_count(client: Client) -> None:
    keys = write_keys(client, 95)
    assert scan_all(client) == (keys, 10)
    assert scan_all(client, "COUNT", "50") == (keys, 2)
    assert scan_all(client, "COUNT", "100000") == (keys, 1)
    assert scan_all(client, "MATCH", "*7") == ([k for k in keys if k.endswith(b"7")], 10)
    assert scan_all(client, "TYPE", "string", "COUNT", "99") == (keys, 1)
    assert scan_all(client, "TYPE", "hash", "COUNT", "99") == ([], 1)


def test_a_count_above_a_page_takes_several_pages(harness: Harness, client: Client) -> None:
    write_keys(client, 1_000)
    cursor, keys = client.call("SCAN 0 COUNT 700")
    assert len(keys) >= 700
    assert cursor != b"0"


def test_a_cursor_can_be_used_again_and_on_another_connection(
    harness: Harness, client: Client
) -> None:
    write_keys(client, 30)
    cursor, _ = client.call("SCAN 0")
    second = client.call(f"SCAN {cursor.decode()}")
    assert client.call(f"SCAN {cursor.decode()}") == second
    assert harness.client().call(f"SCAN {cursor.decode()}") == second


def test_a_cursor_from_another_node_or_before_a_restart_still_works(
    harness: Harness, client: Client
) -> None:
    keys = write_keys(client, 700)
    cursor, _ = client.call("SCAN 0 COUNT 300")
    harness.server.cursors._keys.clear()
    found = client.call(f"SCAN {cursor.decode()} COUNT 5000")
    assert found == [b"0", keys[keys.index(found[1][0]) :]]
    assert cursor_of("default", keys[keys.index(found[1][0]) - 1]) == int(cursor)


def test_cursors_fit_a_signed_number_of_64_bits() -> None:
    assert all(0 < cursor_of("default", b"%d" % i) < 1 << 63 for i in range(10_000))


@pytest.mark.parametrize("cursor", ["x", "-1", "18446744073709551616", "1" * 40, "1.0"])
def test_a_malformed_cursor_is_rejected(harness: Harness, client: Client, cursor: str) -> None:
    assert client.error(f"SCAN {cursor}") == "ERR invalid cursor"
    assert harness.take_requests() == []


def test_an_unknown_cursor_is_an_error_and_not_the_end_of_the_scan(client: Client) -> None:
    write_keys(client, 3)
    assert client.error("SCAN 12345").startswith("ERR invalid cursor: this node has no record")


@pytest.mark.parametrize(
    "options", ["COUNT", "COUNT 0", "COUNT -1", "MATCH", "FOO 1", "TYPE string COUNT"]
)
def test_invalid_scan_options_are_rejected(client: Client, options: str) -> None:
    assert client.error(f"SCAN 0 {options}") == "ERR syntax error"


def test_scan_skips_deleted_keys(client: Client) -> None:
    keys = write_keys(client, 600)
    assert client.call([b"DEL", *keys[10:590]]) == 580
    assert scan_all(client, "COUNT", "10")[0] == keys[:10] + keys[590:]


def test_one_scan_call_reads_a_bounded_number_of_pages_of_tombstones(
    harness: Harness, client: Client
) -> None:
    keys = write_keys(client, 200)
    client.call([b"DEL", *keys[:199]])
    harness.node.page_keys = 10
    harness.take_requests()
    cursor, found = client.call("SCAN 0")
    assert found == []
    assert len(harness.take_requests()) == 16
    assert client.call(f"SCAN {cursor.decode()}") == [b"0", [keys[-1]]]


@pytest.mark.parametrize("before", [0, 10])
def test_a_scan_that_stops_among_tombstones_continues_on_any_node(
    harness: Harness, client: Client, before: int
) -> None:
    keys = write_keys(client, 600)
    client.call([b"DEL", *keys[before:590]])
    harness.node.page_keys = 10
    cursor, found = client.call("SCAN 0 COUNT 15")
    assert found == keys[:before]
    for _ in range(9):
        if cursor == b"0":
            break
        harness.server.cursors._keys.clear()
        cursor, page_keys = client.call(f"SCAN {cursor.decode()} COUNT 15")
        found += page_keys
    assert (cursor, found) == (b"0", keys[:before] + keys[590:])


class LargeNode(FakeNode):
    """A fake node with 10,000 keys that returns one key per page."""

    def _list(self, message: ListRequest) -> ListResponse:
        number = int(message.after or b"0") + 1
        key = b"%05d" % number
        return ListResponse([0], [make_record(key, b"", 0, 1, 1)], key if number < 10_000 else None)


def test_a_cursor_far_into_the_keyspace_is_found() -> None:
    client = Harness(LargeNode()).client()
    cursor = cursor_of("default", b"09000")
    assert client.call(f"SCAN {cursor} COUNT 1")[1] == [b"09001"]


def test_a_cursor_search_resumes_when_the_client_retries() -> None:
    harness = Harness(LargeNode())
    cursor = cursor_of("default", b"03500")
    for _ in range(3):
        client = harness.client()
        client.send_all(f"SCAN {cursor} COUNT 1")
        for _ in range(1_000):
            harness.run_callbacks()
            harness.node.respond()
        client.connection.connection_lost(None)
        harness.run()
    harness.take_requests()
    assert harness.client().call(f"SCAN {cursor} COUNT 1")[1] == [b"03501"]
    assert len(harness.take_requests()) < 1_000


def test_a_cursor_search_that_found_nothing_restarts_from_the_beginning(
    harness: Harness, client: Client
) -> None:
    cursor = cursor_of("default", b"k0001")
    for keys in (0, 3):
        write_keys(client, keys)
        found = client.call(f"SCAN {cursor}")
    assert found == [b"0", [b"k0002"]]


def test_dbsize_lists_only_the_groups_whose_replicas_differ(
    harness: Harness, client: Client
) -> None:
    keys = write_keys(client, 700)
    harness.node.count_groups = 1
    for differing in (set[int](), {1}, {0, 1, 2, 3}):
        harness.node.differing_groups = differing
        harness.take_requests()
        assert client.call("DBSIZE") == 700
        requests = harness.take_requests()
        assert [m.first_group for m in requests if isinstance(m, CountRequest)] == [0, 1, 2, 3]
        listed = [m.groups for m in requests if isinstance(m, ListRequest)]
        assert listed == [sorted(differing)] * len(listed)
        assert bool(listed) == bool(differing)
    client.call([b"DEL", *keys[:500]])
    assert client.call("DBSIZE") == 200


def test_a_failed_dbsize_reports_the_reason(harness: Harness, client: Client) -> None:
    harness.node.failing = lambda message, entry: Failure(ErrorKind.UNAVAILABLE, "no")
    assert "no" in client.error("DBSIZE")


def test_randomkey_draws_from_all_of_a_small_keyspace(client: Client) -> None:
    assert client.call("RANDOMKEY") is None
    keys = write_keys(client, 4)
    assert {client.call("RANDOMKEY") for _ in range(60)} == set(keys)


def test_randomkey_reads_a_bounded_number_of_pages(harness: Harness, client: Client) -> None:
    write_keys(client, 300)
    harness.node.page_keys = 2
    harness.take_requests()
    client.call("RANDOMKEY")
    assert len(harness.take_requests()) == limits.redis.RANDOMKEY_PAGES_MAX


def test_randomkey_finds_a_key_behind_any_number_of_tombstones(
    harness: Harness, client: Client
) -> None:
    keys = write_keys(client, 300)
    client.call([b"DEL", *keys[:-1]])
    harness.node.page_keys = 2
    assert client.call("RANDOMKEY") == keys[-1]


def test_scan_reads_only_a_small_page_to_replace_a_few_tombstones(
    harness: Harness, client: Client
) -> None:
    keys = write_keys(client, 300)
    client.call([b"DEL", *keys[:5]])
    harness.take_requests()
    assert client.call("SCAN 0 COUNT 100")[1] == keys[5:105]
    assert [message.limit for message in harness.take_requests()] == [100, 10]


@pytest.mark.parametrize("command", ["KEYS", "SCAN 0 MATCH", "SCAN 77 MATCH", "CONFIG GET"])
def test_a_pattern_is_no_longer_than_a_key(client: Client, command: str) -> None:
    words = command.encode().split()
    error = client.error([*words, b"*" * (limits.api.KEY_BYTES_MAX + 1)])
    assert error == "ERR pattern has 4097 bytes: at most 4096 are allowed"
    client.send_all([*words, b"*" * limits.api.KEY_BYTES_MAX])
    assert "pattern" not in str(client.replies())


@pytest.mark.parametrize("command", ["KEYS *", "SCAN 0", "SCAN 77", "DBSIZE", "RANDOMKEY"])
def test_a_failed_listing_is_reported_as_an_error(
    harness: Harness, client: Client, command: str
) -> None:
    harness.node.failing = lambda message, i: Failure(ErrorKind.TIMEOUT, "too slow")
    assert client.error(command) == "TIMEOUT too slow"


def test_the_cursor_points_at_a_live_key_if_the_page_ends_in_tombstones(
    client: Client,
) -> None:
    keys = write_keys(client, 30)
    client.call([b"DEL", *keys[4:10]])
    cursor, found = client.call("SCAN 0 COUNT 4")
    assert found == keys[:4]
    client.call([b"DEL", *keys[10:20]])
    cursor, found = client.call("SCAN 0 COUNT 5")
    assert found == [*keys[:4], keys[20]]
    assert int(cursor) == cursor_of("default", keys[20])


LONG_COMMANDS = ["KEYS *", "DBSIZE", "SCAN 77"]


@pytest.fixture(params=LONG_COMMANDS)
def busy(request: pytest.FixtureRequest, harness: Harness, client: Client) -> Harness:
    """A harness that has started a command that needs several requests to the node."""
    write_keys(client, 3_000)
    harness.node.count_groups = 1
    client.send_all(request.param)
    harness.run_callbacks()
    return harness


def respond_to_all(harness: Harness, ms: int) -> int:
    """Respond to requests until none is left, taking `ms` for each. Return their number."""
    count = 0
    while harness.node.waiting:
        harness.now_ms += ms
        harness.node.respond()
        harness.run_callbacks()
        count += 1
    return count


def test_a_half_closed_client_gets_the_reply_to_a_quick_command(
    busy: Harness, client: Client
) -> None:
    client.connection.eof_received()
    assert respond_to_all(busy, 1) > 3
    assert len(client.replies()) == 1
    assert client.transport.closed


def test_a_slow_command_of_a_half_closed_client_stops_with_a_timeout(
    busy: Harness, client: Client
) -> None:
    client.connection.eof_received()
    assert respond_to_all(busy, limits.defaults.REQUEST_TIMEOUT_MS) == 2
    (reply,) = client.replies()
    assert str(reply).startswith("TIMEOUT the command was stopped because the client closed")
    assert client.transport.closed


def test_only_a_limited_amount_is_read_during_a_long_command(busy: Harness, client: Client) -> None:
    client.send_all("PING")
    assert client.transport.reading
    client.send_all(*["PING"] * (limits.redis.READ_AHEAD_BYTES_MAX // 14))
    assert not client.transport.reading
    respond_to_all(busy, 1)
    assert client.transport.reading
    assert len(client.replies()) > 1_000


def test_a_long_command_stops_immediately_if_the_connection_is_lost(
    busy: Harness, client: Client
) -> None:
    client.connection.connection_lost(None)
    assert respond_to_all(busy, 1) == 1


def test_a_long_command_has_no_time_limit_while_the_client_is_connected(
    busy: Harness, client: Client
) -> None:
    assert respond_to_all(busy, limits.defaults.REQUEST_TIMEOUT_MS) > 3
    (reply,) = client.replies()
    assert "TIMEOUT" not in str(reply)
