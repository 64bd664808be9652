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
from dynakv.cli.common.connection import AdminConnection, Reach
from dynakv.errors import DynaKVError, RefusedError, UnknownOutcomeError, UsageError
from dynakv.v1 import kvstore_pb2 as pb


class BatchFormat(Enum):
    """The format of a batch file."""

    JSON = "json"
    CSV = "csv"


class BatchOp(Enum):
    """The operation of a line."""

    PUT = "put"
    DELETE = "delete"
    EXPIRE = "expire"
    PERSIST = "persist"


class BatchEntry(Struct, frozen=True):
    """A validated line of a batch file."""

    line: int  # The line number, starting at 1.
    op: BatchOp
    key: bytes
    value: bytes = b""
    ttl_ms: int = 0  # 0 if not given.
    expires_at_ms: int = 0  # 0 if not given.
    keep_ttl: bool = False


class ParseError(Struct, frozen=True):
    """A line that could not be parsed, and the error message."""

    line: int
    text: str


FIELDS: Final = {
    BatchOp.PUT: {"key", "key_base64", "value", "value_base64", "keep_ttl"}
    | {"ttl", "ttl_ms", "expires_at_ms"},
    BatchOp.DELETE: {"key", "key_base64"},
    BatchOp.EXPIRE: {"key", "key_base64", "ttl", "ttl_ms", "expires_at_ms"},
    BatchOp.PERSIST: {"key", "key_base64"},
}
_IGNORED: Final = {"op", "stamp"}  # The output of `list -o json` includes a stamp.
_NAMES: Final = _IGNORED.union(*FIELDS.values())
_LINE_CHARACTERS_MAX: Final = 16 << 20  # Enough for the largest value in base64 or with escapes.


def detect_format(path: str, given: BatchFormat | None) -> BatchFormat:
    """Return the given format, or else CSV for a `.csv` file and JSON for any other."""
    if given is not None:
        return given
    return BatchFormat.CSV if Path(path).suffix.lower() == ".csv" else BatchFormat.JSON


def parse_lines(
    lines: Iterable[str], file_format: BatchFormat
) -> Iterator[BatchEntry | ParseError]:
    """Yield an entry or an error for each line that is not empty.

    Raises:
        UsageError: The first row of a CSV file is not a valid header.
    """
    return _parse_csv(lines) if file_format is BatchFormat.CSV else _parse_json(lines)


def _parse_json(lines: Iterable[str]) -> Iterator[BatchEntry | ParseError]:
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            fields = json.loads(line)
        except (ValueError, RecursionError) as error:
            yield ParseError(number, f"no JSON (CSV needs --format csv): {error}")
            continue
        if isinstance(fields, dict):
            yield _entry_or_error(number, fields)
        else:
            yield ParseError(number, 'must be an object, such as {"key": "k", "value": "v"}')


def _parse_csv(lines: Iterable[str]) -> Iterator[BatchEntry | ParseError]:
    csv.field_size_limit(_LINE_CHARACTERS_MAX)
    rows = csv.reader(lines, strict=True)
    columns = _parse_header(next(rows, []))
    while True:
        number = rows.line_num + 1  # The first line of the row.
        try:
            cells = next(rows, None)
        except csv.Error as error:
            yield ParseError(number, f"no CSV: {error}")
            continue
        if cells is None:
            return
        if not cells:
            continue
        if len(cells) != len(columns):
            yield ParseError(
                number, f"has {len(cells)} cells where the first row names {len(columns)}"
            )
            continue
        fields: dict[str, object] = {
            name: cell for name, cell in zip(columns, cells, strict=True) if cell
        }
        if "value" in columns and fields.get("op", "put") == "put" and "value_base64" not in fields:
            fields.setdefault("value", "")
        yield _entry_or_error(number, _convert_cells(fields))


def _parse_header(names: list[str]) -> list[str]:
    columns = [name.strip().lower() for name in names]
    unknown = [name for name in columns if name not in _NAMES]
    if unknown or len(set(columns)) < len(columns) or not {"key", "key_base64"} & set(columns):
        raise UsageError(
            f"line 1: the first row of CSV must name its columns, each once, key among them; "
            f"it is {','.join(names)[:80]!r}, known are {', '.join(sorted(_NAMES))}"
        )
    return columns


