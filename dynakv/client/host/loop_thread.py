"""The background event loop in which the synchronous `Client` runs its `AsyncClient`.

Application threads submit coroutines and block until they finish. The loop stops when it is closed
or when the `LoopThread` is garbage collected, so a client that is never closed leaks neither a
thread nor connections. Every object that can still make calls holds a reference to it.
"""

import asyncio
import os
import threading
import warnings
import weakref
from collections.abc import Coroutine
from concurrent.futures import CancelledError
from typing import Any, Protocol, TypeVar

from dynakv.client import settings
from dynakv.client.host import fork
from dynakv.errors import DynaKVError, UnknownOutcomeError, UsageError

T = TypeVar("T")


class Closable(Protocol):
    """The part of `AsyncClient` that the loop thread uses."""

    async def close(self) -> None:
        """Close all connections."""


class LoopThread:
    """A background thread with an event loop, which runs the calls of one `AsyncClient`."""

    def __init__(self, client: Closable) -> None:
        """Store the client to run and eventually close. The thread starts with the first call."""
        self._client = client
        # Reentrant, because a signal handler may use the client while its thread holds the lock.
        self._lock = threading.RLock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._finalizer: weakref.finalize[..., LoopThread] | None = None
        self._is_closed = False
        self._owner_pid = os.getpid()

    def wait(self, call: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the background loop, wait for it, and return its result."""
        try:
            fork.check_process(self._owner_pid)
            if threading.current_thread() is self._thread:
                raise UsageError(
                    "the client was called from its own background thread, probably by a __del__ "
                    "method, which would deadlock; nothing was sent"
                )
            with self._lock:  # The lock ensures that no call is scheduled after the shutdown.
                loop = self._ensure_loop()
                future = asyncio.run_coroutine_threadsafe(call, loop)
        except (DynaKVError, RuntimeError) as error:  # The call was not started.
            call.close()
            if self._is_closed:  # A signal handler may have closed the client just now.
                raise _closed_error() from error
            raise
        if loop.is_closed():
            future.cancel()
        try:
            return future.result()
        except CancelledError:
            raise UnknownOutcomeError(
                "the client was closed; a write of this call may have happened"
            ) from None
        except BaseException:
            future.cancel()  # An interrupt such as Ctrl-C also cancels the call.
            raise

    def close(self) -> None:
        """Close the client, which fails the calls in progress, and stop the thread."""
        if fork.is_other_process(self._owner_pid):
            return  # After a fork, the thread and the connections belong to the parent.
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
        if self._loop is None or self._thread is None or self._finalizer is None:
            return
        self._finalizer.detach()
        ended = asyncio.run_coroutine_threadsafe(_shut_down(self._client), self._loop)
        # The loop thread cannot wait for itself.
        if threading.current_thread() is not self._thread:
            ended.result()
            self._thread.join()

    def _ensure_loop(self) -> asyncio.AbstractEventLoop:
        """Return the event loop, starting its thread on first use. Raise UsageError if closed."""
        if self._is_closed:
            raise _closed_error()
        if self._loop is None:
            loop = asyncio.new_event_loop()
            thread = threading.Thread(
                target=_run_loop, args=(loop,), name="dynakv-client", daemon=True
            )
            try:
                thread.start()
            except RuntimeError:  # The system cannot start a thread now. The next call tries again.
                loop.close()
                raise
            self._loop, self._thread = loop, thread
            self._finalizer = weakref.finalize(self, _finalize, self._client, loop, self._owner_pid)
            self._finalizer.atexit = False  # The daemon thread ends with the process.
        return self._loop


def _closed_error() -> UsageError:
    return UsageError("this client is closed; nothing was sent")


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    try:
        loop.run_forever()
    finally:
        loop.close()


async def _shut_down(client: Closable) -> None:
    """Close the client, wait for the remaining calls, and stop the loop."""
    await client.close()
    if calls := asyncio.all_tasks() - {asyncio.current_task()}:
        # Give the calls time to notice the shutdown and raise a precise error of their own.
        _, stuck = await asyncio.wait(calls, timeout=settings.GRACE_MS / 1000)
        for call in stuck:
            call.cancel()
        await asyncio.gather(*stuck, return_exceptions=True)
    loop = asyncio.get_running_loop()
    loop.call_soon(loop.stop)  # Stop after the callbacks that wake the waiting threads.


def _finalize(client: Closable, loop: asyncio.AbstractEventLoop, owner_pid: int) -> None:
    """Shut down a client that was garbage collected without being closed.

    This can run in any thread, including the loop's own, so it must not wait.
    """
    if fork.is_other_process(owner_pid):
        return
    asyncio.run_coroutine_threadsafe(_shut_down(client), loop)
    warnings.warn("a dynakv.Client was not closed", ResourceWarning, stacklevel=2)
