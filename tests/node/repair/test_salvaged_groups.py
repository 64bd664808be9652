"""Shard groups that lost rows to corruption recover by themselves, or say what to do."""

import pytest
from msgspec.structs import replace

from dynakv.core.topology.changes import ChangeRing
from dynakv.core.topology.layout import Join, Leave, Member, NodeId
from dynakv.errors import ErrorKind
from dynakv.node.messages.client import ErrorResponse, GetRequest, GetResponse
from tests.support.cluster import Cluster, value_of, values, warm_cluster
from tests.support.repair import keys_of, record, write_to

CONFIG: dict[str, object] = {"recover_after_ms": 1_000, "cache_bytes_max": 0, "repair_pause_ms": 0}


def recovering(cluster: Cluster, node: str) -> list[int]:
    return [group for _, group in cluster.nodes[node].context.store.recovering]


def filled(nodes: int, **config: object) -> tuple[Cluster, list[bytes]]:
    """Return a cluster, and a key of each of its four groups that is on every node."""
    cluster = warm_cluster(nodes, config=CONFIG | config, groups=4, replicas=max(nodes, 3))
    keys = [keys_of(cluster, group, 1)[0] for group in range(4)]
    for node in cluster.nodes:
        write_to(cluster, node, *(record(key, b"old") for key in keys))
    return cluster, keys


def test_two_nodes_with_damage_in_different_groups_recover_while_all_keys_are_served() -> None:
    cluster, keys = filled(3)
    for node, key in (("n1", keys[0]), ("n2", keys[1])):
        cluster.corrupt_row(node, key)
        cluster.salvage(node)
    cluster.pass_ms(500)
    assert [recovering(cluster, node) for node in cluster.nodes] == [[0], [1], []]
    for key in keys:
        assert value_of(cluster.request(GetRequest("default", [key]))) == b"old"
    cluster.pass_ms(3_000)
    assert [recovering(cluster, node) for node in cluster.nodes] == [[], [], []]
    assert all(values(cluster, key) == dict.fromkeys(cluster.nodes, b"old") for key in keys)


def test_two_damaged_replicas_of_five_do_not_wait_for_each_other() -> None:
    cluster, keys = filled(5)
    for node in ("n1", "n2"):
        cluster.corrupt_row(node, keys[0])
        cluster.salvage(node)
    cluster.pass_ms(3_000)
    assert not any(recovering(cluster, node) for node in cluster.nodes)


@pytest.mark.parametrize(("nodes", "damaged"), [(1, ["n1"]), (3, ["n1", "n2"])])
def test_a_group_with_too_few_copies_says_what_to_do_and_the_rest_of_the_batch_is_served(
    nodes: int, damaged: list[str]
) -> None:
    cluster, keys = filled(nodes)
    for node in damaged:
        cluster.corrupt_row(node, keys[2])
        cluster.salvage(node)
    cluster.pass_ms(3_000)
    responses = cluster.request(GetRequest("default", keys))
    (error,) = [r for r in responses if isinstance(r, ErrorResponse)]
    assert (error.entries, error.failure.kind) == ([2], ErrorKind.UNAVAILABLE)
    assert "dynakv-admin accept-data-loss --node n1" in error.failure.reason
    served = [entry for r in responses if isinstance(r, GetResponse) for entry in r.entries]
    assert sorted(served) == [0, 1, 3]
    assert cluster.nodes["n1"].recovery.accept_loss() == 1
    cluster.pass_ms(3_000)
    assert not any(recovering(cluster, node) for node in cluster.nodes)
    assert (cluster.get(keys[2]) is None) == (nodes == 1)


def test_a_group_of_two_that_is_growing_recovers_from_its_other_replica() -> None:
    cluster, keys = filled(2)
    cluster.request(ChangeRing((Join(Member(NodeId("n3"), "127.0.0.1:3")),), apply=True))
    cluster.pass_ms(3_000)
    assert cluster.nodes["n1"].context.topology.by_name["default"].has_shrunk_to_two(0)
    cluster.corrupt_row("n2", keys[0])
    cluster.salvage("n2")
    cluster.pass_ms(4_000)
    assert not recovering(cluster, "n2")
    assert values(cluster, keys[0]) == {"n1": b"old", "n2": b"old"}


def test_a_group_that_has_just_shrunk_to_two_waits_for_an_operator_and_loses_nothing() -> None:
    cluster, keys = filled(3)
    for node in ("n1", "n3"):
        write_to(cluster, node, record(keys[0], b"acknowledged", ms=1))
    cluster.request(ChangeRing((Leave(NodeId("n3")),), apply=True))
    cluster.corrupt_row("n1", keys[0])
    cluster.pass_ms(10_000)
    # The other replica lacks the write, so it is not enough to recover from.
    assert (cluster.salvages, recovering(cluster, "n1")) == (["n1"], [0])
    cluster.nodes["n1"].recovery.accept_loss()
    cluster.pass_ms(10_000)
    assert cluster.nodes["n1"].layout.change is None
    assert values(cluster, keys[0]) == dict.fromkeys(("n1", "n2"), b"acknowledged")


@pytest.mark.parametrize("lost", ["value", "tombstone"])
def test_a_scrub_finds_a_reverted_write_and_the_group_recovers_after_the_delay(lost: str) -> None:
    cluster, keys = filled(3, scrub_interval_ms=500)
    cluster.pass_ms(1_500)
    disk, new = cluster.disks["n1"], b"new" if lost == "value" else None
    before = dict(disk.rows)
    for node in ("n1", "n2"):
        write_to(cluster, node, record(keys[1], new, ms=1))
    row_key = cluster.keyspace_id, 1, keys[1]
    disk.rows[row_key] = before[row_key]
    cluster.pass_ms(700)
    assert (cluster.salvages, recovering(cluster, "n1")) == ([], [1])
    assert f"recovering/{cluster.keyspace_id:016x}/1" in disk.metadata
    cluster.pass_ms(200)
    assert recovering(cluster, "n1") == [1]
    cluster.pass_ms(3_000)
    assert not recovering(cluster, "n1")
    assert values(cluster, keys[1])["n1"] == new


def test_a_scrub_raises_no_alarm_for_writes_that_run_between_its_pages() -> None:
    cluster, _ = filled(1, scrub_interval_ms=100, repair_page_rows=2, repair_pause_ms=10)
    keys = keys_of(cluster, 0, 12)
    for step in range(200):
        cluster.hold_disk("n1")
        cluster.put(keys[step * 5 % 12], None if step % 7 == 0 else b"%d" % step)
        cluster.pass_ms(10)
        cluster.release_disk("n1")
    assert cluster.nodes["n1"].context.metrics.scrubbed_groups > 8
    assert not recovering(cluster, "n1")


def test_a_cached_record_that_fails_its_checksum_is_neither_served_nor_spread() -> None:
    cluster, keys = filled(3, cache_bytes_max=1 << 20)
    good = cluster.get(keys[0])
    assert good is not None
    cache = cluster.nodes["n1"].context.store.cache
    cache.invalidate(cluster.keyspace_id, keys[0])
    ticket = cache.begin_read()
    # With equal stamps, a merge would choose this greater value.
    cache.fill(ticket, cluster.keyspace_id, keys[0], replace(good, value=b"zzz"))
    cache.end_read(ticket)
    assert cluster.get(keys[0]) == good
    assert values(cluster, keys[0]) == dict.fromkeys(cluster.nodes, b"old")
    assert cluster.get(keys[0]) == cache.get(cluster.keyspace_id, keys[0]) == good
