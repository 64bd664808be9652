"""Support for `os.fork`, with which gunicorn, Celery and `multiprocessing` start their workers.

If any channel is open during a fork, gRPC's asyncio API is unusable in the child. All channels of a
process share a completion queue, whose thread is missing in the child, and a wakeup socket, from
which the child would consume the parent's events. Calls then hang or crash the process.
GRPC_ENABLE_FORK_SUPPORT fixes only gRPC's synchronous API.

Before a fork, this module therefore makes every client close its channels, and waits until gRPC has
shut down. Afterwards both processes connect again on demand. That is impossible for an
`AsyncClient` whose event loop belongs to the forking thread, and for a fork that bypasses Python's
hooks. Such a child rejects the calls of all clients, including new ones.
"""

import asyncio
import gc
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol
from weakref import WeakKeyDictionary, finalize

from dynakv.client import settings
from dynakv.client.host import threads
from dynakv.errors import UsageError

_POLL_S: Final = 0.002
_COLLECT_AFTER_S: Final = 0.1  # A closed channel that still exists by then is in a reference cycle.


class ChannelPool(Protocol):
    """The channels of one client. Both methods are called in the client's event loop."""

    def suspend(self) -> None:
        """Start to close all channels, and hold back new requests."""

    def resume(self) -> None:
        """Send requests again."""


class _Channels:
    """The gRPC channels that exist in this process, and the state of a fork in progress."""

    def __init__(self) -> None:
        self.pids: WeakKeyDictionary[object, int] = WeakKeyDictionary()  # Each channel's creator.
        self.loops: WeakKeyDictionary[ChannelPool, asyncio.AbstractEventLoop] = WeakKeyDictionary()
        self.lock = threads.create_lock()  # Held during a fork.
        self.suspended: list[tuple[ChannelPool, asyncio.AbstractEventLoop]] = []
        self.shutdown_deadline_s = 0.0  # A fork waits for gRPC's shutdown until this time.


_channels: Final = _Channels()
_inherited: Final[list[object]] = []


def register_channel(channel: object, pool: ChannelPool) -> None:
    """Track a gRPC channel until it is garbage collected. Call this in the pool's event loop."""
    _channels.pids[channel] = os.getpid()
    _channels.loops[pool] = asyncio.get_running_loop()
    finalize(channel, _start_shutdown_period).atexit = False


def keep_forever(inherited: object) -> None:
    """Prevent the garbage collection of state that belongs to the parent process.

    gRPC cannot destroy a channel without its background thread, and the destructors of an event
    loop's tasks would change the selector that the child shares with its parent.
    """
    _inherited.append(inherited)


def check_process() -> None:
    """Raise UsageError if this process has inherited an open channel, so that gRPC cannot work."""
    pid = os.getpid()
    if any(_channels.pids.get(ref(), pid) != pid for ref in _channels.pids.keyrefs() if ref()):
        raise UsageError(
            f"process {pid} was forked while a client was connected, and gRPC does not work in "
            "it: close every AsyncClient before the fork, or make the first call only after the "
            "fork (in uWSGI, set lazy-apps); nothing was sent"
        )


def _start_shutdown_period() -> None:
    _channels.shutdown_deadline_s = time.monotonic() + settings.FORK_SHUTDOWN_MS / 1000


def _before_fork() -> None:
    _channels.lock.acquire()
    # `subprocess` runs the hooks if it has a `preexec_fn`, but its child executes another program.
    caller = sys._getframe().f_back  # noqa: SLF001 - this is a documented function
    if caller is not None and caller.f_globals.get("__name__") == "subprocess":
        return
    if _channels.pids:
        _close_channels()
    # gRPC shuts down in the background. A child that is forked in the middle of that inherits a
    # thread pool without threads, and cannot connect to anything. The wait is bounded because the
    # application may use gRPC for something else, in which case the threads never stop.
    if not _channels.pids:
        _poll(lambda: not _grpc_threads_exist(), _channels.shutdown_deadline_s)


def _close_channels() -> None:
    """Suspend the clients that run in other threads, and wait until their channels are freed."""
    for ref in _channels.loops.keyrefs():
        pool = ref()
        loop = None if pool is None else _channels.loops[pool]
        if pool is not None and loop and loop.is_running() and loop is not threads.running_loop():
            with suppress(RuntimeError):  # The loop has been closed in the meantime.
                loop.call_soon_threadsafe(pool.suspend)
                _channels.suspended.append((pool, loop))
    wait_ms = settings.FORK_DRAIN_MS + settings.FORK_SHUTDOWN_MS if _channels.suspended else 0
    deadline_s = time.monotonic() + wait_ms / 1000
    while not _poll(
        lambda: not _channels.pids, min(time.monotonic() + _COLLECT_AFTER_S, deadline_s)
    ):
        gc.collect()
        if time.monotonic() >= deadline_s:
            return


def _poll(is_done: Callable[[], bool], deadline_s: float) -> bool:
    """Block the thread until the condition holds. Return False if the deadline comes first."""
    while time.monotonic() < deadline_s:
        if is_done():
            return True
        threads.unpatched("time", "sleep")(_POLL_S)
    return False


def _grpc_threads_exist() -> bool:
    """Return True if gRPC's native threads are running. Only Linux makes them visible."""
    for name_file in Path("/proc/self/task").glob("*/comm"):
        with suppress(OSError):  # The thread has ended in the meantime.
            if name_file.read_bytes().startswith((b"event_engine", b"grpc", b"lifeguard")):
                return True
    return False


def _after_fork_in_parent() -> None:
    while _channels.suspended:
        pool, loop = _channels.suspended.pop()
        with suppress(RuntimeError):  # The loop has been closed in the meantime.
            loop.call_soon_threadsafe(pool.resume)
    _channels.lock.release()


def _after_fork_in_child() -> None:
    keep_forever((list(_channels.pids), list(_channels.loops.items())))
    _channels.loops.clear()
    _channels.suspended.clear()
    _channels.lock = threads.create_lock()


os.register_at_fork(
    before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child
)
