"""Detached."""

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

T = TypeVar("T")


def aside(job: Callable[[], T]) -> Future[T]:
    """Run `job` on a new thread; return what will hold its result or exception."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()  # whoever stops waiting cannot cancel it any more

    def run() -> None:
        try:
            result = job()
        except BaseException as error:  # noqa: BLE001 - it is raised where somebody waits
            future.set_exception(error)
        else:
            future.set_result(result)

    threading.Thread(target=run, daemon=True, name="aside").start()
    return future
