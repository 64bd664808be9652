"""Claims about `dynakv.node.multiraft.snapshot`: pages of different moments show the state of one.

Claims about `dynakv.node.multiraft.snapshot`: what a snapshot names is what its receiver becomes.
"""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.messages import ConfState, MemberId, Snapshot
from dynakv.core.record import CORRUPT, Record, Row, make_record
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


def row(key: bytes, time: int) -> Record:
    return make_record(key, b"v%d" % time, 0, time, 1)


def page_of(rows: dict[bytes, Row], after: bytes | None, count: int) -> ScanRecordsResult:
    keys = sorted(key for key in rows if after is None or key > after)
    shown = keys[:count]
    return ScanRecordsResult(
        shown, [rows[k] for k in shown], shown[-1] if len(shown) < len(keys) else None
    )


steps = st.lists(
    st.tuples(st.sampled_from(KEYS), st.sampled_from(["put", "delete", "page"])), max_size=60
)


@given(st.sets(st.sampled_from(KEYS)), steps, st.integers(1, 4))
def test_all_pages_together_are_the_state_at_the_beginning(
    begin: set[bytes], steps: list[tuple[bytes, str]], count: int
) -> None:
    rows: dict[bytes, Row] = {key: row(key, 1) for key in sorted(begin)}
    first = dict(rows)
    offer = OutgoingSnapshot(5, 0, 0, 0)
    shown: list[Record] = []
    time = 1

    def take() -> None:
        if offer.current_scan is offer.data:
            page = offer.build_chunk(page_of(rows, offer.data.read_to, count))
            assert page is not None
            shown.extend(page.records)

    for key, what in steps:
        time += 1
        if what == "page":
            take()
            continue
        before = rows.get(key)
        assert before is None or isinstance(before, Record)
        offer.save_old_rows({key: before}, {})
        if what == "put":
            rows[key] = row(key, time)
        else:
            rows.pop(key, None)
    while offer.current_scan is offer.data:
        take()
    assert len(shown) == len(first)
    assert {r.key: r for r in shown} == first


def test_what_changed_is_shown_in_pages_that_fit_a_message() -> None:
    offer = OutgoingSnapshot(5, 0, 0, 0)
    large = {key: make_record(key, bytes(3 << 20), 0, 1, 1) for key in KEYS}
    offer.save_old_rows(large, {})  # all of it was deleted
    small = [b"s%04d" % i for i in range(limits.raft.SNAPSHOT_CHUNK_ROWS_MAX + 9)]
    offer.save_old_rows({key: row(key, 1) for key in small}, {})
    shown: list[Record] = []
    while offer.current_scan is offer.data:
        page = offer.build_chunk(ScanRecordsResult([], [], None))
        assert page is not None
        assert (
            sum(len(r.value or b"") for r in page.records) <= limits.raft.SNAPSHOT_CHUNK_BYTES_MAX
        )
        assert len(page.records) <= limits.raft.SNAPSHOT_CHUNK_ROWS_MAX
        shown += page.records
    assert [r.key for r in shown] == KEYS + small
    assert offer.memory_bytes == 0


def test_sessions_follow_the_records_and_end_it() -> None:
    offer = OutgoingSnapshot(5, 0, 0, 0)
    data = offer.build_chunk(ScanRecordsResult([], [], None))
    assert data is not None
    assert not data.last
    session = session_to_row(7, b"s")
    last = offer.build_chunk(ScanRecordsResult([number_key(7)], [session], None))
    assert last is not None
    assert (last.sessions, last.last) == ([(7, b"s")], True)
    assert offer.mark_sent(data) is data
    assert offer.mark_sent(last) is last
    assert (offer.chunks_sent, offer.last_chunk) == (2, last)


