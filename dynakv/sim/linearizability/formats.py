"""Readers for history files, in our own format and in two formats that other projects publish.

* `*.log`: a Jepsen log of one compare-and-set register, with lines such as `INFO  jepsen.util - 3
  :invoke  :cas  [3 0]`. A `:fail` of a cas that repeats its arguments means a mismatch. A `:fail`
  with a reason, such as `:timed-out`, had no effect. Lines that do not belong to a client are
  ignored.
* `*.txt`: Clojure maps of operations on one appendable string per key, such as `{:process 0, :type
  :invoke, :f :append, :key "0", :value "x 0 0 y"}`.
* Any other suffix: JSON lines, as described in `sim/linearizability/history.py`.

The first two formats have no timestamps, so the line number serves as the time.
"""

import re
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from dynakv.errors import UsageError
from dynakv.sim.linearizability.history import MISMATCH, Event, Operation, operations, parsed
from dynakv.sim.linearizability.models import APPEND, CAS_REGISTER, LIST_APPEND, REGISTER, Model

_CLIENT: Final = re.compile(r"jepsen\.util - \d")
_JEPSEN: Final = re.compile(
    r"INFO\s+jepsen\.util - (\d+)\s+:(invoke|ok|fail|info)\s+:(read|write|cas)\s+(.*\S)\s*"
)
_MAP: Final = re.compile(
    r"\{:process (\d+), :type :(invoke|ok|fail|info), :f :(get|put|append), "
    r':key "([^"]*)", :value (?:"([^"]*)"|nil)\}\s*'
)


def read(path: Path) -> tuple[list[Operation], Model]:
    """Read a history file, and return its operations and the model that applies to them.

    Raises:
        UsageError: The file is malformed.
        OSError: The file cannot be read.
    """
    with path.open(encoding="utf-8") as lines:
        try:
            if path.suffix in _FORMATS:
                parse, model = _FORMATS[path.suffix]
                return operations(parse(lines)), model
            found = operations(parsed(lines))
        except UsageError as error:
            raise UsageError(f"{path}: {error}") from None
    return found, _model_of(found)


def jepsen(lines: Iterable[str]) -> Iterator[Event]:
    """Parse the lines of a Jepsen register log into events."""
    for number, line in enumerate(lines, 1):
        if _CLIENT.search(line) is None:
            continue
        match = _JEPSEN.fullmatch(line)
        if match is None:
            raise UsageError(f"line {number} is not a Jepsen register event: {line.strip():.80}")
        process, kind, f, text = match.groups()
        if text.startswith(":"):
            yield Event(int(process), kind, f, "", None, number, error=text[1:])
        else:
            error = MISMATCH if kind == "fail" and f == "cas" else ""
            yield Event(int(process), kind, f, "", _value(text, number), number, error=error)


def _value(text: str, number: int) -> Hashable:
    if text == "nil":
        return None
    try:
        if text.startswith("["):
            old, new = text.strip("[]").split()
            return int(old), int(new)
        return int(text)
    except ValueError:
        raise UsageError(f"line {number}: {text!r} is not a register value") from None


def maps(lines: Iterable[str]) -> Iterator[Event]:
    """Parse lines with Clojure maps of get, put and append operations into events."""
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        match = _MAP.fullmatch(line)
        if match is None:
            raise UsageError(f"line {number} is not a get, put or append event: {line.strip():.80}")
        process, kind, f, key, value = match.groups()
        yield Event(int(process), kind, f, key, value, number)


def _model_of(found: Sequence[Operation]) -> Model:
    kinds = {operation.f for operation in found}
    if "append" in kinds:
        lists = any(isinstance(operation.result, tuple) for operation in found)
        return LIST_APPEND if lists else APPEND
    return CAS_REGISTER if "cas" in kinds else REGISTER


_FORMATS: Final[dict[str, tuple[Callable[[Iterable[str]], Iterator[Event]], Model]]] = {
    ".log": (jepsen, CAS_REGISTER),
    ".txt": (maps, APPEND),
}
