"""Validation of the atomic batches in an `ExecuteRequest`, called by `node/request/validation.py`.

Each error message names the field, its value and the limit.
"""

from collections.abc import Iterable

from dynakv import limits
from dynakv.core.statemachine.apply import INT64_MAX, INT64_MIN
from dynakv.core.statemachine.commands import (
    KEEP_EXPIRY,
    Append,
    Delete,
    Expire,
    IfValue,
    Increment,
    Operation,
    Overwrite,
    Put,
    Read,
    Restore,
)
from dynakv.node.messages.client import ExecuteRequest
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.placement import Placement

_UINT64_MAX = (1 << 64) - 1


def check_batches(config: NodeConfig, placement: Placement, request: ExecuteRequest) -> str | None:
    """Return the reason why an `ExecuteRequest` is invalid, or None if it is valid."""
    batches = request.batches
    if not batches or not all(batches):
        return "batch is empty: at least 1 operation is required"
    count = sum(map(len, batches))
    if count > limits.api.REQUEST_KEYS_MAX:
        return f"a request has {count} operations: 1 to {limits.api.REQUEST_KEYS_MAX} are allowed"
    reason = _check_request_ids(request)
    value_bytes_max = (
        limits.api.VALUE_BYTES_HARD_MAX if request.copies_values else config.value_bytes_max
    )
    for batch in batches:
        for operation in batch:
            reason = reason or _check_operation(operation, value_bytes_max)
        if len(batch) > 1 and reason is None:
            reason = _check_single_group(placement, [operation.key for operation in batch])
    # The same size limit applies as for a `PutRequest`.
    size = sum(_value_bytes(operation) for batch in batches for operation in batch)
    if reason is None and size > limits.api.REQUEST_BYTES_MAX:
        return (
            f"the values of the request have {size} bytes in total:"
            f" at most {limits.api.REQUEST_BYTES_MAX} are allowed"
        )
    return reason


def batches_bytes(batches: Iterable[tuple[Operation, ...]]) -> int:
    """Return the total size of the keys and values in some batches."""
    return sum([len(op.key) + _value_bytes(op) for batch in batches for op in batch])


def _value_bytes(operation: Operation) -> int:
    if isinstance(operation, Put) and operation.condition is None:
        return len(operation.value)
    padding = 0  # The zero bytes that an overwrite may insert before its data.
    if isinstance(operation, Overwrite):
        padding = min(operation.offset, limits.api.VALUE_BYTES_HARD_MAX)
    return len(_written_value(operation)) + len(_expected_value(operation)) + padding


def _expected_value(operation: Operation) -> bytes:
    """Return the value that the operation's condition compares with, or b"" if there is none."""
    condition = operation.condition if isinstance(operation, Put | Delete | Read) else None
    return condition.value if isinstance(condition, IfValue) else b""


def _written_value(operation: Operation) -> bytes:
    match operation:
        case Put() | Restore():
            return operation.value
        case Append():
            return operation.suffix
        case Overwrite():
            return operation.part
        case _:
            return b""


def _check_request_ids(request: ExecuteRequest) -> str | None:
    ids = (request.clients, request.sequences, request.settled_below, request.issued_ms)
    columns = (*ids, request.first_attempt)
    count = len(request.batches)
    if any(column is not None and len(column) != count for column in columns):
        return f"the lists of the request must all have the same length as its {count} batches"
    if request.clients is None:
        return None
    if request.sequences is None or request.issued_ms is None:
        return "request ID: `clients` requires `sequences` and `issued_ms`"
    numbers = [*request.clients, *request.sequences, *(request.settled_below or ())]
    if not all(0 <= number <= _UINT64_MAX for number in numbers):
        return "request ID: client, sequence and settled_below must be unsigned 64-bit numbers"
    for client, sequence in zip(request.clients, request.sequences, strict=True):
        if client and not sequence:
            return "request ID: sequence is 0, but must be at least 1"
    return None


def _check_single_group(placement: Placement, keys: list[bytes]) -> str | None:
    groups = placement.groups_of(keys)
    for key, group in zip(keys, groups, strict=True):
        if group != groups[0]:
            hint = (
                "give its keys the same {hash tag}"
                if placement.hash_tags
                else "use keys of a single group, or create a keyspace with hash tags"
            )
            # Truncate the keys, because the message is sent in a gRPC trailer, which is limited to
            # 8 KiB.
            first, other = (name[: limits.repair.ALARM_KEY_BYTES_MAX] for name in (keys[0], key))
            return (
                f"a batch spans shard groups: key {first!r} is in group {groups[0]}, but key"
                f" {other!r} is in group {group}; {hint}"
            )
    return None


def _check_operation(operation: Operation, value_bytes_max: int) -> str | None:
    if isinstance(operation, Restore):
        return "only a restore of a backup may choose the stamps in a Raft keyspace"
    length = len(operation.key)
    if not 1 <= length <= limits.api.KEY_BYTES_MAX:
        return f"key has {length} bytes: 1 to {limits.api.KEY_BYTES_MAX} are allowed"
    content = max(len(_written_value(operation)), len(_expected_value(operation)))
    if content > value_bytes_max:
        return (
            f"value has {content} bytes: at most {value_bytes_max} are allowed "
            "(limits.value_bytes_max)"
        )
    if isinstance(operation, Increment) and not INT64_MIN <= operation.amount <= INT64_MAX:
        return f"increment is {operation.amount}: {INT64_MIN} to {INT64_MAX} is allowed"
    if isinstance(operation, Put | Expire):
        return _check_expiry(operation)
    return None


def _check_expiry(operation: Put | Expire) -> str | None:
    if not 0 <= operation.ttl_ms <= limits.api.TTL_MS_MAX:
        return (
            f"ttl_ms is {operation.ttl_ms}: 1 to {limits.api.TTL_MS_MAX} is allowed, 0 means none"
        )
    lowest = KEEP_EXPIRY if isinstance(operation, Put) else 0
    if not lowest <= operation.expires_ms <= limits.api.EXPIRY_MS_MAX:
        return (
            f"expires_at_ms is {operation.expires_ms}: 1 to {limits.api.EXPIRY_MS_MAX} is allowed,"
            " 0 means none"
        )
    return None
