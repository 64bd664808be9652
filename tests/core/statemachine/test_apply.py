"""What commands do to a Raft group's records, and how often: exactly once."""

import tracemalloc
from collections.abc import Callable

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
    """A group's state, and commands as its leader proposes them."""

    def __init__(self) -> None:
        self.time = 0
        self.now_ms = NOW_MS
        self.rows: dict[bytes, Record] = {}
        self.sessions: dict[int, ClientSession] = {}

    def run(self, *operations: Operation, **request: int) -> tuple[OperationResult, ...]:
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

    def one(self, operation: Operation, **request: int) -> OperationResult:
        (result,) = self.run(operation, **request)
        return result

    def value(self, key: bytes) -> bytes | None:
        row = self.rows.get(key)
        return row.value if row is not None and is_live(row, self.now_ms) else None


def done(result: OperationResult) -> Applied:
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


def test_a_put_answers_what_it_replaced() -> None:
    group = Group()
    assert done(group.one(Put(b"k", b"1"))).previous is None
    before = done(group.one(Put(b"k", b"2"))).previous
    assert before is not None
    assert before.value == b"1"
    assert group.value(b"k") == b"2"


def test_a_delete_removes_the_row_and_says_whether_there_was_a_value() -> None:
    group = Group()
    group.one(Put(b"k", b"1"))
    gone = done(group.one(Delete(b"k")))
    assert gone.took_effect
    assert gone.previous is not None
    assert group.rows == {}
    assert not done(group.one(Delete(b"k"))).took_effect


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
def test_a_condition_decides(
    make: Callable[[object], Operation], condition: object, on_value: bool, on_nothing: bool
) -> None:
    group = Group()
    assert isinstance(group.one(make(condition)), Applied) is on_nothing
    group = Group()
    group.one(Put(b"k", b"v"))
    result = group.one(make(condition))
    if on_value:
        assert isinstance(result, Applied)
    else:
        assert result == ConditionFailed(group.rows[b"k"])
        assert group.value(b"k") == b"v"


def test_an_expired_value_is_absent_for_conditions_and_its_row_goes() -> None:
    group = Group()
    group.one(Put(b"k", b"old", ttl_ms=100))
    group.now_ms += 100
    assert group.one(Put(b"k", b"x", condition=IfPresent())) == ConditionFailed(None)
    assert done(group.one(Append(b"k", b"new"))).previous is None
    assert group.value(b"k") == b"new"
    assert group.rows[b"k"].expiry_ms == 0


def test_group_time_never_falls_whatever_a_leader_s_clock_says() -> None:
    group = Group()
    group.one(Put(b"k", b"v", ttl_ms=100))
    group.now_ms += 100
    group.one(Put(b"other", b"v"))
    group.now_ms -= 1000  # the next leader's clock is behind
    assert group.one(Put(b"k", b"x", condition=IfPresent())) == ConditionFailed(None)
    stamp = done(group.one(Put(b"k", b"y"))).time
    assert done(group.one(Put(b"k", b"z"))).time > stamp


def test_append_overwrite_and_increment_keep_the_expiry() -> None:
    group = Group()
    group.one(Put(b"k", b"1", ttl_ms=5000))
    for operation in (Append(b"k", b"2"), Overwrite(b"k", 1, b"3"), Increment(b"k", 4)):
        group.one(operation)
        assert group.rows[b"k"].expiry_ms == NOW_MS + 5000
    assert group.value(b"k") == b"17"
    group.one(Put(b"k", b"kept", expires_ms=KEEP_EXPIRY))
    assert group.rows[b"k"].expiry_ms == NOW_MS + 5000
    group.one(Put(b"k", b"dropped"))
    assert group.rows[b"k"].expiry_ms == 0


def test_overwrite_fills_with_zeros_and_an_empty_part_changes_nothing() -> None:
    group = Group()
    assert done(group.one(Overwrite(b"k", 3, b"ab"))).number == 5
    assert group.value(b"k") == b"\0\0\0ab"
    group.one(Overwrite(b"k", 1, b"x"))
    assert group.value(b"k") == b"\0x\0ab"
    assert not done(group.one(Overwrite(b"absent", 9, b""))).took_effect
    assert b"absent" not in group.rows
    assert isinstance(
        group.one(Overwrite(b"k", limits.VALUE_BYTES_HARD_MAX, b"x")), InvalidOperation
    )
    assert isinstance(group.one(Overwrite(b"k", -1, b"x")), InvalidOperation)


def test_a_value_may_not_grow_beyond_the_limit() -> None:
    group = Group()
    group.one(Put(b"k", bytes(limits.VALUE_BYTES_HARD_MAX)))
    result = group.one(Append(b"k", b"x"))
    assert result == InvalidOperation("value would have 8388609 bytes: at most 8388608 are allowed")


@pytest.mark.parametrize(
    "value", [b"", b"x", b"1 ", b" 1", b"+1", b"01", b"-0", b"1.0", b"9223372036854775808"]
)
def test_what_is_no_integer_is_not_incremented(value: bytes) -> None:
    group = Group()
    group.one(Put(b"k", value))
    assert isinstance(group.one(Increment(b"k", 1)), InvalidOperation)
    assert group.value(b"k") == value


