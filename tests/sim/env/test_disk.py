"""The simulated disk applies storage operations, and loses unsynced writes in a crash."""

from random import Random

import pytest

from dynakv.core.raft.messages import MemberId
from dynakv.core.record import (
    Record,
    Row,
    RowKey,
    make_expiry_record,
    make_record,
    make_value_record,
)
from dynakv.core.statemachine.commands import Put, RaftCommand
from dynakv.core.statemachine.schema import uninitialized_state
from dynakv.core.statemachine.write_batch import GroupWrite, RaftWrite
from dynakv.core.store import metadata, operations
from dynakv.core.store.operations import (
    MergeRecords,
    PurgeRecords,
    PutMetadata,
    RaiseClockBound,
    ReadRecords,
    ReadRecordsResult,
    ScanRecords,
    WriteOperation,
)
from dynakv.errors import CorruptionError
from dynakv.sim.env.disk import Disk

KEYSPACE = 7


def make() -> Disk:
    return Disk("n1", 99, b"layout")


def commit(disk: Disk, *operations: WriteOperation) -> list[operations.WriteOperationResult]:
    disk.begin(operations)
    return disk.sync()


def merging(*records: Record) -> MergeRecords:
    return MergeRecords(KEYSPACE, [0] * len(records), list(records))


def read(disk: Disk, key: bytes) -> Row:
    rows = disk.read(ReadRecords(KEYSPACE, [0], [key]))
    assert isinstance(rows, ReadRecordsResult)
    return rows.rows[0]


def random_record(random: Random) -> Record:
    key = b"k%d" % random.randrange(6)
    time, writer = random.randrange(1, 1_000), random.randrange(3)
    make_one = random.choice((0, 1, 2))
    if make_one == 0:
        return make_record(key, random.choice((None, b"v%d" % time)), 0, time, writer)
    if make_one == 1:
        return make_value_record(key, b"w%d" % time, time, writer)
    return make_expiry_record(key, time + 5, time, writer)


def test_rows_match_the_result_of_the_storage_operations() -> None:
    random = Random(5)
    disk, reference = make(), dict[RowKey, Record | None]()
    for _ in range(300):
        batch: list[WriteOperation] = [
            merging(*[random_record(random) for _ in range(random.randrange(1, 4))])
            for _ in range(random.randrange(1, 4))
        ]
        writes, responses = operations.apply(batch, reference)
        assert commit(disk, *batch) == responses
        reference.update(writes)
        assert disk.rows == reference


def test_a_crash_loses_what_was_not_synced() -> None:
    disk = make()
    commit(disk, merging(make_record(b"k", b"old", 0, 1, 1)))
    disk.begin([merging(make_record(b"k", b"new", 0, 2, 1)), RaiseClockBound(500)])
    disk.crash(survives=False)
    assert read(disk, b"k") == make_record(b"k", b"old", 0, 1, 1)
    assert (disk.start().hlc_upper_bound_ms, disk.commit_sequence) == (0, 1)


def test_open_transaction_may_survive_a_crash_completely() -> None:
    disk = make()
    disk.begin([merging(make_record(b"k", b"new", 0, 2, 1)), RaiseClockBound(500)])
    disk.crash(survives=True)
    assert read(disk, b"k") == make_record(b"k", b"new", 0, 2, 1)
    assert disk.start().hlc_upper_bound_ms == 500


def test_reads_see_the_last_durable_state_only() -> None:
    disk = make()
    disk.begin([merging(make_record(b"k", b"new", 0, 2, 1))])
    assert read(disk, b"k") is None
    disk.sync()
    assert read(disk, b"k") == make_record(b"k", b"new", 0, 2, 1)


def test_disk_counts_starts_and_keeps_the_highest_clock_bound() -> None:
    disk = make()
    commit(disk, RaiseClockBound(900))
    commit(disk, RaiseClockBound(700))
    first, second = disk.start(), disk.start()
    assert (first.starts, second.starts) == (1, 2)
    assert second.hlc_upper_bound_ms == 900
    assert second.commit_sequence == 2
    assert second.empty


def test_a_scan_pages_through_the_groups_in_key_order() -> None:
    disk = make()
    for i, key in enumerate((b"b", b"a", b"d", b"c")):
        commit(disk, MergeRecords(KEYSPACE, [i % 2], [make_record(key, b"v", 0, 1, 1)]))
    scan = ScanRecords(KEYSPACE, [0, 1], b"a", None, b"d", 2, 1_000)
    page = disk.read(scan)
    assert isinstance(page, operations.ScanRecordsResult)
    assert (page.keys, page.next) == ([b"a", b"b"], b"b")
    page = disk.read(ScanRecords(KEYSPACE, [0, 1], b"a", b"b", b"d", 2, 1_000))
    assert isinstance(page, operations.ScanRecordsResult)
    assert (page.keys, page.next) == ([b"c"], None)


