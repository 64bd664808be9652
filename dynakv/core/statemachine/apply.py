"""Apply a committed command to the records of a Raft group.

The outcome depends only on the stored state and the command, so it is the same on every replica. In
particular, no local clock is used. The group's time is an HLC timestamp that advances to each
command's timestamp, and by at least one per operation. It alone decides expiry and provides the
timestamps of writes, so a follower with a wrong clock still computes the same result.

Deleted and expired keys need no tombstones, because all replicas apply the same log. Their rows are
simply removed. The only rows without a value are the markers that `Watch` stores.
"""

from typing import Final, Protocol, cast

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import (
    NO_EXPIRY,
    Record,
    is_expired,
    make_expiry_record,
    make_record,
    make_value_record,
    merge,
)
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
    IfStillAbsent,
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
    Restore,
    SessionExpired,
    Skipped,
    Watch,
    if_unchanged,
    is_blind_write,
)
from dynakv.core.statemachine.sessions import (
    ClientSession,
    is_session_expired,
    lookup_results,
    record_results,
    returned_value_bytes,
)

INT64_MAX: Final = (1 << 63) - 1
INT64_MIN: Final = -(1 << 63)
_DIGITS_MAX: Final = 20  # length of the longest decimal int64, including its sign


class CommandOutcome(Struct, frozen=True):
    """The rows that a Raft command writes, and the results that it returns.

    A row of None in `writes` deletes the key. `session` is the client's new record for detecting
    retries, or None if that is unchanged.
    """

    time: int  # the group's time after the command
    writes: dict[bytes, Record | None]
    results: tuple[OperationResult, ...]
    session: ClientSession | None


class RowReader(Protocol):
    """Read access to a group's rows. They are fetched one at a time to limit memory use."""

    def get(self, key: bytes, /) -> Record | None:
        """Return the row of a key, or None if it does not exist."""


# An operation's result and the key's new row.
_OperationOutcome = tuple[OperationResult, Record | None]
_SKIPPED: Final = Skipped()


def apply(
    command: RaftCommand, time: int, rows: RowReader, session: ClientSession | None
) -> CommandOutcome:
    """Compute the effects and results of a command, without modifying any argument.

    Args:
        command: The committed command.
        time: The HLC timestamp of the last operation that the Raft group applied.
        rows: The group's current rows.
        session: The stored results of this client's recent requests, which detect a retry, or None.
    """
    first_time = max(time + 1, command.time)
    last_time = first_time + len(command.operations) - 1
    now_ms = wall_ms_of(first_time)
    if _is_restore(command):
        return _apply_restore(command, last_time, session)
    if not command.client:
        writes, results = _execute(command, first_time, rows)
        return CommandOutcome(last_time, writes, results, None)
    # Treat an expired session as absent, because other replicas may have deleted it already.
    if session is None or is_session_expired(session, first_time):
        session = ClientSession(0, 0, ())
    stored_results = lookup_results(command, now_ms, session)
    if stored_results is not None:
        return CommandOutcome(last_time, {}, stored_results, None)
    writes, results = _execute(command, first_time, rows)
    return CommandOutcome(
        last_time, writes, results, record_results(command, now_ms, session, results)
    )


def reads_rows(command: RaftCommand) -> bool:
    """Return True if `apply` needs the current rows of the command's keys."""
    if _is_restore(command):
        return False
    if command.return_previous or not all(map(is_blind_write, command.operations)):
        return True
    puts = cast("tuple[Put, ...]", command.operations)
    # An oversized batch must take the normal path, where `_BatchResults` rejects it.
    return sum([len(put.value) for put in puts]) > limits.api.REQUEST_BYTES_MAX


def _is_restore(command: RaftCommand) -> bool:
    operations = command.operations
    return bool(operations) and all(type(operation) is Restore for operation in operations)


