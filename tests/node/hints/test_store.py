"""Tests for the storage format of hints and for their bookkeeping."""

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import (
    make_expiry_record,
    make_record,
    make_value_record,
    merge,
)
from dynakv.core.topology.layout import NodeId
from dynakv.node.hints.store import (
    HintBacklog,
    HintTarget,
    hint_bytes,
    hint_keyspace_id,
    newest_stamp_ms,
)

N2, N3 = NodeId("n2"), NodeId("n3")


def test_each_target_and_keyspace_has_its_own_system_keyspace() -> None:
    ids = {hint_keyspace_id(peer, keyspace) for peer in (N2, N3) for keyspace in (1, 2)}
    assert len(ids) == 4
    assert all(0 <= one < 1 << 64 for one in ids)


def test_the_system_keyspace_id_is_stable() -> None:
    assert hint_keyspace_id(N2, 0x0123456789ABCDEF) == 0x750B348F3D06777E


def test_the_age_of_a_hint_is_that_of_its_newest_register() -> None:
    value = make_value_record(b"k", b"v", make_timestamp(1_000), 1)
    expiry = make_expiry_record(b"k", 0, make_timestamp(9_000), 1)
    assert newest_stamp_ms(value) == 1_000
    assert newest_stamp_ms(merge(value, expiry)) == 9_000


def test_a_hint_counts_its_key_value_and_overhead_and_a_missing_row_counts_zero() -> None:
    assert (
        hint_bytes(make_record(b"key", b"value", 0, 1, 1))
        == 8 + limits.repair.HINT_ROW_OVERHEAD_BYTES
    )
    assert (
        hint_bytes(make_record(b"key", None, 0, 1, 1)) == 3 + limits.repair.HINT_ROW_OVERHEAD_BYTES
    )
    assert hint_bytes(None) == 0


def test_a_target_sums_the_totals_of_its_stores() -> None:
    target = HintTarget(N2)
    one, other = HintBacklog(target, 1, 4), HintBacklog(target, 2, 4)
    record = make_record(b"k", b"v", 0, make_timestamp(5), 1)
    one.record_write(3, None, record)
    other.record_existing(10, 100)
    assert (target.rows, target.bytes) == (11, 102 + 11 * limits.repair.HINT_ROW_OVERHEAD_BYTES)
    one.reset()
    assert (target.rows, one.rows, one.oldest_ms) == (10, 0, None)


def test_hints_of_earlier_runs_may_be_in_any_group_and_of_any_age() -> None:
    store = HintBacklog(HintTarget(N2), 1, 4)
    store.record_existing(1, 10)
    assert (list(store.groups), store.oldest_ms) == ([0, 1, 2, 3], 0)


def test_stores_with_hints_are_served_in_round_robin_order() -> None:
    target = HintTarget(N2)
    for keyspace in (1, 2, 3):
        store = target.backlogs[keyspace] = HintBacklog(target, keyspace, 4)
        if keyspace != 2:
            store.groups[0] = None
    turns = [target.next_backlog() for _ in range(3)]
    assert [store.keyspace_id for store in turns if store] == [1, 3, 1]
