"""The Raft checker compares rows regardless of the generation that stores them."""

from dynakv.core.statemachine.schema import data_keyspace, number_key, session_keyspace
from dynakv.sim.checkers.raft import row_identity


def test_row_identity_ignores_the_generation_but_separates_data_from_sessions() -> None:
    name = number_key(77)
    data = {row_identity(data_keyspace(5, g), 5, name) for g in (0, 1)}
    sessions = {row_identity(session_keyspace(5, g), 5, name) for g in (0, 1)}
    assert len(data) == len(sessions) == 1
    assert data != sessions
