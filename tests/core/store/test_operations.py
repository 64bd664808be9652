"""Tests of the storage operations, against a simple model that handles one record at a time."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.record import (
    Record,
    Row,
    RowKey,
    compute_checksum,
    covers,
    is_intact,
    make_expiry_record,
    make_record,
    make_value_record,
    merge,
)
from dynakv.core.store.operations import (
    CHECKSUM_LOW_MASK,
    CountLiveResult,
    MergeRecords,
    MergeRecordsResult,
    PurgeRecords,
    PurgeRecordsResult,
    PutMetadata,
    PutMetadataResult,
    RaiseClockBound,
    RaiseClockBoundResult,
    WriteOperation,
    WriteOperationResult,
    apply,
    count_live,
    metadata_changes,
    operation_bytes,
    operation_rows,
    read_set,
    strip_value,
)

A, B = make_record(b"a", b"1", 0, 1 << 16, 1), make_record(b"b", b"1", 0, 1 << 16, 1)
DELETED = make_record(b"c", None, 0, 1 << 16, 1)
EXPIRED = make_record(b"d", b"1", 50, 1 << 16, 1)


def test_only_live_records_count() -> None:
    sums = [(A.checksum & CHECKSUM_LOW_MASK) + (EXPIRED.checksum & CHECKSUM_LOW_MASK), 0]
    assert count_live([[A, DELETED, EXPIRED], []], 49) == CountLiveResult([2, 0], sums, [1, 0])
    assert count_live([[A, DELETED, EXPIRED]], 50) == CountLiveResult(
        [1], [A.checksum & CHECKSUM_LOW_MASK], [0]
    )


def test_different_records_with_the_same_count_have_different_sums() -> None:
    one, other = count_live([[A]], 0), count_live([[B]], 0)
    assert one.counts == other.counts
    assert one.sums != other.sums


Rows = dict[RowKey, Row]


def record(key: bytes, value: bytes | None, time: int, expiry_ms: int, expiry_time: int) -> Record:
    checksum = compute_checksum(key, value, time, 1, expiry_ms, expiry_time, 1)
    return Record(key, value, time, 1, expiry_ms, expiry_time, 1, checksum)


keys = st.sampled_from([b"a", b"b", b"c"])
times = st.integers(0, 4)
records = st.builds(record, keys, st.sampled_from([None, b"x", b"y"]), times, times, times)
merges = st.builds(
    lambda keyspace, placed, fenced: MergeRecords(
        keyspace,
        [group for group, _, _ in placed],
        [r for _, r, _ in placed],
        [fence for _, _, fence in placed] if fenced else None,
    ),
    st.integers(1, 2),
    st.lists(st.tuples(st.integers(0, 1), records, times), max_size=5),
    st.booleans(),
)
purges = st.builds(
    lambda keyspace, placed: PurgeRecords(
        keyspace,
        [group for group, _ in placed],
        [r.key for _, r in placed],
        [r.checksum for _, r in placed],
    ),
    st.integers(1, 2),
    st.lists(st.tuples(st.integers(0, 1), records), max_size=5),
)
metadata_entries = st.dictionaries(
    st.sampled_from(["clean/1", "peer/n2"]), st.none() | st.binary(max_size=2)
)
operations = st.lists(
    merges | purges | st.builds(PutMetadata, metadata_entries) | st.builds(RaiseClockBound, times),
    max_size=6,
)


@st.composite
def tables(draw: st.DrawFn) -> Rows:
    """Draw a table in which each record is stored under its own key."""
    row_key = st.tuples(st.integers(1, 2), st.integers(0, 1), keys)
    rows: Rows = {}
    for place in draw(st.lists(row_key, unique=True, max_size=8)):
        row = draw(records.map(lambda r: record(b"", r.value, r.value_time, 0, r.expiry_time)))
        full = record(place[2], row.value, row.value_time, 0, row.expiry_time)
        rows[place] = full
    return rows


def run(batch: list[WriteOperation], table: Rows) -> tuple[Rows, list[WriteOperationResult]]:
    """Act like a storage engine: fetch only the read set, apply the batch, and write the rows."""
    writes, replies = apply(batch, {row_key: table.get(row_key) for row_key in read_set(batch)})
    full = {**table, **writes}
    return {row_key: row for row_key, row in full.items() if row is not None}, replies


def model(batch: list[WriteOperation], table: Rows) -> tuple[Rows, list[WriteOperationResult]]:
    """Return the same as `run`, but process one record at a time against the whole table."""
    table = dict(table)
    replies: list[WriteOperationResult] = []
    for operation in batch:
        if isinstance(operation, RaiseClockBound):
            replies.append(RaiseClockBoundResult(operation.upper_bound_ms))
            continue
        if isinstance(operation, PutMetadata):
            replies.append(PutMetadataResult())
            continue
        if isinstance(operation, PurgeRecords):
            replies.append(model_purge(operation, table))
            continue
        assert isinstance(operation, MergeRecords)
        reply = MergeRecordsResult([], [])
        fences = operation.fences or [-1] * len(operation.records)
        for group, full, fence in zip(operation.groups, operation.records, fences, strict=True):
            row_key = (operation.keyspace, group, full.key)
            old = table.get(row_key)
            incoming = without_fenced(full, fence)
            if incoming is None:
                new: Row = old
            else:
                new = incoming if old is None else merge(old, incoming)
            if new is not None:
                table[row_key] = new
            reply.before.append(old)
            reply.after.append(new)
        replies.append(reply)
    return table, replies


def model_purge(operation: PurgeRecords, table: Rows) -> PurgeRecordsResult:
    reply = PurgeRecordsResult([], [])
    for group, key, checksum in zip(
        operation.groups, operation.keys, operation.checksums, strict=True
    ):
        old = table.get((operation.keyspace, group, key))
        same = isinstance(old, Record) and old.checksum == checksum
        gone = table.pop((operation.keyspace, group, key)) if same else None
        reply.rows.append(gone and strip_value(gone))
        reply.value_bytes.append(len(gone.value or b"") if isinstance(gone, Record) else 0)
    return reply


def without_fenced(r: Record, fence: int) -> Record | None:
    """Return the registers that are above the fence. A negative fence lets everything through."""
    value_fenced = 0 < r.value_time <= fence or (fence >= 0 and r.value_time == 0)
    expiry_fenced = 0 < r.expiry_time <= fence or (fence >= 0 and r.expiry_time == 0)
    if value_fenced and expiry_fenced:
        return r if r.value_time == r.expiry_time == 0 else None
    if value_fenced and r.value_time:
        return make_expiry_record(r.key, r.expiry_ms, r.expiry_time, r.expiry_writer)
    if expiry_fenced and r.expiry_time:
        return make_value_record(r.key, r.value, r.value_time, r.value_writer)
    return r


@given(operations, tables())
@pytest.mark.slow
def test_apply_matches_the_model(batch: list[WriteOperation], table: Rows) -> None:
    assert run(batch, table) == model(batch, table)


@given(operations, tables(), st.data())
@pytest.mark.slow
def test_a_batch_may_be_split_anywhere(
    batch: list[WriteOperation], table: Rows, data: st.DataObject
) -> None:
    split = data.draw(st.integers(0, len(batch)))
    halfway, first = run(batch[:split], table)
    end, second = run(batch[split:], halfway)
    assert (end, first + second) == run(batch, table)


@given(operations, tables())
@pytest.mark.slow
def test_only_changed_rows_are_written_and_never_with_an_older_record(
    batch: list[WriteOperation], table: Rows
) -> None:
    writes, _ = apply(batch, table)
    for row_key, new in writes.items():
        old = table.get(row_key)
        assert new is not old
        if new is None:
            continue
        assert is_intact(new)
        if isinstance(old, Record):
            assert covers(new, old)


@given(operations, tables())
@pytest.mark.slow
def test_before_and_after_are_the_same_object_if_nothing_changed(
    batch: list[WriteOperation], table: Rows
) -> None:
    for reply in apply(batch, table)[1]:
        if isinstance(reply, MergeRecordsResult):
            for old, new in zip(reply.before, reply.after, strict=True):
                assert (old is new) == (old == new)


def test_a_key_twice_in_one_message_applies_in_order() -> None:
    first, second = make_record(b"k", b"1", 0, 1, 1), make_record(b"k", b"2", 0, 2, 1)
    writes, replies = apply([MergeRecords(7, [3, 3], [first, second])], {})
    assert writes == {(7, 3, b"k"): second}
    assert replies == [MergeRecordsResult([None, first], [first, second])]


def test_the_same_key_in_another_keyspace_or_group_is_a_separate_row() -> None:
    one = make_record(b"k", b"1", 0, 9, 1)
    two = make_record(b"k", b"2", 0, 1, 1)
    writes, _ = apply([MergeRecords(1, [0, 1], [one, two]), MergeRecords(2, [0], [two])], {})
    assert writes == {(1, 0, b"k"): one, (1, 1, b"k"): two, (2, 0, b"k"): two}


def test_the_read_set_names_each_row_once_in_first_use_order() -> None:
    a, b = make_record(b"a", b"", 0, 1, 1), make_record(b"b", b"", 0, 1, 1)
    batch: list[WriteOperation] = [
        RaiseClockBound(5),
        MergeRecords(7, [1, 0], [b, a]),
        MergeRecords(7, [1], [b]),
    ]
    assert list(read_set(batch)) == [(7, 1, b"b"), (7, 0, b"a")]


def test_a_row_that_changed_since_it_was_read_is_not_purged() -> None:
    seen, newer = make_record(b"k", None, 0, 1, 1), make_record(b"k", b"v", 0, 2, 1)
    purge = PurgeRecords(7, [3], [b"k"], [seen.checksum])
    row_key = (7, 3, b"k")
    assert apply([purge], {row_key: newer}) == ({}, [PurgeRecordsResult([None], [0])])
    assert apply([purge], {row_key: seen}) == ({row_key: None}, [PurgeRecordsResult([seen], [0])])
    both: list[WriteOperation] = [MergeRecords(7, [3], [newer]), purge]
    assert apply(both, {row_key: seen})[0] == {row_key: newer}


def test_a_key_written_after_a_purge_is_treated_as_absent() -> None:
    old, new = make_record(b"k", None, 0, 5, 1), make_record(b"k", b"older", 0, 2, 1)
    batch: list[WriteOperation] = [
        PurgeRecords(7, [3], [b"k"], [old.checksum]),
        MergeRecords(7, [3], [new]),
    ]
    writes, replies = apply(batch, {(7, 3, b"k"): old})
    assert writes == {(7, 3, b"k"): new}
    assert replies[1] == MergeRecordsResult([None], [new])


def test_a_merge_stops_when_the_replaced_values_reach_the_byte_limit() -> None:
    size = limits.storage.REPLACED_BYTES_MAX // 2
    old = [make_record(b"%d" % i, bytes(size), 0, 1, 1) for i in range(3)]
    new = [make_record(record.key, None, 0, 2, 1) for record in old]
    rows: Rows = {(7, 0, record.key): record for record in old}
    batch = [MergeRecords(7, [0] * 3, new), MergeRecords(7, [0], new[2:])]
    writes, replies = apply(batch, rows)
    assert writes == {(7, 0, record.key): record for record in new}
    assert replies == [
        MergeRecordsResult([*map(strip_value, old[:2])], [*new[:2]], 2 * size),
        MergeRecordsResult([*map(strip_value, old[2:])], [*new[2:]], size),
    ]


def test_a_gc_fence_rejects_old_registers_and_accepts_newer_ones() -> None:
    old = make_record(b"k", b"v", 0, 3, 1)
    fenced = MergeRecords(7, [0], [old], fences=[3])
    assert apply([fenced], {}) == ({}, [MergeRecordsResult([None], [None])])
    stored = {(7, 0, b"k"): make_record(b"k", None, 0, 9, 1)}
    assert apply([fenced], stored)[0] == {}
    mixed = merge(old, make_expiry_record(b"k", 900, 4, 1))
    writes, _ = apply([MergeRecords(7, [0], [mixed], fences=[3])], {})
    assert writes == {(7, 0, b"k"): make_expiry_record(b"k", 900, 4, 1)}


def test_the_last_write_of_a_metadata_entry_wins() -> None:
    batch: list[WriteOperation] = [
        PutMetadata({"a": b"1", "b": b"1"}),
        RaiseClockBound(5),
        PutMetadata({"a": None, "c": b"2"}),
    ]
    assert metadata_changes(batch) == {"a": None, "b": b"1", "c": b"2"}


def test_strip_value_removes_only_the_value() -> None:
    full, gone = make_record(b"k", b"value", 7, 1, 1), make_record(b"k", None, 0, 1, 1)
    stripped, *others = map(strip_value, [full, gone])
    assert isinstance(stripped, Record)
    assert (stripped.value, stripped.checksum) == (b"", full.checksum)
    assert others == [gone]


def test_the_rows_and_bytes_of_each_operation_are_counted() -> None:
    merging = MergeRecords(
        7, [0, 0], [make_record(b"abc", b"12345", 0, 1, 1), make_expiry_record(b"d", 1, 1, 1)]
    )
    assert operation_rows(merging) == 2
    assert operation_bytes(merging) == 9
    purge = PurgeRecords(7, [0, 1], [b"abc", b"d"], [1, 2])
    assert operation_rows(purge) == 2
    assert operation_bytes(purge) == 4
    put_metadata = PutMetadata({"clean/1": b"12", "clean/2": None})
    assert operation_rows(put_metadata) == 2
    assert operation_bytes(put_metadata) == 16
    assert operation_rows(RaiseClockBound(5)) == 1
    assert operation_bytes(RaiseClockBound(5)) == 8
