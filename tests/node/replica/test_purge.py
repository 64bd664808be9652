"""Tests for purging tombstones and expired records below the GC watermark."""

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, make_expiry_record, make_record, make_value_record, merge
from dynakv.core.store.operations import PurgeRecords, ScanRecords
from dynakv.core.topology.layout import NodeId
from dynakv.node.replica.purge import Purger, purge_rows
from tests.support.cluster import START, Cluster, warm_cluster
from tests.support.repair import keys_of, record, write_to
from tests.support.tombstone_gc import CUTOFF, LATER_CUTOFF, OLD_MS, GCDriver, gc_cluster

T_OLD = make_timestamp(OLD_MS)


def test_an_old_tombstone_and_an_old_expired_value_are_purged() -> None:
    for row in (
        make_record(b"k", None, 0, T_OLD, 9),
        make_record(b"k", b"v", OLD_MS + 1_000, T_OLD, 9),
    ):
        gc = GCDriver(gc_cluster())
        gc.write("n1", row)
        gc.run_gc("n1")
        assert gc.cluster.rows(b"k") == {}
        assert gc.cluster.nodes["n1"].context.metrics.gc_purged_records == 1


def test_live_and_recent_records_are_kept() -> None:
    tombstone = make_record(b"k", None, 0, T_OLD, 9)
    for row in (
        make_record(b"k", b"v", 0, T_OLD, 9),
        make_record(b"k", None, 0, CUTOFF + 1, 9),
        make_record(b"k", b"v", (CUTOFF >> 16) + 1, T_OLD, 9),  # Expires just after the cutoff.
        merge(tombstone, make_expiry_record(b"k", 0, CUTOFF + 1, 9)),
        make_record(b"k", b"", 0, T_OLD, 9),  # An empty value is not a tombstone.
    ):
        gc = GCDriver(gc_cluster())
        gc.write("n1", row)
        gc.run_gc("n1")
        assert gc.cluster.rows(b"k") == {"n1": row}


def test_a_purge_updates_the_cache_and_the_merkle_tree() -> None:
    gc = GCDriver(gc_cluster())
    node = gc.cluster.nodes["n1"]
    root = node.context.store.trees.root(gc.keyspace, gc.group)
    gc.write("n1", make_record(b"k", None, 0, T_OLD, 9))
    assert gc.read("n1").records[0] is not None
    gc.run_gc("n1")
    assert node.context.store.trees.root(gc.keyspace, gc.group) == root
    assert gc.read("n1").records == [None]
    assert gc.read("n1").watermarks == [CUTOFF]


def test_a_row_written_after_the_scan_is_kept() -> None:
    gc = GCDriver(gc_cluster())
    cluster = gc.cluster
    gc.write("n1", make_record(b"k", None, 0, T_OLD, 9))
    gc.raise_fence("n1")
    gc.raise_watermark("n1")
    cluster.hold_disk("n1")
    cluster.pass_ms(100)  # The page has been requested.
    (page,) = [
        request for request in cluster.held_disks["n1"] if isinstance(request.message, ScanRecords)
    ]
    newer = make_record(b"k", b"new", 0, make_timestamp(START.wall_ms), 9)
    response = cluster.disks["n1"].serve(page.message)
    cluster.held_disks["n1"].remove(page)
    cluster.release_disk("n1")
    gc.write("n1", newer)
    cluster.nodes["n1"].handle_response(page.call_id, response, cluster.clock_of("n1"))
    cluster.pass_ms(100)
    assert [a for _, a in cluster.sent if isinstance(a.message, PurgeRecords)]
    assert cluster.rows(b"k") == {"n1": newer}
    assert cluster.nodes["n1"].context.metrics.gc_purged_records == 0


def test_a_group_with_many_pages_is_purged_completely() -> None:
    gc, dead = _many_tombstones()
    gc.run_gc("n1")
    gc.cluster.pass_ms(500)
    assert _remaining_keys(gc.cluster) == []
    assert gc.cluster.nodes["n1"].context.metrics.gc_purged_records == dead


