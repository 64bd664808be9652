"""Tests that the rows of dropped keyspaces are deleted in small steps, also across restarts."""

from copy import deepcopy

from msgspec import msgpack

from dynakv import limits
from dynakv.core.record import make_record
from dynakv.core.statemachine.schema import system_keyspaces
from dynakv.core.store import metadata, operations
from dynakv.core.topology.keyspace_changes import CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import KeyspaceSettings, Mode, NodeId
from dynakv.node.hints.store import hint_keyspace_id
from dynakv.node.messages.client import PutRequest
from dynakv.node.state.tasks import TaskKind, TaskState
from tests.support.cluster import Cluster, warm_cluster

ROWS = 3 * limits.topology.CLEANUP_ROWS_MAX


def filled_cluster() -> tuple[Cluster, int]:
    """Return a cluster whose keyspace `x` has many rows on every disk, and the keyspace's ID."""
    cluster = warm_cluster()
    cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=4)))
    keyspace = cluster.nodes["n1"].context.topology.by_name["x"].keyspace_id
    for disk in cluster.disks.values():
        for i in range(ROWS):
            disk.rows[keyspace, i % 4, b"%d" % i] = make_record(b"%d" % i, b"v", 0, 1 << 40, 1)
    return cluster, keyspace


def row_counts(cluster: Cluster, keyspace: int) -> list[int]:
    return [sum(w[0] == keyspace for w in disk.rows) for disk in cluster.disks.values()]


def test_rows_are_removed_step_by_step_with_pauses() -> None:
    cluster, keyspace = filled_cluster()
    others = [len(cluster.data_rows(node)) - ROWS for node in cluster.nodes]
    cluster.request(DropKeyspace("x"))
    assert row_counts(cluster, keyspace) == [ROWS - limits.topology.CLEANUP_ROWS_MAX] * 3
    cluster.pass_ms(limits.topology.CLEANUP_PAUSE_MS - 20)
    assert row_counts(cluster, keyspace) == [ROWS - limits.topology.CLEANUP_ROWS_MAX] * 3
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    assert row_counts(cluster, keyspace) == [0, 0, 0]
    assert [len(cluster.data_rows(node)) for node in cluster.nodes] == others
    assert all(
        len(request.message.keys) <= limits.topology.CLEANUP_ROWS_MAX
        for _, request in cluster.sent
        if isinstance(request.message, operations.RemoveRows)
    )


def test_operators_see_how_many_rows_were_removed() -> None:
    cluster, _ = filled_cluster()
    cluster.request(DropKeyspace("x"))
    context = cluster.nodes["n1"].context
    (task,) = [t for t in context.tasks.statuses(0) if t.kind == TaskKind.CLEANUP.value]
    assert (task.state, task.done) == (TaskState.RUNNING.value, limits.topology.CLEANUP_ROWS_MAX)
    assert task.subject == "rows of dropped keyspaces"
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    (task,) = [t for t in context.tasks.statuses(0) if t.kind == TaskKind.CLEANUP.value]
    assert (task.state, task.done) == (TaskState.DONE.value, ROWS)


def test_cleanup_resumes_after_a_restart() -> None:
    cluster, keyspace = filled_cluster()
    cluster.request(DropKeyspace("x"))
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.pass_ms(10 * limits.topology.CLEANUP_PAUSE_MS)
    assert row_counts(cluster, keyspace) == [0, 0, 0]


def test_a_second_drop_during_the_first_is_not_missed() -> None:
    cluster, keyspace = filled_cluster()
    cluster.request(CreateKeyspace(KeyspaceSettings("y", groups=4)))
    other = cluster.nodes["n1"].context.topology.by_name["y"].keyspace_id
    for disk in cluster.disks.values():
        disk.rows[other, 0, b"k"] = make_record(b"k", b"v", 0, 1 << 40, 1)
    cluster.request(DropKeyspace("x"))
    cluster.request(DropKeyspace("y"))
    cluster.pass_ms(20 * limits.topology.CLEANUP_PAUSE_MS)
    assert row_counts(cluster, keyspace) == row_counts(cluster, other) == [0, 0, 0]


def test_a_start_without_orphaned_rows_removes_nothing() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    rows = [len(cluster.data_rows(node)) for node in cluster.nodes]
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.pass_ms(500)
    assert [len(cluster.data_rows(node)) for node in cluster.nodes] == rows


def test_rows_of_a_keyspace_created_during_the_search_are_kept() -> None:
    cluster = warm_cluster()
    cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=4)))
    cluster.request(PutRequest("x", [b"k"], [b"v"], w=3))
    keyspace = cluster.nodes["n1"].context.topology.by_name["x"].keyspace_id
    cleanup = cluster.nodes["n1"]._layout_sync.cleanup
    cleanup._on_orphans_found(operations.FindOrphanedRowsResult(keyspace, [0], [b"k"]))
    cluster.pass_ms(1_000)
    assert [sum(w[2] == b"k" for w in disk.rows) for disk in cluster.disks.values()] == [1, 1, 1]


