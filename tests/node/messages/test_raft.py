"""Claims about `dynakv.node.messages.raft`: what a door may rest on before it asks."""

from dynakv.core.statemachine.commands import Increment, Put
from dynakv.node.messages.client import ExecuteRequest, count_entries
from dynakv.node.messages.raft import NOT_EXECUTED_RESULTS, RaftResult


def test_an_entry_is_a_batch_however_many_operations_it_has() -> None:
    batch = (Put(b"k", b"v"), Increment(b"n", 1))
    assert count_entries(ExecuteRequest("r", [batch, batch])) == 2
    assert count_entries(ExecuteRequest("r", [])) == 1  # refused as one


def test_a_lost_command_is_not_one_of_which_nothing_was_done() -> None:
    assert RaftResult.UNKNOWN not in NOT_EXECUTED_RESULTS
    assert RaftResult.OK not in NOT_EXECUTED_RESULTS
