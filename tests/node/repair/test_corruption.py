"""Tests that corrupt rows are repaired in the background, but not before their delay has passed."""

import pytest

from dynakv.core.record import Record, is_intact
from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Leave, NodeId
from dynakv.node.messages.client import GetRequest, ListRequest
from dynakv.node.messages.peer import FailureReason
from dynakv.node.messages.replica import ReplicaReadRequest
from tests.support.cluster import (
    Cluster,
    failure_of,
    get_response_of,
    row_of,
    value_of,
    values,
    warm_cluster,
)
from tests.support.repair import keys_of, record, write_to

CONFIG: dict[str, object] = {
    "repair": True,
    "corruption_repair_delay_ms": 1_000,
    "cache_bytes_max": 0,
}


def cluster_with_corrupt_row() -> tuple[Cluster, bytes]:
    """Return three replicas and a key whose row n2 has found to be corrupt."""
    cluster = Cluster(config=CONFIG)
    (key,) = keys_of(cluster, 5, 1)
    for node in cluster.nodes:
        write_to(cluster, node, record(key))
    cluster.corrupt_row("n2", key)
    cluster.get(key, at="n2")
    return cluster, key


def test_a_corrupt_row_is_repaired_after_the_delay() -> None:
    cluster, key = cluster_with_corrupt_row()
    cluster.pass_ms(800)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.pass_ms(800)
    repaired = row_of(cluster, "n2", key)
    assert isinstance(repaired, Record)
    assert is_intact(repaired)
    assert repaired == row_of(cluster, "n1", key)
    assert cluster.nodes["n2"].context.metrics.corruption_repairs == 1


def test_a_repair_waits_for_enough_other_replicas() -> None:
    cluster, key = cluster_with_corrupt_row()
    cluster.unreachable = {"n3"}
    cluster.pass_ms(3_000)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.unreachable = set()
    cluster.pass_ms(3_000)
    assert row_of(cluster, "n2", key) == row_of(cluster, "n1", key)


def test_a_node_without_corrupt_rows_starts_no_repair() -> None:
    cluster = Cluster(config={**CONFIG, "repair": False})
    cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].context.metrics.corruption_repairs == 0


# --- too few other replicas will ever respond ------------------------------------------------


def test_the_only_copy_of_a_key_is_discarded_when_an_operator_accepts_the_loss() -> None:
    cluster = Cluster(1, config=CONFIG)
    cluster.put(b"k", b"v")
    cluster.corrupt_row("n1", b"k")
    advice = "corrupt on n1: it will be repaired from other replicas (if too many of them are"
    for _ in range(2):
        for parts in (
            cluster.request(GetRequest("default", [b"k"])),
            cluster.put(b"k", b"w"),
            cluster.request(ListRequest("default")),
        ):
            assert advice in failure_of(parts).reason
        cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].recovery.accept_corruption_loss() == 1
    cluster.pass_ms(500)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) is None
    cluster.put(b"k", b"w")
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"w"
    assert cluster.nodes["n1"].recovery.accept_corruption_loss() == 0


def test_an_accepted_loss_still_uses_the_replicas_that_are_up() -> None:
    cluster, key = cluster_with_corrupt_row()
    cluster.unreachable = {"n3"}
    cluster.pass_ms(3_000)
    assert cluster.nodes["n2"].recovery.accept_corruption_loss(cluster.keyspace_id + 1) == 0
    assert cluster.nodes["n2"].recovery.accept_corruption_loss(cluster.keyspace_id) == 1
    # A temporary failure must not cause the copy on n1 to be ignored.
    cluster.failing["n1", ReplicaReadRequest] = FailureReason.OVERLOADED
    cluster.pass_ms(1_000)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.failing.clear()
    cluster.pass_ms(1_000)
    assert row_of(cluster, "n2", key) == row_of(cluster, "n1", key)


def test_a_replica_that_was_up_when_the_loss_was_accepted_is_waited_for() -> None:
    cluster, key = cluster_with_corrupt_row()
    cluster.unreachable = {"n3"}
    cluster.pass_ms(3_000)
    assert cluster.nodes["n2"].recovery.accept_corruption_loss() == 1
    cluster.unreachable = {"n1", "n3"}
    cluster.pass_ms(10_000)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.unreachable = {"n3"}
    cluster.pass_ms(5_000)
    assert row_of(cluster, "n2", key) == row_of(cluster, "n1", key)


def test_an_accepted_loss_keeps_the_delay_and_does_not_cover_later_corruption() -> None:
    cluster = Cluster(1, config=CONFIG)
    cluster.put(b"k", b"v")
    for accepts in (True, False):
        cluster.corrupt_row("n1", b"k")
        cluster.request(GetRequest("default", [b"k"]))
        if accepts:
            cluster.nodes["n1"].recovery.accept_corruption_loss()
        cluster.pass_ms(800)
        assert not isinstance(row_of(cluster, "n1", b"k"), Record)
        cluster.pass_ms(3_000)
        assert isinstance(row_of(cluster, "n1", b"k"), Record) is accepts
        if accepts:
            cluster.put(b"k", b"v")