def test_large_values_are_purged_a_few_at_a_time() -> None:
    value = bytes(limits.storage.REPLACED_BYTES_MAX // 3 - len(b"t0"))  # Keys count too.
    gc = _with_rows([make_record(b"t%d" % i, value, OLD_MS + 1_000, T_OLD, 9) for i in range(7)])
    gc.run_gc("n1")
    assert _remaining_keys(gc.cluster) == []
    drops = [a.message for _, a in gc.cluster.sent if isinstance(a.message, PurgeRecords)]
    assert [len(drop.keys) for drop in drops] == [3, 3, 1]


def test_rows_of_unknown_size_are_purged_a_few_at_a_time() -> None:
    cluster = warm_cluster()
    context, group = cluster.nodes["n1"].context, 5
    keys = keys_of(cluster, group, 7)
    large = [record(key, bytes(limits.storage.REPLACED_BYTES_MAX // 3 + 1)) for key in keys]
    root = context.store.trees.root(cluster.keyspace_id, group)
    write_to(cluster, "n1", *large)
    responses: list[list[Record | None]] = []
    seen = [*large[:5], record(large[5].key, b"other"), large[6]]
    cluster.sent.clear()
    purge_rows(context.store, context.metrics, cluster.keyspace_id, group, seen, responses.append)
    cluster.run()
    purges = [
        request.message for _, request in cluster.sent if isinstance(request.message, PurgeRecords)
    ]
    assert [len(message.keys) for message in purges] == [7, 4]
    assert [[row and row.key for row in rows] for rows in responses] == [[*keys[:5], None, keys[6]]]
    write_to(cluster, "n1", record(keys[5], None, ms=1))
    purge_rows(
        context.store,
        context.metrics,
        cluster.keyspace_id,
        group,
        [record(keys[5], None, ms=1)],
        responses.append,
    )
    cluster.run()
    assert context.store.trees.root(cluster.keyspace_id, group) == root


def test_a_purge_resumes_after_a_restart() -> None:
    gc, _ = _many_tombstones()
    cluster = gc.cluster
    gc.raise_fence("n1")
    gc.raise_watermark("n1")
    cluster.pass_ms(20)  # The first page has been purged.
    assert 0 < len(_remaining_keys(cluster)) < 2 * limits.storage.PAGE_ROWS_MAX
    cluster.restart("n1")
    cluster.pass_ms(500)
    assert _remaining_keys(cluster) == []
    cluster.sent.clear()
    cluster.restart("n1")
    cluster.pass_ms(4_000)
    scans = [a.message for _, a in cluster.sent if isinstance(a.message, ScanRecords)]
    # The one scan rebuilds the group's Merkle tree. The purge is not repeated.
    assert len([scan for scan in scans if scan.groups == [gc.group]]) == 1


def test_a_watermark_that_rises_during_a_purge_causes_another_purge() -> None:
    gc = GCDriver(gc_cluster())
    gc.raise_fence("n1", LATER_CUTOFF)
    gc.raise_watermark("n1", CUTOFF)
    gc.write("n1", make_record(b"k", None, 0, LATER_CUTOFF, 9), watermark=CUTOFF)
    gc.raise_watermark("n1", LATER_CUTOFF)
    gc.cluster.pass_ms(300)
    assert gc.cluster.rows(b"k") == {}
    assert gc.cluster.nodes["n1"].context.store.gc_watermarks.groups_to_purge() == []


def _many_tombstones() -> tuple[GCDriver, int]:
    """Return a driver for a cluster with three pages of tombstones on n1, and their number."""
    dead = 2 * limits.storage.PAGE_ROWS_MAX + 10
    return _with_rows([make_record(b"t%04d" % i, None, 0, T_OLD, 9) for i in range(dead)]), dead


def _with_rows(rows: list[Record]) -> GCDriver:
    """Return a driver for a cluster in which n1 has these rows in one group."""
    gc = GCDriver(gc_cluster())
    disk = gc.cluster.disks["n1"]
    disk.rows.update({(gc.keyspace, gc.group, row.key): row for row in rows})
    gc.cluster.restart("n1")
    return gc


def _remaining_keys(cluster: Cluster) -> list[bytes]:
    return [key for _, _, key in cluster.disks["n1"].rows if key.startswith(b"t")]


def test_a_purgeable_row_stored_after_the_purge_is_removed_by_repair() -> None:
    cluster = gc_cluster(cache_bytes_max=0)
    gc = GCDriver(cluster)
    gc.run_gc()
    # A tombstone that is older than every watermark.
    placeholder = make_value_record(b"k", None, 0, 0)
    row_id = (gc.keyspace, gc.group, b"k")
    for holder, other in (("n1", "n3"), ("n3", "n1")):
        context = cluster.nodes[holder].context
        cluster.disks[holder].rows[row_id] = placeholder
        context.store.trees.update(*row_id, None, placeholder)
        ended: list[object] = []
        sync = cluster.nodes["n1"].anti_entropy.repair_group
        sync(gc.keyspace, gc.group, NodeId("n3"), ended.append)
        cluster.pass_ms(200)
        assert len(ended) == 1
        assert cluster.rows(b"k") == {}, f"{holder} keeps it, {other} has none"
        roots = {
            node.context.store.trees.root(gc.keyspace, gc.group) for node in cluster.nodes.values()
        }
        assert len(roots) == 1


def test_a_purge_is_a_task_that_counts_its_groups() -> None:
    gc = GCDriver(gc_cluster())
    gc.run_gc()
    tasks = gc.cluster.nodes["n1"].context.tasks.statuses(gc.cluster.now.mono_ms)
    assert [(t.kind, t.state, t.done, t.total) for t in tasks] == [("cleanup", "done", 1, 1)]


def test_queued_groups_are_included_in_the_task() -> None:
    gc = GCDriver(gc_cluster())
    node = gc.cluster.nodes["n1"]
    gc.cluster.hold_disk("n1")
    for group in range(3):
        node.context.store.gc_watermarks.raise_fence(gc.keyspace, group, CUTOFF)
        node.context.store.gc_watermarks.request_watermark(gc.keyspace, group, CUTOFF)
        node.context.store.gc_watermarks.activate_watermark(gc.keyspace, group, CUTOFF)
        node._purger.on_watermark_raised(gc.keyspace, group)
    gc.cluster.pass_ms(100)
    (task,) = node.context.tasks.statuses(gc.cluster.now.mono_ms)
    assert (task.state, task.done, task.total) == ("running", 0, 3)


def test_a_replica_that_missed_the_watermark_learns_it_from_a_repair_session() -> None:
    gc = _purged_except_on("n3")
    cluster = gc.cluster
    ended: list[object] = []
    cluster.nodes["n1"].anti_entropy.repair_group(gc.keyspace, gc.group, NodeId("n3"), ended.append)
    cluster.pass_ms(500)
    assert len(ended) == 1
    assert (
        cluster.nodes["n3"].context.store.gc_watermarks.watermark(gc.keyspace, gc.group) == CUTOFF
    )
    assert cluster.rows(b"k") == {}


def _purged_except_on(node: str) -> GCDriver:
    """Return a driver for a cluster in which only `node` has not purged a tombstone."""
    gc = GCDriver(gc_cluster())
    for replica in ("n1", "n2", "n3"):
        gc.write(replica, make_record(b"k", None, 0, T_OLD, 9))
    gc.run_gc(*(replica for replica in ("n1", "n2", "n3") if replica != node))
    assert list(gc.cluster.rows(b"k")) == [node]
    return gc


def test_a_group_handed_off_during_its_purge_loses_its_watermark() -> None:
    gc = GCDriver(gc_cluster())
    gc.write("n1", make_record(b"k", None, 0, T_OLD, 9))
    gc.raise_fence("n1")
    gc.raise_watermark("n1")
    gc_watermarks = gc.cluster.nodes["n1"].context.store.gc_watermarks
    gc_watermarks.remove_group(gc.keyspace, gc.group)
    gc.cluster.pass_ms(1_000)
    assert gc_watermarks.watermark(gc.keyspace, gc.group) == 0


def test_many_queued_groups_of_a_dropped_keyspace_are_skipped() -> None:
    cluster = warm_cluster(config={"gc_pause_ms": 10})
    purger = Purger(cluster.nodes["n1"].context)
    for group in range(2_000):
        purger.on_watermark_raised(99, group)
    purger.on_watermark_raised(cluster.keyspace_id, 0)
    cluster.sent.clear()
    cluster.pass_ms(100)
    assert [
        request.message.groups
        for _, request in cluster.sent
        if isinstance(request.message, ScanRecords)
    ]
