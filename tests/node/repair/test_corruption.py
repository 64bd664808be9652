"""A damaged row is healed without any client's read, when its time has come and not earlier."""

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
from tests.support.repair import give, keys_of, record

CONFIG: dict[str, object] = {
    "repair": True,
    "corruption_repair_delay_ms": 1_000,
    "cache_bytes_max": 0,
}


def damaged() -> tuple[Cluster, bytes]:
    """Return three replicas, one of which has damaged its row of a key and knows."""
    cluster = Cluster(config=CONFIG)
    (key,) = keys_of(cluster, 5, 1)
    for node in cluster.nodes:
        give(cluster, node, record(key))
    cluster.corrupt_row("n2", key)
    cluster.get(key, at="n2")
    return cluster, key


def test_a_row_seen_damaged_is_healed_after_the_wait() -> None:
    cluster, key = damaged()
    cluster.pass_ms(800)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.pass_ms(800)
    healed = row_of(cluster, "n2", key)
    assert isinstance(healed, Record)
    assert is_intact(healed)
    assert healed == row_of(cluster, "n1", key)
    assert cluster.nodes["n2"].context.metrics.corruption_repairs == 1


def test_a_heal_waits_for_enough_other_replicas() -> None:
    cluster, key = damaged()
    cluster.unreachable = {"n3"}
    cluster.pass_ms(3_000)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.unreachable = set()
    cluster.pass_ms(3_000)
    assert row_of(cluster, "n2", key) == row_of(cluster, "n1", key)


def test_a_node_without_damage_asks_nobody() -> None:
    cluster = Cluster(config={**CONFIG, "repair": False})
    cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].context.metrics.corruption_repairs == 0


# --- too few others will ever answer ---------------------------------------------------------


def test_the_only_copy_of_a_key_is_given_up_when_an_operator_accepts_the_loss() -> None:
    cluster = Cluster(1, config=CONFIG)
    cluster.put(b"k", b"v")
    cluster.corrupt_row("n1", b"k")
    way_out = "corrupt on n1: it will be repaired from other replicas (if too few of them will"
    for _ in range(2):
        for parts in (
            cluster.request(GetRequest("default", [b"k"])),
            cluster.put(b"k", b"w"),
            cluster.request(ListRequest("default")),
        ):
            assert way_out in failure_of(parts).reason
        cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].recovery.accept_corruption_loss() == 1
    cluster.pass_ms(500)
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) is None
    cluster.put(b"k", b"w")
    assert value_of(cluster.request(GetRequest("default", [b"k"]))) == b"w"
    assert cluster.nodes["n1"].recovery.accept_corruption_loss() == 0


def test_an_accepted_loss_is_no_greater_than_what_is_down() -> None:
    cluster, key = damaged()
    cluster.unreachable = {"n3"}
    cluster.pass_ms(3_000)
    assert cluster.nodes["n2"].recovery.accept_corruption_loss(cluster.keyspace_id + 1) == 0
    assert cluster.nodes["n2"].recovery.accept_corruption_loss(cluster.keyspace_id) == 1
    # for a moment: what it has is not given up
    cluster.failing["n1", ReplicaReadRequest] = FailureReason.OVERLOADED
    cluster.pass_ms(1_000)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.failing.clear()
    cluster.pass_ms(1_000)
    assert row_of(cluster, "n2", key) == row_of(cluster, "n1", key)


def test_who_was_up_when_the_loss_was_accepted_is_waited_for() -> None:
    cluster, key = damaged()
    cluster.unreachable = {"n3"}
    cluster.pass_ms(3_000)
    assert cluster.nodes["n2"].recovery.accept_corruption_loss() == 1
    cluster.unreachable = {"n1", "n3"}
    cluster.pass_ms(10_000)
    assert not isinstance(row_of(cluster, "n2", key), Record)
    cluster.unreachable = {"n3"}
    cluster.pass_ms(5_000)
    assert row_of(cluster, "n2", key) == row_of(cluster, "n1", key)


def test_an_accepted_loss_waits_like_any_heal_and_is_not_for_later_damage() -> None:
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


