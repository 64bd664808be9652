"""Which steps of a pipeline may run, as values."""

import pytest

from dynakv.core.statemachine.commands import Put as PutOperation
from dynakv.errors import Failure, Kind
from dynakv.node.messages import Get, Put, Refused, Stored
from dynakv.node.messages.raft import Execute
from dynakv.rpc.step_order import Failed, Seen, keys_of, only


def execute(*batches: bytes) -> Execute:
    """Return batches that each write keys of one letter."""
    operations = [tuple(PutOperation(b"%c" % key, b"") for key in batch) for batch in batches]
    return Execute("r", operations, sequences=[*range(len(batches))])


def test_only_reads_of_one_key_run_side_by_side() -> None:
    seen = Seen()
    seen.add(Get("ks", [b"r"]), [b"r"])
    seen.add(Put("ks", [b"w"], [b""]), [b"w"])
    assert not seen.conflicts(Get("ks", [b"r"]), [b"r"])
    assert seen.conflicts(Put("ks", [b"r"], [b""]), [b"r"])
    assert seen.conflicts(Get("ks", [b"w"]), [b"w"])
    assert not seen.conflicts(execute(b"z"), [b"z"])


def test_commands_behind_a_failure_of_their_key_are_held_back_and_others_behind_them() -> None:
    failed = Failed()
    assert failed.holds_back(execute(b"a")) == []
    failed.note(execute(b"a", b"b"), [Refused([0], Failure(Kind.UNKNOWN, ""))])
    assert failed.holds_back(execute(b"b", b"ac", b"d", b"c")) == [1, 3]
    assert failed.holds_back(execute(b"c")) == [0]


def test_a_command_behind_a_failed_read_is_held_back() -> None:
    failed = Failed()
    failed.note(Get("r", [b"a", b"b"]), [Refused([1], Failure(Kind.TIMEOUT, ""))])
    assert failed.holds_back(execute(b"a", b"b")) == [1]


def test_stamped_writes_and_reads_are_never_held_back() -> None:
    failed = Failed()
    put = Put("ks", [b"a"], [b""])
    failed.note(put, [Refused([0], Failure(Kind.UNAVAILABLE, ""))])
    assert failed.holds_back(put) == failed.holds_back(Get("ks", [b"a"])) == []


@pytest.mark.parametrize("kind", [Kind.INVALID, Kind.PRECONDITION])
def test_what_can_never_succeed_holds_nothing_back(kind: Kind) -> None:
    failed = Failed()
    failed.note(execute(b"a"), [Refused([0], Failure(kind, ""))])
    failed.note(Put("r", [b"b"], [b""]), [Stored([0], [1], [1], None)])
    assert failed.holds_back(execute(b"a", b"b")) == []


def test_a_part_of_a_message_keeps_its_columns_parallel() -> None:
    part = only(execute(b"a", b"b", b"c"), [0, 2])
    assert isinstance(part, Execute)
    assert (keys_of(part), part.sequences, part.clients) == ([b"a", b"c"], [0, 2], None)
