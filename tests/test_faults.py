"""A fault in an API layer is logged at a limited rate, and ends only the affected connections."""

import asyncio
from collections.abc import Iterator, MutableMapping
from typing import Any

import pytest
from structlog.testing import capture_logs

from dynakv import faults, limits
from dynakv.api.redis.protocol import batching, replies
from dynakv.core.topology.layout import Mode
from dynakv.node.messages.client import GetResponse
from dynakv.node.messages.effects import SendResponse
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaWriteResponse
from tests.support.driver import DriverHarness, get, run
from tests.support.redis import Client, FakeNode, Harness

Log = list[MutableMapping[str, Any]]


@pytest.fixture(autouse=True)
def log(monkeypatch: pytest.MonkeyPatch) -> Iterator[Log]:
    monkeypatch.setattr(faults, "_repeats", {})
    with capture_logs() as events:
        yield events


def broken(*_: object) -> None:
    raise KeyError("a planted bug")


def test_a_repeated_fault_is_counted_and_does_not_hide_another(
    log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 100.0
    monkeypatch.setattr("dynakv.faults.time.monotonic", lambda: now_s)
    ended: list[int] = []
    call = faults.isolate("first", broken, lambda: ended.append(1))
    for _ in range(5):
        call()
    faults.isolate("second", lambda: 1 / 0, lambda: None)()
    now_s += limits.server.FAULT_LOG_INTERVAL_MS / 1000
    call()
    assert len(ended) == 6
    assert [(event["activity"], event["suppressed"]) for event in log] == [
        ("first", 0),
        ("second", 0),
        ("first", 4),
    ]
    assert isinstance(log[0]["exc_info"], KeyError)


def test_exceptions_that_reach_the_event_loop_are_logged_at_a_limited_rate(log: Log) -> None:
    async def test() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(faults.handle_loop_exception)
        for _ in range(3):
            loop.call_soon(broken)
        await asyncio.sleep(0)

    run(test)
    assert [event["event"] for event in log] == ["internal_error"]


def test_the_driver_survives_failing_callbacks_and_releases_their_keys(log: Log) -> None:
    async def test() -> None:
        harness = DriverHarness()
        answered: list[object] = []
        harness.driver.submit(get(2), broken)
        harness.driver.submit_peer_request("n2", ReplicaReadRequest(1, 1, [b"k"]), broken)
        harness.driver.submit(get(), answered.append)
        await harness.emit(
            SendResponse(1, GetResponse([0], [None])),
            SendResponse(1, GetResponse([1], [None])),
            SendResponse(2, ReplicaWriteResponse(None, None)),
            SendResponse(3, GetResponse([0], [None])),
        )
        assert not harness.driver.halted.done()
        assert len(answered) == 1
        assert harness.driver.unanswered() == 0
        assert harness.driver.queue_stats().peer_keys == 0

    run(test)
    assert [event["event"] for event in log] == ["internal_error"]


def raft_clients() -> tuple[Harness, Client, Client]:
    """Return a Redis server with two clients that use a Raft keyspace."""
    harness = Harness(FakeNode(Mode.RAFT))
    victim, other = harness.client(), harness.client()
    for client in (victim, other):
        assert client.call("SELECT 1") == b"OK"
    assert victim.call("SET k v") == b"OK"
    return harness, victim, other


@pytest.mark.parametrize(
    ("command", "owner", "function"),
    [
        ("GET k", batching.GetBatch, "build_request"),
        ("GET k", replies, "bulk"),
        ("MGET k k", replies, "bulks"),
        ("KEYS *", replies, "bulks"),
        ("INCR n", replies, "integer"),
    ],
)
def test_a_fault_in_a_redis_command_closes_only_its_connection(
    command: str, owner: object, function: str, log: Log, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness, victim, other = raft_clients()
    monkeypatch.setattr(owner, function, broken)
    victim.send_all(command)
    other.send_all("SET other v NX")  # This command shares a batch with INCR.
    harness.run()
    assert victim.transport.closed
    assert other.replies() == [b"OK"]
    assert not other.transport.closed
    assert [event["event"] for event in log] == ["internal_error"]


def test_a_fault_while_sending_redis_replies_does_not_delay_other_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    _, victim, other = raft_clients()
    monkeypatch.setattr(victim.transport, "write", broken)
    victim.send_all("PING")
    other.send_all("PING")
    assert other.replies() == [b"PONG"]
    assert victim.transport.closed


def test_a_fault_in_a_delayed_retry_closes_its_redis_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = Harness()
    client = harness.client()
    client.send_all([b"MGET", *[b"k"] * (limits.api.REQUEST_KEYS_MAX + 1)])
    harness.node.full = True
    harness.run()
    monkeypatch.setattr(harness.node, "submit", broken)
    harness.fire_timers()
    assert client.transport.closed