def test_integers_count_and_do_not_overflow() -> None:
    group = Group()
    assert done(group.one(Increment(b"k", 5))).number == 5
    assert done(group.one(Increment(b"k", -7))).number == -2
    group.one(Put(b"k", b"%d" % INT64_MAX))
    assert isinstance(group.one(Increment(b"k", 1)), InvalidOperation)
    assert done(group.one(Increment(b"k", -1))).number == INT64_MAX - 1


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
def test_expiries_change_as_their_options_say(
    when: ExpireCondition, had_ms: int, new_ms: int, applied: bool
) -> None:
    group = Group()
    group.one(Put(b"k", b"v", expires_ms=NOW_MS + had_ms if had_ms else 0))
    change = Expire(b"k", expires_ms=NOW_MS + new_ms if new_ms else 0, when=when)
    assert done(group.one(change)).took_effect is applied
    expected_ms = new_ms if applied else had_ms
    assert group.rows[b"k"].expiry_ms == (NOW_MS + expected_ms if expected_ms else 0)
    assert group.value(b"k") == b"v"


def test_a_deadline_in_the_past_is_a_delete_and_an_absent_key_has_none() -> None:
    group = Group()
    group.one(Put(b"k", b"v"))
    assert done(group.one(Expire(b"k", expires_ms=NOW_MS - 1))).took_effect
    assert group.rows == {}
    assert not done(group.one(Expire(b"k", ttl_ms=100))).took_effect
    group.one(Put(b"k", b"v", expires_ms=1))
    assert group.rows == {}


def test_a_batch_is_done_as_a_whole_or_not_at_all() -> None:
    group = Group()
    results = group.run(Put(b"a", b"1"), Increment(b"a", 1), Put(b"b", b"2", condition=IfAbsent()))
    assert all(isinstance(result, Applied) for result in results)
    assert (group.value(b"a"), group.value(b"b")) == (b"2", b"2")
    results = group.run(Delete(b"a"), Put(b"c", b"3"), Put(b"b", b"4", condition=IfAbsent()))
    assert results == (Skipped(), Skipped(), ConditionFailed(group.rows[b"b"]))
    assert (group.value(b"a"), group.value(b"c")) == (b"2", None)


REQUEST = {"client": 7, "issued_ms": NOW_MS}


def test_a_read_shows_the_record_and_holds_its_batch_to_a_condition() -> None:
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
def test_stamps_rise_and_what_is_written_is_intact(batches: list[list[Operation]]) -> None:
    group = Group()
    last = 0
    for batch in batches:
        group.run(*batch)
        for row in group.rows.values():
            assert is_intact(row)
            assert row.value is not None
        assert group.time > last
        last = group.time


def test_a_batch_that_leaves_or_shows_too_much_is_not_done() -> None:
    group = Group()
    size = limits.REQUEST_BYTES_MAX // 2
    keys = [b"a", b"b", b"c"]
    for key in keys:
        group.run(Overwrite(key, size - 1, b"x"))
    for shown, batch in ((1, [Read(key) for key in keys]), (2, [Append(key, b"") for key in keys])):
        *others, last = group.run(*batch)
        assert others == [Skipped(), Skipped()]
        assert last == InvalidOperation(
            f"values that the batch leaves and shows have {shown * 3 * size} bytes together:"
            f" at most {limits.REQUEST_BYTES_MAX} are allowed",
            whole_batch=True,
        )
    assert isinstance(group.run(*(Read(key) for key in keys[:2]))[0], Applied)


class Large:
    """Rows of a mebibyte each, made when they are asked for, as the disk reads them."""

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
def test_a_batch_holds_no_more_than_it_may_leave_and_show(
    make: Callable[[bytes], Operation], expected: type
) -> None:
    """A hundred small operations on a hundred mebibytes."""
    operations = tuple(make(b"%d" % i) for i in range(100))
    previous = expected is not Applied
    command = RaftCommand(make_timestamp(NOW_MS), WRITER, operations, 7, 1, 0, NOW_MS, previous)
    tracemalloc.start()
    applied = apply(command, 0, Large(), None)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert isinstance(applied.results[0], expected)
    assert peak < limits.REQUEST_BYTES_MAX + (8 << 20)


puts = st.builds(
    Put,
    st.sampled_from([b"a", b"b", b"c"]),
    st.binary(max_size=2),
    st.sampled_from([0, 5]),
    st.sampled_from([0, KEEP_EXPIRY, NOW_MS - 1, NOW_MS + 9]),
    st.sampled_from([None, None, None, IfAbsent()]),
)


@given(st.lists(puts, min_size=1, max_size=4))
def test_puts_leave_the_same_whether_or_not_rows_are_read_for_them(some: list[Put]) -> None:
    rows = {
        b"a": make_record(b"a", b"v", NOW_MS + 7, 1, 1),
        b"b": make_record(b"b", b"expired", 5, 1, 1),
    }
    left = []
    for previous in (True, False):
        command = RaftCommand(make_timestamp(NOW_MS), WRITER, tuple(some), return_previous=previous)
        done = apply(command, 0, rows if reads_rows(command) else {}, None)
        left.append((done.time, {key: row for key, row in (rows | done.writes).items() if row}))
    assert left[0] == left[1]