def _apply_restore(
    command: RaftCommand, time: int, session: ClientSession | None
) -> CommandOutcome:
    """Apply a command of `Restore` operations, unless it is a duplicate.

    Each such command has its own client ID, so its session only records that it was applied.
    """
    operations, now_ms = cast("tuple[Restore, ...]", command.operations), wall_ms_of(time)
    results = (Applied(True, time, command.writer),) * len(operations)
    used_ms = max(now_ms, command.issued_ms)
    if session is not None and not is_session_expired(session, time):
        renewed = replace(session, used_ms=max(session.used_ms, used_ms))
        return CommandOutcome(time, {}, results, renewed)
    if now_ms - command.issued_ms > limits.raft.REQUEST_WINDOW_MS:
        return CommandOutcome(time, {}, (SessionExpired(),) * len(operations), None)
    writes: dict[bytes, Record | None] = {
        op.key: make_record(op.key, op.value, op.expires_ms, op.time, op.writer)
        for op in operations
        if not 0 < op.expires_ms <= now_ms
    }
    session = ClientSession(command.sequence + 1, used_ms, ()) if command.client else None
    return CommandOutcome(time, writes, results, session)


def _execute(
    command: RaftCommand, first_time: int, rows: RowReader
) -> tuple[dict[bytes, Record | None], tuple[OperationResult, ...]]:
    """Execute the operations atomically, and return the rows to write and the results.

    The operations are processed key by key. That gives the same result as processing them in order,
    and needs only one stored value in memory at a time.
    """
    operations, now_ms = command.operations, wall_ms_of(first_time)
    if not reads_rows(command):
        return _execute_blind_writes(
            cast("tuple[Put, ...]", operations), now_ms, first_time, command.writer
        )
    if len(operations) == 1:
        (operation,) = operations
        stored = rows.get(operation.key)
        result, new = _execute_operation(operation, stored, now_ms, first_time, command.writer)
        writes = {operation.key: new} if isinstance(result, Applied) and new is not stored else {}
        return writes, (result if command.return_previous else _without_record(result),)
    batch = _BatchResults(len(operations), return_previous=command.return_previous)
    by_key: dict[bytes, list[int]] = {}
    for position, operation in enumerate(operations):
        by_key.setdefault(operation.key, []).append(position)
    for key, positions in by_key.items():
        stored = row = rows.get(key)
        for position in positions:
            result, new = _execute_operation(
                operations[position], row, now_ms, first_time + position, command.writer
            )
            if isinstance(result, Applied):
                row = new  # any successful operation also removes an expired row
            batch.add_result(position, result)
        if row is not stored:
            batch.add_write(key, row)
    return batch.outcome()


def _execute_blind_writes(
    puts: tuple[Put, ...], now_ms: int, first_time: int, writer: int
) -> tuple[dict[bytes, Record | None], tuple[OperationResult, ...]]:
    writes: dict[bytes, Record | None] = {}
    results: list[OperationResult] = []
    for time, put in enumerate(puts, first_time):
        writes[put.key] = _row_for_put(put, None, now_ms, time, writer)
        results.append(Applied(True, time, writer))
    return writes, tuple(results)


class _BatchResults:
    """Collects the results and writes of an atomic list of operations, up to a size limit."""

    __slots__ = ("_failed", "_results", "_return_previous", "_size_bytes", "_writes")

    def __init__(self, count: int, *, return_previous: bool) -> None:
        self._return_previous = return_previous
        self._results: list[OperationResult] = [_SKIPPED] * count
        self._writes: dict[bytes, Record | None] = {}
        self._failed = False
        # Bytes of the values written and returned. After a failure, only the values that the failed
        # operations return.
        self._size_bytes = 0

    def add_result(self, position: int, result: OperationResult) -> None:
        """Record the result of the operation at this position in the batch."""
        if not isinstance(result, Applied):
            if not self._failed:
                self._failed, self._size_bytes = True, 0
        elif self._failed:
            return
        if self._size_bytes <= limits.api.REQUEST_BYTES_MAX:
            self._results[position] = result if self._return_previous else _without_record(result)
        if self._return_previous:
            self._size_bytes += returned_value_bytes(result)

    def add_write(self, key: bytes, row: Record | None) -> None:
        """Record the final row of a key after all operations on it."""
        if not self._failed:
            if self._size_bytes <= limits.api.REQUEST_BYTES_MAX:
                self._writes[key] = row
            self._size_bytes += len(_value_or_empty(row))

    def outcome(self) -> tuple[dict[bytes, Record | None], tuple[OperationResult, ...]]:
        """Return the rows to write and the results. A failed or oversized batch writes nothing."""
        results = self._results
        if self._failed:
            return {}, tuple(_SKIPPED if isinstance(r, Applied) else r for r in results)
        if len(results) > 1 and self._size_bytes > limits.api.REQUEST_BYTES_MAX:
            reason = f"the values that the batch writes and returns total {self._size_bytes} bytes"
            error = InvalidOperation(
                f"{reason}: at most {limits.api.REQUEST_BYTES_MAX} are allowed", whole_batch=True
            )
            return {}, (*(_SKIPPED,) * (len(results) - 1), error)
        return self._writes, tuple(results)


