"""The lines of a batch file: JSON objects or CSV rows, to entries that were checked.

    {"op": "put", "key": "k", "value": "v", "ttl": "30s"}
    {"op": "put", "key_base64": "/w==", "value_base64": "AAE=", "expires_at_ms": 1900000000000}
    {"op": "put", "key": "k", "value": "v", "keep_ttl": true}
    {"op": "delete", "key": "k"}
    {"op": "expire", "key": "k", "ttl_ms": 30000}
    {"op": "persist", "key": "k"}

`op` may be left out: put, so that what `dynakv-cli list -o json` prints is a batch. The first row
of CSV names its columns, which have the same names; an empty cell is one that is not given, except
a put's value. A row of CSV can span lines, an object cannot.

`dynakv-cli batch`: writes of a file, a few hundred lines a message.

Lines are JSON objects or rows of CSV; both name the same fields. Messages go one after the other,
and no message has a key twice, so that lines take effect in their order even where part of a
message is tried again. What a node refuses without having done anything is sent again a few times;
what may have happened is not, since a repetition would be a second write. A message that a node
finds wrong is cut in two until the wrong lines stand alone.

A run of `dynakv-cli batch`: the file in, progress and failed lines on stderr, an exit code.
"""

import asyncio
import base64
import binascii
import contextlib
import csv
import json
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import Enum, IntEnum
from pathlib import Path
from typing import Any, Final, TextIO

from msgspec import Struct

from dynakv import limits
from dynakv.cli.common import formats, terminal
from dynakv.cli.common.connection import Connection, Reach
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError
from dynakv.v1 import kvstore_pb2 as pb


class Format(Enum):
    """How a batch is written."""

    JSON = "json"
    CSV = "csv"


class Op(Enum):
    """What is done with a key."""

    PUT = "put"
    DELETE = "delete"
    EXPIRE = "expire"
    PERSIST = "persist"


class Entry(Struct, frozen=True):
    """One write."""

    line: int  # of the file, the first is 1
    op: Op
    key: bytes
    value: bytes = b""
    ttl_ms: int = 0  # 0: not given
    expires_at_ms: int = 0  # 0: not given
    keep_ttl: bool = False


class Wrong(Struct, frozen=True):
    """A line that says nothing that could be done."""

    line: int
    text: str


FIELDS: Final = {
    Op.PUT: {"key", "key_base64", "value", "value_base64", "keep_ttl"}
    | {"ttl", "ttl_ms", "expires_at_ms"},
    Op.DELETE: {"key", "key_base64"},
    Op.EXPIRE: {"key", "key_base64", "ttl", "ttl_ms", "expires_at_ms"},
    Op.PERSIST: {"key", "key_base64"},
}
_IGNORED: Final = {"op", "stamp"}  # a stamp is in what `list -o json` prints
_NAMES: Final = _IGNORED.union(*FIELDS.values())
_LINE_CHARACTERS_MAX: Final = 16 << 20  # the largest value as base64 or escapes, with room


def format_of(path: str, given: Format | None) -> Format:
    """Return the format that was given, else that of the file's name, else JSON."""
    if given is not None:
        return given
    return Format.CSV if Path(path).suffix.lower() == ".csv" else Format.JSON


def entries(lines: Iterable[str], form: Format) -> Iterator[Entry | Wrong]:
    """Yield what each line says; empty lines are passed over.

    Raises UsageError where the first row of CSV is no list of columns.
    """
    return _of_csv(lines) if form is Format.CSV else _of_json(lines)


def _of_json(lines: Iterable[str]) -> Iterator[Entry | Wrong]:
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            found = json.loads(line)
        except (ValueError, RecursionError) as error:
            yield Wrong(number, f"no JSON (CSV needs --format csv): {error}")
            continue
        if isinstance(found, dict):
            yield _entry_or_wrong(number, found)
        else:
            yield Wrong(number, 'must be an object, such as {"key": "k", "value": "v"}')


def _of_csv(lines: Iterable[str]) -> Iterator[Entry | Wrong]:
    csv.field_size_limit(_LINE_CHARACTERS_MAX)
    rows = csv.reader(lines, strict=True)
    columns = _columns(next(rows, []))
    while True:
        number = rows.line_num + 1  # where the row begins
        try:
            cells = next(rows, None)
        except csv.Error as error:
            yield Wrong(number, f"no CSV: {error}")
            continue
        if cells is None:
            return
        if not cells:
            continue
        if len(cells) != len(columns):
            yield Wrong(number, f"has {len(cells)} cells where the first row names {len(columns)}")
            continue
        found: dict[str, object] = {
            name: cell for name, cell in zip(columns, cells, strict=True) if cell
        }
        if "value" in columns and found.get("op", "put") == "put" and "value_base64" not in found:
            found.setdefault("value", "")
        yield _entry_or_wrong(number, _numbers(found))


