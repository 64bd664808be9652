"""The audit log: JSON lines in rotated files. `docs/operations/audit.md` describes the records.

The event loop only queues a record, and a thread writes it. A client could otherwise use the
rotation to remove older records, so logins and denials are rate-limited, and data access has a file
of its own. Administrative changes are never rate-limited. JSON escaping prevents forged lines.
"""

import asyncio
import logging
import os
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from enum import StrEnum
from io import TextIOWrapper
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import Final, NamedTuple

import orjson
import structlog

from dynakv import limits
from dynakv.core.caller import Caller
from dynakv.errors import UsageError
from dynakv.security.rate_limit import RateLimiter, host_of

_JSON_OPTIONS: Final = orjson.OPT_APPEND_NEWLINE | orjson.OPT_UTC_Z

log = structlog.get_logger()


class AuditEvent(StrEnum):
    """The kind of an audit record."""

    LOGIN = "login"
    LOGIN_FAILED = "login_failed"
    TOKEN_ISSUED = "token_issued"  # noqa: S105 - not a secret
    DENIED = "denied"
    CHANGE = "change"
    DATA_ACCESS = "data_access"


class AuditOptions(NamedTuple):
    """The settings of the audit log."""

    file: Path
    keyspaces: frozenset[str] = frozenset()  # The keyspaces whose data access is recorded.
    file_bytes_max: int = limits.security.AUDIT_FILE_BYTES_MAX
    backups: int = limits.security.AUDIT_BACKUPS


