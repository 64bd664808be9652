"""Answered commands must not leak memory, although the garbage collector does not track slots."""

import gc
from collections.abc import Iterator

import pytest

from dynakv.api.redis.protocol.batching import Batch
from dynakv.api.redis.protocol.connection import Connection
from tests.support.redis import Client, Harness


@pytest.fixture(autouse=True)
def without_collector() -> Iterator[None]:
    gc.collect()
    gc.disable()
    yield
    gc.enable()


def count_instances(kind: type) -> int:
    return sum(isinstance(thing, kind) for thing in gc.get_objects())


def test_answered_commands_keep_no_batch_alive(harness: Harness, client: Client) -> None:
    before = count_instances(Batch)
    for _ in range(50):
        client.send_all("SET a 1", "SET b 2", "SET a 3", "GET a", "GET a", "DEL b", "SET c 1 EX 9")
        harness.run()
        harness.node.requests.clear()
    assert count_instances(Batch) == before


def test_reads_of_one_hot_key_do_not_accumulate_batches(harness: Harness, client: Client) -> None:
    before = count_instances(Batch)
    # One read is always unanswered, so the connection's key order is never cleared.
    for _ in range(300):
        client.send_all("GET hot")
        harness.run_callbacks()
        if len(harness.node.waiting) > 1:
            harness.node.respond()
        harness.run_callbacks()
        harness.node.requests.clear()
    assert count_instances(Batch) <= before + 5


@pytest.mark.parametrize("answered", [False, True])
@pytest.mark.parametrize("last", ["SET b 1", "DBSIZE"])
@pytest.mark.slow
def test_a_closed_connection_is_freed_with_its_pending_commands(
    harness: Harness, last: str, answered: bool
) -> None:
    before = count_instances(Connection)
    for _ in range(10):
        client = harness.client()
        client.send_all("SET a 1", "GET a", "GET b", last)
        harness.run_callbacks()
        if answered:
            harness.run()
        client.connection.connection_lost(None)
        del client
    harness.run()
    harness.node.requests.clear()
    gc.collect()  # cycles that the collector can see are acceptable
    assert count_instances(Connection) <= before + 1
