"""Tests of the effects and results of commands on the records of a Raft group."""

import tracemalloc
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import Record, is_intact, is_live, make_record
from dynakv.core.statemachine.apply import INT64_MAX, apply, reads_rows
from dynakv.core.statemachine.commands import (
    KEEP_EXPIRY,
    Append,
    Applied,
    ConditionFailed,
    Delete,
    Expire,
    ExpireCondition,
    IfAbsent,
    IfPresent,
    IfStamp,
    IfUnchanged,
    IfValue,
    Increment,
    InvalidOperation,
    Operation,
    OperationResult,
    Overwrite,
    Put,
    RaftCommand,
    Read,
    Skipped,
)
from dynakv.core.statemachine.sessions import ClientSession, decode_session, encode_session

NOW_MS = 1_700_000_000_000
WRITER = 9


class Group:
    """The state of one group, to which commands are applied as if its leader had proposed them."""

    def __init__(self) -> None:
        self.time = 0
        self.now_ms = NOW_MS
        self.rows: dict[bytes, Record] = {}
        self.sessions: dict[int, ClientSession] = {}

    def run(self, *operations: Operation, **request: Any) -> tuple[OperationResult, ...]:
        command = RaftCommand(make_timestamp(self.now_ms), WRITER, operations, **request)
        applied = apply(command, self.time, self.rows, self.sessions.get(command.client))
        assert applied.time > self.time or not operations
        self.time = applied.time
        for key, row in applied.writes.items():
            if row is None:
                self.rows.pop(key, None)
            else:
                assert is_intact(row)
                self.rows[key] = row
        if applied.session is not None:
            self.sessions[command.client] = decode_session(encode_session(applied.session))
        return applied.results

    def run_one(self, operation: Operation, **request: Any) -> OperationResult:
        (result,) = self.run(operation, **request)
        return result

    def value(self, key: bytes) -> bytes | None:
        row = self.rows.get(key)
        return row.value if row is not None and is_live(row, self.now_ms) else None


def expect_applied(result: OperationResult) -> Applied:
    assert isinstance(result, Applied)
    return result


KEYS = st.sampled_from([b"a", b"b"])
OPERATIONS = st.one_of(
    st.builds(Put, KEYS, st.sampled_from([b"", b"1", b"x"]), st.sampled_from([0, 50])),
    st.builds(Put, KEYS, st.just(b"2"), condition=st.sampled_from([IfAbsent(), IfValue(b"1")])),
    st.builds(Delete, KEYS),
    st.builds(Append, KEYS, st.just(b"3")),
    st.builds(Increment, KEYS, st.integers(-2, 2)),
    st.builds(Expire, KEYS, st.sampled_from([0, 30]), st.just(0), st.sampled_from(ExpireCondition)),
)


def test_a_put_returns_the_previous_record() -> None:
    group = Group()
    assert expect_applied(group.run_one(Put(b"k", b"1"))).previous is None
    before = expect_applied(group.run_one(Put(b"k", b"2"))).previous
    assert before is not None
    assert before.value == b"1"
    assert group.value(b"k") == b"2"


def test_a_delete_removes_the_row_and_reports_whether_it_existed() -> None:
    group = Group()
    group.run_one(Put(b"k", b"1"))
    gone = expect_applied(group.run_one(Delete(b"k")))
    assert gone.took_effect
    assert gone.previous is not None
    assert group.rows == {}
    assert not expect_applied(group.run_one(Delete(b"k"))).took_effect


