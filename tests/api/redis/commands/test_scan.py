"""Tests of the commands that go through all keys, and of their cursors and time budget."""

import pytest

from dynakv import limits
from dynakv.api.redis.commands.scan import CursorCache, cursor_matches, cursor_of
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import make_record
from dynakv.core.topology.layout import ConsistencyLevel, Mode
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages import CountRequest, ListRequest, ListResponse, PutRequest
from tests.support.redis import Client, FakeNode, Harness, write_keys
from tests.support.redis_raft import RaftHarness


def test_a_position_has_the_same_cursor_on_every_node() -> None:
    assert CursorCache().issue("a", b"k") == CursorCache().issue("a", b"k") == cursor_of("a", b"k")
    assert cursor_of("a", b"k") != cursor_of("b", b"k")


def test_the_cache_keeps_the_most_recently_issued_cursors() -> None:
    cursors = CursorCache(2)
    first, second = cursors.issue("a", b"1"), cursors.issue("a", b"2")
    cursors.issue("a", b"1")
    third = cursors.issue("a", b"3")
    assert cursors.find(first) == b"1"
    assert cursors.find(second) is None
    assert cursors.find(third) == b"3"


def test_the_cursor_of_a_deleted_key_matches_the_preceding_live_key() -> None:
    cursors = CursorCache()
    last = cursor_of("a", b"k")
    far, further = cursors.issue("a", b"l", last), cursors.issue("a", b"m", last)
    assert (cursors.find(far), cursors.find(further)) == (b"l", b"m")
    for cursor in (last, far, further):
        assert cursor_matches(cursor, "a", b"k")
        assert not cursor_matches(cursor, "a", b"l")
        assert not cursor_matches(cursor, "b", b"k")
    assert cursors.issue("a", b"k", last) == last


def test_flushdb_empties_one_keyspace_page_by_page(harness: Harness, client: Client) -> None:
    write_keys(client, 600)
    client.call("SELECT 1")
    write_keys(client, 3)
    client.call("SELECT 0")
    harness.take_requests()
    assert client.call("FLUSHDB") == b"OK"
    assert [type(m) for m in harness.take_requests()] == [ListRequest, PutRequest] * 3
    assert client.call("DBSIZE") == 0
    client.call("SELECT 1")
    assert client.call("DBSIZE") == 3
    assert client.call("FLUSHDB ASYNC") == b"OK"
    assert client.call("DBSIZE") == 0
    assert client.error("FLUSHDB FOO") == "ERR syntax error"


def test_flushall_empties_every_keyspace_with_a_database_number(client: Client) -> None:
    write_keys(client, 3)
    client.call("SELECT 1")
    write_keys(client, 3)
    assert client.call("FLUSHALL") == b"OK"
    assert client.call("DBSIZE") == 0
    client.call("SELECT 0")
    assert client.call("DBSIZE") == 0


def test_flushall_ignores_the_consistency_level_in_raft_keyspaces() -> None:
    harness = Harness(FakeNode(Mode.RAFT))
    client = harness.client()
    for command in ("SET a 1", "SELECT 1", "SET a 1", "SELECT 0", "DYNAKV.CONSISTENCY all"):
        assert client.call(command) == b"OK"
    harness.take_requests()
    assert client.call("FLUSHALL") == b"OK"
    assert [m.level for m in harness.take_requests() if isinstance(m, PutRequest)] == [
        ConsistencyLevel.ALL
    ]
    assert client.call("GET a") is None
    assert client.call("DYNAKV.CONSISTENCY default") == b"OK"
    assert client.call("SELECT 1") == b"OK"
    assert client.call("GET a") is None


def test_a_failed_flush_reports_how_many_keys_it_deleted(harness: Harness, client: Client) -> None:
    write_keys(client, 300)
    lists = 0

    def failing(message: object, entry: int) -> Failure | None:
        nonlocal lists
        lists += isinstance(message, ListRequest)
        return Failure(ErrorKind.UNAVAILABLE, "too few replicas") if lists == 2 else None

    harness.node.failing = failing
    text = client.error("FLUSHDB")
    assert text == "UNKNOWNOUTCOME stopped after 256 deleted keys: too few replicas"


@pytest.fixture(params=[Harness, RaftHarness])
def either_mode(request: pytest.FixtureRequest) -> Harness:
    """A harness whose default keyspace is leaderless in one run and uses Raft in the other."""
    harness: Harness = request.param()
    return harness


def pass_time(harness: Harness, ms: int) -> None:
    harness.now_ms += ms
    harness.node.groups.now_ms += ms
    harness.node.time += ms << 16