def _convert_cells(fields: dict[str, object]) -> dict[str, object]:
    """Convert CSV cells to their JSON types. Invalid cells are left for validation to reject."""
    for name in ("ttl_ms", "expires_at_ms"):
        cell = fields.get(name)
        if isinstance(cell, str) and cell.isascii() and cell.isdigit() and len(cell) <= 20:
            fields[name] = int(cell)
    keep = fields.get("keep_ttl")
    if isinstance(keep, str):
        fields["keep_ttl"] = {"true": True, "false": False}.get(keep.lower(), keep)
    return fields


def _entry_or_error(number: int, fields: dict[str, Any]) -> BatchEntry | ParseError:
    try:
        return _parse_entry(number, fields)
    except UsageError as error:
        return ParseError(number, str(error))


def _parse_entry(number: int, fields: dict[str, Any]) -> BatchEntry:
    op = _parse_op(fields)
    unknown = sorted(fields.keys() - FIELDS[op] - _IGNORED)
    if unknown:
        known = ", ".join(sorted(FIELDS[op]))
        raise UsageError(f"{unknown[0]} is no field of {op.value}; known are op, {known}")
    key = _parse_bytes(fields, "key")
    if key is None or not 1 <= len(key) <= limits.api.KEY_BYTES_MAX:
        size = "is missing" if key is None else f"has {len(key)} bytes"
        raise UsageError(f"key {size}: must have 1 to {limits.api.KEY_BYTES_MAX}")
    ttl_ms, expires_at_ms = _parse_expiry(fields)
    keep_ttl = fields.get("keep_ttl", False)
    if not isinstance(keep_ttl, bool):
        raise UsageError(f"keep_ttl = {keep_ttl!r}: must be true or false")
    if bool(ttl_ms) + bool(expires_at_ms) + keep_ttl > 1:
        raise UsageError("ttl, expires_at_ms and keep_ttl exclude each other")
    if op is BatchOp.EXPIRE and not ttl_ms and not expires_at_ms:
        raise UsageError("expire needs ttl, ttl_ms or expires_at_ms; persist removes a deadline")
    value = _parse_bytes(fields, "value") or b""
    if op is BatchOp.PUT:
        if "value" not in fields and "value_base64" not in fields:
            raise UsageError("value is missing; a put may have an empty one, and must say so")
        if len(value) > limits.api.VALUE_BYTES_HARD_MAX:
            limit = limits.api.VALUE_BYTES_HARD_MAX
            raise UsageError(f"value has {len(value)} bytes: at most {limit} are allowed")
    return BatchEntry(number, op, key, value, ttl_ms, expires_at_ms, keep_ttl)


def _parse_op(fields: dict[str, Any]) -> BatchOp:
    name = fields.get("op", "put")
    try:
        return BatchOp(name)
    except ValueError:
        known = ", ".join(op.value for op in BatchOp)
        raise UsageError(f"op = {name!r}: must be one of {known}") from None


def _parse_bytes(fields: dict[str, Any], name: str) -> bytes | None:
    """Return the bytes of the field `name` or `name_base64`, or None if neither is present."""
    base64_name = f"{name}_base64"
    if name in fields and base64_name in fields:
        raise UsageError(f"{name} and {base64_name} exclude each other")
    text = fields.get(name, fields.get(base64_name))
    if text is None:
        if name in fields or base64_name in fields:
            raise UsageError(f"{name} = null: must be a text")
        return None
    if not isinstance(text, str):
        raise UsageError(f"{name} = {text!r}: must be a text, in quotes")
    if name in fields:
        try:
            return text.encode(errors="surrogateescape")
        except UnicodeEncodeError:
            raise UsageError(f"{name}: holds half of a surrogate pair") from None
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        raise UsageError(f"{base64_name} = {text[:40]!r}: must be base64") from None


