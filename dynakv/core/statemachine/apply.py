"""What a committed command makes of the records of a Raft group: the same on every replica.

Pure and deterministic: outcome = f(state, command). Group time is the greatest reading that any
command brought so far; it alone decides expiry and gives the stamps, so a follower with a wrong
clock comes to the same. A deleted or expired key needs no tombstone here, since all replicas apply
the same log: its row goes.
"""

from typing import Final, Protocol, cast

from msgspec import Struct
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.hlc import wall_ms_of
from dynakv.core.record import (
    NO_EXPIRY,
    Record,
    is_live,
    make_expiry_record,
    make_record,
    make_value_record,
    merge,
)
from dynakv.core.statemachine.commands import (
    KEEP_EXPIRY,
    Append,
    Command,
    Condition,
    Delete,
    Done,
    Expire,
    IfAbsent,
    IfPresent,
    IfStamp,
    IfUnchanged,
    IfValue,
    Increment,
    Operation,
    Overwrite,
    Put,
    Read,
    Result,
    Skipped,
    Unmet,
    When,
    Wrong,
    blind,
    unchanged,
)
from dynakv.core.statemachine.sessions import (
    Session,
    known_outcome,
    outdated,
    remember,
    shown_bytes,
)

INT64_MAX: Final = (1 << 63) - 1
INT64_MIN: Final = -(1 << 63)
_DIGITS_MAX: Final = 20  # of an int64, with its sign


class CommandOutcome(Struct, frozen=True):
    """What a command did. `writes`: None removes the row; `session`: None leaves it as it is."""

    time: int  # group time from now on
    writes: dict[bytes, Record | None]
    results: tuple[Result, ...]
    session: Session | None


class Rows(Protocol):
    """The rows of a group; each is asked for when its turn comes, so all of them need no memory."""

    def get(self, key: bytes, /) -> Record | None:
        """Return the row of a key, None where there is none."""


_Outcome = tuple[Result, Record | None]  # of one operation, and the row that it leaves behind
_SKIPPED: Final = Skipped()


def apply(command: Command, time: int, rows: Rows, session: Session | None) -> CommandOutcome:
    """Return what a command does to a group whose time is `time`; `session` is the client's."""
    first = max(time + 1, command.time)
    last = first + len(command.operations) - 1
    now_ms = wall_ms_of(first)
    if not command.client:
        writes, results = _run(command, first, rows)
        return CommandOutcome(last, writes, results, None)
    if session is None or outdated(session, first):  # some members have removed it already
        session = Session(0, 0, ())
    known = known_outcome(command, now_ms, session)
    if known is not None:
        return CommandOutcome(last, {}, known, None)
    writes, results = _run(command, first, rows)
    return CommandOutcome(last, writes, results, remember(command, now_ms, session, results))


def reads_rows(command: Command) -> bool:
    """Say whether `apply` needs to know what lies under the keys of a command."""
    if command.previous or not all(map(blind, command.operations)):
        return True
    puts = cast("tuple[Put, ...]", command.operations)
    return sum([len(put.value) for put in puts]) > limits.REQUEST_BYTES_MAX  # `_Batch` refuses it


def _run(
    command: Command, first: int, rows: Rows
) -> tuple[dict[bytes, Record | None], tuple[Result, ...]]:
    """Run the operations; all of them take place, or none.

    Key by key, which comes to the same: so of what is stored one value is held at a time.
    """
    operations, now_ms = command.operations, wall_ms_of(first)
    if not reads_rows(command):
        return _run_blind(cast("tuple[Put, ...]", operations), now_ms, first, command.writer)
    if len(operations) == 1:
        (operation,) = operations
        found = rows.get(operation.key)
        old = found if is_live(found, now_ms) else None
        result, new = _one(operation, old, now_ms, first, command.writer)
        left = {operation.key: new} if isinstance(result, Done) and new is not found else {}
        return left, (result if command.previous else _brief(result),)
    batch = _Batch(len(operations), previous=command.previous)
    by_key: dict[bytes, list[int]] = {}
    for place, operation in enumerate(operations):
        by_key.setdefault(operation.key, []).append(place)
    for key, places in by_key.items():
        found = row = rows.get(key)
        for place in places:
            old = row if is_live(row, now_ms) else None
            result, new = _one(operations[place], old, now_ms, first + place, command.writer)
            if isinstance(result, Done):
                row = new  # an expired row goes with whatever is done to its key
            batch.add(place, result)
        if row is not found:
            batch.leave(key, row)
    return batch.outcome()


