"""Tests of looking up, freezing and flushing memtables."""

import pytest

from dynakv import limits
from dynakv.core.record import Record, RowKey, make_record
from dynakv.core.store.operations import ScanRecords
from dynakv.errors import StorageError
from dynakv.storage.sqlite.commit_log import Batch
from dynakv.storage.sqlite.memtable import Memtables


@pytest.fixture
def memtables() -> Memtables:
    return Memtables()


def row_key(key: bytes, keyspace: int = 1, group: int = 0) -> RowKey:
    return (keyspace, group, key)


def put(memtables: Memtables, key_tuple: RowKey, time: int | None) -> None:
    record = None if time is None else make_record(key_tuple[2], b"v", 0, time, 1)
    memtables.add_batch(Batch(1, 0, 0, {key_tuple: record}, {}), 10)


def times(memtables: Memtables, *row_keys: RowKey) -> list[int | None]:
    found, _ = memtables.lookup(row_keys)
    return [r.value_time if isinstance(r, Record) else None for r in found.values()]


def test_lookup_returns_the_newest_row_and_reports_other_keys_as_missing(
    memtables: Memtables,
) -> None:
    for time in (1, 2, 3):
        put(memtables, row_key(b"a"), time)
        assert times(memtables, row_key(b"a")) == [time]
        memtables.freeze()
        assert times(memtables, row_key(b"a")) == [time]
        memtables.finish_flush(1)
        assert times(memtables, row_key(b"a")) == [time]  # still cached
    other_keys = [row_key(b"b"), row_key(b"a", keyspace=2), row_key(b"a", group=1)]
    assert memtables.lookup(other_keys) == ({}, other_keys)


def test_a_flushed_memtable_is_dropped_when_the_next_one_is_flushed(memtables: Memtables) -> None:
    put(memtables, row_key(b"a"), 1)
    for _ in range(2):
        memtables.freeze()
        memtables.finish_flush(1)
    assert memtables.lookup([row_key(b"a")]) == ({}, [row_key(b"a")])


def test_a_deleted_row_is_found_as_none(memtables: Memtables) -> None:
    put(memtables, row_key(b"a"), 1)
    memtables.freeze()
    put(memtables, row_key(b"a"), None)
    assert memtables.lookup([row_key(b"a")]) == ({row_key(b"a"): None}, [])


def test_the_active_memtable_is_full_at_the_row_limit_or_the_byte_limit(
    memtables: Memtables,
) -> None:
    put(memtables, row_key(b"a"), 1)
    assert not memtables.is_full(11)
    assert memtables.is_full(10)
    rows = {row_key(b"%d" % i): None for i in range(limits.storage.MEMTABLE_ROWS_MAX)}
    memtables.add_batch(Batch(1, 0, 0, dict(rows), {}), 10)
    assert memtables.is_full(1000)


def test_unflushed_rows_are_filtered_by_the_range_and_groups_of_the_scan(
    memtables: Memtables,
) -> None:
    put(memtables, row_key(b"flushed"), 1)
    memtables.freeze()
    memtables.finish_flush(1)
    put(memtables, row_key(b"b"), 1)
    put(memtables, row_key(b"c"), 1)
    memtables.freeze()
    put(memtables, row_key(b"b"), 2)
    put(memtables, row_key(b"c"), None)
    for other_key in (
        row_key(b"a"),
        row_key(b"d"),
        row_key(b"b", keyspace=2),
        row_key(b"b", group=5),
    ):
        put(memtables, other_key, 1)
    found = memtables.unflushed_rows(ScanRecords(1, [0, 1], b"a", b"a", b"d", 10, 10))
    assert found == {row_key(b"b"): make_record(b"b", b"v", 0, 2, 1), row_key(b"c"): None}


def test_a_scan_takes_one_page_of_unflushed_rows_and_sees_later_commits(
    memtables: Memtables,
) -> None:
    for i in reversed(range(0, 200, 2)):
        put(memtables, row_key(b"%03d" % i, group=i % 3), 1)
    request = ScanRecords(1, [0, 1, 2], b"", b"010", None, 2, 1 << 20)
    assert [key for _, _, key in memtables.unflushed_rows(request)] == [b"012", b"014", b"016"]
    put(memtables, row_key(b"013"), None)
    assert [key for _, _, key in memtables.unflushed_rows(request)] == [b"012", b"013", b"014"]


def test_waiting_for_a_flush_raises_if_the_flush_fails(memtables: Memtables) -> None:
    memtables.wait_for_flush()  # no flush is running
    memtables.freeze()
    memtables.fail()
    with pytest.raises(StorageError, match="flushing the memtable into the database failed"):
        memtables.wait_for_flush()
