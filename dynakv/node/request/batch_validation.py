"""What an Execute must satisfy; a part of `node/request/validation.py`. Each refusal names field,
value, limit.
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
)
from dynakv.node.messages.client import ExecuteRequest
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.placement import Placement

_UINT64_MAX = (1 << 64) - 1


def check_batches(config: NodeConfig, placement: Placement, execute: ExecuteRequest) -> str | None:
    """Return why the message can never be served as it is, or None."""
    batches = execute.batches
    if not batches or not all(batches):
        return "batch is empty: 1 operation at least is needed"
    count = sum(map(len, batches))
    if count > limits.api.REQUEST_KEYS_MAX:
        return f"a request has {count} operations: 1 to {limits.api.REQUEST_KEYS_MAX} are allowed"
    reason = _ids(execute)
    value_max = limits.api.VALUE_BYTES_HARD_MAX if execute.copies_values else config.value_bytes_max
    for batch in batches:
        for operation in batch:
            reason = reason or _operation(operation, value_max)
        if len(batch) > 1 and reason is None:
            reason = _one_group(placement, [operation.key for operation in batch])
    size = sum(_weight(operation) for batch in batches for operation in batch)  # as of a Put
    if reason is None and size > limits.api.REQUEST_BYTES_MAX:
        return (
            f"values of the request have {size} bytes together:"
            f" at most {limits.api.REQUEST_BYTES_MAX} are allowed"
        )
    return reason


def batches_bytes(batches: Iterable[tuple[Operation, ...]]) -> int:
    """Return the bytes of the keys and values that batches carry."""
    return sum([len(op.key) + _weight(op) for batch in batches for op in batch])


def _weight(operation: Operation) -> int:
    if isinstance(operation, Put) and operation.condition is None:
        return len(operation.value)
    filled = 0  # with zeros, in front of the part
    if isinstance(operation, Overwrite):
        filled = min(operation.offset, limits.api.VALUE_BYTES_HARD_MAX)
    return len(_content(operation)) + len(_compared(operation)) + filled


def _compared(operation: Operation) -> bytes:
    """Return the value that a condition wants to be there."""
    condition = operation.condition if isinstance(operation, Put | Delete | Read) else None
    return condition.value if isinstance(condition, IfValue) else b""


def _content(operation: Operation) -> bytes:
    match operation:
        case Put():
            return operation.value
        case Append():
            return operation.suffix
        case Overwrite():
            return operation.part
        case _:
            return b""


def _ids(execute: ExecuteRequest) -> str | None:
    ids = (execute.clients, execute.sequences, execute.settled_below, execute.issued_ms)
    columns = (*ids, execute.first_attempt)
    count = len(execute.batches)
    if any(column is not None and len(column) != count for column in columns):
        return f"columns of the request differ in length from its {count} batches"
    if execute.clients is None:
        return None
    if execute.sequences is None or execute.issued_ms is None:
        return "request id: clients come with sequences and issued_ms"
    numbers = [*execute.clients, *execute.sequences, *(execute.settled_below or ())]
    if not all(0 <= number <= _UINT64_MAX for number in numbers):
        return "request id: client, sequence and settled_below are 64-bit numbers"
    for client, sequence in zip(execute.clients, execute.sequences, strict=True):
        if client and not sequence:
            return "request id: sequence is 0: 1 or more is allowed"
    return None


def _one_group(placement: Placement, keys: list[bytes]) -> str | None:
    groups = placement.groups_of(keys)
    for key, group in zip(keys, groups, strict=True):
        if group != groups[0]:
            hint = (
                "let its keys share a {hash tag}"
                if placement.hash_tags
                else "give it keys of one group, or make a keyspace with hash tags"
            )
            # The reason travels in a trailer, which gRPC gives 8 KiB.
            first, other = (name[: limits.repair.ALARM_KEY_BYTES_MAX] for name in (keys[0], key))
            return (
                f"a batch spans shard groups: key {first!r} is of group {groups[0]}, key {other!r}"
                f" of group {group}; {hint}"
            )
    return None


def _operation(operation: Operation, value_max: int) -> str | None:
    length = len(operation.key)
    if not 1 <= length <= limits.api.KEY_BYTES_MAX:
        return f"key has {length} bytes: 1 to {limits.api.KEY_BYTES_MAX} are allowed"
    content = max(len(_content(operation)), len(_compared(operation)))
    if content > value_max:
        return (
            f"value has {content} bytes: at most {value_max} are allowed (limits.value_bytes_max)"
        )
    if isinstance(operation, Increment) and not INT64_MIN <= operation.amount <= INT64_MAX:
        return f"increment is {operation.amount}: {INT64_MIN} to {INT64_MAX} is allowed"
    if isinstance(operation, Put | Expire):
        return _times(operation)
    return None


def _times(operation: Put | Expire) -> str | None:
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
