"""Requests to the node that are rarer than GET, SET and DEL: messages of their own.

Each ends in one callback, with one result per key or with the Failure of the worst key. A command
with more keys than one message may hold becomes several messages, one after the other; they are not
atomic together, as no messages are.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Generic, TypeVar, cast

from dynakv import limits
from dynakv.api.redis.protocol.batching import FULL, Executing, Scope, Turn
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Operation, SessionExpired
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages import (
    ClientMessage,
    ClientReply,
    CountKeys,
    Expire,
    Expired,
    Found,
    Get,
    KeysCounted,
    List,
    Listed,
    Put,
    Refused,
    Stored,
)
from dynakv.node.messages.raft import FORGOTTEN, Execute, Executed

Records = list[Record | None]
Applied = Callable[[list[bool] | Failure], None]
T = TypeVar("T")

TRIES: Final = limits.ATTEMPT_MS // limits.RESP_PAUSE_MS  # of a command that is under way
_FULL_MEANWHILE: Final = Failure(
    ErrorKind.EXHAUSTED, "overloaded: this node has too many unfinished requests; come back later"
)


def read(
    turn: Turn, scope: Scope, keys: Sequence[bytes], then: Callable[[Records | Failure], None]
) -> None:
    """Read keys of checked lengths; `then` gets what is visible, None where nothing is."""

    def message(start: int, end: int) -> Get:
        return Get(scope.keyspace, list(keys[start:end]), scope.level)

    nothing: Records = [None] * len(keys)
    _Gathering(turn, _parts([len(key) for key in keys]), message, nothing, then).ask()


def write(
    turn: Turn,
    scope: Scope,
    keys: Sequence[bytes],
    values: Sequence[bytes | None],
    then: Callable[[Records | Failure], None],
    *,
    counts: bool = False,
) -> None:
    """Write or delete (value None) keys of checked lengths, in order.

    `then` gets None for each key; where it `counts`, a record (of sorts) if there was a value.
    """

    def message(start: int, end: int) -> Put:
        return Put(
            scope.keyspace,
            list(keys[start:end]),
            list(values[start:end]),
            level=scope.level,
            previous=counts,
            counts=counts,
        )

    sizes = [len(key) + len(value or b"") for key, value in zip(keys, values, strict=True)]
    nothing: Records = [None] * len(keys)
    _Gathering(turn, _parts(sizes), message, nothing, then).ask()


def expire(
    turn: Turn,
    scope: Scope,
    key: bytes,
    ttl_ms: int,
    expiry_ms: int,
    then: Applied,
) -> None:
    """Set a key's deadline, or with two zeros remove it; `then` gets whether there was a value."""
    message = Expire(
        scope.keyspace,
        [key],
        [ttl_ms] if ttl_ms else None,
        [expiry_ms] if expiry_ms else None,
        scope.level,
    )
    change(turn, message, [False], then)


def change(
    turn: Turn,
    message: Put | Expire | Execute,
    nothing: list[T],
    then: Callable[[list[T] | Failure], None],
    tries: int = 1,
) -> None:
    """Send one message; `then` gets its results, those of `nothing` where it has none."""
    _Gathering(turn, [(0, len(nothing))], lambda _, __: message, nothing, then).ask(tries)


def execute(
    scope: Scope, operations: Sequence[Operation], then: Executing, *, previous: bool = False
) -> None:
    """Run operations on keys of one shard group as a whole; `then` gets a result for each.

    With `previous` the results show the records that were there before, or are in the way.
    """
    column = scope.executing(previous=previous)
    if not column.fits(operations):
        column.close()
        column = scope.executing(previous=previous)
    column.run(operations, then)


def page(
    turn: Turn, message: List, then: Callable[[Listed | Failure], None], tries: int = 1
) -> None:
    """List one page."""

    def take(part: ClientReply) -> None:
        if isinstance(part, Refused):
            then(part.failure)
        else:
            assert isinstance(part, Listed)
            then(part)

    _submit(turn, message, take, lambda: then(FULL), tries)


def count(
    turn: Turn, message: CountKeys, then: Callable[[KeysCounted | Failure], None], tries: int = 1
) -> None:
    """Count the keys of some shard groups."""

    def take(part: ClientReply) -> None:
        if isinstance(part, Refused):
            then(part.failure)
        else:
            assert isinstance(part, KeysCounted)
            then(part)

    _submit(turn, message, take, lambda: then(FULL), tries)