def test_where_all_copies_are_damaged_the_key_was_never_written() -> None:
    cluster, key = damaged()
    for node in ("n1", "n3"):
        cluster.corrupt_row(node, key)
    for node in cluster.nodes:
        cluster.request(GetRequest("default", [key]), node)
        cluster.nodes[node].recovery.accept_corruption_loss()
    cluster.pass_ms(3_000)
    assert get_response_of(cluster.request(GetRequest("default", [key]))).records[0].value is None  # type: ignore[union-attr]


# --- a group that has just gone down to two replicas -----------------------------------------


def shrunk(holders: tuple[str, ...]) -> tuple[Cluster, list[bytes]]:
    """Return three nodes of which n3 is leaving, with a key in each group.

    The newest value was acknowledged by the `holders` alone. The row of n1 was damaged before that,
    and was read for the first time when n3 had left the groups.
    """
    cluster = warm_cluster(config={**CONFIG, "repair_pause_ms": 0}, groups=16)
    keys = [keys_of(cluster, group, 1)[0] for group in range(16)]
    for key in keys:
        for node in cluster.nodes:
            give(cluster, node, record(key, b"older"))
        for node in holders:
            give(cluster, node, record(key, b"acknowledged", ms=1))
        cluster.corrupt_row("n1", key)
    cluster.request(ChangeRing((Leave(NodeId("n3")),), apply=True))
    while len(cluster.nodes["n1"].context.topology.by_name["default"].replicas[0]) == 3:
        cluster.pass_ms(10)
    for key in keys:
        failure_of(cluster.request(GetRequest("default", [key])))
    assert len(cluster.nodes["n1"].context.store.corrupt_rows) == len(keys)
    return cluster, keys


@pytest.mark.parametrize("holders", [("n1", "n3"), ("n2", "n3")])
def test_damage_from_before_a_group_went_down_to_two_loses_nothing(
    holders: tuple[str, ...],
) -> None:
    cluster, keys = shrunk(holders)
    cluster.pass_ms(60_000)
    assert cluster.nodes["n1"].layout.change is None
    for key in keys:
        assert values(cluster, key) == dict.fromkeys(("n1", "n2"), b"acknowledged")


def emptied(damaged: tuple[str, ...]) -> tuple[Cluster, list[bytes]]:
    """Return three nodes of which n3 has just left and emptied 16 groups, with a key in each.

    The rows of the `damaged` are whole only in outline, and nobody has read them.
    """
    cluster = warm_cluster(config={**CONFIG, "repair_pause_ms": 0}, groups=16)
    keys = [keys_of(cluster, group, 1)[0] for group in range(16)]
    for key in keys:
        for node in cluster.nodes:
            give(cluster, node, record(key))
        for node in damaged:
            cluster.corrupt_row(node, key)
    cluster.request(ChangeRing((Leave(NodeId("n3")),), apply=True))
    while any("n3" in cluster.rows(key) for key in keys):
        cluster.pass_ms(10)
    assert len(cluster.nodes["n1"].context.topology.by_name["default"].transitions) == len(keys)
    return cluster, keys


def test_damage_seen_when_the_leaver_has_emptied_the_group_is_healed() -> None:
    cluster, keys = emptied(damaged=("n1",))
    for key in keys:
        cluster.put(key, b"later")
    assert len(cluster.nodes["n1"].context.store.corrupt_rows) == len(keys)
    cluster.pass_ms(30_000)
    assert cluster.nodes["n1"].layout.change is None
    for key in keys:
        assert values(cluster, key) == dict.fromkeys(("n1", "n2"), b"later")


def test_what_the_leaver_could_not_read_either_is_lost_only_when_an_operator_says_so() -> None:
    cluster, keys = emptied(damaged=("n1", "n3"))
    for key in keys:
        cluster.put(key, b"later")
    cluster.pass_ms(10_000)
    # not settled before the damage
    moving = cluster.nodes["n1"].context.topology.by_name["default"].transitions
    assert moving
    for group in moving:
        assert not isinstance(row_of(cluster, "n1", keys[group]), Record)
    assert cluster.nodes["n1"].recovery.accept_corruption_loss() == len(moving)
    cluster.pass_ms(30_000)
    assert cluster.nodes["n1"].layout.change is None