@pytest.mark.parametrize(
    ("condition", "on_value", "on_nothing"),
    [
        (IfAbsent(), False, True),
        (IfPresent(), True, False),
        (IfValue(b"v"), True, False),
        (IfValue(b"other"), False, False),
        (IfStamp(make_timestamp(NOW_MS), WRITER), True, False),
        (IfStamp(make_timestamp(NOW_MS), WRITER + 1), False, False),
        (IfUnchanged(make_timestamp(NOW_MS), WRITER, make_timestamp(NOW_MS), WRITER), True, False),
        (
            IfUnchanged(make_timestamp(NOW_MS), WRITER, make_timestamp(NOW_MS) + 1, WRITER),
            False,
            False,
        ),
    ],
)
@pytest.mark.parametrize(
    "make", [lambda c: Put(b"k", b"new", condition=c), lambda c: Delete(b"k", c)]
)
def test_an_operation_is_applied_only_if_its_condition_holds(
    make: Callable[[object], Operation], condition: object, on_value: bool, on_nothing: bool
) -> None:
    group = Group()
    assert isinstance(group.run_one(make(condition)), Applied) is on_nothing
    group = Group()
    group.run_one(Put(b"k", b"v"))
    result = group.run_one(make(condition))
    if on_value:
        assert isinstance(result, Applied)
    else:
        assert result == ConditionFailed(group.rows[b"k"])
        assert group.value(b"k") == b"v"


def test_an_expired_value_counts_as_absent_and_its_row_is_replaced() -> None:
    group = Group()
    group.run_one(Put(b"k", b"old", ttl_ms=100))
    group.now_ms += 100
    assert group.run_one(Put(b"k", b"x", condition=IfPresent())) == ConditionFailed(None)
    assert expect_applied(group.run_one(Append(b"k", b"new"))).previous is None
    assert group.value(b"k") == b"new"
    assert group.rows[b"k"].expiry_ms == 0


def test_group_time_never_decreases_when_a_leaders_clock_is_behind() -> None:
    group = Group()
    group.run_one(Put(b"k", b"v", ttl_ms=100))
    group.now_ms += 100
    group.run_one(Put(b"other", b"v"))
    group.now_ms -= 1000  # the next leader's clock is behind
    assert group.run_one(Put(b"k", b"x", condition=IfPresent())) == ConditionFailed(None)
    stamp = expect_applied(group.run_one(Put(b"k", b"y"))).time
    assert expect_applied(group.run_one(Put(b"k", b"z"))).time > stamp


def test_append_overwrite_and_increment_keep_the_expiry() -> None:
    group = Group()
    group.run_one(Put(b"k", b"1", ttl_ms=5000))
    for operation in (Append(b"k", b"2"), Overwrite(b"k", 1, b"3"), Increment(b"k", 4)):
        group.run_one(operation)
        assert group.rows[b"k"].expiry_ms == NOW_MS + 5000
    assert group.value(b"k") == b"17"
    group.run_one(Put(b"k", b"kept", expires_ms=KEEP_EXPIRY))
    assert group.rows[b"k"].expiry_ms == NOW_MS + 5000
    group.run_one(Put(b"k", b"dropped"))
    assert group.rows[b"k"].expiry_ms == 0


def test_overwrite_fills_with_zeros_and_an_empty_part_changes_nothing() -> None:
    group = Group()
    assert expect_applied(group.run_one(Overwrite(b"k", 3, b"ab"))).number == 5
    assert group.value(b"k") == b"\0\0\0ab"
    group.run_one(Overwrite(b"k", 1, b"x"))
    assert group.value(b"k") == b"\0x\0ab"
    assert not expect_applied(group.run_one(Overwrite(b"absent", 9, b""))).took_effect
    assert b"absent" not in group.rows
    assert isinstance(
        group.run_one(Overwrite(b"k", limits.api.VALUE_BYTES_HARD_MAX, b"x")), InvalidOperation
    )
    assert isinstance(group.run_one(Overwrite(b"k", -1, b"x")), InvalidOperation)


def test_a_value_may_not_grow_beyond_the_limit() -> None:
    group = Group()
    group.run_one(Put(b"k", bytes(limits.api.VALUE_BYTES_HARD_MAX)))
    result = group.run_one(Append(b"k", b"x"))
    assert result == InvalidOperation("value would have 8388609 bytes: at most 8388608 are allowed")