def _parse_expiry(fields: dict[str, Any]) -> tuple[int, int]:
    """Return `(ttl_ms, expires_at_ms)`, with 0 for each that is not given."""
    ttl_ms = _parse_milliseconds(fields, "ttl_ms", limits.api.TTL_MS_MAX)
    if "ttl" in fields:
        if ttl_ms:
            raise UsageError("ttl and ttl_ms exclude each other")
        if not isinstance(fields["ttl"], str):
            raise UsageError(f"ttl = {fields['ttl']!r}: must be a text such as '30s'; see ttl_ms")
        ttl_ms = formats.parse_ttl_ms(fields["ttl"], "ttl")
    return ttl_ms, _parse_milliseconds(fields, "expires_at_ms", limits.api.EXPIRY_MS_MAX)


def _parse_milliseconds(fields: dict[str, Any], name: str, limit: int) -> int:
    number = fields.get(name)
    if name not in fields:
        return 0
    if type(number) is not int or not 1 <= number <= limit:
        raise UsageError(f"{name} = {number!r}: must be a whole number, 1 to {limit}")
    return number


CHUNK_ENTRIES_MAX: Final = 200  # Larger chunks are barely faster, and a failure affects more lines.
CHUNK_BYTES_MAX: Final = 1 << 20  # Total size of keys and values. A larger entry is sent alone.
TRIES: Final = 6
PAUSE_MS: Final = 100  # Delay after the first refusal. It doubles after each further one.


class LineStatus(IntEnum):
    """The status of a line. A higher value is more serious, and the value is the exit code."""

    DONE = 0
    INVALID = 1  # The line is invalid, or the key to expire or persist does not exist.
    REFUSED = 2  # Nothing was written.
    UNKNOWN = 3  # The write may have been applied.


class LineFailure(Struct, frozen=True):
    """A line that failed, with its status and error message."""

    line: int
    status: LineStatus
    text: str


class Totals:
    """The number of lines with each status."""

    def __init__(self) -> None:
        self.counts = dict.fromkeys(LineStatus, 0)

    def add(self, status: LineStatus, count: int = 1) -> None:
        self.counts[status] += count

    @property
    def lines(self) -> int:
        return sum(self.counts.values())

    @property
    def worst(self) -> LineStatus:
        return max(
            (status for status, count in self.counts.items() if count), default=LineStatus.DONE
        )


async def run(
    connection: AdminConnection,
    lines: Iterable[BatchEntry | ParseError],
    reach: Reach,
    totals: Totals,
    report: Callable[[Sequence[LineFailure]], None],
) -> None:
    """Write all lines; `totals` counts them, `report` gets the failures after each message.

    Raises RefusedError once every entry of a message was refused, until the end of its tries: the
    cluster is away, and the lines behind would only wait for the same.
    """
    for message in split_into_chunks(lines):
        entries = [line for line in message if isinstance(line, BatchEntry)]
        failed = [
            LineFailure(line.line, LineStatus.INVALID, line.text)
            for line in message
            if isinstance(line, ParseError)
        ]
        if entries:
            failed += await _written(connection, entries, reach)
        for outcome in failed:
            totals.add(outcome.status)
        totals.add(LineStatus.DONE, len(message) - len(failed))
        report(sorted(failed, key=lambda outcome: outcome.line))
        if entries and sum(o.status is LineStatus.REFUSED for o in failed) == len(entries):
            raise RefusedError(
                f"stopped behind line {message[-1].line}, where all of a message was refused; "
                "later lines were not read"
            )


def split_into_chunks(
    lines: Iterable[BatchEntry | ParseError],
) -> Iterator[list[BatchEntry | ParseError]]:
    """Split lines into chunks that fit one request and contain no key twice."""
    chunk: list[BatchEntry | ParseError] = []
    keys: set[bytes] = set()
    size = 0
    for line in lines:
        line_bytes = len(line.key) + len(line.value) if isinstance(line, BatchEntry) else 0
        is_full = len(chunk) == CHUNK_ENTRIES_MAX or size + line_bytes > CHUNK_BYTES_MAX
        if chunk and (is_full or (isinstance(line, BatchEntry) and line.key in keys)):
            yield chunk
            chunk, keys, size = [], set(), 0
        chunk.append(line)
        size += line_bytes
        if isinstance(line, BatchEntry):
            keys.add(line.key)
    if chunk:
        yield chunk