class _PrivateFileHandler(RotatingFileHandler):
    """A rotated file that only its owner can read. Write errors reach the caller."""

    terminator = ""

    def _open(self) -> TextIOWrapper:
        descriptor = os.open(self.baseFilename, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        return os.fdopen(descriptor, "a", encoding="utf-8")

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: ARG002, N802
        raise  # noqa: PLE0704 - the base class calls this method while it handles the exception


class _AuditFile:
    """A bounded queue of lines, and the thread that appends them to a file and syncs it."""

    def __init__(self, path: Path, options: AuditOptions) -> None:
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._handler = _PrivateFileHandler(
                path, maxBytes=options.file_bytes_max, backupCount=options.backups
            )
        except OSError as error:
            raise UsageError(f"cannot open the audit log {path}: {error.strerror}") from None
        self.failed_lines = 0  # Only the thread changes this.
        self._lines: list[bytes] = []
        self._queued_bytes = 0
        self._lock = threading.Lock()
        self._has_lines = threading.Event()
        self._is_closing = threading.Event()
        self._thread = threading.Thread(target=self._write_queue, name="audit-writer", daemon=True)
        self._thread.start()

    def append(self, line: bytes, queue_bytes_max: int) -> bool:
        with self._lock:
            if self._queued_bytes + len(line) > queue_bytes_max:
                return False
            if not self._lines:
                self._has_lines.set()
            self._lines.append(line)
            self._queued_bytes += len(line)
        return True

    def close(self) -> None:
        self._is_closing.set()
        self._has_lines.set()
        self._thread.join(limits.security.AUDIT_FLUSH_MS / 1000)

    def _write_queue(self) -> None:
        is_failing = False
        while True:
            self._has_lines.wait()
            with self._lock:
                self._has_lines.clear()
                is_last = self._is_closing.is_set()
                lines, self._lines, self._queued_bytes = self._lines, [], 0
            try:
                if lines:
                    # A failed write may have left a partial line, which must not absorb this one.
                    self._write(b"\n" * is_failing + b"".join(lines))
                    is_failing = False
            except OSError as error:
                self.failed_lines += len(lines)
                if not is_failing:
                    file = self._handler.baseFilename
                    log.error("audit_write_failed", file=file, reason=error.strerror)  # noqa: TRY400
                is_failing = True
            if is_last:
                with suppress(OSError):
                    self._handler.close()
                return
            self._is_closing.wait(limits.security.AUDIT_WRITE_INTERVAL_MS / 1000)

    def _write(self, data: bytes) -> None:
        self._handler.emit(logging.makeLogRecord({"msg": data.decode()}))
        stream = self._handler.stream
        if stream is not None and Path(self._handler.baseFilename).is_file():
            os.fsync(stream.fileno())


class AuditLog:
    """The audit log of one node. Use it only in the event loop.

    Attributes:
        records: The number of queued records by event.
        suppressed: The number of records that exceeded a rate limit or did not fit into a queue.
    """

    def __init__(
        self, options: AuditOptions, node_id: str, monotonic_ms: Callable[[], int]
    ) -> None:
        """Open the files, or raise UsageError."""
        self.records: Counter[AuditEvent] = Counter()
        self.suppressed = 0
        self._node_id = node_id
        self._monotonic_ms = monotonic_ms
        self._file = self._data_file = _AuditFile(options.file, options)
        if options.keyspaces:
            self._data_file = _AuditFile(data_file_of(options.file), options)
        bounds = limits.security
        self._caller_limit = RateLimiter(bounds.AUDIT_CALLER_BURST, bounds.AUDIT_CALLER_INTERVAL_MS)
        self._total_limit = RateLimiter(bounds.AUDIT_TOTAL_BURST, bounds.AUDIT_TOTAL_INTERVAL_MS)
        self._unreported: Counter[tuple[AuditEvent, str | None, str | None]] = Counter()
        self._summary_timer: asyncio.TimerHandle | None = None

    @property
    def failed(self) -> int:
        """The number of records that were lost because of write errors."""
        return sum(file.failed_lines for file in {self._file, self._data_file})

    def record(
        self, event: AuditEvent, caller: Caller, user: str | None, fields: Mapping[str, object]
    ) -> None:
        """Queue a record, or count it if it exceeds a limit. This never blocks."""
        host = host_of(caller.source.partition(",")[0])
        # Records without a login are limited by host only, because anybody can claim a user's name.
        is_anonymous = event is AuditEvent.LOGIN_FAILED or user is None
        origin = (event, None, host) if is_anonymous else (event, user, host)
        if event in (AuditEvent.CHANGE, AuditEvent.DATA_ACCESS) or self._take(origin):
            head = {
                "user": user,
                "source": caller.source or None,
                "api": caller.api.value,
                "request_id": caller.request_id or None,
            }
            file = self._data_file if event is AuditEvent.DATA_ACCESS else self._file
            queue_bytes_max = limits.security.AUDIT_QUEUE_BYTES_MAX
            if event is not AuditEvent.CHANGE:
                queue_bytes_max //= 2
            if file.append(self._format(event.value, {**head, **fields}), queue_bytes_max):
                self.records[event] += 1
                return
        self._suppress(origin)

    def close(self) -> None:
        """Write the queued records and close the files. This blocks for up to `AUDIT_FLUSH_MS`."""
        if self._summary_timer is not None:
            self._summary_timer.cancel()
            self._write_summary()
        self._file.close()
        self._data_file.close()

    def _take(self, origin: tuple[AuditEvent, str | None, str | None]) -> bool:
        now_ms = self._monotonic_ms()
        total = (origin[0], origin[1] is None)  # Anonymous callers cannot use up the users' share.
        if not (
            self._caller_limit.allows(origin, now_ms) and self._total_limit.allows(total, now_ms)
        ):
            return False
        self._caller_limit.take(origin, now_ms)
        self._total_limit.take(total, now_ms)
        return True

    def _suppress(self, origin: tuple[AuditEvent, str | None, str | None]) -> None:
        self.suppressed += 1
        is_full = len(self._unreported) >= limits.security.AUDIT_SUMMARY_CALLERS_MAX
        if is_full and origin not in self._unreported:
            origin = (origin[0], None, None)
        self._unreported[origin] += 1
        if self._summary_timer is None:
            self._summary_timer = asyncio.get_running_loop().call_later(
                limits.security.AUDIT_SUMMARY_DELAY_MS / 1000, self._write_summary
            )

    def _write_summary(self) -> None:
        self._summary_timer = None
        counts = [
            {"event": event.value, "user": user, "host": host, "count": count}
            for (event, user, host), count in self._unreported.items()
        ]
        line = self._format("suppressed", {"counts": counts})
        if self._file.append(line, limits.security.AUDIT_QUEUE_BYTES_MAX):
            self._unreported.clear()

    def _format(self, event: str, fields: Mapping[str, object]) -> bytes:
        head = {"timestamp": datetime.now(UTC), "event": event, "node_id": self._node_id}
        try:
            return orjson.dumps({**head, **fields}, default=_to_text, option=_JSON_OPTIONS)
        except orjson.JSONEncodeError:
            # orjson rejects integers beyond 64 bits and invalid Unicode. A request that contains
            # them must still be recorded.
            escaped = {name: _escape(value) for name, value in fields.items()}
            return orjson.dumps({**head, **escaped}, option=_JSON_OPTIONS)


def data_file_of(file: Path) -> Path:
    """Return the file for data access that belongs to an audit file, such as `audit.data.log`."""
    return file.with_suffix(f".data{file.suffix}")


def _escape(value: object) -> object:
    try:
        return orjson.Fragment(orjson.dumps(value, default=_to_text))
    except orjson.JSONEncodeError:
        return ascii(value)


def _to_text(value: object) -> str:
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else repr(value)