def _run_blind(
    puts: tuple[Put, ...], now_ms: int, first: int, writer: int
) -> tuple[dict[bytes, Record | None], tuple[Result, ...]]:
    writes: dict[bytes, Record | None] = {}
    results: list[Result] = []
    for time, put in enumerate(puts, first):
        writes[put.key] = _put(put, None, now_ms, time, writer)
        results.append(Done(True, time, writer))
    return writes, tuple(results)


class _Batch:
    """What operations come to, and hardly more of it than a batch may leave and show."""

    __slots__ = ("_failed", "_previous", "_results", "_size", "_writes")

    def __init__(self, count: int, *, previous: bool) -> None:
        self._previous = previous
        self._results: list[Result] = [_SKIPPED] * count
        self._writes: dict[bytes, Record | None] = {}
        self._failed = False
        self._size = 0  # of what is left and shown; once something failed, of what that shows

    def add(self, place: int, result: Result) -> None:
        """Take the result of the operation in that place."""
        if not isinstance(result, Done):
            if not self._failed:
                self._failed, self._size = True, 0
        elif self._failed:
            return
        if self._size <= limits.REQUEST_BYTES_MAX:
            self._results[place] = result if self._previous else _brief(result)
        if self._previous:
            self._size += shown_bytes(result)

    def leave(self, key: bytes, row: Record | None) -> None:
        """Take the row that the operations on a key leave behind."""
        if not self._failed:
            if self._size <= limits.REQUEST_BYTES_MAX:
                self._writes[key] = row
            self._size += len(_value(row))

    def outcome(self) -> tuple[dict[bytes, Record | None], tuple[Result, ...]]:
        """Return the rows to write, and the results."""
        results = self._results
        if self._failed:
            return {}, tuple(_SKIPPED if isinstance(r, Done) else r for r in results)
        if len(results) > 1 and self._size > limits.REQUEST_BYTES_MAX:
            reason = f"values that the batch leaves and shows have {self._size} bytes together"
            wrong = Wrong(f"{reason}: at most {limits.REQUEST_BYTES_MAX} are allowed", whole=True)
            return {}, (*(_SKIPPED,) * (len(results) - 1), wrong)
        return self._writes, tuple(results)


def _brief(result: Result) -> Result:
    """Return the result without the record that it shows."""
    if isinstance(result, Done):
        return replace(result, before=None)
    return Unmet(None) if isinstance(result, Unmet) else result


def _one(operation: Operation, old: Record | None, now_ms: int, time: int, writer: int) -> _Outcome:
    """Return the result of one operation, and the row that it leaves behind."""
    match operation:
        case Put() | Delete() | Read():
            return _conditional(operation, old, now_ms, time, writer)
        case Append():
            return _appended(operation, old, time, writer)
        case Overwrite():
            return _overwritten(operation, old, time, writer)
        case Increment():
            return _incremented(operation, old, time, writer)
        case Expire():
            return _expired(operation, old, now_ms, time, writer)


def _conditional(
    operation: Put | Delete | Read, old: Record | None, now_ms: int, time: int, writer: int
) -> _Outcome:
    if not _holds(operation.condition, old):
        return Unmet(old), old
    match operation:
        case Put():
            new = _put(operation, old, now_ms, time, writer)
        case Delete():
            new = None
        case Read():
            new = old
    return Done(isinstance(operation, Put) or old is not None, time, writer, old), new


def _holds(condition: Condition | None, old: Record | None) -> bool:
    match condition:
        case None:
            return True
        case IfAbsent():
            return old is None
        case IfPresent():
            return old is not None
        case IfValue(value):
            return old is not None and old.value == value
        case IfStamp(time, writer):
            return old is not None and (old.value_time, old.value_writer) == (time, writer)
        case IfUnchanged():
            return old is not None and unchanged(old) == condition


