"""Claims about `dynakv.node.hints.store`: a dropped keyspace leaves no hints, in any life.

Claims about `dynakv.node.hints.store`: where hints lie, and what they count for.
"""

import pytest
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import (
    CORRUPT,
    Record,
    make_expiry_record,
    make_record,
    make_value_record,
    merge,
)
from dynakv.core.store import metadata
from dynakv.core.store.operations import PurgeRecords, RemoveRows
from dynakv.core.topology.layout import NodeId
from dynakv.node.hints.store import (
    HintStore,
    HintTarget,
    hint_bytes,
    hint_keyspace_id,
    newest_stamp_ms,
)
from dynakv.node.messages.client import PutRequest
from tests.node.hints.test_delivery import SECOND, away, held_by
from tests.support.cluster import Cluster


def forget(cluster: Cluster) -> None:
    cluster.nodes["n1"].hints.remove_keyspace(cluster.keyspace_id)
    cluster.run()


def dropped(cluster: Cluster) -> list[str]:
    return [
        name for name in cluster.disks["n1"].metadata if name.startswith(metadata.DROPPED_HINTS)
    ]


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
    cluster.nodes["n1"].context.tasks.repair_queue.add(cluster.keyspace_id, 1, "n3")  # type: ignore[arg-type]
    forget(cluster)
    assert len(cluster.nodes["n1"].context.tasks.repair_queue) == 0


def test_a_new_member_of_a_name_loses_no_hint_to_the_clearing_of_the_one_before() -> None:
    """Whose hidden keyspace is the same."""
    cluster = away("n3", keys=30)
    node = cluster.nodes["n1"]
    forget(cluster)
    assert dropped(cluster) != []
    names = [b"new%d" % i for i in range(20)]
    groups = node.context.topology.by_name["default"].groups_of(names)
    cluster.request(PutRequest("default", names, [b"v"] * len(names)))
    cluster.pass_ms(8 * SECOND)
    assert dropped(cluster) == []
    marks = node.context.tasks.repair_queue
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
    drops = [ask for _, ask in cluster.sent if isinstance(ask.message, PurgeRecords)]
    assert len(drops) < 40


def test_a_page_that_shows_only_what_was_removed_is_no_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """The database lists removed rows until it has followed the log."""
    monkeypatch.setattr(limits.storage, "PAGE_ROWS_MAX", 4)
    cluster = away("n3", keys=30, groups=1)
    disk = cluster.disks["n1"]
    hints = sorted(where for where in disk.rows if where[0] != cluster.keyspace_id)
    for hidden, group, key in hints[:20]:
        disk.serve(RemoveRows(hidden, [group], [key]))
    forget(cluster)
    cluster.pass_ms(8 * SECOND)
    assert cluster.hints("n1", "n3") == {}
    assert dropped(cluster) == []


N2, N3 = NodeId("n2"), NodeId("n3")


def test_each_target_and_keyspace_has_a_hidden_keyspace_of_its_own() -> None:
    ids = {hint_keyspace_id(peer, keyspace) for peer in (N2, N3) for keyspace in (1, 2)}
    assert len(ids) == 4
    assert all(0 <= one < 1 << 64 for one in ids)


def test_the_hidden_keyspace_is_part_of_the_format_on_disk() -> None:
    assert hint_keyspace_id(N2, 0x0123456789ABCDEF) == 0x750B348F3D06777E


def test_a_hint_is_as_young_as_its_youngest_register() -> None:
    value = make_value_record(b"k", b"v", make_timestamp(1_000), 1)
    expiry = make_expiry_record(b"k", 0, make_timestamp(9_000), 1)
    assert newest_stamp_ms(value) == 1_000
    assert newest_stamp_ms(merge(value, expiry)) == 9_000


def test_a_row_weighs_key_value_and_overhead_and_nothing_if_it_is_not_there() -> None:
    assert hint_bytes(make_record(b"key", b"value", 0, 1, 1)) == 8 + limits.hints.ROW_OVERHEAD_BYTES
    assert hint_bytes(make_record(b"key", None, 0, 1, 1)) == 3 + limits.hints.ROW_OVERHEAD_BYTES
    assert hint_bytes(None) == hint_bytes(CORRUPT) == 0


def test_counts_of_all_shelves_add_up_in_their_target() -> None:
    target = HintTarget(N2)
    one, other = HintStore(target, 1, 4), HintStore(target, 2, 4)
    record = make_record(b"k", b"v", 0, make_timestamp(5), 1)
    one.record_write(3, None, record)
    other.record_existing(10, 100)
    assert (target.rows, target.bytes) == (11, 102 + 11 * limits.hints.ROW_OVERHEAD_BYTES)
    one.reset()
    assert (target.rows, one.rows, one.oldest_ms) == (10, 0, None)


def test_what_former_lives_left_may_be_in_any_group_and_of_any_age() -> None:
    shelf = HintStore(HintTarget(N2), 1, 4)
    shelf.record_existing(1, 10)
    assert (list(shelf.groups), shelf.oldest_ms) == ([0, 1, 2, 3], 0)


def test_shelves_with_hints_take_turns() -> None:
    target = HintTarget(N2)
    for keyspace in (1, 2, 3):
        shelf = target.stores[keyspace] = HintStore(target, keyspace, 4)
        if keyspace != 2:
            shelf.groups[0] = None
    turns = [target.next_store() for _ in range(3)]
    assert [shelf.keyspace_id for shelf in turns if shelf] == [1, 3, 1]