def _columns(names: list[str]) -> list[str]:
    columns = [name.strip().lower() for name in names]
    unknown = [name for name in columns if name not in _NAMES]
    if unknown or len(set(columns)) < len(columns) or not {"key", "key_base64"} & set(columns):
        raise UsageError(
            f"line 1: the first row of CSV must name its columns, each once, key among them; "
            f"it is {','.join(names)[:80]!r}, known are {', '.join(sorted(_NAMES))}"
        )
    return columns


def _numbers(found: dict[str, object]) -> dict[str, object]:
    """Give cells the types that JSON has; what does not fit is left for the complaint."""
    for name in ("ttl_ms", "expires_at_ms"):
        cell = found.get(name)
        if isinstance(cell, str) and cell.isascii() and cell.isdigit() and len(cell) <= 20:
            found[name] = int(cell)
    keep = found.get("keep_ttl")
    if isinstance(keep, str):
        found["keep_ttl"] = {"true": True, "false": False}.get(keep.lower(), keep)
    return found


def _entry_or_wrong(number: int, found: dict[str, Any]) -> Entry | Wrong:
    try:
        return _entry(number, found)
    except UsageError as error:
        return Wrong(number, str(error))


def _entry(number: int, found: dict[str, Any]) -> Entry:
    op = _op(found)
    foreign = sorted(found.keys() - FIELDS[op] - _IGNORED)
    if foreign:
        known = ", ".join(sorted(FIELDS[op]))
        raise UsageError(f"{foreign[0]} is no field of {op.value}; known are op, {known}")
    key = _bytes(found, "key")
    if key is None or not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
        size = "is missing" if key is None else f"has {len(key)} bytes"
        raise UsageError(f"key {size}: must have 1 to {limits.api.KEY_BYTES_MAX}")
    ttl_ms, expires_at_ms = _deadline(found)
    keep_ttl = found.get("keep_ttl", False)
    if not isinstance(keep_ttl, bool):
        raise UsageError(f"keep_ttl = {keep_ttl!r}: must be true or false")
    if bool(ttl_ms) + bool(expires_at_ms) + keep_ttl > 1:
        raise UsageError("ttl, expires_at_ms and keep_ttl exclude each other")
    if op is Op.EXPIRE and not ttl_ms and not expires_at_ms:
        raise UsageError("expire needs ttl, ttl_ms or expires_at_ms; persist removes a deadline")
    value = _bytes(found, "value") or b""
    if op is Op.PUT:
        if "value" not in found and "value_base64" not in found:
            raise UsageError("value is missing; a put may have an empty one, and must say so")
        if len(value) > limits.api.VALUE_BYTES_HARD_MAX:
            most = limits.api.VALUE_BYTES_HARD_MAX
            raise UsageError(f"value has {len(value)} bytes: at most {most} are allowed")
    return Entry(number, op, key, value, ttl_ms, expires_at_ms, keep_ttl)


def _op(found: dict[str, Any]) -> Op:
    name = found.get("op", "put")
    try:
        return Op(name)
    except ValueError:
        known = ", ".join(op.value for op in Op)
        raise UsageError(f"op = {name!r}: must be one of {known}") from None


def _bytes(found: dict[str, Any], name: str) -> bytes | None:
    """Return the bytes of a text or of its base64; None where neither is given."""
    coded = f"{name}_base64"
    if name in found and coded in found:
        raise UsageError(f"{name} and {coded} exclude each other")
    text = found.get(name, found.get(coded))
    if text is None:
        if name in found or coded in found:
            raise UsageError(f"{name} = null: must be a text")
        return None
    if not isinstance(text, str):
        raise UsageError(f"{name} = {text!r}: must be a text, in quotes")
    if name in found:
        try:
            return text.encode(errors="surrogateescape")
        except UnicodeEncodeError:
            raise UsageError(f"{name}: holds half of a surrogate pair") from None
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        raise UsageError(f"{coded} = {text[:40]!r}: must be base64") from None


