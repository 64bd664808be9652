"""Tests for the copy-on-write view of an outgoing snapshot, and for snapshot metadata."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.messages import ConfState, MemberId, Snapshot
from dynakv.core.record import Record, make_record
from dynakv.core.statemachine.schema import GroupState, number_key, session_to_row
from dynakv.core.store.operations import ScanRecordsResult
from dynakv.node.multiraft.snapshot import (
    OutgoingSnapshot,
    create_snapshot,
    snapshot_group_time,
    snapshots_to_abort,
    state_after_snapshot,
)

KEYS = [b"%02d" % i for i in range(12)]

BYTES_MAX = 256 << 20  # The memory that all snapshots of a node may retain.


def row(key: bytes, time: int) -> Record:
    return make_record(key, b"v%d" % time, 0, time, 1)


def page_of(rows: dict[bytes, Record], after: bytes | None, count: int) -> ScanRecordsResult:
    keys = sorted(key for key in rows if after is None or key > after)
    sent = keys[:count]
    return ScanRecordsResult(
        sent, [rows[k] for k in sent], sent[-1] if len(sent) < len(keys) else None
    )


steps = st.lists(
    st.tuples(st.sampled_from(KEYS), st.sampled_from(["put", "delete", "page"])), max_size=60
)


@given(st.sets(st.sampled_from(KEYS)), steps, st.integers(1, 4))
def test_the_chunks_together_hold_the_state_at_the_snapshots_index(
    begin: set[bytes], steps: list[tuple[bytes, str]], count: int
) -> None:
    rows: dict[bytes, Record] = {key: row(key, 1) for key in sorted(begin)}
    first = dict(rows)
    outgoing = OutgoingSnapshot(5, 0, 0, 0)
    sent: list[Record] = []
    time = 1

    def take() -> None:
        if outgoing.current_scan is outgoing.data:
            page = outgoing.build_chunk(page_of(rows, outgoing.data.read_to, count))
            assert page is not None
            sent.extend(page.records)

    for key, action in steps:
        time += 1
        if action == "page":
            take()
            continue
        before = rows.get(key)
        assert before is None or isinstance(before, Record)
        outgoing.save_old_rows({key: before}, {})
        if action == "put":
            rows[key] = row(key, time)
        else:
            rows.pop(key, None)
    while outgoing.current_scan is outgoing.data:
        take()
    assert len(sent) == len(first)
    assert {r.key: r for r in sent} == first


def test_saved_old_rows_are_sent_in_chunks_of_bounded_size() -> None:
    outgoing = OutgoingSnapshot(5, 0, 0, 0)
    large = {key: make_record(key, bytes(3 << 20), 0, 1, 1) for key in KEYS}
    outgoing.save_old_rows(large, {})  # All of these rows were deleted.
    small = [b"s%04d" % i for i in range(limits.raft.SNAPSHOT_CHUNK_ROWS_MAX + 9)]
    outgoing.save_old_rows({key: row(key, 1) for key in small}, {})
    sent: list[Record] = []
    while outgoing.current_scan is outgoing.data:
        page = outgoing.build_chunk(ScanRecordsResult([], [], None))
        assert page is not None
        assert (
            sum(len(r.value or b"") for r in page.records) <= limits.raft.SNAPSHOT_CHUNK_BYTES_MAX
        )
        assert len(page.records) <= limits.raft.SNAPSHOT_CHUNK_ROWS_MAX
        sent += page.records
    assert [r.key for r in sent] == KEYS + small
    assert outgoing.memory_bytes == 0


def test_sessions_are_sent_after_the_records_and_end_the_snapshot() -> None:
    outgoing = OutgoingSnapshot(5, 0, 0, 0)
    data = outgoing.build_chunk(ScanRecordsResult([], [], None))
    assert data is not None
    assert not data.last
    session = session_to_row(7, b"s")
    last = outgoing.build_chunk(ScanRecordsResult([number_key(7)], [session], None))
    assert last is not None
    assert (last.sessions, last.last) == ([(7, b"s")], True)
    assert outgoing.mark_sent(data) is data
    assert outgoing.mark_sent(last) is last
    assert (outgoing.chunks_sent, outgoing.last_chunk) == (2, last)


def test_too_many_changed_rows_abort_a_snapshot() -> None:
    outgoing = OutgoingSnapshot(5, 0, 0, 0)
    big = make_record(b"k", b"x" * (8 << 20), 0, 1, 1)
    for i in range(limits.raft.SNAPSHOT_SHADOW_BYTES_MAX // (8 << 20)):
        assert not outgoing.is_too_large
        outgoing.save_old_rows({b"%d" % i: big}, {})
    assert outgoing.is_too_large


def test_idle_snapshots_and_those_above_the_nodes_memory_limit_are_aborted() -> None:
    snapshots = {
        ((1, group), MemberId(1)): OutgoingSnapshot(1, 0, 0, 100 * group) for group in (1, 2, 3)
    }
    first, second, _ = snapshots
    assert snapshots_to_abort(snapshots, 150, BYTES_MAX) == [first]
    for outgoing in snapshots.values():
        outgoing.log_bytes = BYTES_MAX // 3
    assert snapshots_to_abort(snapshots, 0, BYTES_MAX) == []
    snapshots[second].save_old_rows({b"k": make_record(b"k", b"x", 0, 1, 1)}, {})
    assert snapshots_to_abort(snapshots, 0, BYTES_MAX) == [second]
    del snapshots[second]
    assert snapshots_to_abort(snapshots, 0, BYTES_MAX) == []


def test_the_snapshot_with_the_most_progress_is_kept_even_if_it_is_the_largest() -> None:
    snapshots = {((1, group), MemberId(1)): OutgoingSnapshot(1, 0, 0, 0) for group in (1, 2, 3)}
    old, young, middle = snapshots.values()
    old.chunks_sent, young.chunks_sent, middle.chunks_sent = 90, 1, 10
    old.log_bytes = BYTES_MAX * 3 // 4
    young.log_bytes = middle.log_bytes = BYTES_MAX // 5
    assert snapshots_to_abort(snapshots, 0, BYTES_MAX) == [list(snapshots)[1]]
    middle.log_bytes *= 2
    assert snapshots_to_abort(snapshots, 0, BYTES_MAX) == [list(snapshots)[1], list(snapshots)[2]]


def test_old_rows_are_freed_once_they_are_sent() -> None:
    outgoing = OutgoingSnapshot(5, 0, 0, 0)
    large = make_record(b"b", bytes(limits.raft.SNAPSHOT_SHADOW_BYTES_MAX), 0, 1, 1)
    outgoing.save_old_rows({b"b": large}, {})
    assert outgoing.is_too_large
    outgoing.build_chunk(ScanRecordsResult([], [], b"b"))
    # The key is freed too, although no scanned page contained it.
    assert outgoing.memory_bytes == 0


def test_a_snapshot_survives_writes_of_several_times_its_memory_limit() -> None:
    value = bytes(1 << 20)
    keys = [b"%04d" % i for i in range(4 * limits.raft.SNAPSHOT_SHADOW_BYTES_MAX // len(value))]
    first = {key: Record(key, value, 1, 1, 0, 1, 1, 0) for key in keys}
    rows: dict[bytes, Record] = dict(first)
    outgoing = OutgoingSnapshot(5, 0, 0, 0)
    sent: list[Record] = []
    while outgoing.current_scan is outgoing.data:
        for key in keys[-3:]:  # Change the keys that would be read last.
            outgoing.save_old_rows({key: first[key]}, {})
            rows[key] = row(key, 2)
        del keys[-3:]
        assert outgoing.memory_bytes < limits.raft.SNAPSHOT_CHUNK_BYTES_MAX
        page = outgoing.build_chunk(page_of(rows, outgoing.data.read_to, 4))
        assert page is not None
        sent += page.records
    assert sorted(sent, key=lambda record: record.key) == list(first.values())


STATE = GroupState(
    1, MemberId(2), 7, MemberId(2), 90, 88, 1 << 60, 40, 5, 95, ConfState((MemberId(2),)), 3
)


def test_a_receiver_takes_the_senders_position_and_keeps_its_own_id_and_vote() -> None:
    snapshot = create_snapshot(STATE, 6)
    assert snapshot_group_time(snapshot) == STATE.time
    mine = replace(STATE, member_id=MemberId(9), applied=3, commit=3, last=4, time=1, generation=0)
    after = state_after_snapshot(mine, snapshot)
    assert (after.applied, after.commit, after.last, after.offset) == (88, 88, 88, 88)
    assert (after.offset_term, after.time, after.generation) == (6, STATE.time, 1)
    assert (after.member_id, after.term, after.vote) == (9, 7, 2)


def test_a_malformed_snapshot_has_no_group_time() -> None:
    assert snapshot_group_time(Snapshot(1, 1, ConfState(), b"\xc1")) is None
