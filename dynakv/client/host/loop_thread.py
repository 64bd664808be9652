"""The background event loop in which the synchronous `Client` runs its `AsyncClient`.

Application threads submit coroutines and block until they finish. The loop stops when it is closed
or when the `LoopThread` is garbage collected, so a client that is never closed leaks neither a
thread nor connections. Every object that can still make calls holds a reference to it.

The child of a fork does not inherit the thread, so its first call starts a new one.
"""

import asyncio
import contextlib
import os
import warnings
import weakref
from collections.abc import Coroutine
from typing import Any, Generic, Protocol, TypeVar

from dynakv.client import arguments, settings
from dynakv.client.arguments import Timeout
from dynakv.client.host import fork, threads
from dynakv.errors import DynaKVError, UnknownOutcomeError, UsageError

T = TypeVar("T")


class Closable(Protocol):
    """The part of `AsyncClient` that the loop thread uses."""

    async def close(self) -> None:
        """Close all connections."""


class _Job(Generic[T]):
    """A coroutine that runs in the loop thread, and for which another thread waits.

    `asyncio.run_coroutine_threadsafe` would share locks between the threads that gevent patches.
    """

    __slots__ = ("_done", "_loop", "_task")

    def __init__(self, loop: asyncio.AbstractEventLoop, call: Coroutine[Any, Any, T]) -> None:
        self._loop = loop
        self._done = threads.create_call_signal()
        loop.call_soon_threadsafe(self._start, call)

    def _start(self, call: Coroutine[Any, Any, T]) -> None:
        self._task = self._loop.create_task(call)
        self._task.add_done_callback(self._done.set)

    def wait(self, timeout_ms: int) -> bool:
        """Wait for the coroutine. Return False if the loop is blocked or closed after the timeout.

        A loop that runs enforces the deadline itself and reports a more precise error. Some calls,
        such as `count`, also apply the timeout to each of several requests.
        """
        while not self._done.wait(timeout_ms / 1000):
            alive = threads.create_call_signal()
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(alive.set)
            if not alive.wait(settings.LOOP_STALL_MS / 1000):
                return self._done.wait(0)
            timeout_ms = max(timeout_ms, settings.GRACE_MS)
        return True

    def result(self) -> T:
        return self._task.result()

    def cancel(self) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if not self._task.cancel() and not self._task.cancelled():
            self._task.exception()  # Otherwise asyncio logs that the error was never retrieved.


class _ProcessState:
    """The loop thread of one process, which exists after the first call in that process."""

    def __init__(self) -> None:
        # Reentrant, because a signal handler may use the client while its thread holds the lock.
        self.lock = threads.create_lock()
        self.loop: asyncio.AbstractEventLoop | None = None
        self.thread: Any = None
        self.finalizer: weakref.finalize[..., LoopThread] | None = None


class LoopThread:
    """A background thread with an event loop, which runs the calls of one `AsyncClient`."""

    def __init__(self, client: Closable, timeout: Timeout = settings.DEADLINE_MS / 1000) -> None:
        """Store the client and its default timeout. The thread starts with the first call."""
        self._client = client
        self._timeout_ms = arguments.duration_ms(timeout, "timeout")
        self._states: dict[int, _ProcessState] = {}  # By process ID.
        self._is_closed = False

    @property
    def _state(self) -> _ProcessState:
        pid = os.getpid()
        return self._states.get(pid) or self._states.setdefault(pid, _ProcessState())

    def wait(self, call: Coroutine[Any, Any, T], timeout: Timeout | None = None) -> T:
        """Run a coroutine in the background loop, wait for it, and return its result.

        `timeout` is the timeout that the coroutine applies, if that is not the client's default.
        """
        state, timeout_ms = self._state, self._timeout_ms
        try:
            if timeout is not None:
                timeout_ms = arguments.duration_ms(timeout, "timeout")
            if state.loop is not None and threads.running_loop() is state.loop:
                raise UsageError(
                    "the client was called from its own background thread, probably by a __del__ "
                    "method, which would deadlock; nothing was sent"
                )
            with state.lock:  # The lock ensures that no call is scheduled after the shutdown.
                loop = self._ensure_loop(state)
                job = _Job(loop, call)
        except (DynaKVError, RuntimeError) as error:  # The call was not started.
            call.close()
            if self._is_closed:  # A signal handler may have closed the client just now.
                raise _closed_error() from error
            raise
        try:
            is_done = job.wait(timeout_ms)
        except BaseException:
            job.cancel()  # An interrupt such as Ctrl-C or gevent's Timeout also cancels the call.
            raise
        if is_done:
            with contextlib.suppress(asyncio.CancelledError):
                return job.result()
        job.cancel()
        if self._is_closed:
            raise UnknownOutcomeError(
                "the client was closed; a write of this call may have happened"
            )
        raise UnknownOutcomeError(
            f"the call did not finish within {timeout_ms} ms, because the client's background "
            "thread is blocked, for example by a slow token function; a write of this call may "
            "have happened"
        )

    def close(self) -> None:
        """Close the client, which fails the calls in progress, and stop the thread."""
        state = self._state
        with state.lock:
            if self._is_closed:
                return
            self._is_closed = True
        if state.loop is None or state.finalizer is None:
            return
        state.finalizer.detach()
        job = _Job(state.loop, _shut_down(self._client))
        # The loop thread cannot wait for itself.
        if threads.running_loop() is not state.loop and job.wait(self._timeout_ms):
            job.result()
            state.thread.join()

    def _ensure_loop(self, state: _ProcessState) -> asyncio.AbstractEventLoop:
        """Return the event loop, starting its thread on first use. Raise UsageError if closed."""
        if self._is_closed:
            raise _closed_error()
        if state.loop is None:
            fork.check_process()
            state.loop, state.thread = threads.start_loop()
            state.finalizer = weakref.finalize(
                self, _finalize, self._client, state.loop, os.getpid()
            )
            state.finalizer.atexit = False  # The daemon thread ends with the process.
        return state.loop


def _closed_error() -> UsageError:
    return UsageError("this client is closed; nothing was sent")


async def _shut_down(client: Closable) -> None:
    """Close the client, wait for the remaining calls, and stop the loop."""
    await client.close()
    if calls := asyncio.all_tasks() - {asyncio.current_task()}:
        # Give the calls time to notice the shutdown and raise a precise error of their own.
        _, stuck = await asyncio.wait(calls, timeout=settings.GRACE_MS / 1000)
        for call in stuck:
            call.cancel()
        await asyncio.gather(*stuck, return_exceptions=True)
    task = asyncio.current_task()
    assert task is not None
    # Stop after the callbacks that wake the waiting threads.
    task.add_done_callback(lambda _: task.get_loop().stop())


def _finalize(client: Closable, loop: asyncio.AbstractEventLoop, owner_pid: int) -> None:
    """Shut down a client that was garbage collected without being closed.

    This can run in any thread, including the loop's own, so it must not wait.
    """
    if os.getpid() == owner_pid:
        loop.call_soon_threadsafe(loop.create_task, _shut_down(client))
        warnings.warn("a dynakv.Client was not closed", ResourceWarning, stacklevel=2)
