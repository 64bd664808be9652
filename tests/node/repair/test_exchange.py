"""Tests that an exchange succeeds only if every group was compared and is equal."""

import pytest

from dynakv import limits
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.repair import KeyDigestsRequest, MerkleCompareRequest
from dynakv.node.messages.replica import ReplicaWriteRequest
from dynakv.node.state.tasks import TaskStatus
from dynakv.node.status import ExchangeStatus
from tests.support.cluster import Cluster
from tests.support.repair import keys_of, keyspace_of, record, rows, write_to

GROUP = 5


def pair() -> Cluster:
    return Cluster(2, replicas=2, config={"cache_bytes_max": 0})


def run_repair(cluster: Cluster) -> TaskStatus:
    cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(3_000)
    (status,) = cluster.nodes["n1"].context.tasks.statuses(0)
    return status


def test_a_peer_that_does_not_respond_fails_the_exchange() -> None:
    cluster = pair()
    cluster.failing["n2", MerkleCompareRequest] = FailureReason.CONNECTION_LOST
    status = run_repair(cluster)
    assert (status.state, status.done) == ("failed", 0)
    assert "connection_lost" in status.reason


def test_an_unknown_tree_fails_the_exchange_but_other_groups_are_compared() -> None:
    for node in ("n1", "n2"):
        cluster = pair()
        trees = cluster.nodes[node].context.store.trees
        trees.invalidate(keyspace_of(cluster), GROUP)
        trees.take_invalidated()  # Prevent the rebuild.
        status = run_repair(cluster)
        assert (status.state, status.done) == ("failed", 63)
        assert "1 groups are not ready" in status.reason


def test_a_group_that_cannot_be_repaired_fails_the_exchange() -> None:
    cluster = pair()
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.NO_SPACE
    status = run_repair(cluster)
    assert (status.state, status.done) == ("failed", 63)
    assert "no_space" in status.reason
    assert cluster.nodes["n1"].context.metrics.repairs_failed == 1


def last_exchange(cluster: Cluster) -> ExchangeStatus | None:
    exchanges = cluster.nodes["n1"].status().exchanges
    assert len(exchanges) <= 1
    return exchanges[0] if exchanges else None


@pytest.mark.slow
def test_a_complete_exchange_is_reported_with_its_age_and_duration() -> None:
    cluster = pair()
    assert last_exchange(cluster) is None
    keys = keys_of(cluster, GROUP, 2 * limits.repair.PAGE_ROWS_MAX + 100)
    write_to(cluster, "n1", *(record(key) for key in keys))
    cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(3_000)
    exchange = last_exchange(cluster)
    assert exchange is not None
    assert (exchange.keyspace, exchange.node_id) == ("default", "n2")
    # One second until the second pass, then three pages with pauses of 10 ms.
    assert 1_020 <= exchange.duration_ms <= 1_200
    assert exchange.duration_ms + exchange.age_ms == 3_000


def test_a_failed_exchange_is_not_reported_as_complete() -> None:
    cluster = pair()
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.failing["n2", ReplicaWriteRequest] = FailureReason.NO_SPACE
    run_repair(cluster)
    assert last_exchange(cluster) is None


def test_a_repair_of_one_group_is_not_reported_as_a_complete_exchange() -> None:
    cluster = pair()
    cluster.nodes["n1"].repair_scheduler.repair(keyspace_of(cluster), GROUP)
    cluster.pass_ms(1_000)
    assert last_exchange(cluster) is None


def test_writes_in_flight_do_not_cause_a_repair_session() -> None:
    cluster = pair()
    one, other = keys_of(cluster, GROUP, 2)
    write_to(cluster, "n1", record(one))
    cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(500)
    write_to(cluster, "n2", record(one))  # The first write arrives.
    write_to(cluster, "n2", record(other))  # A second write has reached only n2 so far.
    cluster.pass_ms(3_000)
    assert not cluster.requests_sent(KeyDigestsRequest)
    (status,) = cluster.nodes["n1"].context.tasks.statuses(0)
    assert (status.state, status.done) == ("done", 64)
    assert last_exchange(cluster) is not None


def test_only_leaves_that_differ_in_both_passes_are_repaired() -> None:
    cluster = pair()
    first, second = keys_of(cluster, GROUP, 2)
    write_to(cluster, "n1", record(first))
    cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(500)
    # It is in another leaf, so it is left for the next exchange.
    write_to(cluster, "n2", record(second))
    cluster.pass_ms(3_000)
    assert [set(rows(cluster, n, GROUP)) for n in ("n1", "n2")] == [{first}, {first, second}]


def test_without_a_recheck_delay_the_first_pass_repairs() -> None:
    cluster = Cluster(2, replicas=2, config={"cache_bytes_max": 0, "repair_recheck_ms": 0})
    (key,) = keys_of(cluster, GROUP, 1)
    write_to(cluster, "n1", record(key))
    cluster.nodes["n1"].repair_scheduler.repair()
    cluster.pass_ms(50)
    assert set(rows(cluster, "n2", GROUP)) == {key}
