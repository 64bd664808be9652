"""Detection of `os.fork`. A client works only in the process that created it.

A child process does not inherit the client's threads. Even an unused client must not be used in
both processes: they would share its writer ID and request IDs, so stamps would not be unique, and a
write of one process could be mistaken for a retry of the other's.

If any channel is open during the fork, gRPC's asyncio API is unusable in the child. All channels of
a process share a completion queue, whose thread is missing in the child, and a wakeup socket, from
which the child would consume the parent's events. Calls then hang or crash the process.
GRPC_ENABLE_FORK_SUPPORT fixes only gRPC's synchronous API. Such a child therefore rejects the calls
of all clients, including new ones.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final
from weakref import WeakSet, finalize

from dynakv.errors import UsageError

_open_channels: Final[WeakSet[object]] = WeakSet()  # The gRPC channels that exist in this process.
# Channels inherited through a fork. They are never freed, because gRPC cannot destroy a channel
# without its background thread.
_inherited_channels: Final[list[object]] = []
_SHUTDOWN_WAIT_S: Final = 2.0
_shutdown_deadline_s: Final = [0.0]  # A fork waits for gRPC's shutdown until this monotonic time.


def register_channel(channel: object) -> None:
    """Track a gRPC channel until it is garbage collected, so that a fork can detect it."""
    _open_channels.add(channel)
    finalize(channel, _start_shutdown_period).atexit = False


def _start_shutdown_period() -> None:
    _shutdown_deadline_s[0] = time.monotonic() + _SHUTDOWN_WAIT_S


def _wait_for_grpc_shutdown() -> None:
    """Delay a fork until gRPC has stopped its threads, if the last channel was just closed.

    gRPC shuts down in the background. A child that is forked in the middle of that inherits a
    thread pool without threads, and cannot connect to anything. The wait is bounded because the
    application may use gRPC for something else, in which case the threads never stop.
    """
    while (
        not _open_channels and time.monotonic() < _shutdown_deadline_s[0] and _grpc_threads_exist()
    ):
        time.sleep(0.002)


def _grpc_threads_exist() -> bool:
    """Return True if gRPC's native threads are running. Only Linux makes them visible."""
    for name_file in Path("/proc/self/task").glob("*/comm"):
        with suppress(OSError):  # The thread has ended in the meantime.
            if name_file.read_bytes().startswith((b"event_engine", b"grpc", b"lifeguard")):
                return True
    return False


def is_other_process(owner_pid: int) -> bool:
    """Return True if the current process is not the one with the given process ID."""
    return os.getpid() != owner_pid


def check_process(owner_pid: int) -> None:
    """Raise UsageError unless a client that was created in `owner_pid` can work in this process."""
    if is_other_process(owner_pid):
        raise UsageError(
            f"this client belongs to process {owner_pid}, but this is process {os.getpid()}; "
            "create a new client after the fork; nothing was sent"
        )
    if _inherited_channels:
        raise UsageError(
            f"process {os.getpid()} was forked while a client was open, and gRPC does not work in "
            "it: close all clients before the fork, or spawn the process; nothing was sent"
        )


os.register_at_fork(
    before=_wait_for_grpc_shutdown,
    after_in_child=lambda: _inherited_channels.extend(_open_channels),
)