async def _written(
    connection: AdminConnection, entries: Sequence[BatchEntry], reach: Reach
) -> list[LineFailure]:
    """Write entries of distinct keys; return those that were not done."""
    failed: list[LineFailure] = []
    left = list(entries)
    for attempt in range(TRIES):
        outcomes = await _attempt(connection, left, reach)
        again = {o.line for o in outcomes if o.status is LineStatus.REFUSED}
        if attempt == TRIES - 1 or not again:
            return failed + outcomes
        failed += [o for o in outcomes if o.line not in again]
        left = [entry for entry in left if entry.line in again]
        await connection.close()  # perhaps this node alone is cut off
        await asyncio.sleep((PAUSE_MS << attempt) / 1000)
    return failed


async def _attempt(
    connection: AdminConnection, entries: Sequence[BatchEntry], reach: Reach
) -> list[LineFailure]:
    """Send entries once, those that a node finds wrong in ever smaller messages."""
    steps = _steps_of(entries)
    try:
        results = await connection.pipeline([_step_of(step) for step in steps], reach)
    except DynaKVError as error:
        outcomes = [LineFailure(e.line, _fate_of(error), str(error)) for e in entries]
    else:
        outcomes = [
            outcome
            for step, result in zip(steps, results, strict=True)
            for outcome in _outcomes_of(step, result)
        ]
    wrong = {o.line for o in outcomes if o.status is LineStatus.INVALID and o.text != _NO_VALUE}
    suspects = [entry for entry in entries if entry.line in wrong]
    if len(suspects) < 2:
        return outcomes
    outcomes = [o for o in outcomes if o.line not in wrong]
    half = len(suspects) // 2
    for part in (suspects[:half], suspects[half:]):
        outcomes += await _attempt(connection, part, reach)
    return outcomes


_NO_VALUE: Final = "the key has no value"


def _steps_of(entries: Sequence[BatchEntry]) -> list[list[BatchEntry]]:
    """Return the entries by what is done; their keys differ, so their order does not matter."""
    steps: dict[tuple[BatchOp, bool], list[BatchEntry]] = {}
    for entry in entries:
        steps.setdefault((entry.op, entry.keep_ttl), []).append(entry)
    return list(steps.values())


def _step_of(entries: Sequence[BatchEntry]) -> pb.Step:
    first = entries[0]
    keys = [entry.key for entry in entries]
    ttls_ms = [entry.ttl_ms for entry in entries]
    expires_at_ms = [entry.expires_at_ms for entry in entries]
    match first.op:
        case BatchOp.PUT:
            return pb.Step(
                put=pb.PutStep(
                    keys=keys,
                    values=[entry.value for entry in entries],
                    ttls_ms=ttls_ms if any(ttls_ms) else [],
                    expires_at_ms=expires_at_ms if any(expires_at_ms) else [],
                    keep_ttl=first.keep_ttl,
                )
            )
        case BatchOp.DELETE:
            return pb.Step(delete=pb.DeleteStep(keys=keys))
        case BatchOp.EXPIRE:
            return pb.Step(
                expire=pb.ExpireStep(
                    keys=keys,
                    ttls_ms=ttls_ms if any(ttls_ms) else [],
                    expires_at_ms=expires_at_ms if any(expires_at_ms) else [],
                )
            )
        case BatchOp.PERSIST:
            return pb.Step(persist=pb.PersistStep(keys=keys))


def _outcomes_of(entries: Sequence[BatchEntry], result: pb.StepResult) -> Iterator[LineFailure]:
    """Yield what failed of a step."""
    failed: set[int] = set()
    for error in result.errors:
        for place in error.entries:
            failed.add(place)
            yield LineFailure(
                entries[place].line, _FATES.get(error.retry, LineStatus.UNKNOWN), error.message
            )
    for place, is_applied in enumerate(result.expire.applied):
        if not is_applied and place not in failed:
            yield LineFailure(entries[place].line, LineStatus.INVALID, _NO_VALUE)


_FATES: Final = {
    pb.RETRY_NEVER: LineStatus.INVALID,
    pb.RETRY_SAFE: LineStatus.REFUSED,
    pb.RETRY_SAME_STAMP: LineStatus.UNKNOWN,
}