def test_the_group_metadata_of_a_dropped_keyspace_is_deleted() -> None:
    cluster, keyspace = filled_cluster()
    for disk in cluster.disks.values():
        disk.metadata[metadata.group_key(metadata.GC_STATE, keyspace, 2)] = b"\x93\x00\x00\x00"
    cluster.request(DropKeyspace("x"))
    names = [name for disk in cluster.disks.values() for name in disk.metadata]
    assert not [name for name in names if f"{keyspace:016x}" in name]


def test_hints_of_existing_keyspaces_are_kept() -> None:
    cluster = warm_cluster()
    system_keyspace = hint_keyspace_id(
        NodeId("n2"), cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    )
    cluster.disks["n1"].rows[system_keyspace, 0, b"h"] = make_record(b"h", b"v", 0, 1 << 40, 1)
    cluster.nodes["n1"]._layout_sync.cleanup._start_scan()
    cluster.pass_ms(10)
    assert (system_keyspace, 0, b"h") in cluster.disks["n1"].rows


def test_the_system_keyspaces_of_existing_raft_keyspaces_are_kept() -> None:
    cluster = Cluster(mode=Mode.RAFT)
    unloaded = 1_000  # Use a group that is never loaded, because loading deletes unused rows.
    for disk in cluster.disks.values():
        for system_keyspace in system_keyspaces(cluster.keyspace_id):
            disk.rows[system_keyspace, unloaded, b"kept"] = make_record(
                b"kept", b"v", 0, 1 << 40, 1
            )
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    for disk in cluster.disks.values():
        kept = {where[0] for where in disk.rows if where[2] == b"kept"}
        assert kept == set(system_keyspaces(cluster.keyspace_id))


def test_rows_are_kept_if_the_layout_lacks_their_keyspace_without_a_drop() -> None:
    cluster, keyspace = filled_cluster()
    disk = cluster.disks["n3"]
    gc_state = metadata.group_key(metadata.GC_STATE, keyspace, 2)
    disk.metadata[gc_state] = b"\x93\x00\x00\x00"
    del disk.metadata[metadata.LAYOUT]  # The node starts with the layout from before the creation.
    cluster.hold("n1")
    cluster.hold("n2")
    cluster.restart("n3")
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    assert "x" not in cluster.nodes["n3"].context.topology.by_name
    assert row_counts(cluster, keyspace) == [ROWS] * 3
    assert gc_state in disk.metadata


def test_unknown_rows_are_reported_and_do_not_block_the_cleanup() -> None:
    cluster, keyspace = filled_cluster()
    for unknown in (7, (1 << 64) - 1):
        cluster.disks["n1"].rows[unknown, 0, b"k"] = make_record(b"k", b"v", 0, 1 << 40, 1)
    cluster.request(DropKeyspace("x"))
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    assert row_counts(cluster, keyspace) == [0, 0, 0]
    assert row_counts(cluster, 7) == row_counts(cluster, (1 << 64) - 1) == [1, 0, 0]
    assert sum(entry.event == "unknown_rows_kept" for entry in cluster.events) == 2


def test_rows_are_deleted_after_a_restore_has_skipped_the_layout_of_the_drop() -> None:
    cluster, keyspace = filled_cluster()
    snapshot = deepcopy(cluster.disks["n3"])
    cluster.request(DropKeyspace("x"))
    cluster.request(CreateKeyspace(KeyspaceSettings("y", groups=4)))
    snapshot.metadata[metadata.LAYOUT] = cluster.disks["n3"].metadata[metadata.LAYOUT]
    cluster.disks["n3"] = snapshot
    cluster.restart("n3")
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    assert row_counts(cluster, keyspace) == [0, 0, 0]
    assert keyspace not in metadata.stored_keyspaces(snapshot.metadata)[0]


def test_hints_for_a_node_that_is_no_longer_a_member_are_deleted_at_startup() -> None:
    cluster = warm_cluster()
    disk = cluster.disks["n1"]
    numbers, peers = metadata.stored_keyspaces(disk.metadata)
    disk.metadata[metadata.STORED_KEYSPACES] = msgpack.encode((numbers, [*peers, "n9"]))
    hints = hint_keyspace_id(NodeId("n9"), cluster.keyspace_id)
    disk.rows[hints, 0, b"h"] = make_record(b"h", b"v", 0, 1 << 40, 1)
    cluster.restart("n1")
    cluster.pass_ms(2 * limits.topology.CLEANUP_PAUSE_MS)
    assert row_counts(cluster, hints) == [0, 0, 0]
    assert metadata.stored_keyspaces(disk.metadata) == (numbers, peers)
