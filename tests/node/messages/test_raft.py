"""The entry count of Raft requests, and the results after which a retry is safe."""

from dynakv.core.statemachine.commands import Increment, Put
from dynakv.node.messages.client import ExecuteRequest, count_entries
from dynakv.node.messages.raft import NOT_EXECUTED_RESULTS, RaftResult


def test_each_batch_counts_as_one_entry() -> None:
    batch = (Put(b"k", b"v"), Increment(b"n", 1))
    assert count_entries(ExecuteRequest("r", [batch, batch])) == 2
    assert count_entries(ExecuteRequest("r", [])) == 1  # An empty request is rejected as one entry.


def test_an_unknown_result_does_not_count_as_not_executed() -> None:
    assert RaftResult.UNKNOWN not in NOT_EXECUTED_RESULTS
    assert RaftResult.OK not in NOT_EXECUTED_RESULTS