@pytest.mark.parametrize(
    "value", [b"", b"x", b"1 ", b" 1", b"+1", b"01", b"-0", b"1.0", b"9223372036854775808"]
)
def test_incrementing_a_non_integer_value_fails(value: bytes) -> None:
    group = Group()
    group.run_one(Put(b"k", value))
    assert isinstance(group.run_one(Increment(b"k", 1)), InvalidOperation)
    assert group.value(b"k") == value


def test_increment_adds_and_rejects_overflow() -> None:
    group = Group()
    assert expect_applied(group.run_one(Increment(b"k", 5))).number == 5
    assert expect_applied(group.run_one(Increment(b"k", -7))).number == -2
    group.run_one(Put(b"k", b"%d" % INT64_MAX))
    assert isinstance(group.run_one(Increment(b"k", 1)), InvalidOperation)
    assert expect_applied(group.run_one(Increment(b"k", -1))).number == INT64_MAX - 1


@pytest.mark.parametrize(
    ("when", "had_ms", "new_ms", "applied"),
    [
        (ExpireCondition.ALWAYS, 0, 500, True),
        (ExpireCondition.ALWAYS, 500, 0, True),
        (ExpireCondition.ALWAYS, 0, 0, False),
        (ExpireCondition.IF_NO_EXPIRY, 0, 500, True),
        (ExpireCondition.IF_NO_EXPIRY, 900, 500, False),
        (ExpireCondition.IF_HAS_EXPIRY, 0, 500, False),
        (ExpireCondition.IF_HAS_EXPIRY, 900, 500, True),
        (ExpireCondition.IF_LATER, 900, 901, True),
        (ExpireCondition.IF_LATER, 900, 900, False),
        (ExpireCondition.IF_LATER, 0, 500, False),
        (ExpireCondition.IF_EARLIER, 900, 899, True),
        (ExpireCondition.IF_EARLIER, 900, 900, False),
        (ExpireCondition.IF_EARLIER, 0, 500, True),
    ],
)
def test_expire_follows_its_condition(
    when: ExpireCondition, had_ms: int, new_ms: int, applied: bool
) -> None:
    group = Group()
    group.run_one(Put(b"k", b"v", expires_ms=NOW_MS + had_ms if had_ms else 0))
    change = Expire(b"k", expires_ms=NOW_MS + new_ms if new_ms else 0, when=when)
    assert expect_applied(group.run_one(change)).took_effect is applied
    expected_ms = new_ms if applied else had_ms
    assert group.rows[b"k"].expiry_ms == (NOW_MS + expected_ms if expected_ms else 0)
    assert group.value(b"k") == b"v"


def test_an_expiry_in_the_past_deletes_the_key_and_an_absent_key_is_unaffected() -> None:
    group = Group()
    group.run_one(Put(b"k", b"v"))
    assert expect_applied(group.run_one(Expire(b"k", expires_ms=NOW_MS - 1))).took_effect
    assert group.rows == {}
    assert not expect_applied(group.run_one(Expire(b"k", ttl_ms=100))).took_effect
    group.run_one(Put(b"k", b"v", expires_ms=1))
    assert group.rows == {}


def test_a_batch_is_atomic() -> None:
    group = Group()
    results = group.run(Put(b"a", b"1"), Increment(b"a", 1), Put(b"b", b"2", condition=IfAbsent()))
    assert all(isinstance(result, Applied) for result in results)
    assert (group.value(b"a"), group.value(b"b")) == (b"2", b"2")
    results = group.run(Delete(b"a"), Put(b"c", b"3"), Put(b"b", b"4", condition=IfAbsent()))
    assert results == (Skipped(), Skipped(), ConditionFailed(group.rows[b"b"]))
    assert (group.value(b"a"), group.value(b"c")) == (b"2", None)


REQUEST = {"client": 7, "issued_ms": NOW_MS}