def _fate_of(error: DynaKVError) -> LineStatus:
    match error:
        case UsageError():
            return LineStatus.INVALID
        case RefusedError():
            return LineStatus.REFUSED
        case UnknownOutcomeError():
            return LineStatus.UNKNOWN
        case _:
            return LineStatus.UNKNOWN


# Interval between progress updates on a terminal, which overwrite one line.
PROGRESS_S: Final = 0.2
PROGRESS_FILE_S: Final = 10.0  # Interval between progress lines if stderr is not a terminal.


async def run_file(
    connection: AdminConnection, file: str, file_format: str | None, reach: Reach
) -> int:
    """Write the lines of a file, `-` is stdin; return the exit code of the worst line.

    Raises UsageError before anything was written: no such file, keyspace, or number of replicas.
    """
    if threading.current_thread() is threading.main_thread():
        # A read of stdin that waits must end at the first Ctrl-C; asyncio's own takes two.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    with _open_batch_file(file) as lines:
        parsed = parse_lines(
            lines, detect_format(file, BatchFormat(file_format) if file_format else None)
        )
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
                terminal.print_stderr(f"dynakv-cli: {ending}")
    return int(totals.worst)


class Progress:
    """A reporter that prints failed lines and periodic progress to stderr."""

    def __init__(
        self,
        totals: Totals,
        clock: Callable[[], float] = time.monotonic,
        stream: TextIO | None = None,
    ) -> None:
        """Report on `totals`. `stream` defaults to stderr."""
        self._totals = totals
        self._clock = clock
        self._stream = stream or sys.stderr
        self._is_terminal = self._stream.isatty()
        self._started = self._last_printed = clock()

    def report(self, failed: Sequence[LineFailure]) -> None:
        """Print the failures of a chunk, and the progress if an update is due."""
        if failed and self._is_terminal:
            self._write("\r\x1b[K")
        for first, last, outcome in _group_failures(failed):
            lines = f"line {first}" if first == last else f"lines {first} to {last}"
            self._write(f"{lines}: {_STATUS_PREFIXES[outcome.status]}{outcome.text}\n")
        now = self._clock()
        if now - self._last_printed >= (PROGRESS_S if self._is_terminal else PROGRESS_FILE_S):
            self._last_printed = now
            self._write(f"\r\x1b[K{self._text()}" if self._is_terminal else f"{self._text()}\n")

    def end(self) -> None:
        """Print the final totals."""
        self._write(f"\r\x1b[K{self._text()}\n" if self._is_terminal else f"{self._text()}\n")

    def _text(self) -> str:
        counts = self._totals.counts
        seconds = self._clock() - self._started
        parts = [f"{counts[LineStatus.DONE]:,} done"]
        for status, name in _RESULT_NAMES.items():
            if counts[status]:
                parts.append(f"{counts[status]:,} {name}")
        rate = self._totals.lines / seconds if seconds > 0 else 0.0
        return f"{', '.join(parts)} in {seconds:.1f} s ({rate:,.0f} lines/s)"

    def _write(self, text: str) -> None:
        self._stream.write(text)
        self._stream.flush()


_STATUS_PREFIXES: Final = {
    LineStatus.INVALID: "",
    LineStatus.REFUSED: "refused, nothing was done: ",
    LineStatus.UNKNOWN: "unknown outcome: ",
}
_RESULT_NAMES: Final = {
    LineStatus.INVALID: "wrong",
    LineStatus.REFUSED: "refused",
    LineStatus.UNKNOWN: "of unknown outcome",
}


def _group_failures(failed: Sequence[LineFailure]) -> Iterator[tuple[int, int, LineFailure]]:
    """Group consecutive failures with the same error. Yield `(first line, last line, failure)`."""
    first = 0
    for i in range(1, len(failed) + 1):
        failure = failed[first]
        if i < len(failed) and (failed[i].status, failed[i].text) == (failure.status, failure.text):
            continue
        yield failure.line, failed[i - 1].line, failure
        first = i


@contextlib.contextmanager
def _open_batch_file(file: str) -> Iterator[TextIO]:
    """Open a batch file, or stdin for `-`, as text that preserves bytes that are not UTF-8."""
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


async def _check(connection: AdminConnection, reach: Reach) -> None:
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