def _put(put: Put, old: Record | None, now_ms: int, time: int, writer: int) -> Record | None:
    """Return the row of a put, None where its deadline lies in the past."""
    if put.expires_ms == KEEP_EXPIRY:
        if old is None:
            return make_record(put.key, put.value, 0, time, writer)
        return merge(old, make_value_record(put.key, put.value, time, writer))
    expires_ms = put.expires_ms or (now_ms + put.ttl_ms if put.ttl_ms else 0)
    if 0 < expires_ms <= now_ms:
        return None
    return make_record(put.key, put.value, expires_ms, time, writer)


def _changed(
    change: Append | Overwrite | Increment,
    old: Record | None,
    value: bytes,
    time: int,
    writer: int,
) -> _Outcome:
    """Return the outcome of an operation that sets a value and leaves the expiry as it is."""
    if len(value) > limits.VALUE_BYTES_HARD_MAX:
        reason = f"value would have {len(value)} bytes: at most {limits.VALUE_BYTES_HARD_MAX}"
        return Wrong(f"{reason} are allowed"), old
    if old is None:
        expires_ms = wall_ms_of(time) + change.ttl_ms if change.ttl_ms else NO_EXPIRY
        new = make_record(change.key, value, expires_ms, time, writer)
    else:
        new = merge(old, make_value_record(change.key, value, time, writer))
    return Done(True, time, writer, old, len(value)), new


def _appended(append: Append, old: Record | None, time: int, writer: int) -> _Outcome:
    return _changed(append, old, _value(old) + append.suffix, time, writer)


def _overwritten(overwrite: Overwrite, old: Record | None, time: int, writer: int) -> _Outcome:
    offset, part, value = overwrite.offset, overwrite.part, _value(old)
    if offset < 0 or offset + len(part) > limits.VALUE_BYTES_HARD_MAX:
        return Wrong(
            f"offset is {offset} for {len(part)} bytes: the value may end at"
            f" {limits.VALUE_BYTES_HARD_MAX} at most"
        ), old
    if not part:
        return Done(False, time, writer, old, len(value)), old
    whole = value[:offset].ljust(offset, b"\0") + part + value[offset + len(part) :]
    return _changed(overwrite, old, whole, time, writer)


def _incremented(increment: Increment, old: Record | None, time: int, writer: int) -> _Outcome:
    number = _number(old)
    if number is None:
        return Wrong("value is not an integer or out of range"), old
    number += increment.amount
    if not INT64_MIN <= number <= INT64_MAX:
        return Wrong("increment or decrement would overflow"), old
    done, new = _changed(increment, old, b"%d" % number, time, writer)
    assert isinstance(done, Done)
    return replace(done, number=number), new


def _number(old: Record | None) -> int | None:
    """Return the int64 that a value shows in its one canonical decimal form, None if none."""
    if old is None:
        return 0
    value = _value(old)
    if len(value) > _DIGITS_MAX or not value.removeprefix(b"-").isdigit():
        return None
    number = int(value)
    canonical = b"%d" % number == value
    return number if canonical and INT64_MIN <= number <= INT64_MAX else None


def _expired(expire: Expire, old: Record | None, now_ms: int, time: int, writer: int) -> _Outcome:
    if old is None:
        return Done(False, time, writer), None
    expires_ms = expire.expires_ms or (now_ms + expire.ttl_ms if expire.ttl_ms else 0)
    had_ms = old.expiry_ms
    if not _meets(expire.when, had_ms, expires_ms) or had_ms == expires_ms == NO_EXPIRY:
        return Done(False, time, writer, old), old
    if 0 < expires_ms <= now_ms:
        return Done(True, time, writer, old), None
    return (
        Done(True, time, writer, old),
        merge(old, make_expiry_record(expire.key, expires_ms, time, writer)),
    )


def _meets(when: When, had_ms: int, new_ms: int) -> bool:
    had, new = had_ms or INT64_MAX, new_ms or INT64_MAX
    match when:
        case When.ALWAYS:
            return True
        case When.NONE:
            return had_ms == NO_EXPIRY
        case When.SOME:
            return had_ms != NO_EXPIRY
        case When.LATER:
            return new > had
        case When.EARLIER:
            return new < had


def _value(old: Record | None) -> bytes:
    return b"" if old is None or old.value is None else old.value
