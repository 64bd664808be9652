"""Claims about `dynakv.node.hint_clearing`: a dropped keyspace leaves no hints, in any life."""

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.store import metadata
from dynakv.core.store.operations import DropRecords, RemoveRows
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages import Put
from tests.node.cluster import Cluster
from tests.node.test_hint_delivery import SECOND, away, held_by


def forget(cluster: Cluster) -> None:
    cluster.nodes["n1"].hints.forget_keyspace(cluster.keyspace_id)
    cluster.run()


def dropped(cluster: Cluster) -> list[str]:
    return [name for name in cluster.disks["n1"].facts if name.startswith(metadata.DROPPED_HINTS)]


def test_the_hints_of_a_dropped_keyspace_are_removed_and_never_delivered() -> None:
    cluster = away("n3", keys=30)
    forget(cluster)
    assert cluster.nodes["n1"].hints.pending() == []
    cluster.unreachable.clear()
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert held_by(cluster, "n3") == 0
    assert dropped(cluster) == []


def test_marks_of_a_dropped_keyspace_are_forgotten_as_well() -> None:
    cluster = away("n3")
    cluster.nodes["n1"].context.repair_wanted.add(cluster.keyspace_id, 1, "n3")  # type: ignore[arg-type]
    forget(cluster)
    assert len(cluster.nodes["n1"].context.repair_wanted) == 0


def test_a_new_member_of_a_name_loses_no_hint_to_the_clearing_of_the_one_before() -> None:
    """Whose hidden keyspace is the same."""
    cluster = away("n3", keys=30)
    node = cluster.nodes["n1"]
    forget(cluster)
    assert dropped(cluster) != []
    names = [b"new%d" % i for i in range(20)]
    groups = node.context.by_name["default"].groups_of(names)
    cluster.ask(Put("default", names, [b"v"] * len(names)))
    cluster.pass_ms(8 * SECOND)
    assert dropped(cluster) == []
    marks = node.context.repair_wanted
    assert all((cluster.keyspace_id, group, NodeId("n3")) in marks for group in groups)
    cluster.put(b"later", b"v")
    cluster.pass_ms(SECOND)
    assert list(cluster.hints("n1", "n3")) == [b"later"]


def test_a_restart_in_between_goes_on() -> None:
    cluster = away("n3", keys=30)
    forget(cluster)
    assert len(cluster.hints("n1", "n3")) > 0
    assert len(dropped(cluster)) == 1
    cluster.nodes["n1"] = cluster.start("n1", starts=2)
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert dropped(cluster) == []


def test_a_damaged_hint_is_removed_as_well_and_ends_nothing() -> None:
    cluster = away("n3", keys=10)
    disk = cluster.disks["n1"]
    where = next(w for w in disk.rows if w[0] != cluster.keyspace_id and w[2] == b"key3")
    row = disk.rows[where]
    assert isinstance(row, Record)
    disk.rows[where] = replace(row, value=b"x")
    forget(cluster)
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    drops = [ask for _, ask in cluster.sent if isinstance(ask.message, DropRecords)]
    assert len(drops) < 40


def test_a_page_that_shows_only_what_was_removed_is_no_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """The database lists removed rows until it has followed the log."""
    monkeypatch.setattr(limits, "PAGE_ROWS_MAX", 4)
    cluster = away("n3", keys=30, groups=1)
    disk = cluster.disks["n1"]
    hints = sorted(where for where in disk.rows if where[0] != cluster.keyspace_id)
    for hidden, group, key in hints[:20]:
        disk.serve(RemoveRows(hidden, [group], [key]))
    forget(cluster)
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert dropped(cluster) == []