def _without_record(result: OperationResult) -> OperationResult:
    """Return an operation's result without the key's old record, if that was not requested."""
    if isinstance(result, Applied):
        return replace(result, previous=None)
    return ConditionFailed(None) if isinstance(result, ConditionFailed) else result


def _execute_operation(
    operation: Operation, row: Record | None, now_ms: int, time: int, writer: int
) -> _OperationOutcome:
    """Execute one operation on a key's stored row, and return its result and the new row."""
    old = marker = None
    if row is not None and not is_expired(row, now_ms):
        old, marker = (None, row) if row.value is None else (row, None)
    match operation:
        case Put() | Delete() | Read():
            if not _condition_holds(operation.condition, old, marker):
                return ConditionFailed(old), row
            result, new = _put_delete_or_read(operation, old, now_ms, time, writer)
        case Append() | Overwrite() | Increment():
            result, new = _modify_value(operation, old, time, writer)
        case Expire():
            result, new = _expire(operation, old, now_ms, time, writer)
        case Watch():
            return _watch(operation, old, marker, time, writer)
        case Restore():
            result, new = (
                InvalidOperation("a command cannot mix a restore with other operations"),
                row,
            )
    if marker is not None and not (isinstance(result, Applied) and result.took_effect):
        return result, marker
    return result, new


def _modify_value(
    operation: Append | Overwrite | Increment, old: Record | None, time: int, writer: int
) -> _OperationOutcome:
    match operation:
        case Append():
            return _append(operation, old, time, writer)
        case Overwrite():
            return _overwrite(operation, old, time, writer)
        case Increment():
            return _increment(operation, old, time, writer)


def _put_delete_or_read(
    operation: Put | Delete | Read, old: Record | None, now_ms: int, time: int, writer: int
) -> _OperationOutcome:
    match operation:
        case Put():
            new = _row_for_put(operation, old, now_ms, time, writer)
        case Delete():
            new = None
        case Read():
            new = old
    return Applied(isinstance(operation, Put) or old is not None, time, writer, old), new


def _watch(
    watch: Watch, old: Record | None, marker: Record | None, time: int, writer: int
) -> _OperationOutcome:
    if old is not None:
        return Applied(False, time, writer, old), old
    # An existing marker keeps its timestamp, so that it remains valid for the earlier watchers.
    absent_since = time if marker is None else marker.value_time
    expires_ms = wall_ms_of(time) + limits.raft.WATCH_MARKER_MS
    new = make_record(watch.key, None, expires_ms, absent_since, writer)
    return Applied(True, time, writer), new


def _condition_holds(
    condition: Condition | None, old: Record | None, marker: Record | None
) -> bool:
    match condition:
        case None:
            holds = True
        case IfAbsent():
            holds = old is None
        case IfStillAbsent(time):
            holds = marker is not None and marker.value_time <= time
        case IfPresent():
            holds = old is not None
        case IfValue(value):
            holds = old is not None and old.value == value
        case IfStamp(time, writer):
            holds = old is not None and (old.value_time, old.value_writer) == (time, writer)
        case IfUnchanged():
            holds = old is not None and if_unchanged(old) == condition
    return holds


def _row_for_put(
    put: Put, old: Record | None, now_ms: int, time: int, writer: int
) -> Record | None:
    """Return the row that a put writes, or None if its expiry is already in the past."""
    if put.expires_ms == KEEP_EXPIRY:
        if old is None:
            return make_record(put.key, put.value, 0, time, writer)
        return merge(old, make_value_record(put.key, put.value, time, writer))
    expires_ms = put.expires_ms or (now_ms + put.ttl_ms if put.ttl_ms else 0)
    if 0 < expires_ms <= now_ms:
        return None
    return make_record(put.key, put.value, expires_ms, time, writer)


