"""Conversions between protobuf and the node's types that several KVStore methods share.

The first part covers expiries, key ranges and cursors. The rest covers the atomic batches of Raft
keyspaces and their results (`core/statemachine/commands.py`). Decoding rejects only input that the
node's messages cannot express, and the node validates everything else.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from msgspec import DecodeError, msgpack

from dynakv import limits
from dynakv.api.common.ranges import encode_cursor, key_range
from dynakv.api.common.submit import default_ttl_ms
from dynakv.core.record import Record, effective_expiry_ms
from dynakv.core.statemachine import commands
from dynakv.core.statemachine.commands import (
    KEEP_EXPIRY,
    Append,
    Applied,
    Condition,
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
    Operation,
    OperationResult,
    Overwrite,
    Put,
    Read,
    SessionExpired,
    Skipped,
)
from dynakv.core.topology.layout import DEFAULT_KEYSPACE
from dynakv.errors import UsageError
from dynakv.interfaces import NodeView
from dynakv.node.messages.client import ExecuteRequest, ListResponse
from dynakv.node.request.count_progress import CountProgress
from dynakv.v1 import kvstore_pb2 as pb

# The cursor of a count holds one key, and three bytes for each shard group.
_COUNT_CURSOR_BYTES_MAX: Final = limits.api.KEY_BYTES_MAX + 4 * limits.topology.GROUPS_MAX


def check_times(name: str, times_ms: Sequence[int]) -> None:
    """Raise `UsageError` if a TTL or an expiry is negative. 0 is allowed and means "not set".

    The node checks the upper bounds. It must never receive a negative number, which it could
    mistake for `KEEP_EXPIRY`.
    """
    smallest = min(times_ms)
    if smallest < 0:
        raise UsageError(f"{name} is {smallest}; it must not be negative")


def decode_range(request: pb.ListRequest | pb.CountRequest) -> tuple[bytes, bytes | None]:
    """Return the inclusive start and the exclusive end of a listing. An end of None is unbounded.

    Raises:
        UsageError: The prefix is too long, or both a prefix and a range are given.
    """
    return key_range(request.prefix, request.start, request.end)


def encode_count_cursor(progress: CountProgress) -> bytes:
    """Return the cursor that continues a count, or empty bytes if the count is complete."""
    return b"" if progress.is_complete else msgpack.encode(progress)


def decode_count_cursor(cursor: bytes) -> CountProgress:
    """Return the progress of a count. An empty cursor starts a new count.

    Raises:
        UsageError: The cursor was not produced by `encode_count_cursor`.
    """
    if not cursor:
        return CountProgress()
    if len(cursor) <= _COUNT_CURSOR_BYTES_MAX:
        with suppress(DecodeError, RecursionError):
            progress = msgpack.decode(cursor, type=CountProgress)
            if not progress.is_complete and (progress.next_group or 0) >= 0:
                return progress
    raise UsageError(
        f"cursor is invalid ({len(cursor)} bytes). Pass the next_cursor of the previous response."
    )


def encode_page(page: ListResponse, hlc: int) -> pb.ListResponse:
    """Return the protobuf form of one page of a listing."""
    response = pb.ListResponse(hlc=hlc, next_cursor=encode_cursor(page.next))
    add_entry = response.entries.add
    # Assigning the fields is five times as fast as passing them to the constructors.
    for record in page.records:
        entry = add_entry()
        entry.key = record.key
        stamp = entry.stamp
        stamp.time, stamp.writer = record.value_time, record.value_writer
        if record.value:
            entry.value = record.value
        if record.expiry_ms:
            entry.expires_at_ms = effective_expiry_ms(record)
    return response


def encode_previous(record: Record | None) -> pb.PreviousValue:
    """Return the protobuf form of the value that a key had before a write."""
    if record is None or record.value is None:
        return pb.PreviousValue()
    return pb.PreviousValue(
        exists=True,
        value=record.value,
        stamp=pb.Stamp(time=record.value_time, writer=record.value_writer),
        expires_at_ms=effective_expiry_ms(record),
    )


def set_old_value(response: pb.PutResponse | pb.DeleteResponse, record: Record | None) -> None:
    """Fill in the fields of a response that describe the value that a key had before the write."""
    if record is None or record.value is None:
        return
    response.old_value = record.value
    response.had_old_value = True
    response.old_stamp.time = record.value_time
    response.old_stamp.writer = record.value_writer
    response.old_expires_at_ms = effective_expiry_ms(record)


# Larger offsets are clamped to this. It exceeds any value size, so the group still rejects them.
_OFFSET_MAX: Final = (1 << 62) - 1


# --- Decoding batches ------------------------------------------------------------------------


def check_count(name: str, count: int, unit: str) -> None:
    """Raise `UsageError` if `name` has more keys, steps or batches than one request may have."""
    if count > limits.api.REQUEST_KEYS_MAX:
        raise UsageError(
            f"{name} has {count} {unit}, but at most {limits.api.REQUEST_KEYS_MAX} are allowed"
        )


def decode_execute(
    node: NodeView,
    name: str,
    keyspace: str,
    batches: Sequence[pb.Batch],
    *,
    previous: bool,
    timeout_ms: int = 0,
) -> ExecuteRequest:
    """Return the node request that runs atomic batches of operations in a Raft keyspace.

    `name` is the protobuf field of the batches, for error messages. With `previous`, the results
    include each key's old value.

    Raises:
        UsageError: An operation is invalid.
    """
    keyspace = keyspace or DEFAULT_KEYSPACE
    ttl_ms = default_ttl_ms(node, keyspace)
    ids = [batch.request_id for batch in batches]
    return ExecuteRequest(
        keyspace,
        [decode_batch(f"{name}[{i}]", batch, ttl_ms) for i, batch in enumerate(batches)],
        [request_id.client for request_id in ids],
        [request_id.sequence for request_id in ids],
        [request_id.settled_below for request_id in ids],
        [request_id.issued_ms for request_id in ids],
        previous,
        timeout_ms,
        [request_id.first_attempt for request_id in ids],
    )


def decode_batch(name: str, batch: pb.Batch, ttl_ms: int) -> tuple[Operation, ...]:
    """Decode the operations of a batch, or raise `UsageError`. `ttl_ms` is the default TTL."""
    check_count(name, len(batch.operations), "keys")
    return tuple(
        _decode_operation(f"{name}.operations[{i}]", operation, ttl_ms)
        for i, operation in enumerate(batch.operations)
    )


def _decode_operation(name: str, wire: pb.Operation, default_ttl_ms: int) -> Operation:
    kind = wire.WhichOneof("kind")
    decode = _DECODERS.get(str(kind))
    if decode is None:
        raise UsageError(f"{name} is empty or of an unknown kind. Nothing was done.")
    operation = decode(name, wire, default_ttl_ms)
    if not wire.HasField("condition") or isinstance(operation, Put | Delete | Read):
        return operation
    raise UsageError(f"{name}.condition is allowed only for put, delete and read, not for {kind}")


def _decode_put_operation(name: str, wire: pb.Operation, default_ttl_ms: int) -> Operation:
    put = wire.put
    return decode_put(
        name,
        wire.key,
        put.value,
        (put.ttl_ms, put.expires_at_ms),
        default_ttl_ms,
        decode_condition(name, wire),
        keep=put.keep_ttl,
    )


def decode_put(
    name: str,
    key: bytes,
    value: bytes,
    times_ms: tuple[int, int],
    default_ttl_ms: int,
    condition: Condition | None,
    *,
    keep: bool,
) -> Put:
    """Build a put operation. `times_ms` holds the TTL and the absolute expiry, with 0 for not set.

    Raises:
        UsageError: A time is negative, or more than one expiry option is set.
    """
    ttl_ms, expires_ms = times_ms
    check_times(f"{name}.ttl_ms", (ttl_ms,))
    check_times(f"{name}.expires_at_ms", (expires_ms,))
    if bool(ttl_ms) + bool(expires_ms) + keep > 1:
        raise UsageError(f"{name}: at most one of ttl_ms, expires_at_ms and keep_ttl may be given")
    if keep:
        return Put(key, value, 0, KEEP_EXPIRY, condition)
    if not ttl_ms and not expires_ms:
        ttl_ms = default_ttl_ms
    return Put(key, value, ttl_ms, expires_ms, condition)


def decode_expire(name: str, key: bytes, times_ms: tuple[int, int], when: int) -> Expire:
    """Build an expire operation. `times_ms` holds the TTL and the absolute expiry.

    Raises:
        UsageError: A time is negative, both times are set, or `when` is unknown.
    """
    ttl_ms, expires_ms = times_ms
    check_times(f"{name}.ttl_ms", (ttl_ms,))
    check_times(f"{name}.expires_at_ms", (expires_ms,))
    if ttl_ms and expires_ms:
        raise UsageError(f"{name}: at most one of ttl_ms and expires_at_ms may be given")
    if not ExpireCondition.ALWAYS <= when <= ExpireCondition.IF_EARLIER:
        raise UsageError(f"{name}.when has the unknown value {when}")
    return Expire(key, ttl_ms, expires_ms, ExpireCondition(when))


def _decode_delete(name: str, wire: pb.Operation, _: int) -> Operation:
    return Delete(wire.key, decode_condition(name, wire))


def _decode_append(_: str, wire: pb.Operation, default_ttl_ms: int) -> Operation:
    return Append(wire.key, wire.append, default_ttl_ms)


def _decode_overwrite(_: str, wire: pb.Operation, default_ttl_ms: int) -> Operation:
    offset = min(wire.overwrite.offset, _OFFSET_MAX)
    return Overwrite(wire.key, offset, wire.overwrite.part, default_ttl_ms)


def _decode_increment(_: str, wire: pb.Operation, default_ttl_ms: int) -> Operation:
    return Increment(wire.key, wire.increment, default_ttl_ms)


def _decode_expire_operation(name: str, wire: pb.Operation, _: int) -> Operation:
    expire = wire.expire
    return decode_expire(name, wire.key, (expire.ttl_ms, expire.expires_at_ms), expire.when)


def _decode_read(name: str, wire: pb.Operation, _: int) -> Operation:
    return Read(wire.key, decode_condition(name, wire))


_DECODERS: Final[dict[str, Callable[[str, pb.Operation, int], Operation]]] = {
    "put": _decode_put_operation,
    "delete": _decode_delete,
    "append": _decode_append,
    "overwrite": _decode_overwrite,
    "increment": _decode_increment,
    "expire": _decode_expire_operation,
    "read": _decode_read,
}


def decode_condition(
    name: str, request: pb.Operation | pb.PutRequest | pb.DeleteRequest
) -> Condition | None:
    """Return a request's condition, or None if it has none. An unknown kind raises `UsageError`."""
    if not request.HasField("condition"):
        return None
    wire = request.condition
    match wire.WhichOneof("kind"):
        case "present":
            return IfPresent() if wire.present else IfAbsent()
        case "value":
            return IfValue(wire.value)
        case "stamp":
            return IfStamp(wire.stamp.time, wire.stamp.writer)
        case _:
            raise UsageError(f"{name}.condition is empty or of an unknown kind")


# --- Encoding results ------------------------------------------------------------------------


def encode_batch_result(results: Sequence[OperationResult], *, previous: bool) -> pb.BatchResult:
    """Encode the results of an atomic batch. With `previous`, include the old values."""
    return pb.BatchResult(results=[_encode_result(result, previous=previous) for result in results])


def _encode_result(result: commands.OperationResult, *, previous: bool) -> pb.OperationResult:
    kinds = pb.OperationResult
    match result:
        case Applied():
            return pb.OperationResult(
                kind=kinds.KIND_APPLIED,
                applied=result.took_effect,
                stamp=pb.Stamp(time=result.time, writer=result.writer),
                previous=encode_previous(result.previous) if previous else None,
                number=result.number,
            )
        case ConditionFailed():
            current = encode_previous(result.current) if previous else None
            return pb.OperationResult(kind=kinds.KIND_CONDITION_FAILED, previous=current)
        case InvalidOperation():
            return pb.OperationResult(kind=kinds.KIND_INVALID_OPERATION, reason=result.reason)
        case Skipped():
            return pb.OperationResult(kind=kinds.KIND_SKIPPED)
        case SessionExpired():
            return pb.OperationResult(kind=kinds.KIND_SESSION_EXPIRED)
