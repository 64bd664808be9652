"""Claims about `dynakv.core.statemachine.schema`: what a group keeps comes back from its rows as it
was.
"""

from hypothesis import given
from hypothesis import strategies as st

from dynakv.core.raft.messages import ConfState, Entry, EntryType, MemberId
from dynakv.core.record import CORRUPT, is_intact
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
def test_an_entry_comes_back_as_it_was_and_is_checked(
    term: int, index: int, kind: EntryType, data: bytes
) -> None:
    entry = Entry(term, index, kind, data)
    assert entry_from_row(entry_to_row(entry)) == entry
    assert is_intact(entry_to_row(entry))


def test_a_state_comes_back_as_it_was() -> None:
    voters = (MemberId(3), MemberId((1 << 64) - 5))
    state = GroupState(
        1 << 63, MemberId(3), 7, voters[1], 9, 8, 1 << 63, 4, 6, 12, ConfState(voters), 1
    )
    assert state_from_row(state_to_row(state)) == state


@given(numbers, numbers)
def test_keys_of_numbers_are_in_the_order_of_the_numbers(a: int, b: int) -> None:
    assert (number_key(a) < number_key(b)) == (a < b)


def test_everything_hidden_goes_with_its_keyspace_and_nothing_shares_a_place() -> None:
    every = [hidden for keyspace in (1, 2) for hidden in (keyspace, *system_keyspaces(keyspace))]
    assert len(set(every)) == len(every)
    for generation in range(4):
        assert session_keyspace(1, generation) in system_keyspaces(1)
        assert data_keyspace(1, generation) in (1, *system_keyspaces(1))
    assert data_keyspace(1, 0) == data_keyspace(1, 2) == 1


def test_a_range_of_the_log_names_each_of_its_rows() -> None:
    assert [key for _, _, key in log_row_keys(1, 5, 3, 5)] == [number_key(i) for i in (3, 4, 5)]
    assert log_row_keys(1, 5, 3, 2) == []


def test_only_an_intact_row_has_a_value() -> None:
    assert row_value(session_to_row(7, b"s")) == b"s"
    assert row_value(CORRUPT) is None
    assert row_value(None) is None