def test_purge_scan_counts_value_sizes_towards_its_limit() -> None:
    disk = make()
    for key in (b"a", b"b", b"c"):
        commit(disk, merging(make_record(key, bytes(1_000), 0, 1, 1)))
    keys = []
    for for_purge in (False, True):
        scan = ScanRecords(
            KEYSPACE, [0], b"", None, None, 9, 2_500, keys_only=True, for_purge=for_purge
        )
        page = disk.read(scan)
        assert isinstance(page, operations.ScanRecordsResult)
        keys.append(page.keys)
    assert keys == [[b"a", b"b", b"c"], [b"a", b"b"]]


def test_removals_and_metadata_become_durable_with_their_transaction() -> None:
    disk = make()
    gone = make_record(b"k", None, 0, 1, 1)
    commit(
        disk, merging(gone), PutMetadata({"merkle_checkpoint/1": b"a", "merkle_checkpoint/2": b"b"})
    )
    todo: list[operations.WriteOperation] = [
        PurgeRecords(KEYSPACE, [0], [b"k"], [gone.checksum]),
        PutMetadata({"merkle_checkpoint/1": None}),
    ]
    disk.begin(todo)
    disk.crash(survives=False)
    assert list(disk.rows.values()) == [gone]
    assert disk.start().metadata == {"merkle_checkpoint/1": b"a", "merkle_checkpoint/2": b"b"}
    disk.begin(todo)
    disk.crash(survives=True)
    assert disk.rows == {}
    state = disk.start()
    assert (state.metadata, state.empty) == ({"merkle_checkpoint/2": b"b"}, False)


def test_restored_disk_has_the_data_of_the_image_and_a_new_incarnation() -> None:
    disk = make()
    old = PutMetadata(
        {"gc_state/1/0": b"old", "merkle_checkpoint/1/0": b"leaves", "peer/n2": b"sequence"}
    )
    commit(disk, merging(make_record(b"k", b"1", 0, 1, 7)), old)
    image = disk.image()
    new = PutMetadata({"gc_state/1/0": b"new"})
    both = merging(make_record(b"k", b"2", 0, 2, 7), make_record(b"more", b"2", 0, 2, 7))
    commit(disk, both, new, RaiseClockBound(99))
    before = disk.start()
    mark = {metadata.group_key(metadata.RECOVERING, KEYSPACE, 0): b"restored"}
    disk.restore(image, 8, mark | {name: None for name in image.metadata if name != "gc_state/1/0"})
    after = disk.start()
    assert {key for _, _, key in disk.rows} == {b"k"}
    assert after.metadata == {"gc_state/1/0": b"old", **mark}
    assert disk.is_recovering(KEYSPACE, 0)
    assert not disk.is_recovering(KEYSPACE, 1)
    assert (after.incarnation, after.commit_sequence) == (8, 1)
    assert (after.hlc_upper_bound_ms, after.starts) == (99, before.starts + 1)
    commit(disk, merging(make_record(b"later", b"3", 0, 3, 7)))
    assert len(image.rows) == 1, "an image does not change"


def test_on_written_reports_only_durable_records() -> None:
    disk = make()
    seen: list[Record] = []
    disk.on_written = seen.extend
    lost, kept = (make_record(b"k", value, 0, time, 1) for time, value in ((1, b"a"), (2, b"b")))
    disk.begin([merging(lost)])
    disk.crash(survives=False)
    assert seen == []
    commit(disk, merging(kept))
    assert seen == [kept]


def test_crash_undoes_deferred_writes_unless_a_later_transaction_was_synced() -> None:
    state = uninitialized_state(1, MemberId(1))

    def applying(value: bytes, time: int) -> RaftWrite:
        command = RaftCommand(time, 7, (Put(b"k", value),))
        return RaftWrite([GroupWrite(KEYSPACE, 0, state, commands=(command,), can_defer_sync=True)])

    def value(disk: Disk) -> bytes | None:
        row = read(disk, b"k")
        return row.value if isinstance(row, Record) else None

    disk = make()
    commit(disk, applying(b"1", 1))
    assert (value(disk), disk.commit_sequence) == (b"1", 0)
    disk.crash(survives=True)
    assert disk.rows == {}
    commit(disk, applying(b"2", 2))
    commit(disk, merging(make_record(b"other", b"v", 0, 1, 1)))
    commit(disk, applying(b"3", 3))
    commit(disk, applying(b"4", 4))
    disk.crash(survives=False)
    assert (value(disk), disk.commit_sequence) == (b"2", 1)
    assert isinstance(
        disk.read(ScanRecords(KEYSPACE, [0], b"", None, None, 9, 99)), operations.ScanRecordsResult
    )


def test_every_operation_that_touches_a_corrupt_row_fails_until_the_row_is_dropped() -> None:
    disk, record = make(), make_record(b"k", b"v", 0, 2, 1)
    commit(disk, merging(record, make_record(b"other", b"v", 0, 2, 1)))
    disk.corrupt_rows[KEYSPACE, 0, b"k"] = None
    assert read(disk, b"other") is not None
    with pytest.raises(CorruptionError):
        read(disk, b"k")
    with pytest.raises(CorruptionError):
        disk.read(operations.scan_for_purge(KEYSPACE, 0, None))
    for write in (merging(record), operations.RemoveRows(KEYSPACE, [0], [b"k"])):
        with pytest.raises(CorruptionError):
            disk.begin([write])
    disk.drop_corrupt_rows([])
    assert read(disk, b"k") is None
