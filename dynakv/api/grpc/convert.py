"""Fields that several client requests and responses share, between protobuf and `node.messages`.

Conditions, batches and their results, between protobuf and `core.commands`.

Refused here is only what the protobuf form could say and `node.raft_messages` could not; the node
checks the rest, for all doors alike.
"""

from collections.abc import Callable, Sequence
from typing import Final

from dynakv import limits
from dynakv.core.record import NO_EXPIRY, Record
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
from dynakv.node.messages.client import ExecuteRequest
from dynakv.v1 import kvstore_pb2 as pb

_CURSOR_VERSION: Final = b"\x01"  # the form of the cursor, so that it can change


def check_times(name: str, times_ms: Sequence[int]) -> None:
    """Raise UsageError for a negative TTL or deadline; 0 passes as "not given".

    Upper bounds are the node's to check. A negative number must not reach it: there it means
    KEEP_EXPIRY.
    """
    least = min(times_ms)
    if least < 0:
        raise UsageError(f"{name} is {least}; it must not be negative")


def decode_range(request: pb.ListRequest) -> tuple[bytes, bytes | None]:
    """Return the first key of a listing and the end it stays below, None for no end.

    Raises UsageError where both a prefix and a range are given.
    """
    prefix = request.prefix
    if not prefix:
        return request.start, request.end or None
    if len(prefix) > limits.api.KEY_BYTES_MAX:
        raise UsageError(
            f"prefix has {len(prefix)} bytes: at most {limits.api.KEY_BYTES_MAX} are allowed"
        )
    if request.start or request.end:
        raise UsageError("prefix excludes start and end: give one or the other")
    stem = prefix.rstrip(b"\xff")  # nothing above ff in a byte: the next prefix is one shorter
    return prefix, stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


def encode_cursor(after: bytes | None) -> bytes:
    """Return the cursor that goes on behind a key; empty on the last page."""
    return b"" if after is None else _CURSOR_VERSION + after


def decode_cursor(cursor: bytes) -> bytes | None:
    """Return the key behind which a listing goes on; None for the first page.

    Raises UsageError for what no listing returned.
    """
    if not cursor:
        return None
    if not cursor.startswith(_CURSOR_VERSION) or len(cursor) > 1 + limits.api.KEY_BYTES_MAX:
        raise UsageError(
            f"cursor: its {len(cursor)} bytes are none that a listing returned as next_cursor"
        )
    return cursor[1:]


def effective_expiry_ms(record: Record) -> int:
    """Return when a live record's value ends, 0 for never.

    A value written after its register's deadline has none (`core.record.is_expired`).
    """
    expiry_ms = record.expiry_ms
    return expiry_ms if expiry_ms > record.value_time >> 16 else NO_EXPIRY


def encode_previous(record: Record | None) -> pb.PreviousValue:
    """Return what was seen under a key before a write."""
    if record is None or record.value is None:
        return pb.PreviousValue()
    return pb.PreviousValue(
        found=True,
        value=record.value,
        stamp=pb.Stamp(time=record.value_time, writer=record.value_writer),
        expires_at_ms=effective_expiry_ms(record),
    )


_OFFSET_MAX: Final = (1 << 62) - 1  # far beyond any value: the group answers that it is too much


def default_ttl_ms(inbox: NodeView, keyspace: str) -> int:
    """Return the TTL of values that are given none; 0: none. Commands carry it themselves."""
    found = inbox.layout().keyspace(keyspace)
    return 0 if found is None else found.settings.default_ttl_ms


# --- in --------------------------------------------------------------------------------------


def decode_execute(
    inbox: NodeView,
    name: str,
    keyspace: str,
    batches: Sequence[pb.Batch],
    *,
    previous: bool,
    timeout_ms: int = 0,
) -> ExecuteRequest:
    """Return the message that runs these batches; `name` is what complaints call them.

    Raises UsageError where one contradicts itself.
    """
    keyspace = keyspace or DEFAULT_KEYSPACE
    ttl_ms = default_ttl_ms(inbox, keyspace)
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
    """Return the operations of a batch; `ttl_ms` is the keyspace's own. Raises UsageError."""
    return tuple(
        _decode_operation(f"{name}.operations[{i}]", operation, ttl_ms)
        for i, operation in enumerate(batch.operations)
    )


def _decode_operation(name: str, wire: pb.Operation, default_ttl_ms: int) -> Operation:
    kind = wire.WhichOneof("kind")
    make = _DECODERS.get(str(kind))
    if make is None:
        raise UsageError(f"{name} is of no kind that this node knows; nothing was done")
    operation = make(name, wire, default_ttl_ms)
    if not wire.HasField("condition") or isinstance(operation, Put | Delete | Read):
        return operation
    raise UsageError(f"{name}.condition: only puts, deletes and reads take one, not {kind}")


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
    """Return a put with its ttl and absolute expiry. Raises UsageError where it has both."""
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
    """Return a change of expiry. Raises UsageError for two times or an unknown `when`."""
    ttl_ms, expires_ms = times_ms
    check_times(f"{name}.ttl_ms", (ttl_ms,))
    check_times(f"{name}.expires_at_ms", (expires_ms,))
    if ttl_ms and expires_ms:
        raise UsageError(f"{name}: at most one of ttl_ms and expires_at_ms may be given")
    try:
        return Expire(key, ttl_ms, expires_ms, ExpireCondition(when))
    except ValueError:
        raise UsageError(f"{name}.when is {when}, which this node does not know") from None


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
    """Return the condition of a request. Raises UsageError for one of an unknown kind."""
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
            raise UsageError(f"{name}.condition is of no kind that this node knows")


# --- out -------------------------------------------------------------------------------------


def encode_batch_result(results: Sequence[OperationResult], *, previous: bool) -> pb.BatchResult:
    """Return what became of a batch."""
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
            seen = encode_previous(result.current) if previous else None
            return pb.OperationResult(kind=kinds.KIND_CONDITION_FAILED, previous=seen)
        case InvalidOperation():
            return pb.OperationResult(kind=kinds.KIND_INVALID_OPERATION, reason=result.reason)
        case Skipped():
            return pb.OperationResult(kind=kinds.KIND_SKIPPED)
        case SessionExpired():
            return pb.OperationResult(kind=kinds.KIND_SESSION_EXPIRED)
