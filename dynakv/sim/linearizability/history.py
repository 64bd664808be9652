"""Client histories: their JSON lines format, a recorder, and the conversion to operations.

Each line is one event, and all events use the same monotonic clock: `{"process": 3, "type":
"invoke", "f": "write", "key": "k1", "value": "3/17", "t_mono_ns": 1234, "node": "n2", "stamp":
null, "error": null}`. As in Jepsen, a client (`process`) runs one operation at a time, and each
`invoke` is followed by one of these events:

* `ok`: The operation succeeded. For a read, `value` is the result.
* `fail`: The operation certainly had no effect. A cas that found another value is a `fail` with the
  error `mismatch`, and still counts as an observation.
* `info`: The outcome is unknown, for example after a timeout or any error after sending. An
  `invoke` without a following event means the same.

The recorder enforces two rules. Every value written to a key is unique, so that a read identifies
its write. A key has at most ten clients, because the search is exponential in their number.
"""

import json
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, TextIO

from dynakv.errors import UsageError

TYPES: Final = ("invoke", "ok", "fail", "info")
WRITES: Final = ("write", "put", "append", "cas")
MISMATCH: Final = "mismatch"
CLIENTS_MAX: Final = 10  # per key


@dataclass(frozen=True, slots=True)
class Event:
    """The start or the end of a client operation: one line of a history file.

    As in Jepsen, `process` identifies the client and `f` names the operation. `at` is a time on the
    clock that all events share.
    """

    process: int
    type: str
    f: str
    key: str
    value: Hashable
    at: int
    node: str = ""
    error: str = ""


@dataclass(frozen=True, slots=True)
class Operation:
    """One client operation with its arguments, its time interval and its result.

    As in Jepsen, `process` identifies the client and `f` names the operation, such as "read".
    `ended` is None exactly if the outcome is unknown, and `result` is then meaningless.
    """

    process: int
    f: str
    key: str
    value: Hashable  # the argument, such as the value to write
    started: int
    ended: int | None = None
    result: Hashable = None
    mismatch: bool = False  # a cas that found another value
    order: int = 0  # breaks ties between operations that started at the same time
    node: str = ""

    def __str__(self) -> str:
        """Describe the operation on one line."""
        description = f"{self.f} {self.result!r}" if self.f in ("read", "get") else self.f
        if self.value is not None:
            description += f" {self.value!r}"
        if self.mismatch:
            description += " (mismatch)"
        return f"{description} by process {self.process} at {self.started}..{self.ended}"


def operations(events: Iterable[Event]) -> list[Operation]:
    """Pair invocations with their results, and omit the operations that certainly failed.

    Raises:
        UsageError: The events of a process are out of order or do not match each other.
    """
    pending: dict[int, tuple[int, Event]] = {}
    found: list[Operation] = []
    for order, event in enumerate(events):
        if event.type == "invoke":
            if event.process in pending:
                raise UsageError(
                    f"event {order + 1}: process {event.process} already has a pending operation"
                )
            pending[event.process] = order, event
            continue
        if event.process not in pending:
            raise UsageError(f"event {order + 1}: process {event.process} has no pending operation")
        order_index, invoke = pending.pop(event.process)
        if (event.f, event.key) != (invoke.f, invoke.key) or event.at < invoke.at:
            raise UsageError(f"event {order + 1}: {event} does not match {invoke}")
        mismatch = event.type == "fail" and event.f == "cas" and event.error == MISMATCH
        if event.type != "fail" or mismatch:
            ended = None if event.type == "info" else event.at
            found.append(_operation(invoke, order_index, ended, event.value, mismatch=mismatch))
    found += [
        _operation(invoke, order_index, None, None) for order_index, invoke in pending.values()
    ]
    return sorted(found, key=lambda operation: operation.order)


def _operation(
    invoke: Event, order_index: int, ended: int | None, result: Hashable, *, mismatch: bool = False
) -> Operation:
    return Operation(
        invoke.process,
        invoke.f,
        invoke.key,
        invoke.value,
        invoke.at,
        ended,
        result if invoke.f in ("read", "get") else None,
        mismatch,
        order_index,
        invoke.node,
    )


