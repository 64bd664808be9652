"""x"""

import logging
import os
import sys
from contextlib import suppress

import orjson
import structlog


class _Stderr:
    """Stderr for logs: a line that cannot be written is lost, and nothing else with it.

    The terminal was closed, perhaps, or the program behind a pipe has ended. An error would end the
    node's turn in the middle, and with it whatever else that turn was to do.
    """

    def write(self, text: str) -> None:
        with suppress(OSError, ValueError):  # ValueError: the file is closed
            sys.stderr.write(text)

    def flush(self) -> None:
        with suppress(OSError, ValueError):
            sys.stderr.flush()


def configure_logs() -> None:
    """Write logs to stderr: lines for people on a terminal, else one JSON object a line.

    What libraries log (gRPC, asyncio) takes the same way, from warnings up. No log line ever fails.
    """
    stderr = _Stderr()
    to_terminal = sys.stderr.isatty()
    shared: list[structlog.typing.Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    ending: list[structlog.typing.Processor] = [structlog.processors.format_exc_info, _json]
    if to_terminal:
        ending = [structlog.dev.ConsoleRenderer(colors=not os.environ.get("NO_COLOR"))]
    structlog.configure(
        processors=[*shared, *ending],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.PrintLoggerFactory(stderr),  # type: ignore[arg-type]
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=shared,
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, *ending],
        )
    )
    logging.basicConfig(handlers=[handler], level=logging.WARNING, force=True)


def _json(logger: object, name: str, event: "structlog.typing.EventDict") -> str:
    """Return the event as one line, when and what first; what JSON does not know as its repr."""
    del logger, name
    head = {key: event.pop(key, None) for key in ("timestamp", "level", "event")}
    return orjson.dumps({**head, **event}, default=repr).decode()