def _deadline(found: dict[str, Any]) -> tuple[int, int]:
    """Return the TTL and the deadline in milliseconds, 0 where not given."""
    ttl_ms = _milliseconds(found, "ttl_ms", limits.api.TTL_MS_MAX)
    if "ttl" in found:
        if ttl_ms:
            raise UsageError("ttl and ttl_ms exclude each other")
        if not isinstance(found["ttl"], str):
            raise UsageError(f"ttl = {found['ttl']!r}: must be a text such as '30s'; see ttl_ms")
        ttl_ms = formats.ttl_ms(found["ttl"], "ttl")
    return ttl_ms, _milliseconds(found, "expires_at_ms", limits.api.EXPIRY_MS_MAX)


def _milliseconds(found: dict[str, Any], name: str, most: int) -> int:
    number = found.get(name)
    if name not in found:
        return 0
    if type(number) is not int or not 1 <= number <= most:
        raise UsageError(f"{name} = {number!r}: must be a whole number, 1 to {most}")
    return number


MESSAGE_ENTRIES: Final = 200  # more hardly makes it faster, and a failure concerns more lines
MESSAGE_BYTES: Final = 1 << 20  # of keys and values; a larger entry goes alone
TRIES: Final = 6
PAUSE_MS: Final = 100  # after the first refusal; twice as long after each further one


class Fate(IntEnum):
    """What became of a line; of two the greater is the graver."""

    DONE = 0
    WRONG = 1  # the line breaks a rule, or the key to expire has no value
    REFUSED = 2  # nothing was done
    UNKNOWN = 3  # the write may exist


class Outcome(Struct, frozen=True):
    """A line that was not done, and why."""

    line: int
    fate: Fate
    text: str


class Totals:
    """How many lines met which fate; the progress of a run."""

    def __init__(self) -> None:
        self.counts = dict.fromkeys(Fate, 0)

    def add(self, fate: Fate, count: int = 1) -> None:
        self.counts[fate] += count

    @property
    def lines(self) -> int:
        return sum(self.counts.values())

    @property
    def worst(self) -> Fate:
        return max((fate for fate, count in self.counts.items() if count), default=Fate.DONE)


async def run(
    connection: Connection,
    lines: Iterable[Entry | Wrong],
    reach: Reach,
    totals: Totals,
    report: Callable[[Sequence[Outcome]], None],
) -> None:
    """Write all lines; `totals` counts them, `report` gets the failures after each message.

    Raises RefusedError once every entry of a message was refused, until the end of its tries: the
    cluster is away, and the lines behind would only wait for the same.
    """
    for message in messages(lines):
        entries = [line for line in message if isinstance(line, Entry)]
        failed = [
            Outcome(line.line, Fate.WRONG, line.text) for line in message if isinstance(line, Wrong)
        ]
        if entries:
            failed += await _written(connection, entries, reach)
        for outcome in failed:
            totals.add(outcome.fate)
        totals.add(Fate.DONE, len(message) - len(failed))
        report(sorted(failed, key=lambda outcome: outcome.line))
        if entries and sum(o.fate is Fate.REFUSED for o in failed) == len(entries):
            raise RefusedError(
                f"stopped behind line {message[-1].line}, where all of a message was refused; "
                "later lines were not read"
            )


def messages(lines: Iterable[Entry | Wrong]) -> Iterator[list[Entry | Wrong]]:
    """Yield the lines in runs that fit a message and hold no key twice."""
    message: list[Entry | Wrong] = []
    keys: set[bytes] = set()
    size = 0
    for line in lines:
        bytes_more = len(line.key) + len(line.value) if isinstance(line, Entry) else 0
        is_full = len(message) == MESSAGE_ENTRIES or size + bytes_more > MESSAGE_BYTES
        if message and (is_full or (isinstance(line, Entry) and line.key in keys)):
            yield message
            message, keys, size = [], set(), 0
        message.append(line)
        size += bytes_more
        if isinstance(line, Entry):
            keys.add(line.key)
    if message:
        yield message


async def _written(connection: Connection, entries: Sequence[Entry], reach: Reach) -> list[Outcome]:
    """Write entries of distinct keys; return those that were not done."""
    failed: list[Outcome] = []
    left = list(entries)
    for attempt in range(TRIES):
        outcomes = await _attempt(connection, left, reach)
        again = {o.line for o in outcomes if o.fate is Fate.REFUSED}
        if attempt == TRIES - 1 or not again:
            return failed + outcomes
        failed += [o for o in outcomes if o.line not in again]
        left = [entry for entry in left if entry.line in again]
        await connection.leave()  # perhaps this node alone is cut off
        await asyncio.sleep((PAUSE_MS << attempt) / 1000)
    return failed


