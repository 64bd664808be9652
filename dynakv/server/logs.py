"""Log output of the server process. `docs/events.md` lists the events."""

import json
import logging
import os
import sys
from contextlib import suppress

import orjson
import structlog


class _Stderr:
    """A wrapper around stderr that drops a log line if it cannot be written.

    Writing fails if the terminal was closed or the reader of a pipe has exited. An exception would
    interrupt the node's event loop, and the messages and writes that it was about to send would be
    lost.
    """

    def write(self, text: str) -> None:
        with suppress(OSError, ValueError):  # A closed file raises ValueError.
            sys.stderr.write(text)

    def flush(self) -> None:
        with suppress(OSError, ValueError):
            sys.stderr.flush()


def configure_logs() -> None:
    """Send logs to stderr, as readable text on a terminal and as JSON lines otherwise.

    Warnings and errors from libraries such as gRPC and asyncio use the same format. A failure to
    write a log line never raises an exception.
    """
    stderr = _Stderr()
    to_terminal = sys.stderr.isatty()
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
        renderers = [structlog.dev.ConsoleRenderer(colors=not os.environ.get("NO_COLOR"))]
    structlog.configure(
        processors=[*shared, *renderers],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.PrintLoggerFactory(stderr),  # type: ignore[arg-type]
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *renderers],
        )
    )
    logging.basicConfig(handlers=[handler], level=logging.WARNING, force=True)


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
