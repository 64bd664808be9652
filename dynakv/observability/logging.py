"""Log output of the server process. `docs/reference/events.md` lists the events.

Logging never blocks the caller and never raises an exception. A write to stderr blocks if the
reader of a pipe has stopped reading or a disk has stalled, and it fails if the reader has exited.
Lines therefore go into a bounded queue, and a separate thread writes them.
"""

import atexit
import io
import json
import logging
import os
import select
import sys
import threading
from collections import deque
from typing import Final, Literal

import orjson
import structlog

from dynakv import limits

LogLevel = Literal["info", "warning", "error"]

_LEVEL_NUMBERS: Final = logging.getLevelNamesMapping()
# These events are logged at every level, because scripts wait for them.
_UNFILTERED_EVENTS: Final = ("ready", "config_reloaded", "config_reload_failed")

log = structlog.get_logger()
_node_logger = logging.getLogger("dynakv")  # It only stores the level of the node's own events.


class QueuedStream(io.TextIOBase):
    """A text stream that queues its output for a thread, which writes it to a file descriptor.

    Attributes:
        dropped_lines: The number of lines that did not fit into the queue or could not be written.
    """

    def __init__(self, descriptor: int) -> None:
        self.dropped_lines = 0
        self._reported_lines = 0
        self._descriptor = descriptor
        # An entry leaves the queue after it has been written, so an empty queue means "flushed".
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._changed = threading.Condition()
        threading.Thread(target=self._write_queue, name="log-writer", daemon=True).start()

    def write(self, text: str) -> int:
        """Queue `text`, or drop it if the queue is full, and return its length."""
        data = text.encode(errors="backslashreplace")
        with self._changed:
            if self._queued_bytes + len(data) > limits.server.LOG_QUEUE_BYTES_MAX:
                self.dropped_lines += data.count(b"\n")
            else:
                self._queue.append(data)
                self._queued_bytes += len(data)
                self._changed.notify_all()
        return len(text)

    def wait_until_written(self, timeout_ms: int) -> None:
        """Block until the queue is empty or the timeout has passed."""
        with self._changed:
            self._changed.wait_for(lambda: not self._queue, timeout_ms / 1000)

    def _write_queue(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._queue)
                data = self._queue[0]
            is_written = self._write_entry(data)
            # The report waits for the last entry, so that it finds room in the queue. It is logged
            # without holding the lock, because the logger has a lock of its own.
            unreported = self.dropped_lines - self._reported_lines
            if is_written and unreported and len(self._queue) == 1:
                self._reported_lines += unreported
                log.warning("log_lines_dropped", lines=unreported)
            with self._changed:
                self._queue.popleft()
                self._queued_bytes -= len(data)
                if not is_written:
                    self.dropped_lines += data.count(b"\n")
                self._changed.notify_all()

    def _write_entry(self, data: bytes) -> bool:
        """Write one entry on its own, so that nodes that share a pipe do not mix their lines."""
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:  # Another user of the descriptor has made it non-blocking.
                select.select([], [self._descriptor], [])
            except OSError:
                return False
        return True


def flush_logs() -> None:
    """Wait up to `LOG_FLUSH_MS` for queued lines to be written.

    A normal exit does this automatically. Call it before `os._exit` and `os.execv`.
    """
    if isinstance(sys.stderr, QueuedStream):
        sys.stderr.wait_until_written(limits.server.LOG_FLUSH_MS)


def dropped_log_lines() -> int:
    """Return the number of log lines that this process has dropped."""
    return sys.stderr.dropped_lines if isinstance(sys.stderr, QueuedStream) else 0


def set_log_level(level: LogLevel) -> None:
    """Discard all further lines below `level`. Libraries never log below the level `warning`."""
    number = _LEVEL_NUMBERS[level.upper()]
    _node_logger.setLevel(number)
    logging.getLogger().setLevel(max(number, logging.WARNING))


def configure_logs(level: LogLevel = "info") -> None:
    """Send logs to stderr, as readable text on a terminal and as JSON lines otherwise.

    Warnings and errors from libraries such as gRPC and asyncio use the same format. `sys.stderr` is
    replaced, so that Python's own warnings and tracebacks cannot block the process either.
    """
    to_terminal = sys.stderr.isatty()
    sys.stderr = stderr = QueuedStream(sys.stderr.fileno())
    atexit.register(flush_logs)
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    renderers: list[structlog.typing.Processor] = [
        structlog.processors.format_exc_info,
        _render_json,
    ]
    if to_terminal:
        # The default formatter prints local variables, which can hold passwords and values.
        console = structlog.dev.ConsoleRenderer(
            colors=not os.environ.get("NO_COLOR"), exception_formatter=structlog.dev.plain_traceback
        )
        renderers = [console]
    structlog.configure(
        processors=[*shared, _filter_by_level, *renderers],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.WriteLoggerFactory(stderr),  # type: ignore[arg-type]
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *renderers],
        )
    )
    logging.basicConfig(handlers=[handler], force=True)
    set_log_level(level)


def _filter_by_level(
    logger: object, name: str, event: "structlog.typing.EventDict"
) -> "structlog.typing.EventDict":
    """Discard an event below the current level. structlog's own filter cannot change later."""
    del logger, name
    is_enabled = _node_logger.isEnabledFor(_LEVEL_NUMBERS[event["level"].upper()])
    if not is_enabled and event.get("event") not in _UNFILTERED_EVENTS:
        raise structlog.DropEvent
    return event


def _render_json(logger: object, name: str, event: "structlog.typing.EventDict") -> str:
    """Render an event as one JSON line that starts with its timestamp, level and name.

    Values that JSON cannot represent are written as their `repr`.
    """
    del logger, name
    head = {key: event.pop(key, None) for key in ("timestamp", "level", "event")}
    fields = {**head, **event}
    try:
        return orjson.dumps(fields, default=repr).decode()
    except orjson.JSONEncodeError:
        # orjson rejects integers beyond 64 bits and invalid Unicode, which a request may contain.
        return json.dumps(fields, default=repr, separators=(",", ":"), skipkeys=True)
