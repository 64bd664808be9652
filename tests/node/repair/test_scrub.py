"""Unknown groups are rebuilt page by page; a scrub verifies every row and every tree."""

import pytest

from dynakv import limits
from dynakv.core.record import CORRUPT, Record
from dynakv.core.store.operations import ScanRecords
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import KeyspaceSettings
from dynakv.node.messages.client import GetRequest, PutRequest
from dynakv.node.messages.effects import STORE
from dynakv.node.state.tasks import TaskState
from tests.support.cluster import Cluster, row_of, warm_cluster
from tests.support.repair import give, keys_of, keyspace_of, record, tree_fits

GROUP = 5
NEVER = 10**9


def crashed(count: int, **config: object) -> tuple[Cluster, list[bytes]]:
    """Return one node that died with `count` records in the group, at the start of its new life."""
    cluster = Cluster(
        1, config={"merkle_checkpoint_delay_ms": NEVER, "cache_bytes_max": 0, **config}
    )
    keys = keys_of(cluster, GROUP, count)
    give(cluster, "n1", *map(record, keys))
    cluster.restart("n1")
    return cluster, keys


def scans(cluster: Cluster) -> list[ScanRecords]:
    found = [ask.message for _, ask in cluster.sent if ask.to == STORE]
    return [message for message in found if isinstance(message, ScanRecords)]


def test_after_a_crash_every_group_is_rebuilt_from_its_rows() -> None:
    cluster, _ = crashed(20)
    trees = cluster.nodes["n1"].context.store.trees
    assert not trees.is_known(keyspace_of(cluster), GROUP)
    cluster.pass_ms(3_000)
    assert all(tree_fits(cluster, "n1", group) for group in range(64))
    counters = cluster.nodes["n1"].context.metrics
    assert (counters.rebuilds, counters.rebuilt_rows) == (64, 20)
    assert all(scan.keys_only for scan in scans(cluster) if scan.keyspace == cluster.keyspace_id)


def test_a_large_group_is_read_in_pages_with_pauses() -> None:
    cluster, _ = crashed(2 * limits.repair.PAGE_ROWS_MAX + 10, repair_pause_ms=100)
    cluster.sent.clear()
    cluster.pass_ms(64 * 120)
    of_group = [scan for scan in scans(cluster) if scan.groups == [GROUP]]
    assert len(of_group) == 3
    assert tree_fits(cluster, "n1", GROUP)
    running = [
        t for t in cluster.nodes["n1"].context.tasks.statuses(0) if t.kind == "merkle-rebuild"
    ]
    assert [(t.done, t.total, t.state) for t in running] == [(64, 64, "done")]


def test_a_rebuild_beside_writes_ends_with_what_lies_on_disk() -> None:
    cluster, keys = crashed(2 * limits.repair.PAGE_ROWS_MAX + 10)
    for i in range(200):
        give(cluster, "n1", record(keys[i * 2 % len(keys)], b"%d" % i, ms=i + 1))
        cluster.pass_ms(10)
    assert tree_fits(cluster, "n1", GROUP)


def test_a_rebuilt_group_is_to_be_compared_with_every_peer() -> None:
    cluster = Cluster(3, config={"merkle_checkpoint_delay_ms": NEVER})
    give(cluster, "n1", record(keys_of(cluster, GROUP, 1)[0]))
    cluster.restart("n1")
    cluster.pass_ms(3_000)
    wanted = cluster.nodes["n1"].context.tasks.repair_queue
    assert (keyspace_of(cluster), GROUP, "n2") in wanted
    assert (keyspace_of(cluster), GROUP, "n3") in wanted


def test_a_group_in_which_damage_was_seen_is_rebuilt_without_that_row() -> None:
    cluster, keys = crashed(3)
    cluster.pass_ms(3_000)
    cluster.corrupt_row("n1", keys[1])
    cluster.request(GetRequest("default", [keys[1]]))
    assert not cluster.nodes["n1"].context.store.trees.is_known(keyspace_of(cluster), GROUP)
    cluster.pass_ms(3_000)
    assert tree_fits(cluster, "n1", GROUP)
    assert cluster.nodes["n1"].context.store.trees.drifts == 0