def _submit(
    turn: Turn,
    message: ClientMessage,
    take: Callable[[ClientReply], None],
    full: Callable[[], None],
    tries: int,
) -> None:
    """Hand a message to the node; `full` is called when it took none of so many tries.

    A command that begins is refused at once where the node has too much to do. One that is under
    way waits for room: each of its parts has to find some, and what was done would be lost.
    """
    if turn.submit(message, take):
        return
    if tries == 1:
        full()
    else:
        again = partial(_submit, turn, message, take, full, tries - 1)
        turn.later(limits.RESP_PAUSE_MS / 1000, again)


class _Gathering(Generic[T]):
    """Asks for the entries of one command, a message at a time, and collects the answers.

    A message leaves when the one before it is answered. All at once would be refused by a node that
    has time for each, and a key that is named twice could get its first value last. After a message
    that failed nothing more is asked.
    """

    __slots__ = (
        "_failed",
        "_failure",
        "_message",
        "_missing",
        "_next",
        "_parts",
        "_results",
        "_start",
        "_then",
        "_turn",
        "_writes",
    )

    def __init__(
        self,
        turn: Turn,
        parts: Sequence[tuple[int, int]],
        message: Callable[[int, int], Get | Put | Expire | Execute],
        nothing: list[T],
        then: Callable[[list[T] | Failure], None],
    ) -> None:
        """Ask for each of `parts` what `message` makes of it; at least one entry."""
        assert nothing
        self._turn = turn
        self._parts = parts
        self._next = 0  # of the parts
        self._message = message
        self._results = nothing
        self._then = then
        self._start = 0  # of the part under way
        self._missing = 0  # of its entries
        self._failed = 0
        self._failure: Failure | None = None
        self._writes = False

    def ask(self, tries: int = 1) -> None:
        """Submit the next part."""
        start, end = self._parts[self._next]
        self._next += 1
        self._start = start
        self._missing = end - start
        message = self._message(start, end)
        self._writes = isinstance(message, Put | Execute)
        _submit(self._turn, message, self._take, self._full, tries)

    def _full(self) -> None:
        failure = _FULL_MEANWHILE if self._start else FULL
        self._take(Refused(list(range(self._missing)), failure))

    def _take(self, part: ClientReply) -> None:
        results: Sequence[object]
        match part:
            case Found():
                results = part.records
            case Stored():
                results = part.previous or ()
            case Expired():
                results = part.applied
            case Executed():
                results = part.results
                if forgotten := sum(isinstance(one[0], SessionExpired) for one in part.results):
                    self._fail(forgotten, FORGOTTEN)
            case Refused():
                results = ()
                self._fail(len(part.entries), part.failure)
            case _:
                raise AssertionError(part)
        for i, result in zip(part.entries, results, strict=False):
            self._results[self._start + i] = cast("T", result)
        self._missing -= len(part.entries)
        if self._missing:
            return
        if self._failure is None and self._next < len(self._parts):
            self.ask(TRIES)
        else:
            self._then(self._verdict())

    def _fail(self, entries: int, failure: Failure) -> None:
        self._failed += entries
        if self._failure is None or failure.kind is ErrorKind.UNKNOWN:
            self._failure = failure

    def _verdict(self) -> list[T] | Failure:
        failure, entries = self._failure, len(self._results)
        if failure is None or entries == 1:
            return failure or self._results
        failed = self._failed + entries - self._parts[self._next - 1][1]
        if failed == entries:
            return failure
        reason = f"{failed} of {entries} keys failed, the others did not: {failure.reason}"
        failure = Failure(failure.kind, reason)
        return partly(failure) if self._writes else failure


def partly(failure: Failure) -> Failure:
    """Return the failure of a write that was done in part: no refusal, which says that none was."""
    refused = failure.kind in (ErrorKind.EXHAUSTED, ErrorKind.UNAVAILABLE, ErrorKind.TIMEOUT)
    return Failure(ErrorKind.UNKNOWN, failure.reason) if refused else failure


def _parts(sizes: Sequence[int]) -> list[tuple[int, int]]:
    """Cut entries of these sizes into ranges that fit a message each."""
    parts: list[tuple[int, int]] = []
    start = held = 0
    for i, size in enumerate(sizes):
        full = held + size > limits.RESP_COLUMN_BYTES_MAX or i - start == limits.REQUEST_KEYS_MAX
        if full and i > start:
            parts.append((start, i))
            start, held = i, 0
        held += size
    return [*parts, (start, len(sizes))]
