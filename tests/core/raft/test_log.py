"""Tests of the Raft log and its indexes (dissertation, sections 3.5 and 3.6)."""

import pytest

from dynakv.core.raft.log import ENTRY_BYTES, RaftLog, limit_size
from dynakv.core.raft.messages import ConfState, Entry, EntryType, Snapshot


def entries(start: int, *terms: int) -> list[Entry]:
    return [Entry(term, start + i) for i, term in enumerate(terms)]


def make_log(*terms: int, offset: int = 0) -> RaftLog:
    return RaftLog(offset, 1 if offset else 0, entries(offset + 1, *terms), 1 << 20)


def test_an_append_is_rejected_if_its_preceding_entry_does_not_match() -> None:
    assert make_log(1, 1).maybe_append(3, 1, entries(4, 1), 0) is None
    assert make_log(1, 1).maybe_append(2, 2, entries(3, 2), 0) is None


def test_a_conflict_truncates_the_log_and_lowers_the_stable_index() -> None:
    raft_log = make_log(1, 1, 2, 2)
    assert raft_log.maybe_append(2, 1, entries(3, 3), 3) == 3
    assert (raft_log.last, raft_log.last_term, raft_log.stable, raft_log.committed) == (3, 3, 2, 3)
    assert raft_log.next_unstable_entries() == tuple(entries(3, 3))


def test_a_delayed_append_does_not_truncate_the_log() -> None:
    raft_log = make_log(1, 1, 1, 1)
    assert raft_log.maybe_append(1, 1, entries(2, 1), 2) == 2
    assert (raft_log.last, raft_log.stable, raft_log.committed) == (4, 4, 2)


def test_the_commit_index_does_not_pass_the_last_entry_of_the_append() -> None:
    raft_log = make_log(1, 1, 2)  # entry 3 may differ from the leader's
    raft_log.maybe_append(1, 1, entries(2, 1), 3)
    assert raft_log.committed == 2


def test_a_committed_entry_is_never_replaced() -> None:
    raft_log = make_log(1, 1)
    raft_log.commit_to(2)
    with pytest.raises(AssertionError, match="conflicts with a committed entry"):
        raft_log.maybe_append(1, 1, entries(2, 2), 0)


def test_only_an_entry_of_the_current_term_advances_the_commit_index() -> None:
    raft_log = make_log(1, 2, 2)
    assert not raft_log.maybe_commit(2, 3)
    raft_log.append(entries(4, 3))
    assert raft_log.maybe_commit(4, 3)
    assert raft_log.committed == 4


def test_logs_are_compared_by_last_term_and_then_by_last_index() -> None:
    raft_log = make_log(1, 2)
    assert raft_log.is_up_to_date(1, 3)
    assert raft_log.is_up_to_date(2, 2)
    assert not raft_log.is_up_to_date(9, 1)
    assert not raft_log.is_up_to_date(1, 2)


def test_stable_to_ignores_an_entry_that_was_replaced() -> None:
    raft_log = make_log(1)
    raft_log.append(entries(2, 1))
    raft_log.accept_unstable()
    raft_log.append(entries(2, 2))
    raft_log.stable_to(2, 1)
    assert raft_log.stable == 1
    raft_log.stable_to(2, 2)
    assert raft_log.stable == 2


def test_compaction_keeps_the_last_term_and_stops_at_the_applied_index() -> None:
    raft_log = make_log(1, 2, 3)
    raft_log.commit_to(3)
    raft_log.applied_to(2, 0)
    assert raft_log.compact(3) == 2
    assert (raft_log.offset, raft_log.term(2), raft_log.term(1), raft_log.first) == (2, 2, None, 3)
    assert raft_log.compact(1) == 0


def test_compaction_index_for_size_leaves_at_most_that_many_bytes() -> None:
    raft_log = make_log()
    raft_log.append([Entry(1, i, data=b"x" * 10) for i in range(1, 6)])
    assert [raft_log.compaction_index_for_size(limit) for limit in (50, 49, 30, 29, 0)] == [
        0,
        1,
        2,
        3,
        5,
    ]


def test_a_snapshot_replaces_the_log_and_blocks_applying_until_it_is_stable() -> None:
    raft_log = make_log(1, 1)
    raft_log.restore(Snapshot(9, 3, ConfState()))
    assert (raft_log.last, raft_log.last_term, raft_log.committed, raft_log.offset) == (9, 3, 9, 9)
    assert not raft_log.has_next_committed(allow_unstable=True)
    raft_log.stable_snapshot_to(8)
    assert raft_log.snapshot is not None
    raft_log.stable_snapshot_to(9)
    assert raft_log.snapshot is None


def test_the_bytes_being_applied_are_limited() -> None:
    raft_log = RaftLog(
        0, 0, [Entry(1, i, data=bytes(100)) for i in (1, 2, 3)], 2 * (100 + ENTRY_BYTES)
    )
    raft_log.commit_to(3)
    first = raft_log.next_committed(allow_unstable=True)
    assert [e.index for e in first] == [1, 2]
    raft_log.accept_applying(first, allow_unstable=True)
    assert not raft_log.has_next_committed(allow_unstable=True)
    raft_log.applied_to(2, 2 * (100 + ENTRY_BYTES))
    assert [e.index for e in raft_log.next_committed(allow_unstable=True)] == [3]


def test_find_conflict_by_term_skips_whole_terms() -> None:
    raft_log = make_log(1, 3, 3, 4, 4, 5)
    assert raft_log.find_conflict_by_term(6, 3) == (3, 3)
    assert make_log(3, 3, offset=5).find_conflict_by_term(7, 2) == (5, 1)
    assert make_log(3, offset=5).find_conflict_by_term(4, 9) == (4, 0)


def test_limit_size_returns_at_least_one_entry() -> None:
    large = [Entry(1, 1, data=bytes(500)), Entry(1, 2)]
    assert len(limit_size(large, 10)) == 1
    assert limit_size([], 10) == ()


def test_a_committed_but_unapplied_conf_change_is_detected() -> None:
    raft_log = RaftLog(0, 0, [Entry(1, 1, EntryType.CONF_CHANGE)], 1)
    assert not raft_log.has_unapplied_changes()
    raft_log.commit_to(1)
    assert raft_log.has_unapplied_changes()
    raft_log.applied_to(1, 0)
    assert not raft_log.has_unapplied_changes()