@pytest.mark.parametrize("wants", [GetRequest, PutRequest])
def test_a_damaged_row_that_is_asked_for_all_the_time_holds_up_no_rebuild(wants: type) -> None:
    cluster, keys = crashed(3, repair_pause_ms=20, repair_page_rows=1)
    cluster.corrupt_row("n1", keys[1])
    for _ in range(300):
        cluster.request(wants("default", [keys[1]], *([[b"w"]] if wants is PutRequest else [])))
        cluster.pass_ms(10)
    assert all(tree_fits(cluster, "n1", group) for group in range(64))


def test_a_group_that_is_disturbed_all_the_time_does_not_hold_up_the_others() -> None:
    cluster, _ = crashed(3, repair_pause_ms=20, repair_page_rows=1)
    trees, keyspace = cluster.nodes["n1"].context.store.trees, keyspace_of(cluster)
    for _ in range(300):
        trees.invalidate(keyspace, GROUP)
        cluster.pass_ms(10)
    assert [group for group in range(64) if not trees.is_known(keyspace, group)] == [GROUP]


@pytest.mark.parametrize("wants", [GetRequest, PutRequest])
def test_a_row_that_was_only_misread_once_counts_again(wants: type) -> None:
    cluster, keys = crashed(3)
    cluster.pass_ms(3_000)
    cluster.corrupt_row("n1", keys[1])
    cluster.request(GetRequest("default", [keys[1]]))
    cluster.pass_ms(3_000)
    cluster.corrupt_row("n1", keys[1])  # back: the disk read it wrong, it did not lie wrong
    cluster.request(wants("default", [keys[1]], *([[b"w"]] if wants is PutRequest else [])))
    cluster.pass_ms(3_000)
    assert tree_fits(cluster, "n1", GROUP)


def test_a_scrub_finds_damage_that_nobody_asked_for_and_it_is_healed() -> None:
    config = {"repair": True, "scrub_interval_ms": 2_000, "corruption_repair_delay_ms": 1_000}
    cluster = Cluster(3, config={"cache_bytes_max": 0, **config})
    (key,) = keys_of(cluster, GROUP, 1)
    for node in cluster.nodes:
        give(cluster, node, record(key))
    cluster.corrupt_row("n2", key)
    assert row_of(cluster, "n2", key) is CORRUPT
    cluster.pass_ms(9_000)
    assert isinstance(row_of(cluster, "n2", key), Record)
    assert cluster.nodes["n2"].context.store.trees.drifts == 0
    assert tree_fits(cluster, "n2", GROUP)
    assert cluster.nodes["n2"].context.metrics.scrubbed_groups >= 64


def test_a_scrub_counts_a_tree_that_drifted_and_sets_it_right_on_disk_as_well() -> None:
    cluster = Cluster(1, config={"scrub_interval_ms": 4_000, "merkle_checkpoint_delay_ms": 500})
    (key,) = keys_of(cluster, GROUP, 1)
    give(cluster, "n1", record(key))
    cluster.pass_ms(1_500)
    where = (keyspace_of(cluster), GROUP, key)
    cluster.disks["n1"].rows[where] = record(key, b"behind our back", ms=5)
    cluster.pass_ms(8_000)
    assert cluster.nodes["n1"].context.store.trees.drifts == 1
    assert tree_fits(cluster, "n1", GROUP)
    cluster.restart("n1")
    assert tree_fits(cluster, "n1", GROUP)


def test_a_keyspace_that_is_dropped_during_a_scrub_is_no_drift() -> None:
    config = {"scrub_interval_ms": 1_000, "repair_pause_ms": 50}
    cluster = warm_cluster(config=config)
    cluster.request(CreateKeyspace(KeyspaceSettings("a", groups=16)))
    for start in (0, 1_000):  # more than one step of the sweep removes
        keys = [b"%d" % i for i in range(start, start + 1_000)]
        cluster.request(PutRequest("a", keys, keys))
    rebuilds = [node._scrubber for node in cluster.nodes.values()]
    while not all(rebuild._to_scrub for rebuild in rebuilds):
        cluster.pass_ms(10)
    cluster.request(DropKeyspace("a"))
    cluster.pass_ms(10_000)
    assert [node.context.store.trees.drifts for node in cluster.nodes.values()] == [0, 0, 0]
    tasks = cluster.nodes["n1"].context.tasks.statuses(0)
    assert all(task.done == task.total for task in tasks if task.state == TaskState.DONE.value)
