"""Claims about `dynakv.node.topology.cleanup`: dropped rows go in small steps, across restarts."""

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


def filled() -> tuple[Cluster, int]:
    """Return a cluster whose keyspace `x` has many rows on every disk, and its id."""
    cluster = warm_cluster()
    cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=4)))
    keyspace = cluster.nodes["n1"].context.topology.by_name["x"].keyspace_id
    for disk in cluster.disks.values():
        for i in range(ROWS):
            disk.rows[keyspace, i % 4, b"%d" % i] = make_record(b"%d" % i, b"v", 0, 1 << 40, 1)
    return cluster, keyspace


def left(cluster: Cluster, keyspace: int) -> list[int]:
    return [sum(w[0] == keyspace for w in disk.rows) for disk in cluster.disks.values()]


def test_rows_are_removed_step_by_step_with_pauses() -> None:
    cluster, keyspace = filled()
    others = [len(cluster.data_rows(node)) - ROWS for node in cluster.nodes]
    cluster.request(DropKeyspace("x"))
    assert left(cluster, keyspace) == [ROWS - limits.topology.CLEANUP_ROWS_MAX] * 3
    cluster.pass_ms(limits.topology.CLEANUP_PAUSE_MS - 20)
    assert left(cluster, keyspace) == [ROWS - limits.topology.CLEANUP_ROWS_MAX] * 3
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    assert left(cluster, keyspace) == [0, 0, 0]
    assert [len(cluster.data_rows(node)) for node in cluster.nodes] == others
    assert all(
        len(ask.message.keys) <= limits.topology.CLEANUP_ROWS_MAX
        for _, ask in cluster.sent
        if isinstance(ask.message, operations.RemoveRows)
    )


def test_operators_see_how_many_rows_were_removed() -> None:
    cluster, _ = filled()
    cluster.request(DropKeyspace("x"))
    context = cluster.nodes["n1"].context
    (task,) = [t for t in context.tasks.statuses(0) if t.kind == TaskKind.CLEANUP.value]
    assert (task.state, task.done) == (TaskState.RUNNING.value, limits.topology.CLEANUP_ROWS_MAX)
    assert task.subject == "rows of dropped keyspaces"
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    (task,) = [t for t in context.tasks.statuses(0) if t.kind == TaskKind.CLEANUP.value]
    assert (task.state, task.done) == (TaskState.DONE.value, ROWS)


def test_a_restart_goes_on_where_the_last_life_ended() -> None:
    cluster, keyspace = filled()
    cluster.request(DropKeyspace("x"))
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.pass_ms(10 * limits.topology.CLEANUP_PAUSE_MS)
    assert left(cluster, keyspace) == [0, 0, 0]


def test_a_second_drop_during_the_first_is_not_missed() -> None:
    cluster, keyspace = filled()
    cluster.request(CreateKeyspace(KeyspaceSettings("y", groups=4)))
    other = cluster.nodes["n1"].context.topology.by_name["y"].keyspace_id
    for disk in cluster.disks.values():
        disk.rows[other, 0, b"k"] = make_record(b"k", b"v", 0, 1 << 40, 1)
    cluster.request(DropKeyspace("x"))
    cluster.request(DropKeyspace("y"))
    cluster.pass_ms(20 * limits.topology.CLEANUP_PAUSE_MS)
    assert left(cluster, keyspace) == left(cluster, other) == [0, 0, 0]


def test_a_start_without_strays_removes_nothing() -> None:
    cluster = warm_cluster()
    cluster.put(b"k", b"v")
    rows = [len(cluster.data_rows(node)) for node in cluster.nodes]
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.pass_ms(500)
    assert [len(cluster.data_rows(node)) for node in cluster.nodes] == rows


def test_rows_of_a_keyspace_that_was_made_while_the_disk_looked_stay() -> None:
    cluster = warm_cluster()
    cluster.request(CreateKeyspace(KeyspaceSettings("x", groups=4)))
    cluster.request(PutRequest("x", [b"k"], [b"v"], w=3))
    keyspace = cluster.nodes["n1"].context.topology.by_name["x"].keyspace_id
    sweeper = cluster.nodes["n1"]._layout_sync.cleanup
    sweeper._on_orphans_found(operations.FindOrphanedRowsResult(keyspace, [0], [b"k"]))
    cluster.pass_ms(1_000)
    assert [sum(w[2] == b"k" for w in disk.rows) for disk in cluster.disks.values()] == [1, 1, 1]


def test_facts_about_the_groups_of_a_dropped_keyspace_are_forgotten() -> None:
    cluster, keyspace = filled()
    for disk in cluster.disks.values():
        disk.metadata[metadata.group_key(metadata.GC_STATE, keyspace, 2)] = b"\x93\x00\x00\x00"
    cluster.request(DropKeyspace("x"))
    known = [name for disk in cluster.disks.values() for name in disk.metadata]
    assert not [name for name in known if f"{keyspace:016x}" in name]


def test_hints_of_living_keyspaces_are_no_strays() -> None:
    cluster = warm_cluster()
    hidden = hint_keyspace_id(
        NodeId("n2"), cluster.nodes["n1"].context.topology.by_name["default"].keyspace_id
    )
    cluster.disks["n1"].rows[hidden, 0, b"h"] = make_record(b"h", b"v", 0, 1 << 40, 1)
    cluster.nodes["n1"]._layout_sync.cleanup._start_scan()
    cluster.pass_ms(10)
    assert (hidden, 0, b"h") in cluster.disks["n1"].rows


def test_the_rows_of_raft_groups_stay_as_long_as_their_keyspace() -> None:
    cluster = Cluster(mode=Mode.RAFT)
    unloaded = 1_000  # a group removes its unused rows itself when it is loaded
    for disk in cluster.disks.values():
        for hidden in system_keyspaces(cluster.keyspace_id):
            disk.rows[hidden, unloaded, b"kept"] = make_record(b"kept", b"v", 0, 1 << 40, 1)
        disk.rows[7, 0, b"stray"] = make_record(b"stray", b"v", 0, 1 << 40, 1)
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.pass_ms(5 * limits.topology.CLEANUP_PAUSE_MS)
    for disk in cluster.disks.values():
        kept = {where[0] for where in disk.rows if where[2] == b"kept"}
        assert kept == set(system_keyspaces(cluster.keyspace_id))
        assert [where for where in disk.rows if where[2] == b"stray"] == []