async def _attempt(connection: Connection, entries: Sequence[Entry], reach: Reach) -> list[Outcome]:
    """Send entries once, those that a node finds wrong in ever smaller messages."""
    steps = _steps_of(entries)
    try:
        results = await connection.pipeline([_step_of(step) for step in steps], reach)
    except DynaKVError as error:
        outcomes = [Outcome(e.line, _fate_of(error), str(error)) for e in entries]
    else:
        outcomes = [
            outcome
            for step, result in zip(steps, results, strict=True)
            for outcome in _outcomes_of(step, result)
        ]
    wrong = {o.line for o in outcomes if o.fate is Fate.WRONG and o.text != _NO_VALUE}
    suspects = [entry for entry in entries if entry.line in wrong]
    if len(suspects) < 2:
        return outcomes
    outcomes = [o for o in outcomes if o.line not in wrong]
    half = len(suspects) // 2
    for part in (suspects[:half], suspects[half:]):
        outcomes += await _attempt(connection, part, reach)
    return outcomes


_NO_VALUE: Final = "the key has no value"


def _steps_of(entries: Sequence[Entry]) -> list[list[Entry]]:
    """Return the entries by what is done; their keys differ, so their order does not matter."""
    steps: dict[tuple[Op, bool], list[Entry]] = {}
    for entry in entries:
        steps.setdefault((entry.op, entry.keep_ttl), []).append(entry)
    return list(steps.values())


def _step_of(entries: Sequence[Entry]) -> pb.Step:
    first = entries[0]
    keys = [entry.key for entry in entries]
    ttls_ms = [entry.ttl_ms for entry in entries]
    expires_at_ms = [entry.expires_at_ms for entry in entries]
    match first.op:
        case Op.PUT:
            return pb.Step(
                put=pb.PutStep(
                    keys=keys,
                    values=[entry.value for entry in entries],
                    ttls_ms=ttls_ms if any(ttls_ms) else [],
                    expires_at_ms=expires_at_ms if any(expires_at_ms) else [],
                    keep_ttl=first.keep_ttl,
                )
            )
        case Op.DELETE:
            return pb.Step(delete=pb.DeleteStep(keys=keys))
        case Op.EXPIRE:
            return pb.Step(
                expire=pb.ExpireStep(
                    keys=keys,
                    ttls_ms=ttls_ms if any(ttls_ms) else [],
                    expires_at_ms=expires_at_ms if any(expires_at_ms) else [],
                )
            )
        case Op.PERSIST:
            return pb.Step(persist=pb.PersistStep(keys=keys))


def _outcomes_of(entries: Sequence[Entry], result: pb.StepResult) -> Iterator[Outcome]:
    """Yield what failed of a step."""
    failed: set[int] = set()
    for error in result.errors:
        for place in error.entries:
            failed.add(place)
            yield Outcome(entries[place].line, _FATES.get(error.retry, Fate.UNKNOWN), error.message)
    for place, is_applied in enumerate(result.expire.applied):
        if not is_applied and place not in failed:
            yield Outcome(entries[place].line, Fate.WRONG, _NO_VALUE)


_FATES: Final = {
    pb.RETRY_NEVER: Fate.WRONG,
    pb.RETRY_SAFE: Fate.REFUSED,
    pb.RETRY_SAME_STAMP: Fate.UNKNOWN,
}


def _fate_of(error: DynaKVError) -> Fate:
    match error:
        case UsageError():
            return Fate.WRONG
        case RefusedError():
            return Fate.REFUSED
        case UnknownOutcomeError():
            return Fate.UNKNOWN
        case _:
            return Fate.UNKNOWN


PROGRESS_S: Final = 0.2  # between two looks on a terminal, where one line is written anew
PROGRESS_FILE_S: Final = 10.0  # where it goes into a file, line by line