def test_an_abandoned_flush_does_not_delete_later_writes(
    either_mode: Harness,
) -> None:
    client, other = either_mode.client(), either_mode.client()
    for key in ("a", "b"):
        assert client.call(f"SET {key} old") == b"OK"
    pass_time(either_mode, 5_000)
    client.send_all("FLUSHDB")
    either_mode.run_callbacks()
    client.connection.connection_lost(None)
    pass_time(either_mode, 5_000)
    other.send_all("SET b new", "SET c new")
    either_mode.run_callbacks()
    while len(either_mode.node.waiting) > 1:
        either_mode.node.respond(1)  # the new values are written before the first page is listed
    either_mode.run()
    assert other.replies() == [b"OK", b"OK"]
    assert other.call("MGET a b c") == [None, b"new", b"new"]


def test_a_flush_keeps_a_value_that_is_overwritten_after_it_was_listed(
    either_mode: Harness,
) -> None:
    client, other = either_mode.client(), either_mode.client()
    assert client.call("SET a old") == b"OK"
    pass_time(either_mode, 5_000)
    client.send_all("FLUSHDB")
    either_mode.run_callbacks()
    either_mode.node.respond()  # the flush has listed the key
    other.send_all("SET a new")
    either_mode.run_callbacks()
    either_mode.node.respond(1)
    either_mode.run()
    assert client.replies() == other.replies() == [b"OK"]
    assert other.call("GET a") == b"new"


@pytest.mark.parametrize("bound_ms", [500, 5_000])
def test_a_flush_waits_until_all_nodes_accept_its_tombstone_timestamps(
    bound_ms: int,
) -> None:
    """Clocks may differ by twice the maximum offset, but a node accepts only one offset ahead."""
    harness = Harness(clock_offset_ms_max=bound_ms)
    client = harness.client()
    slowest_ms = -bound_ms  # relative to the server's clock

    def failing(message: object, entry: int) -> Failure | None:
        latest = make_timestamp(harness.now_ms + slowest_ms + bound_ms + 1)
        is_late = (
            isinstance(message, PutRequest) and message.times and message.times[entry] >= latest
        )
        return Failure(ErrorKind.INVALID, "timestamp is in the future") if is_late else None

    harness.node.failing = failing
    harness.node.time += (2 * bound_ms - 100) << 16
    keys = write_keys(client, 3)
    client.send_all("FLUSHDB")
    harness.run()
    assert client.replies() == []
    [(seconds, _)] = harness.timers
    assert seconds <= 2 * bound_ms / 1000
    harness.now_ms += int(seconds * 1000)
    harness.fire_timers()
    harness.run()
    assert client.replies() == [b"OK"]
    assert client.call([b"EXISTS", *keys]) == 0


def test_a_flush_fails_if_keys_have_timestamps_in_the_future(either_mode: Harness) -> None:
    """A clock was an hour ahead and has been corrected, so the age of its writes is unknown."""
    client = either_mode.client()
    pass_time(either_mode, 3_600_000)
    assert client.call("SET ahead 1") == b"OK"
    pass_time(either_mode, -3_600_000)
    if isinstance(either_mode, RaftHarness):  # a shard group's clock never goes back
        assert client.error("FLUSHDB").startswith(
            "UNAVAILABLE stopped after 0 deleted keys: keys with timestamps in the future"
        )
        return
    assert client.call("SET a 1") == b"OK"
    assert client.error("FLUSHDB").startswith(
        "UNKNOWNOUTCOME stopped after 1 deleted keys: keys with timestamps in the future"
    )
    assert client.call("MGET ahead a") == [b"1", None]


def test_a_flush_whose_results_are_lost_reports_an_unknown_outcome() -> None:
    harness = RaftHarness()
    client = harness.client()
    assert client.call("SET a 1") == b"OK"
    harness.raft_node.loses_results = True
    assert "the outcome is unknown" in client.error("FLUSHDB")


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
    assert len(harness.take_requests()) == limits.RESP_SAMPLE_PAGES_MAX


@pytest.mark.parametrize("command", ["KEYS", "SCAN 0 MATCH", "SCAN 77 MATCH", "CONFIG GET"])
def test_a_pattern_is_no_longer_than_a_key(client: Client, command: str) -> None:
    words = command.encode().split()
    error = client.error([*words, b"*" * (limits.KEY_BYTES_MAX + 1)])
    assert error == "ERR pattern has 4097 bytes: at most 4096 are allowed"
    client.send_all([*words, b"*" * limits.KEY_BYTES_MAX])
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
    assert respond_to_all(busy, limits.ATTEMPT_MS) == 2
    (reply,) = client.replies()
    assert str(reply).startswith("TIMEOUT the command was stopped because the client closed")
    assert client.transport.closed


def test_only_a_limited_amount_is_read_during_a_long_command(busy: Harness, client: Client) -> None:
    client.send_all("PING")
    assert client.transport.reading
    client.send_all(*["PING"] * (limits.RESP_AHEAD_BYTES_MAX // 14))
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
    assert respond_to_all(busy, limits.ATTEMPT_MS) > 3
    (reply,) = client.replies()
    assert "TIMEOUT" not in str(reply)
