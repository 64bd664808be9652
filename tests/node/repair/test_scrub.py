"""Tests for rebuilding Merkle trees, and for the scrub that verifies every row and tree."""

import pytest

from dynakv import limits
from dynakv.core.store.operations import ScanRecords
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import KeyspaceSettings, NodeId
from dynakv.node.messages.client import PutRequest
from dynakv.node.messages.effects import STORE
from dynakv.node.state.tasks import TaskState
from tests.support.cluster import Cluster, row_of, warm_cluster
from tests.support.repair import keys_of, keyspace_of, record, tree_matches_disk, write_to

GROUP = 5
NEVER = 10**9


def crashed(count: int, **config: object) -> tuple[Cluster, list[bytes]]:
    """Return a node that has just restarted after a crash with `count` records, and their keys."""
    cluster = Cluster(
        1, config={"merkle_checkpoint_delay_ms": NEVER, "cache_bytes_max": 0, **config}
    )
    keys = keys_of(cluster, GROUP, count)
    write_to(cluster, "n1", *map(record, keys))
    cluster.restart("n1")
    return cluster, keys


def scans(cluster: Cluster) -> list[ScanRecords]:
    found = [request.message for _, request in cluster.sent if request.to == STORE]
    return [message for message in found if isinstance(message, ScanRecords)]


def test_after_a_crash_every_group_is_rebuilt_from_its_rows() -> None:
    cluster, _ = crashed(20)
    trees = cluster.nodes["n1"].context.store.trees
    assert not trees.is_known(keyspace_of(cluster), GROUP)
    cluster.pass_ms(3_000)
    assert all(tree_matches_disk(cluster, "n1", group) for group in range(64))
    metrics = cluster.nodes["n1"].context.metrics
    assert (metrics.rebuilds, metrics.rebuilt_rows) == (64, 20)
    assert all(scan.keys_only for scan in scans(cluster) if scan.keyspace == cluster.keyspace_id)


def test_a_large_group_is_read_in_pages_with_pauses() -> None:
    cluster, _ = crashed(2 * limits.repair.PAGE_ROWS_MAX + 10, repair_pause_ms=100)
    cluster.sent.clear()
    cluster.pass_ms(64 * 120)
    of_group = [scan for scan in scans(cluster) if scan.groups == [GROUP]]
    assert len(of_group) == 3
    assert tree_matches_disk(cluster, "n1", GROUP)
    running = [
        t for t in cluster.nodes["n1"].context.tasks.statuses(0) if t.kind == "merkle-rebuild"
    ]
    assert [(t.done, t.total, t.state) for t in running] == [(64, 64, "done")]


@pytest.mark.slow
def test_a_rebuild_during_writes_matches_the_disk() -> None:
    cluster, keys = crashed(2 * limits.repair.PAGE_ROWS_MAX + 10)
    for i in range(200):
        write_to(cluster, "n1", record(keys[i * 2 % len(keys)], b"%d" % i, ms=i + 1))
        cluster.pass_ms(10)
    assert tree_matches_disk(cluster, "n1", GROUP)


def test_a_rebuilt_group_is_queued_for_repair_with_every_peer() -> None:
    cluster = Cluster(3, config={"merkle_checkpoint_delay_ms": NEVER})
    write_to(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.restart("n1")
    cluster.pass_ms(3_000)
    queue = cluster.nodes["n1"].context.tasks.repair_queue
    assert (keyspace_of(cluster), GROUP, NodeId("n2")) in queue
    assert (keyspace_of(cluster), GROUP, NodeId("n3")) in queue


def test_a_frequently_invalidated_group_does_not_block_the_others() -> None:
    cluster, _ = crashed(3, repair_pause_ms=20, repair_page_rows=1)
    trees, keyspace = cluster.nodes["n1"].context.store.trees, keyspace_of(cluster)
    for _ in range(300):
        trees.invalidate(keyspace, GROUP)
        cluster.pass_ms(10)
    assert [group for group in range(64) if not trees.is_known(keyspace, group)] == [GROUP]


def test_a_scrub_finds_unread_corruption_and_it_is_repaired() -> None:
    config = {"repair": True, "scrub_interval_ms": 2_000, "recover_after_ms": 1_000}
    cluster = Cluster(3, config={"cache_bytes_max": 0, **config})
    (key,) = keys_of(cluster, GROUP, 1)
    for node in cluster.nodes:
        write_to(cluster, node, record(key))
    cluster.corrupt_row("n2", key)
    cluster.pass_ms(9_000)
    assert cluster.salvages == ["n2"]
    assert row_of(cluster, "n2", key) == record(key)
    assert cluster.nodes["n2"].context.store.trees.drifts == 0
    assert tree_matches_disk(cluster, "n2", GROUP)
    assert cluster.nodes["n2"].context.metrics.scrubbed_groups >= 64


def test_a_scrub_counts_a_drifted_tree_and_corrects_its_checkpoint() -> None:
    cluster = Cluster(1, config={"scrub_interval_ms": 4_000, "merkle_checkpoint_delay_ms": 500})
    (key,) = keys_of(cluster, GROUP, 1)
    write_to(cluster, "n1", record(key))
    cluster.pass_ms(1_500)
    row_id = (keyspace_of(cluster), GROUP, key)
    cluster.disks["n1"].rows[row_id] = record(key, b"behind our back", ms=5)
    cluster.pass_ms(8_000)
    assert cluster.nodes["n1"].context.store.trees.drifts == 1
    assert tree_matches_disk(cluster, "n1", GROUP)
    cluster.restart("n1")
    assert tree_matches_disk(cluster, "n1", GROUP)


def test_dropping_a_keyspace_during_a_scrub_is_not_counted_as_drift() -> None:
    config = {"scrub_interval_ms": 1_000, "repair_pause_ms": 50}
    cluster = warm_cluster(config=config)
    cluster.request(CreateKeyspace(KeyspaceSettings("a", groups=16)))
    for start in (0, 1_000):  # More keys than one cleanup step removes.
        keys = [b"%d" % i for i in range(start, start + 1_000)]
        cluster.request(PutRequest("a", keys, [*keys]))
    scrubbers = [node._scrubber for node in cluster.nodes.values()]
    while not all(scrubber._to_scrub for scrubber in scrubbers):
        cluster.pass_ms(10)
    cluster.request(DropKeyspace("a"))
    cluster.pass_ms(10_000)
    assert [node.context.store.trees.drifts for node in cluster.nodes.values()] == [0, 0, 0]
    tasks = cluster.nodes["n1"].context.tasks.statuses(0)
    assert all(task.done == task.total for task in tasks if task.state == TaskState.DONE.value)
