"""Tests for removing the hints of dropped keyspaces and removed members."""

import pytest

from dynakv import limits
from dynakv.core.store import metadata
from dynakv.core.store.operations import RemoveRows
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.client import PutRequest
from tests.support.cluster import Cluster
from tests.support.hints import SECOND, cluster_with_hints, count_keys_on


def drop_keyspace(cluster: Cluster) -> None:
    cluster.nodes["n1"].hints.remove_keyspace(cluster.keyspace_id)
    cluster.run()


def cleanup_entries(cluster: Cluster) -> list[str]:
    return [
        name for name in cluster.disks["n1"].metadata if name.startswith(metadata.DROPPED_HINTS)
    ]


def test_the_hints_of_a_dropped_keyspace_are_removed_and_never_delivered() -> None:
    cluster = cluster_with_hints("n3", keys=30)
    drop_keyspace(cluster)
    assert cluster.nodes["n1"].hints.pending() == []
    cluster.unreachable.clear()
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert count_keys_on(cluster, "n3") == 0
    assert cleanup_entries(cluster) == []


def test_repair_queue_entries_of_a_dropped_keyspace_are_removed() -> None:
    cluster = cluster_with_hints("n3")
    cluster.nodes["n1"].context.tasks.repair_queue.add(cluster.keyspace_id, 1, "n3")  # type: ignore[arg-type]
    drop_keyspace(cluster)
    assert len(cluster.nodes["n1"].context.tasks.repair_queue) == 0


def test_a_new_member_loses_no_writes_to_the_cleanup_of_a_former_one() -> None:
    """Both members have the same node ID, and therefore the same system keyspace."""
    cluster = cluster_with_hints("n3", keys=30)
    node = cluster.nodes["n1"]
    drop_keyspace(cluster)
    assert cleanup_entries(cluster) != []
    names = [b"new%d" % i for i in range(20)]
    groups = node.context.topology.by_name["default"].groups_of(names)
    cluster.request(PutRequest("default", names, [b"v"] * len(names)))
    cluster.pass_ms(8 * SECOND)
    assert cleanup_entries(cluster) == []
    queue = node.context.tasks.repair_queue
    assert all((cluster.keyspace_id, group, NodeId("n3")) in queue for group in groups)
    cluster.put(b"later", b"v")
    cluster.pass_ms(SECOND)
    assert list(cluster.hints("n1", "n3")) == [b"later"]


def test_the_cleanup_resumes_after_a_restart() -> None:
    cluster = cluster_with_hints("n3", keys=30)
    drop_keyspace(cluster)
    assert len(cluster.hints("n1", "n3")) > 0
    assert len(cleanup_entries(cluster)) == 1
    cluster.nodes["n1"] = cluster.start("n1", starts=2)
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert cleanup_entries(cluster) == []


def test_the_cleanup_continues_after_an_empty_page(monkeypatch: pytest.MonkeyPatch) -> None:
    """The database still lists removed rows until the commit log has been flushed into it."""
    monkeypatch.setattr(limits.storage, "PAGE_ROWS_MAX", 4)
    cluster = cluster_with_hints("n3", keys=30, groups=1)
    disk = cluster.disks["n1"]
    hints = sorted(row_id for row_id in disk.rows if row_id[0] != cluster.keyspace_id)
    for system_keyspace, group, key in hints[:20]:
        disk.serve(RemoveRows(system_keyspace, [group], [key]))
    drop_keyspace(cluster)
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert cleanup_entries(cluster) == []
