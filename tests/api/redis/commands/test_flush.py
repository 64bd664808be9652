"""Tests of FLUSHDB and FLUSHALL, which must keep values that are written while they run."""

import pytest

from dynakv.core.hlc import make_timestamp
from dynakv.core.topology.layout import ConsistencyLevel, Mode
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import ListRequest, PutRequest
from tests.support.redis import Client, FakeNode, Harness, write_keys
from tests.support.redis_raft import RaftHarness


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