def parsed(lines: Iterable[str]) -> Iterator[Event]:
    """Parse JSON lines into events. Raise `UsageError` with the number of a malformed line."""
    for number, line in enumerate(lines, 1):
        if line.strip():
            try:
                yield _event(json.loads(line))
            except (ValueError, KeyError, TypeError, AttributeError) as error:
                problem = f"missing field {error}" if isinstance(error, KeyError) else error
                raise UsageError(f"line {number} is not an event: {problem}") from None


def _event(fields: dict[str, Any]) -> Event:
    process, at, kind = fields["process"], fields["t_mono_ns"], fields["type"]
    f, key = fields["f"], fields["key"]
    if not isinstance(process, int) or not isinstance(at, int):
        raise TypeError("process and t_mono_ns must be integers")
    if kind not in TYPES:
        raise ValueError(f"type {kind!r} is not one of {', '.join(TYPES)}")
    if not isinstance(f, str) or not isinstance(key, str):
        raise TypeError("f and key must be strings")
    value = frozen(fields.get("value"))
    return Event(
        process, kind, f, key, value, at, fields.get("node") or "", fields.get("error") or ""
    )


def frozen(value: Any) -> Hashable:
    """Convert a JSON value to a hashable one, by turning lists into tuples."""
    if isinstance(value, list):
        return tuple(frozen(one) for one in value)
    if value is None or isinstance(value, str | int):
        return value
    raise TypeError(f"value {value!r:.40} must be a string, an integer, null, or a list of these")


class Recorder:
    """Writes the events of all clients in one OS process to a history file as they happen."""

    def __init__(self, out: TextIO, clock: Callable[[], int]) -> None:
        """Record to `out`. `clock` returns monotonic nanoseconds and is shared by all clients."""
        self._out = out
        self._clock = clock
        self._pending: dict[int, tuple[str, str, str]] = {}
        self._written: set[tuple[str, Hashable]] = set()
        self._clients: dict[str, set[int]] = {}

    def invoke(self, process: int, f: str, key: str, value: Any = None, node: str = "") -> None:
        """Record the start of an operation. Call this just before sending the request.

        Raises:
            ValueError: The process already has a pending operation, the value was written to the
                key before, or the key has too many clients.
        """
        if process in self._pending:
            raise ValueError(f"process {process} already has a pending operation")
        clients = self._clients.setdefault(key, set())
        clients.add(process)
        if len(clients) > CLIENTS_MAX:
            raise ValueError(
                f"key {key!r} has {len(clients)} clients, but the limit is {CLIENTS_MAX}"
            )
        if f in WRITES:
            written = key, frozen(value[1] if f == "cas" else value)
            if written in self._written:
                raise ValueError(f"{value!r:.40} was written to {key!r} before")
            self._written.add(written)
        self._pending[process] = f, key, node
        self._write(process, "invoke", value, None, None)

    def ok(self, process: int, value: Any = None, stamp: Any = None) -> None:
        """Record a success just after the response has arrived. `value` is the result of a read."""
        self._write(process, "ok", value, stamp, None)
        del self._pending[process]

    def fail(self, process: int, error: str) -> None:
        """Record that the pending operation certainly had no effect."""
        self._write(process, "fail", None, None, error)
        del self._pending[process]

    def info(self, process: int, error: str) -> None:
        """Record that the outcome is unknown, after a timeout or an error after sending."""
        self._write(process, "info", None, None, error)
        del self._pending[process]

    def _write(self, process: int, kind: str, value: Any, stamp: Any, error: str | None) -> None:
        f, key, node = self._pending[process]
        event = {
            "process": process,
            "type": kind,
            "f": f,
            "key": key,
            "value": value,
            "t_mono_ns": self._clock(),
            "node": node,
            "stamp": stamp,
            "error": error,
        }
        self._out.write(json.dumps(event) + "\n")
