"""Tests of how a Raft group's log, state and sessions are stored as rows."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv.core.raft.messages import ConfState, Entry, EntryType, MemberId
from dynakv.core.record import is_intact
from dynakv.core.statemachine.schema import (
    GroupState,
    data_keyspace,
    entry_from_row,
    entry_to_row,
    log_row_keys,
    number_key,
    row_value,
    session_keyspace,
    session_to_row,
    state_from_row,
    state_to_row,
    system_keyspaces,
)

numbers = st.integers(1, (1 << 63) - 1)


@given(numbers, numbers, st.sampled_from(EntryType), st.binary(max_size=40))
def test_an_entry_round_trips_and_has_a_valid_checksum(
    term: int, index: int, kind: EntryType, data: bytes
) -> None:
    entry = Entry(term, index, kind, data)
    assert entry_from_row(entry_to_row(entry)) == entry
    assert is_intact(entry_to_row(entry))


def test_a_group_state_round_trips() -> None:
    voters = (MemberId(3), MemberId((1 << 64) - 5))
    state = GroupState(
        1 << 63, MemberId(3), 7, voters[1], 9, 8, 1 << 63, 4, 6, 12, ConfState(voters), 1
    )
    assert state_from_row(state_to_row(state)) == state


@given(numbers, numbers)
def test_number_keys_sort_in_numeric_order(a: int, b: int) -> None:
    assert (number_key(a) < number_key(b)) == (a < b)


def test_system_keyspaces_are_distinct_and_cover_all_generations() -> None:
    all_ids = [
        keyspace_id
        for keyspace in (1, 2)
        for keyspace_id in (keyspace, *system_keyspaces(keyspace))
    ]
    assert len(set(all_ids)) == len(all_ids)
    for generation in range(4):
        assert session_keyspace(1, generation) in system_keyspaces(1)
        assert data_keyspace(1, generation) in (1, *system_keyspaces(1))
    assert data_keyspace(1, 0) == data_keyspace(1, 2) == 1


def test_log_row_keys_cover_an_inclusive_range() -> None:
    assert [key for _, _, key in log_row_keys(1, 5, 3, 5)] == [number_key(i) for i in (3, 4, 5)]
    assert log_row_keys(1, 5, 3, 2) == []


def test_only_an_existing_row_has_a_value() -> None:
    assert row_value(session_to_row(7, b"s")) == b"s"
    assert row_value(None) is None
