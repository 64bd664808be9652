"""Isolation and logging of unexpected exceptions outside the pure node.

A bug in an API layer must not stop the node, because a client could then stop it at will. Code that
serves several connections therefore catches such an exception, calls `log_fault`, and closes only
the connections whose requests it can no longer answer. An exception inside the node itself still
ends the process (`server/driver.py`), because the node's state is then undefined.
"""

import asyncio
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ParamSpec

import structlog

from dynakv import limits

P = ParamSpec("P")

log = structlog.get_logger()


@dataclass(slots=True)
class _Repeats:
    """The state of the rate limit for the exceptions of one source line."""

    next_log_s: float = 0.0  # Monotonic time before which the exception is only counted.
    suppressed: int = 0  # Occurrences since the last log line.


# The keys are file names and line numbers, so the size of the program bounds this table.
_repeats: dict[tuple[str, int], _Repeats] = {}


def log_fault(activity: str, error: BaseException, request_id: str = "") -> None:
    """Log an unexpected exception with its traceback, as the event `internal_error`.

    The exceptions of one source line are logged at most once in `FAULT_LOG_INTERVAL_MS`. A client
    that repeats a request can therefore neither fill the log nor hide another fault.

    Args:
        activity: The work that failed, such as "sending Redis replies".
        error: The exception that was caught.
        request_id: The ID of the request that failed, if it has one.
    """
    origin = ("", 0)
    for frame, line in traceback.walk_tb(error.__traceback__):
        origin = (frame.f_code.co_filename, line)
    repeats = _repeats.setdefault(origin, _Repeats())
    now_s = time.monotonic()
    if now_s < repeats.next_log_s:
        repeats.suppressed += 1
        return
    _repeats[origin] = _Repeats(now_s + limits.server.FAULT_LOG_INTERVAL_MS / 1000)
    fields = {"request_id": request_id} if request_id else {}
    log.error(
        "internal_error", activity=activity, **fields, suppressed=repeats.suppressed, exc_info=error
    )


def isolate(
    activity: str, callback: Callable[P, object], on_fault: Callable[[], object]
) -> Callable[P, None]:
    """Wrap a callback, so that an exception in it is logged and does not reach the caller.

    Args:
        activity: The work that the callback does, for the log.
        callback: The function to wrap. Its result is discarded.
        on_fault: Runs after an exception. It must end the requests that the callback would have
            answered, usually by closing their connections.
    """

    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        try:
            callback(*args, **kwargs)
        except Exception as error:  # noqa: BLE001
            log_fault(activity, error)
            on_fault()

    return call


def handle_loop_exception(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an exception that reached the event loop. Pass this to `loop.set_exception_handler`.

    If a protocol's `data_received` raised the exception, the loop itself closes that connection.
    """
    if "exception" in context:
        log_fault(context["message"], context["exception"])
    else:
        loop.default_exception_handler(context)
