"""The execution of `dynakv-cli batch` and `import`: apply a file's writes, and report failed lines.

Lines are sent in chunks of a few hundred, each as one pipeline of the client. Chunks are sent one
after another and never contain a key twice, so lines take effect in file order even if part of a
chunk is retried.

Lines that the cluster refused are sent again a few times with increasing delays. Lines with an
unknown outcome are not, because a new pipeline would be a second write. If one write is invalid, a
node also rejects the writes of the same kind that were sent with it. Rejected lines are therefore
bisected until the invalid ones are isolated.
"""

import contextlib
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from enum import IntEnum
from typing import Any, Final, TextIO

from msgspec import Struct

from dynakv import Client, PendingResult, Pipeline, clock
from dynakv.cli.common import terminal
from dynakv.cli.common.progress import ProgressDisplay
from dynakv.cli.kv.batch_file import (
    BatchEntry,
    BatchOp,
    ParseError,
    detect_format,
    open_batch_file,
    parse_lines,
)
from dynakv.cli.kv.options import BatchFormat, find_keyspace
from dynakv.errors import DynaKVError, RefusedError, UsageError
from dynakv.reports.text import format_duration

CHUNK_ENTRIES_MAX: Final = 200  # Larger chunks are barely faster, and a failure affects more lines.
CHUNK_BYTES_MAX: Final = 1 << 20  # Total size of keys and values. A larger entry is sent alone.
TRIES: Final = 6
PAUSE_MS: Final = 100  # Delay after the first refusal. It doubles after each further one.

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NO_VALUE: Final = "the key has no value"


class LineStatus(IntEnum):
    """The outcome of one line of a batch file, as an exit code. A higher value is more serious."""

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
        self.expired = 0  # Lines of an import that were skipped. They have no status.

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


def run_file(
    client: Client,
    file: str,
    file_format: BatchFormat | None,
    keyspace: str,
    w: int | None,
    *,
    is_import: bool = False,
) -> int:
    """Apply a batch file (`-` is stdin), and return the exit code of its most serious failure.

    An import skips keys that have expired, and does not apply the keyspace's default TTL.

    Raises:
        UsageError: The file, the keyspace or `w` is invalid. Nothing has been written.
    """
    with open_batch_file(file) as lines:
        parsed = parse_lines(lines, detect_format(file, file_format))
        # Detect the errors that would make every line fail.
        target = find_keyspace(client, keyspace)
        replicas = target.n
        if w is not None and w > replicas:
            raise UsageError(
                f"--w = {w}: must be between 1 and {replicas}, the replicas of keyspace {keyspace}"
            )
        totals = Totals()
        if is_import:
            parsed = _skip_expired(parsed, totals)
        persist = is_import and bool(target.default_ttl_ms)
        progress = Progress(totals, lines)
        ending = ""
        try:
            with progress.display:
                run(client, parsed, w, totals, progress.report, persist=persist)
        except RefusedError as error:
            ending = str(error)
        except KeyboardInterrupt:
            ending = f"interrupted; up to {CHUNK_ENTRIES_MAX} further lines may have been applied"
            raise
        finally:
            progress.end()
            if ending:
                terminal.print_stderr(f"dynakv-cli: {ending}")
    return int(totals.worst)


def _skip_expired(
    lines: Iterable[BatchEntry | ParseError], totals: Totals
) -> Iterator[BatchEntry | ParseError]:
    """Omit the writes that have expired, because they would delete a key that exists by now."""
    for line in lines:
        if isinstance(line, BatchEntry) and 0 < line.expires_at_ms <= clock.wall_ms():
            totals.expired += 1
        else:
            yield line


