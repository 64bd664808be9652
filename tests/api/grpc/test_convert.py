"""Conversion of operations, results, key ranges, cursors and expiries to and from protobuf."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynakv import limits
from dynakv.api.common.ranges import decode_cursor, encode_cursor
from dynakv.api.grpc import convert
from dynakv.codec.layout import decode_level
from dynakv.core.record import effective_expiry_ms, make_record, make_value_record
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
    IfValue,
    Increment,
    InvalidOperation,
    Overwrite,
    Put,
    Read,
    SessionExpired,
    Skipped,
)
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import UsageError
from dynakv.v1 import kvstore_pb2 as pb

KINDS = pb.OperationResult


def operation(**fields: Any) -> pb.Operation:
    return pb.Operation(key=b"k", **fields)


def put(**fields: Any) -> pb.Operation:
    return operation(put=pb.PutOperation(value=b"v", **fields))


def decode_one(wire: pb.Operation, ttl_ms: int = 0) -> Any:
    (found,) = convert.decode_batch("batch", pb.Batch(operations=[wire]), ttl_ms)
    return found


@pytest.mark.parametrize(
    ("wire", "expected"),
    [
        (put(), Put(b"k", b"v")),
        (put(ttl_ms=5), Put(b"k", b"v", 5)),
        (put(expires_at_ms=9), Put(b"k", b"v", 0, 9)),
        (put(keep_ttl=True), Put(b"k", b"v", 0, KEEP_EXPIRY)),
        (operation(delete=pb.DeleteOperation()), Delete(b"k")),
        (operation(append=b"more"), Append(b"k", b"more")),
        (operation(append=b""), Append(b"k", b"")),
        (operation(overwrite=pb.OverwriteOperation(offset=3, part=b"p")), Overwrite(b"k", 3, b"p")),
        (operation(increment=-2), Increment(b"k", -2)),
        (operation(expire=pb.ExpireOperation(ttl_ms=4)), Expire(b"k", 4)),
        (
            operation(
                expire=pb.ExpireOperation(expires_at_ms=4, when=pb.EXPIRE_CONDITION_IF_LATER)
            ),
            Expire(b"k", 0, 4, ExpireCondition.IF_LATER),
        ),
        (operation(read=pb.ReadOperation()), Read(b"k")),
    ],
)
def test_each_operation_is_decoded(wire: pb.Operation, expected: object) -> None:
    assert decode_one(wire) == expected


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        (pb.Condition(present=False), IfAbsent()),
        (pb.Condition(present=True), IfPresent()),
        (pb.Condition(value=b""), IfValue(b"")),
        (pb.Condition(stamp=pb.Stamp(time=3, writer=4)), IfStamp(3, 4)),
    ],
)
def test_each_condition_is_decoded(condition: pb.Condition, expected: object) -> None:
    for wire in (put(), operation(delete=pb.DeleteOperation()), operation(read=pb.ReadOperation())):
        wire.condition.CopyFrom(condition)
        assert decode_one(wire).condition == expected


def test_writes_without_an_expiry_get_the_default_ttl() -> None:
    assert decode_one(put(), 60) == Put(b"k", b"v", 60)
    assert decode_one(put(ttl_ms=5), 60) == Put(b"k", b"v", 5)
    assert decode_one(put(keep_ttl=True), 60) == Put(b"k", b"v", 0, KEEP_EXPIRY)
    assert decode_one(operation(append=b"more"), 60) == Append(b"k", b"more", 60)
    assert decode_one(operation(increment=2), 60) == Increment(b"k", 2, 60)
    overwrite = operation(overwrite=pb.OverwriteOperation(offset=3, part=b"p"))
    assert decode_one(overwrite, 60) == Overwrite(b"k", 3, b"p", 60)
    assert decode_one(operation(expire=pb.ExpireOperation()), 60) == Expire(b"k")


@pytest.mark.parametrize(
    ("wire", "message"),
    [
        (operation(), "batch.operations[0] is empty or of an unknown kind"),
        (put(ttl_ms=-1), "batch.operations[0].ttl_ms is -1; it must not be negative"),
        (put(ttl_ms=1, expires_at_ms=2), "at most one of ttl_ms, expires_at_ms and keep_ttl"),
        (put(ttl_ms=1, keep_ttl=True), "at most one of ttl_ms, expires_at_ms and keep_ttl"),
        (
            operation(expire=pb.ExpireOperation(ttl_ms=1, expires_at_ms=2)),
            "at most one of ttl_ms and expires_at_ms",
        ),
        (
            operation(expire=pb.ExpireOperation(when=9)),  # type: ignore[arg-type]
            "batch.operations[0].when has the unknown value 9",
        ),
        (
            operation(increment=1, condition=pb.Condition(present=True)),
            "only for put, delete and read, not for increment",
        ),
        (
            operation(delete=pb.DeleteOperation(), condition=pb.Condition()),
            "batch.operations[0].condition is empty or of an unknown kind",
        ),
    ],
)
def test_an_invalid_operation_is_rejected_with_its_field_name(
    wire: pb.Operation, message: str
) -> None:
    with pytest.raises(UsageError) as error:
        decode_one(wire)
    assert message in str(error.value)


def test_each_operation_result_is_encoded() -> None:
    record = make_record(b"k", b"old", 0, 7, 8)
    results = (
        Applied(True, 5, 6, record, 3),
        Applied(False, 5, 6),
        ConditionFailed(record),
        InvalidOperation("no number"),
        Skipped(),
        SessionExpired(),
    )
    seen = pb.PreviousValue(exists=True, value=b"old", stamp=pb.Stamp(time=7, writer=8))
    stamp = pb.Stamp(time=5, writer=6)
    found = convert.encode_batch_result(results, previous=True).results
    assert list(found) == [
        KINDS(kind=KINDS.KIND_APPLIED, applied=True, stamp=stamp, previous=seen, number=3),
        KINDS(kind=KINDS.KIND_APPLIED, stamp=stamp, previous=pb.PreviousValue()),
        KINDS(kind=KINDS.KIND_CONDITION_FAILED, previous=seen),
        KINDS(kind=KINDS.KIND_INVALID_OPERATION, reason="no number"),
        KINDS(kind=KINDS.KIND_SKIPPED),
        KINDS(kind=KINDS.KIND_SESSION_EXPIRED),
    ]
    brief = convert.encode_batch_result(results, previous=False).results
    assert not any(result.HasField("previous") for result in brief)


short = st.binary(max_size=3)


def test_known_levels_are_decoded_and_others_are_rejected() -> None:
    assert [decode_level(wire) for wire in range(4)] == [None, *ConsistencyLevel]
    for wire in (-1, 4, 1 << 30):
        with pytest.raises(UsageError, match=f"level is {wire}"):
            decode_level(wire)


@given(st.binary(min_size=1, max_size=3), short)
def test_the_range_of_a_prefix_holds_exactly_the_keys_that_begin_with_it(
    prefix: bytes, key: bytes
) -> None:
    start, end = convert.decode_range(pb.ListRequest(prefix=prefix))
    assert (start <= key and (end is None or key < end)) == key.startswith(prefix)


def test_an_empty_end_is_unbounded() -> None:
    assert convert.decode_range(pb.ListRequest(start=b"a")) == (b"a", None)


@given(st.none() | st.binary(max_size=limits.api.KEY_BYTES_MAX))
def test_a_cursor_round_trips(after: bytes | None) -> None:
    assert decode_cursor(encode_cursor(after)) == after


@pytest.mark.parametrize("cursor", [b"\x00", b"k", b"\x01" + bytes(limits.api.KEY_BYTES_MAX + 1)])
def test_a_forged_cursor_is_rejected(cursor: bytes) -> None:
    with pytest.raises(UsageError, match=f"cursor is invalid .{len(cursor)} bytes"):
        decode_cursor(cursor)


def test_a_negative_time_never_reaches_the_node() -> None:
    convert.check_times("ttl_ms", [0, 1 << 62])
    with pytest.raises(UsageError, match="ttl_ms is -1"):
        convert.check_times("ttl_ms", [5, -1])


def test_an_expiry_before_the_write_of_the_value_does_not_apply() -> None:
    assert effective_expiry_ms(make_record(b"k", b"v", 10, 9 << 16, 1)) == 10
    assert effective_expiry_ms(make_record(b"k", b"v", 9, 9 << 16, 1)) == 0


def test_a_tombstone_is_not_a_previous_value() -> None:
    assert convert.encode_previous(None) == pb.PreviousValue()
    assert convert.encode_previous(make_record(b"k", None, 0, 1, 2)) == pb.PreviousValue()
    assert convert.encode_previous(make_value_record(b"k", b"", 1, 2)) == pb.PreviousValue(
        exists=True, stamp=pb.Stamp(time=1, writer=2)
    )
