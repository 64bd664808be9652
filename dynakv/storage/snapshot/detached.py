"""Run jobs whose system calls may hang for minutes, for example on a network mount.

Each job gets its own daemon thread, so the process can exit without waiting for it. The threads of
`asyncio.to_thread` would keep the process alive.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


def run_detached(job: Callable[[], T]) -> Future[T]:
    """Run `job` on a new daemon thread, and return a future for its result or exception."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()  # a caller that stops waiting can no longer cancel it

    def run() -> None:
        try:
            result = job()
        except BaseException as error:  # noqa: BLE001  # the future re-raises it
            future.set_exception(error)
        else:
            future.set_result(result)

    threading.Thread(target=run, daemon=True, name="detached").start()
    return future