def test_a_read_returns_the_record_and_its_condition_guards_the_batch() -> None:
    group = Group()
    group.run(Put(b"k", b"1"))
    row = group.rows[b"k"]
    increment = Increment(b"n", 1)
    stamp = IfStamp(row.value_time, row.value_writer)
    read, _ = group.run(Read(b"k", stamp), increment)
    assert isinstance(read, Applied)
    assert (read.took_effect, read.previous) == (True, row)
    assert group.rows[b"k"] == row
    assert group.run(Read(b"k", IfAbsent()), increment) == (ConditionFailed(row), Skipped())
    (absent,) = group.run(Read(b"none"))
    assert isinstance(absent, Applied)
    assert (absent.took_effect, absent.previous) == (False, None)
    assert group.value(b"n") == b"1"


@given(st.lists(st.lists(OPERATIONS, min_size=1, max_size=3), max_size=12))
@pytest.mark.slow
def test_group_time_increases_and_written_rows_have_valid_checksums(
    batches: list[list[Operation]],
) -> None:
    group = Group()
    last = 0
    for batch in batches:
        group.run(*batch)
        for row in group.rows.values():
            assert is_intact(row)
            assert row.value is not None
        assert group.time > last
        last = group.time


def test_a_batch_that_writes_or_returns_too_many_bytes_is_rejected() -> None:
    group = Group()
    size = limits.api.REQUEST_BYTES_MAX // 2
    keys = [b"a", b"b", b"c"]
    for key in keys:
        group.run(Overwrite(key, size - 1, b"x"))
    for shown, batch in ((1, [Read(key) for key in keys]), (2, [Append(key, b"") for key in keys])):
        *others, last = group.run(*batch)
        assert others == [Skipped(), Skipped()]
        assert last == InvalidOperation(
            f"the values that the batch writes and returns total {shown * 3 * size} bytes:"
            f" at most {limits.api.REQUEST_BYTES_MAX} are allowed",
            whole_batch=True,
        )
    assert isinstance(group.run(*(Read(key) for key in keys[:2]))[0], Applied)


class LargeRows:
    """Rows of 1 MiB each, which are created on demand as if they were read from disk."""

    def get(self, key: bytes) -> Record:
        return make_record(key, bytes(1 << 20), 0, 1, WRITER)


@pytest.mark.parametrize(
    ("make", "expected"),
    [
        (Delete, Applied),
        (lambda key: Put(key, b"new"), Applied),
        (lambda key: Expire(key, 1_000), Skipped),
        (Read, Skipped),
        (lambda key: Put(key, b"new", condition=IfAbsent()), ConditionFailed),
    ],
)
def test_the_memory_use_of_a_batch_is_limited(
    make: Callable[[bytes], Operation], expected: type
) -> None:
    """Run 100 small operations on 100 MiB of stored values."""
    operations = tuple(make(b"%d" % i) for i in range(100))
    previous = expected is not Applied
    command = RaftCommand(make_timestamp(NOW_MS), WRITER, operations, 7, 1, 0, NOW_MS, previous)
    tracemalloc.start()
    applied = apply(command, 0, LargeRows(), None)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert isinstance(applied.results[0], expected)
    assert peak < limits.api.REQUEST_BYTES_MAX + (8 << 20)


puts = st.builds(
    Put,
    st.sampled_from([b"a", b"b", b"c"]),
    st.binary(max_size=2),
    st.sampled_from([0, 5]),
    st.sampled_from([0, KEEP_EXPIRY, NOW_MS - 1, NOW_MS + 9]),
    st.sampled_from([None, None, None, IfAbsent()]),
)


@given(st.lists(puts, min_size=1, max_size=4))
def test_blind_writes_have_the_same_effect_as_puts_that_read_the_row(some: list[Put]) -> None:
    rows = {
        b"a": make_record(b"a", b"v", NOW_MS + 7, 1, 1),
        b"b": make_record(b"b", b"expired", 5, 1, 1),
    }
    states = []
    for previous in (True, False):
        command = RaftCommand(make_timestamp(NOW_MS), WRITER, tuple(some), return_previous=previous)
        outcome = apply(command, 0, rows if reads_rows(command) else {}, None)
        states.append(
            (outcome.time, {key: row for key, row in (rows | outcome.writes).items() if row})
        )
    assert states[0] == states[1]
