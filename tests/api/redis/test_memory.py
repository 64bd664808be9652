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


def test_answered_commands_keep_no_batch_alive(world: Harness, client: Client) -> None:
    before = count_instances(Batch)
    for _ in range(50):
        client.send_all("SET a 1", "SET b 2", "SET a 3", "GET a", "GET a", "DEL b", "SET c 1 EX 9")
        world.run()
        world.node.requests.clear()
    assert count_instances(Batch) == before


def test_reads_of_one_hot_key_do_not_accumulate_batches(world: Harness, client: Client) -> None:
    before = count_instances(Batch)
    # One read is always unanswered, so the connection's key order is never cleared.
    for _ in range(300):
        client.send_all("GET hot")
        world.run_callbacks()
        if len(world.node.waiting) > 1:
            world.node.respond()
        world.run_callbacks()
        world.node.requests.clear()
    assert count_instances(Batch) <= before + 5


@pytest.mark.parametrize("answered", [False, True])
@pytest.mark.parametrize("last", ["SET b 1", "DBSIZE"])
def test_a_closed_connection_is_freed_with_its_pending_commands(
    world: Harness, last: str, answered: bool
) -> None:
    before = count_instances(Connection)
    for _ in range(10):
        client = world.client()
        client.send_all("SET a 1", "GET a", "GET b", last)
        world.run_callbacks()
        if answered:
            world.run()
        client.connection.connection_lost(None)
        del client
    world.run()
    world.node.requests.clear()
    gc.collect()  # cycles that the collector can see are acceptable
    assert count_instances(Connection) <= before + 1