def _update_value(
    change: Append | Overwrite | Increment,
    old: Record | None,
    value: bytes,
    time: int,
    writer: int,
) -> _OperationOutcome:
    """Store the new value of an append, overwrite or increment, and keep the key's expiry."""
    if len(value) > limits.api.VALUE_BYTES_HARD_MAX:
        reason = f"value would have {len(value)} bytes: at most {limits.api.VALUE_BYTES_HARD_MAX}"
        return InvalidOperation(f"{reason} are allowed"), old
    if old is None:
        expires_ms = wall_ms_of(time) + change.ttl_ms if change.ttl_ms else NO_EXPIRY
        new = make_record(change.key, value, expires_ms, time, writer)
    else:
        new = merge(old, make_value_record(change.key, value, time, writer))
    return Applied(True, time, writer, old, len(value)), new


def _append(append: Append, old: Record | None, time: int, writer: int) -> _OperationOutcome:
    return _update_value(append, old, _value_or_empty(old) + append.suffix, time, writer)


def _overwrite(
    overwrite: Overwrite, old: Record | None, time: int, writer: int
) -> _OperationOutcome:
    offset, part, value = overwrite.offset, overwrite.part, _value_or_empty(old)
    if offset < 0 or offset + len(part) > limits.api.VALUE_BYTES_HARD_MAX:
        return InvalidOperation(
            f"cannot write {len(part)} bytes at offset {offset}: the offset must not be negative,"
            f" and a value can have at most {limits.api.VALUE_BYTES_HARD_MAX} bytes"
        ), old
    if not part:
        return Applied(False, time, writer, old, len(value)), old
    new_value = value[:offset].ljust(offset, b"\0") + part + value[offset + len(part) :]
    return _update_value(overwrite, old, new_value, time, writer)


def _increment(
    increment: Increment, old: Record | None, time: int, writer: int
) -> _OperationOutcome:
    number = _parse_int64(old)
    if number is None:
        return InvalidOperation("value is not an integer or out of range"), old
    number += increment.amount
    if not INT64_MIN <= number <= INT64_MAX:
        return InvalidOperation("increment or decrement would overflow"), old
    result, new = _update_value(increment, old, b"%d" % number, time, writer)
    assert isinstance(result, Applied)
    return replace(result, number=number), new


def _parse_int64(old: Record | None) -> int | None:
    """Parse a value as an int64 in canonical decimal form, or return None. An absent key is 0."""
    if old is None:
        return 0
    value = _value_or_empty(old)
    if len(value) > _DIGITS_MAX or not value.removeprefix(b"-").isdigit():
        return None
    number = int(value)
    canonical = b"%d" % number == value
    return number if canonical and INT64_MIN <= number <= INT64_MAX else None


def _expire(
    expire: Expire, old: Record | None, now_ms: int, time: int, writer: int
) -> _OperationOutcome:
    if old is None:
        return Applied(False, time, writer), None
    expires_ms = expire.expires_ms or (now_ms + expire.ttl_ms if expire.ttl_ms else 0)
    old_expiry_ms = old.expiry_ms
    if (
        not _expire_condition_holds(expire.when, old_expiry_ms, expires_ms)
        or old_expiry_ms == expires_ms == NO_EXPIRY
    ):
        return Applied(False, time, writer, old), old
    if 0 < expires_ms <= now_ms:
        return Applied(True, time, writer, old), None
    return (
        Applied(True, time, writer, old),
        merge(old, make_expiry_record(expire.key, expires_ms, time, writer)),
    )


def _expire_condition_holds(when: ExpireCondition, old_expiry_ms: int, new_expiry_ms: int) -> bool:
    old, new = old_expiry_ms or INT64_MAX, new_expiry_ms or INT64_MAX
    match when:
        case ExpireCondition.ALWAYS:
            return True
        case ExpireCondition.IF_NO_EXPIRY:
            return old_expiry_ms == NO_EXPIRY
        case ExpireCondition.IF_HAS_EXPIRY:
            return old_expiry_ms != NO_EXPIRY
        case ExpireCondition.IF_LATER:
            return new > old
        case ExpireCondition.IF_EARLIER:
            return new < old
        case ExpireCondition.IF_HAS_EXPIRY_AND_EARLIER:
            return old_expiry_ms != NO_EXPIRY and new < old


def _value_or_empty(old: Record | None) -> bytes:
    return b"" if old is None or old.value is None else old.value