def test_a_damaged_row_ends_it_and_so_does_too_much_that_changed() -> None:
    assert (
        OutgoingSnapshot(5, 0, 0, 0).build_chunk(ScanRecordsResult([b"k"], [CORRUPT], None)) is None
    )
    offer = OutgoingSnapshot(5, 0, 0, 0)
    big = make_record(b"k", b"x" * (8 << 20), 0, 1, 1)
    for i in range(limits.raft.SNAPSHOT_SHADOW_BYTES_MAX // (8 << 20)):
        assert not offer.is_too_large
        offer.save_old_rows({b"%d" % i: big}, {})
    assert offer.is_too_large


def test_where_all_offers_of_a_node_hold_too_much_one_ends() -> None:
    offers = {
        ((1, group), MemberId(1)): OutgoingSnapshot(1, 0, 0, 100 * group) for group in (1, 2, 3)
    }
    first, second, _ = offers
    assert snapshots_to_abort(offers, 150) == [first]
    for offer in offers.values():
        offer.log_bytes = limits.raft.ALL_LOGS_BYTES_MAX // 3
    assert snapshots_to_abort(offers, 0) == []
    offers[second].save_old_rows({b"k": make_record(b"k", b"x", 0, 1, 1)}, {})
    assert snapshots_to_abort(offers, 0) == [second]
    del offers[second]
    assert snapshots_to_abort(offers, 0) == []


def test_the_offer_that_got_furthest_is_finished_though_it_holds_most() -> None:
    offers = {((1, group), MemberId(1)): OutgoingSnapshot(1, 0, 0, 0) for group in (1, 2, 3)}
    old, young, middle = offers.values()
    old.chunks_sent, young.chunks_sent, middle.chunks_sent = 90, 1, 10
    old.log_bytes = limits.raft.ALL_LOGS_BYTES_MAX * 3 // 4
    young.log_bytes = middle.log_bytes = limits.raft.ALL_LOGS_BYTES_MAX // 5
    assert snapshots_to_abort(offers, 0) == [list(offers)[1]]
    middle.log_bytes *= 2
    assert snapshots_to_abort(offers, 0) == [list(offers)[1], list(offers)[2]]


def test_what_was_given_out_counts_no_more() -> None:
    offer = OutgoingSnapshot(5, 0, 0, 0)
    large = make_record(b"b", bytes(limits.raft.SNAPSHOT_SHADOW_BYTES_MAX), 0, 1, 1)
    offer.save_old_rows({b"b": large}, {})
    assert offer.is_too_large
    offer.build_chunk(ScanRecordsResult([], [], b"b"))
    assert offer.memory_bytes == 0  # nor does its key, though no page had it


def test_an_offer_outlasts_writes_to_many_times_as_much_as_it_may_keep() -> None:
    value = bytes(1 << 20)
    keys = [b"%04d" % i for i in range(4 * limits.raft.SNAPSHOT_SHADOW_BYTES_MAX // len(value))]
    first = {key: Record(key, value, 1, 1, 0, 1, 1, 0) for key in keys}
    rows: dict[bytes, Row] = dict(first)
    offer = OutgoingSnapshot(5, 0, 0, 0)
    shown: list[Record] = []
    while offer.current_scan is offer.data:
        for key in keys[-3:]:  # those that would be read last
            offer.save_old_rows({key: first[key]}, {})
            rows[key] = row(key, 2)
        del keys[-3:]
        assert offer.memory_bytes < limits.raft.SNAPSHOT_CHUNK_BYTES_MAX
        page = offer.build_chunk(page_of(rows, offer.data.read_to, 4))
        assert page is not None
        shown += page.records
    assert sorted(shown, key=lambda record: record.key) == list(first.values())


STATE = GroupState(
    1, MemberId(2), 7, MemberId(2), 90, 88, 1 << 60, 40, 5, 95, ConfState((MemberId(2),)), 3
)


def test_a_receiver_stands_where_the_sender_stood_and_keeps_its_own_name_and_vote() -> None:
    snapshot = create_snapshot(STATE, 6)
    assert snapshot_group_time(snapshot) == STATE.time
    mine = replace(STATE, member_id=MemberId(9), applied=3, commit=3, last=4, time=1, generation=0)
    after = state_after_snapshot(mine, snapshot)
    assert (after.applied, after.commit, after.last, after.offset) == (88, 88, 88, 88)
    assert (after.offset_term, after.time, after.generation) == (6, STATE.time, 1)
    assert (after.member_id, after.term, after.vote) == (9, 7, 2)


def test_what_is_none_of_ours_has_no_time() -> None:
    assert snapshot_group_time(Snapshot(1, 1, ConfState(), b"\xc1")) is None