def run(
    client: Client,
    lines: Iterable[BatchEntry | ParseError],
    w: int | None,
    totals: Totals,
    report: Callable[[Sequence[LineFailure]], None],
    *,
    persist: bool = False,
) -> None:
    """Apply all lines, count them in `totals`, and call `report` with each chunk's failures.

    If `persist` is set, a second write removes the default TTL of each put that has no expiry.

    Raises:
        RefusedError: Every entry of a chunk was refused on every try. The cluster is unavailable,
            so the remaining lines are not attempted.
    """
    for chunk in split_into_chunks(lines):
        entries = [line for line in chunk if isinstance(line, BatchEntry)]
        failures = [
            LineFailure(line.line, LineStatus.INVALID, line.text)
            for line in chunk
            if isinstance(line, ParseError)
        ]
        if entries:
            failures += _write_with_retries(client, entries, w)
        if persist:
            failures += _remove_default_ttl(client, entries, failures, w)
        for failure in failures:
            totals.add(failure.status)
        totals.add(LineStatus.DONE, len(chunk) - len(failures))
        report(sorted(failures, key=lambda failure: failure.line))
        if entries and sum(f.status is LineStatus.REFUSED for f in failures) == len(entries):
            raise RefusedError(
                f"stopped after line {chunk[-1].line}, because the cluster refused every write of "
                "a request; later lines were not applied"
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


def _remove_default_ttl(
    client: Client, entries: Sequence[BatchEntry], failures: Sequence[LineFailure], w: int | None
) -> list[LineFailure]:
    """Persist the keys that were put without an expiry, and return the further failures."""
    failed = {failure.line for failure in failures}
    persists = [
        BatchEntry(entry.line, BatchOp.PERSIST, entry.key)
        for entry in entries
        if entry.op is BatchOp.PUT
        and entry.line not in failed
        and not (entry.ttl_ms or entry.expires_at_ms or entry.keep_ttl)
    ]
    return [
        LineFailure(f.line, LineStatus.UNKNOWN, f"written, but may have the default TTL: {f.text}")
        for f in (_write_with_retries(client, persists, w) if persists else ())
    ]


def _write_with_retries(
    client: Client, entries: Sequence[BatchEntry], w: int | None
) -> list[LineFailure]:
    """Apply batch file lines with distinct keys, resend refused ones, and return the failures."""
    final: list[LineFailure] = []
    for attempt in range(TRIES - 1):
        failures = _write_and_bisect(client, entries, w)
        refused = {f.line for f in failures if f.status is LineStatus.REFUSED}
        final += [f for f in failures if f.line not in refused]
        if not refused:
            return final
        entries = [entry for entry in entries if entry.line in refused]
        time.sleep((PAUSE_MS << attempt) / 1000)
    return final + _write_and_bisect(client, entries, w)


def _write_and_bisect(
    client: Client, entries: Sequence[BatchEntry], w: int | None
) -> list[LineFailure]:
    """Apply batch file lines, and resend rejected ones in halves to isolate the invalid lines."""
    failures = list(_write(client, entries, w))
    rejected = {f.line for f in failures if f.status is LineStatus.INVALID and f.text != _NO_VALUE}
    suspects = [entry for entry in entries if entry.line in rejected]
    if len(suspects) < 2:
        return failures
    failures = [f for f in failures if f.line not in rejected]
    half = len(suspects) // 2
    for part in (suspects[:half], suspects[half:]):
        failures += _write_and_bisect(client, part, w)
    return failures


def _write(client: Client, entries: Sequence[BatchEntry], w: int | None) -> Iterator[LineFailure]:
    """Apply batch file lines as one pipeline, and yield those that failed."""
    pipeline = client.pipeline(w=w)
    # The keys are distinct, so the order is free. Equal operations in a row share a pipeline step.
    ordered = sorted(entries, key=lambda entry: (entry.op.value, entry.keep_ttl))
    results = [_add_to_pipeline(pipeline, entry) for entry in ordered]
    with contextlib.suppress(DynaKVError):  # Each result raises its own error below.
        pipeline.execute()
    for entry, pending in zip(ordered, results, strict=True):
        try:
            if pending.result() is False:  # An expire or a persist did not find its key.
                yield LineFailure(entry.line, LineStatus.INVALID, _NO_VALUE)
        except DynaKVError as error:
            yield LineFailure(entry.line, _status_of(error), error.node_message or str(error))


def _add_to_pipeline(pipeline: Pipeline, entry: BatchEntry) -> PendingResult[Any]:
    ttl = timedelta(milliseconds=entry.ttl_ms) if entry.ttl_ms else None
    expires_at = (
        _EPOCH + timedelta(milliseconds=entry.expires_at_ms) if entry.expires_at_ms else None
    )
    match entry.op:
        case BatchOp.PUT:
            return pipeline.put(
                entry.key, entry.value, ttl=ttl, expires_at=expires_at, keep_ttl=entry.keep_ttl
            )
        case BatchOp.DELETE:
            return pipeline.delete(entry.key)
        case BatchOp.EXPIRE:
            return pipeline.expire(entry.key, ttl, expires_at=expires_at)
        case BatchOp.PERSIST:
            return pipeline.persist(entry.key)


def _status_of(error: DynaKVError) -> LineStatus:
    if isinstance(error, UsageError):
        return LineStatus.INVALID
    return LineStatus.REFUSED if isinstance(error, RefusedError) else LineStatus.UNKNOWN


class Progress:
    """A reporter that prints failed lines and the progress to stderr."""

    def __init__(self, totals: Totals, file: TextIO) -> None:
        """Report on `totals`. The position in a regular `file` gives the part that is done."""
        self.display = ProgressDisplay()
        self._totals = totals
        self._file = file
        self._file_bytes = 0
        with contextlib.suppress(OSError):  # The stream may have no file descriptor.
            status = os.fstat(file.fileno())
            self._file_bytes = status.st_size if stat.S_ISREG(status.st_mode) else 0
        self._started_s = time.monotonic()

    def report(self, failed: Sequence[LineFailure]) -> None:
        """Print the failures of a chunk, and update the progress."""
        for first, last, outcome in _group_failures(failed):
            lines = f"line {first}" if first == last else f"lines {first} to {last}"
            terminal.print_stderr(f"{lines}: {_STATUS_PREFIXES[outcome.status]}{outcome.text}")
        position = self._file.buffer.tell() if self._file_bytes else 0
        self.display.update(self._text(), position, self._file_bytes)

    def end(self) -> None:
        """Print the final totals."""
        terminal.print_stderr(self._text())

    def _text(self) -> str:
        counts = self._totals.counts
        seconds = time.monotonic() - self._started_s
        parts = [f"{counts[LineStatus.DONE]:,} done"]
        parts += [f"{counts[s]:,} {name}" for s, name in _RESULT_NAMES.items() if counts[s]]
        if self._totals.expired:
            parts.append(f"{self._totals.expired:,} expired and skipped")
        rate = self._totals.lines / seconds if seconds > 0 else 0.0
        duration = format_duration(round(seconds * 1000))
        return f"{', '.join(parts)} in {duration} ({rate:,.0f} lines/s)"


_STATUS_PREFIXES: Final = {
    LineStatus.INVALID: "",
    LineStatus.REFUSED: "refused, nothing was done: ",
    LineStatus.UNKNOWN: "unknown outcome: ",
}
_RESULT_NAMES: Final = {
    LineStatus.INVALID: "invalid",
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
