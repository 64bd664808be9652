"""Tests of `RaftWrite`, which persists and applies the work of many groups in one transaction."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.raft.messages import ConfState, Entry, MemberId
from dynakv.core.record import Record, Row, RowKey, make_record
from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    ConditionFailed,
    Delete,
    Expire,
    IfAbsent,
    Increment,
    Operation,
    Put,
    RaftCommand,
    SessionExpired,
)
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    data_keyspace,
    log_row_keys,
    number_key,
    session_keyspace,
    state_from_row,
    state_keyspace,
    state_to_row,
    uninitialized_state,
)
from dynakv.core.statemachine.write_batch import (
    GroupWrite,
    GroupWriteResult,
    RaftWrite,
    RaftWriteResult,
    raft_apply,
    remaining_write,
)
from dynakv.core.store import operations

KS = 77
ME = MemberId(5)
NOW = make_timestamp(1_700_000_000_000)


class Disk:
    """An in-memory store that executes storage operations."""

    def __init__(self) -> None:
        self.rows: dict[RowKey, Row] = {}

    def write(self, *writes: GroupWrite) -> list[GroupWriteResult]:
        operation = RaftWrite(list(writes))
        fetched = {row_key: self.rows.get(row_key) for row_key in operations.read_set([operation])}
        changes, (result,) = operations.apply([operation], fetched)
        self.store(changes)
        assert isinstance(result, RaftWriteResult)
        return result.groups

    def store(self, changes: dict[RowKey, Record | None]) -> None:
        for row_key, row in changes.items():
            if row is None:
                self.rows.pop(row_key, None)
            else:
                self.rows[row_key] = row

    def write_part(self, write: GroupWrite, budget_bytes: int) -> GroupWrite | None:
        """Write as much as fits in the budget, and return the remaining write."""
        changes: dict[RowKey, Record | None] = {}
        written, _ = raft_apply(RaftWrite([write]), self.rows, changes, budget_bytes)
        self.store(changes)
        return remaining_write(write, written.groups[0])

    def state(self) -> GroupState:
        row = self.rows[state_keyspace(KS), 0, STATE_KEY]
        assert isinstance(row, Record)
        return state_from_row(row)

    def resume_after_crash(self, write: GroupWrite) -> GroupWrite:
        """Rebuild the remaining write from the stored state, as a node does after a crash."""
        if (state_keyspace(KS), 0, STATE_KEY) not in self.rows:
            return write
        stored = self.state()
        state = replace(write.state, time=stored.time)
        return replace(
            write,
            state=state,
            commands=write.commands[stored.commands_ahead :],
            state_before=stored,
        )

    def value(self, key: bytes, generation: int = 0, group: int = 0) -> bytes | None:
        row = self.rows.get((data_keyspace(KS, generation), group, key))
        return row.value if isinstance(row, Record) else None


def state(applied: int = 0, **fields: int) -> GroupState:
    stored = {"generation": 0, "time": 0, "last": applied} | fields
    return GroupState(
        1,
        ME,
        1,
        ME,
        applied,
        applied,
        stored["time"],
        0,
        0,
        stored["last"],
        ConfState(),
        stored["generation"],
    )


def command(*operations: Operation, sequence: int = 0) -> RaftCommand:
    return RaftCommand(NOW, 9, operations, 3 if sequence else 0, sequence, 0, NOW >> 16)


def test_commands_of_one_write_see_each_other_and_update_the_group_state() -> None:
    disk = Disk()
    commands = (command(Append(b"k", b"a")), command(Append(b"k", b"b")))
    (written,) = disk.write(GroupWrite(KS, 0, state(2), commands=commands))
    assert disk.value(b"k") == b"ab"
    assert [r[0].number for r in written.results if isinstance(r[0], Applied)] == [1, 2]
    row = disk.rows[state_keyspace(KS), 0, STATE_KEY]
    assert isinstance(row, Record)
    assert state_from_row(row) == written.state
    assert written.state.applied == 2
    assert written.state.time == NOW + 1
    assert written.rows[b"k"] == disk.rows[KS, 0, b"k"]


def test_group_time_advances_across_writes() -> None:
    disk = Disk()
    (first,) = disk.write(GroupWrite(KS, 0, state(1), commands=(command(Put(b"k", b"1")),)))
    late = RaftCommand(5, 9, (Put(b"k", b"2"),))
    moved = state(2, time=first.state.time)
    (second,) = disk.write(GroupWrite(KS, 0, moved, commands=(late,)))
    assert second.state.time == first.state.time + 1
    assert disk.value(b"k") == b"2"


def test_a_request_is_applied_once_within_a_write_and_across_writes() -> None:
    disk = Disk()
    again = command(Append(b"k", b"x"), sequence=1)
    disk.write(GroupWrite(KS, 0, state(2), commands=(again, again)))
    (written,) = disk.write(GroupWrite(KS, 0, state(3, time=NOW), commands=(again,)))
    assert disk.value(b"k") == b"x"
    assert isinstance(written.results[0][0], Applied)
    assert (session_keyspace(KS, 0), 0, number_key(3)) in disk.rows


def test_an_expired_request_is_not_applied() -> None:
    disk = Disk()
    old = RaftCommand(NOW, 9, (Append(b"k", b"x"),), 3, 1, 0, 1)
    (written,) = disk.write(GroupWrite(KS, 0, state(1), commands=(old,)))
    assert written.results == [(SessionExpired(),)]
    assert disk.value(b"k") is None


def test_results_omit_previous_records_unless_they_are_requested() -> None:
    disk = Disk()
    quiet = RaftCommand(NOW, 9, (Put(b"k", b"1"),), return_previous=False)
    taken = RaftCommand(NOW, 9, (Put(b"k", b"2", condition=IfAbsent()),), return_previous=False)
    (written,) = disk.write(GroupWrite(KS, 0, state(3), commands=(quiet, quiet, taken)))
    assert [r[0].previous for r in written.results[:2] if isinstance(r[0], Applied)] == [None, None]
    assert written.results[2] == (ConditionFailed(None),)


def test_truncated_and_compacted_log_rows_are_deleted_before_entries_are_written() -> None:
    disk = Disk()
    entries = tuple(Entry(1, i, data=b"%d" % i) for i in range(1, 6))
    disk.write(GroupWrite(KS, 0, state(last=5), entries))
    newer = (Entry(2, 3, data=b"new"),)
    disk.write(GroupWrite(KS, 0, state(last=3), newer, removed=((1, 1), (3, 5))))
    there = [row_key in disk.rows for row_key in log_row_keys(KS, 0, 1, 5)]
    assert there == [False, True, True, False, False]
    row = disk.rows[log_row_keys(KS, 0, 3, 3)[0]]
    assert isinstance(row, Record)
    assert row.value is not None
    assert row.value.endswith(b"new")


def test_groups_and_generations_are_stored_separately() -> None:
    disk = Disk()
    put = (command(Put(b"k", b"0")),)
    other = (command(Put(b"k", b"1")),)
    disk.write(
        GroupWrite(KS, 0, state(1), commands=put),
        GroupWrite(KS, 1, state(1, generation=1), commands=other),
    )
    assert disk.value(b"k") == b"0"
    assert disk.value(b"k", generation=1, group=1) == b"1"
    assert disk.value(b"k", group=1) is None


def test_the_values_that_commands_access_limit_the_size_of_a_transaction() -> None:
    """Run 40 commands of a few bytes each on 40 MiB of stored values."""
    disk = Disk()
    keys = [b"%d" % i for i in range(40)]
    for key in keys:
        disk.rows[KS, 0, key] = make_record(key, bytes(1 << 20), 0, 1, 9)
    commands = tuple(command(Expire(key, 60_000), sequence=i + 1) for i, key in enumerate(keys))
    before = state(0, last=2)
    large = GroupWrite(KS, 0, state(1), (Entry(1, 2),), commands=commands, state_before=before)
    few = (command(Put(b"k", b"v"), sequence=1),)
    small = GroupWrite(KS, 1, state(1), commands=few, state_before=before)
    first, small_result = disk.write(large, small)
    assert (
        len(first.results) == limits.storage.REPLACED_BYTES_MAX >> 21
    )  # each reads and writes 1 MiB
    assert len(small_result.results) == 1  # the small write is not delayed
    assert log_row_keys(KS, 0, 2, 2)[0] in disk.rows
    rest, done = remaining_write(large, first), len(first.results)
    assert rest is not None
    assert not rest.can_defer_sync  # the last part must sync the whole write
    while rest is not None:
        stored = disk.state()
        assert (stored.applied, stored.commands_ahead) == (before.applied, done)
        (outcome,) = disk.write(rest)
        rest, done = remaining_write(rest, outcome), done + len(outcome.results)
    assert disk.rows[state_keyspace(KS), 0, STATE_KEY] == state_to_row(outcome.state)
    rows = [disk.rows[KS, 0, key] for key in keys]
    assert all(isinstance(row, Record) and row.expiry_ms for row in rows)


OPERATIONS = st.one_of(
    st.builds(Put, st.sampled_from([b"a", b"b"]), st.just(b"12"), st.sampled_from([0, 2])),
    st.builds(Append, st.sampled_from([b"a", b"b"]), st.just(b"3")),
    st.builds(Increment, st.sampled_from([b"a", b"b"]), st.just(1)),
    st.builds(Delete, st.sampled_from([b"a", b"b"])),
)
COMMANDS = st.builds(
    RaftCommand,
    st.integers(NOW, NOW + 3),
    st.just(9),
    st.lists(OPERATIONS, min_size=1, max_size=3).map(tuple),
    st.sampled_from([3, 4]),
    st.integers(1, 9),
    st.integers(0, 4),
    st.just(NOW >> 16),
)


@given(st.lists(COMMANDS, max_size=9).map(tuple), st.lists(st.integers(0, 5), max_size=9))
def test_a_split_write_has_the_same_effect_as_an_unsplit_one_despite_crashes(
    commands: tuple[RaftCommand, ...], parts: list[int]
) -> None:
    """`parts` gives the byte budget of each transaction. A budget of 0 stands for a crash."""
    unsplit, split = Disk(), Disk()
    write = GroupWrite(KS, 0, state(2), (Entry(1, 3),), commands=commands, state_before=state(1))
    unsplit.write(write)
    rest: GroupWrite | None = write
    for budget_bytes in parts:
        if rest is not None:
            rest = (
                split.write_part(rest, budget_bytes)
                if budget_bytes
                else split.resume_after_crash(write)
            )
    if rest is not None:
        split.write(rest)
    assert split.rows == unsplit.rows


def test_row_and_byte_estimates_count_entries_and_commands() -> None:
    write = GroupWrite(
        KS, 0, state(1), (Entry(1, 2, data=b"xyz"),), ((5, 6),), (command(Put(b"k", b"v")),)
    )
    assert operations.operation_rows(RaftWrite([write, write])) == 2 * (1 + 1 + 2 + 2)
    assert operations.operation_bytes(RaftWrite([write])) == 3 + 64


def test_commands_applied_before_a_crash_are_skipped_even_if_their_session_expired() -> None:
    """A session is reset when its client returns much later, so it cannot deduplicate a replay."""
    minute = 60_000 << 16

    def at(minutes: int, client: int, sequence: int, operation: Put) -> RaftCommand:
        time = NOW + minutes * minute
        return RaftCommand(
            time, 9, (operation,), client, sequence, 0, time >> 16, return_previous=False
        )

    old, new = at(1, 3, 1, Put(b"k", b"old")), at(2, 4, 1, Put(b"k", b"new"))
    late = at(30, 3, 2, Put(b"other", b""))
    commands = (old, new, late, at(31, 4, 2, Put(b"other", b"")))
    disk = Disk()
    write = GroupWrite(KS, 0, state(2), (Entry(1, 3),), commands=commands, state_before=state(1))
    first = disk.write_part(write, 1)
    while first is not None and len(first.commands) > 1:
        first = disk.write_part(first, 1)
    disk.write(disk.resume_after_crash(write))
    assert disk.value(b"k") == b"new"


def test_a_blind_write_reads_no_row_unless_a_snapshot_needs_the_old_one() -> None:
    disk = Disk()
    blind = RaftCommand(NOW, 1, (Put(b"k", b"v"),), return_previous=False)
    write = GroupWrite(KS, 0, uninitialized_state(1, ME), commands=(blind,))
    assert not operations.read_set([RaftWrite([write])])
    disk.write(write)
    (shown,) = disk.write(replace(write, return_old_rows=True))
    assert shown.rows_before == {b"k": make_record(b"k", b"v", 0, NOW, 1)}