async def run_lines(connection: Connection, file: str, form: str | None, reach: Reach) -> int:
    """Write the lines of a file, `-` is stdin; return the exit code of the worst line.

    Raises UsageError before anything was written: no such file, keyspace, or number of replicas.
    """
    if threading.current_thread() is threading.main_thread():
        # A read of stdin that waits must end at the first Ctrl-C; asyncio's own takes two.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    with _opened(file) as lines:
        parsed = entries(lines, format_of(file, Format(form) if form else None))
        await _check(connection, reach)
        totals = Totals()
        progress = Progress(totals)
        ending = ""
        try:
            await run(connection, parsed, reach, totals, progress.report)
        except RefusedError as error:
            ending = str(error)
        except (KeyboardInterrupt, asyncio.CancelledError):
            ending = "interrupted; of lines behind these a message may have been done"
            raise
        finally:
            progress.end()
            if ending:
                terminal.say(f"dynakv-cli: {ending}")
    return int(totals.worst)


class Progress:
    """Says on stderr which lines failed, and now and then how far it is."""

    def __init__(
        self,
        totals: Totals,
        clock: Callable[[], float] = time.monotonic,
        stream: TextIO | None = None,
    ) -> None:
        """Report on `totals`, to stderr."""
        self._totals = totals
        self._clock = clock
        self._stream = stream or sys.stderr
        self._terminal = self._stream.isatty()
        self._began = self._said = clock()

    def report(self, failed: Sequence[Outcome]) -> None:
        """Take note of a message that was answered."""
        if failed and self._terminal:
            self._write("\r\x1b[K")
        for first, last, outcome in _runs(failed):
            lines = f"line {first}" if first == last else f"lines {first} to {last}"
            self._write(f"{lines}: {_WORDS[outcome.fate]}{outcome.text}\n")
        now = self._clock()
        if now - self._said >= (PROGRESS_S if self._terminal else PROGRESS_FILE_S):
            self._said = now
            self._write(f"\r\x1b[K{self._text()}" if self._terminal else f"{self._text()}\n")

    def end(self) -> None:
        """Say how it went."""
        self._write(f"\r\x1b[K{self._text()}\n" if self._terminal else f"{self._text()}\n")

    def _text(self) -> str:
        counts = self._totals.counts
        seconds = self._clock() - self._began
        parts = [f"{counts[Fate.DONE]:,} done"]
        for fate, name in _RESULT_NAMES.items():
            if counts[fate]:
                parts.append(f"{counts[fate]:,} {name}")
        rate = self._totals.lines / seconds if seconds > 0 else 0.0
        return f"{', '.join(parts)} in {seconds:.1f} s ({rate:,.0f} lines/s)"

    def _write(self, text: str) -> None:
        self._stream.write(text)
        self._stream.flush()


_WORDS: Final = {
    Fate.WRONG: "",
    Fate.REFUSED: "refused, nothing was done: ",
    Fate.UNKNOWN: "unknown outcome: ",
}
_RESULT_NAMES: Final = {
    Fate.WRONG: "wrong",
    Fate.REFUSED: "refused",
    Fate.UNKNOWN: "of unknown outcome",
}


def _runs(failed: Sequence[Outcome]) -> Iterator[tuple[int, int, Outcome]]:
    """Yield the first and the last line of each run that failed for one reason."""
    first = 0
    for i in range(1, len(failed) + 1):
        one = failed[first]
        if i < len(failed) and (failed[i].fate, failed[i].text) == (one.fate, one.text):
            continue
        yield one.line, failed[i - 1].line, one
        first = i


@contextlib.contextmanager
def _opened(file: str) -> Iterator[TextIO]:
    """Yield the lines as text in which any byte survives."""
    if file == "-":
        if sys.stdin is None or sys.stdin.isatty():
            raise UsageError("FILE is -, but nothing is piped in")
        sys.stdin.reconfigure(encoding="utf-8-sig", errors="surrogateescape")  # type: ignore[union-attr]
        yield sys.stdin
        return
    with contextlib.ExitStack() as stack:
        try:
            lines = stack.enter_context(
                Path(file).open(encoding="utf-8-sig", errors="surrogateescape", newline="")
            )
        except OSError as error:
            raise UsageError(f"FILE = {file!r}: cannot be read: {error.strerror}") from None
        yield lines


async def _check(connection: Connection, reach: Reach) -> None:
    """Refuse what would fail every line alike."""
    state = await connection.ring_state()
    found = next((k for k in state.keyspaces if k.name == reach.keyspace), None)
    if found is None:
        known = ", ".join(k.name for k in state.keyspaces)
        raise UsageError(f"keyspace {reach.keyspace!r} does not exist; there are {known}")
    if reach.replicas > found.n:
        raise UsageError(
            f"--w = {reach.replicas}: must be between 1 and {found.n}, the replicas of keyspace "
            f"{reach.keyspace}"
        )
