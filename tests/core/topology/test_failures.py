"""The failures that depend on a node's copy of the layout."""

import pytest

from dynakv.core.topology.failures import unknown_keyspace, without_keyspace_names
from dynakv.errors import ErrorKind, Failure


@pytest.mark.parametrize(
    "name", ["x", "", "it's", "a\nb", "a does not exist; there are: b", "x" * 999]
)
def test_only_the_names_of_the_other_keyspaces_are_removed(name: str) -> None:
    failure = unknown_keyspace(name, ["secret", "default"])
    hidden = without_keyspace_names(failure)
    assert failure.reason == f"{hidden.reason}; there are: default, secret"


def test_other_failures_keep_their_whole_text() -> None:
    failure = Failure(ErrorKind.INVALID, "role 'r' does not exist; create it first")
    assert without_keyspace_names(failure) == failure