def test_a_key_that_is_corrupt_on_all_replicas_becomes_absent() -> None:
    cluster, key = cluster_with_corrupt_row()
    for node in ("n1", "n3"):
        cluster.corrupt_row(node, key)
    for node in cluster.nodes:
        cluster.request(GetRequest("default", [key]), node)
        cluster.nodes[node].recovery.accept_corruption_loss()
    cluster.pass_ms(3_000)
    assert get_response_of(cluster.request(GetRequest("default", [key]))).records[0].value is None  # type: ignore[union-attr]


# --- a group that has just shrunk to two replicas --------------------------------------------


def cluster_shrunk_to_two(holders: tuple[str, ...]) -> tuple[Cluster, list[bytes]]:
    """Return three nodes of which n3 is leaving, and one key in each group.

    Only the `holders` acknowledged the newest value. The row on n1 is corrupt, which n1 first
    detects after n3 has left the groups.
    """
    cluster = warm_cluster(config={**CONFIG, "repair_pause_ms": 0}, groups=16)
    keys = [keys_of(cluster, group, 1)[0] for group in range(16)]
    for key in keys:
        for node in cluster.nodes:
            write_to(cluster, node, record(key, b"older"))
        for node in holders:
            write_to(cluster, node, record(key, b"acknowledged", ms=1))
        cluster.corrupt_row("n1", key)
    cluster.request(ChangeRing((Leave(NodeId("n3")),), apply=True))
    while len(cluster.nodes["n1"].context.topology.by_name["default"].replicas[0]) == 3:
        cluster.pass_ms(10)
    for key in keys:
        failure_of(cluster.request(GetRequest("default", [key])))
    assert len(cluster.nodes["n1"].context.store.corrupt_rows) == len(keys)
    return cluster, keys


@pytest.mark.parametrize("holders", [("n1", "n3"), ("n2", "n3")])
def test_corruption_from_before_a_group_shrank_to_two_loses_nothing(
    holders: tuple[str, ...],
) -> None:
    cluster, keys = cluster_shrunk_to_two(holders)
    cluster.pass_ms(60_000)
    assert cluster.nodes["n1"].layout.change is None
    for key in keys:
        assert values(cluster, key) == dict.fromkeys(("n1", "n2"), b"acknowledged")


def cluster_after_handoff(corrupt_on: tuple[str, ...]) -> tuple[Cluster, list[bytes]]:
    """Return three nodes of which n3 has just handed off 16 groups, and one key in each group.

    The nodes in `corrupt_on` have corrupt values for these keys, and have not detected that yet.
    """
    cluster = warm_cluster(config={**CONFIG, "repair_pause_ms": 0}, groups=16)
    keys = [keys_of(cluster, group, 1)[0] for group in range(16)]
    for key in keys:
        for node in cluster.nodes:
            write_to(cluster, node, record(key))
        for node in corrupt_on:
            cluster.corrupt_row(node, key)
    cluster.request(ChangeRing((Leave(NodeId("n3")),), apply=True))
    while any("n3" in cluster.rows(key) for key in keys):
        cluster.pass_ms(10)
    assert len(cluster.nodes["n1"].context.topology.by_name["default"].transitions) == len(keys)
    return cluster, keys


def test_corruption_found_after_the_handoff_is_repaired() -> None:
    cluster, keys = cluster_after_handoff(corrupt_on=("n1",))
    for key in keys:
        cluster.put(key, b"later")
    assert len(cluster.nodes["n1"].context.store.corrupt_rows) == len(keys)
    cluster.pass_ms(30_000)
    assert cluster.nodes["n1"].layout.change is None
    for key in keys:
        assert values(cluster, key) == dict.fromkeys(("n1", "n2"), b"later")


@pytest.mark.slow
def test_a_row_that_was_also_corrupt_on_the_former_replica_needs_an_operator() -> None:
    cluster, keys = cluster_after_handoff(corrupt_on=("n1", "n3"))
    for key in keys:
        cluster.put(key, b"later")
    cluster.pass_ms(10_000)
    # These groups had not caught up when the corruption was found.
    moving = cluster.nodes["n1"].context.topology.by_name["default"].transitions
    assert moving
    for group in moving:
        assert not isinstance(row_of(cluster, "n1", keys[group]), Record)
    assert cluster.nodes["n1"].recovery.accept_corruption_loss() == len(moving)
    cluster.pass_ms(30_000)
    assert cluster.nodes["n1"].layout.change is None
