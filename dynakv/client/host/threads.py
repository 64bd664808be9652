"""Operating system threads for the client, also in a process that gevent has patched.

gevent's monkey patching turns every new `threading.Thread` into a greenlet. That breaks two
threads. The client's event loop needs a thread of its own, because asyncio allows only one running
loop per thread. gRPC's poller thread waits in C code, so as a greenlet it would block all other
greenlets forever. Under gevent, this module starts both as native threads, and lets a greenlet
wait for them without blocking the others.

This module never imports gevent unless the application has done so.
"""

import _socket
import _thread
import asyncio
import functools
import gc
import importlib
import logging
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

from dynakv.errors import UsageError

_native_thread_ids: Final[set[int]] = set()  # The `NativeThread`s that are running.


def is_gevent_active() -> bool:
    """Return True if gevent has monkey-patched this process."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_anything_patched", None)
    return is_patched is not None and bool(is_patched())


def unpatched(module: str, name: str) -> Any:
    """Return an attribute of a standard module as it was before gevent's monkey patching."""
    if is_gevent_active():
        return sys.modules["gevent.monkey"].get_original(module, name)
    return getattr(importlib.import_module(module), name)


def check_supported() -> None:
    """Raise UsageError if eventlet has replaced the threads of this process."""
    is_patched = getattr(sys.modules.get("eventlet.patcher"), "is_monkey_patched", None)
    if is_patched is not None and is_patched("thread"):
        raise UsageError(
            "the client does not work in a process that eventlet has patched: use gevent or "
            "threads instead, or use a Redis client with the Redis API; nothing was sent"
        )


def check_current_thread() -> None:
    """Raise UsageError unless gRPC's asyncio API can work in the current thread."""
    check_supported()
    if is_gevent_active() and not _is_native_thread():
        raise UsageError(
            "AsyncClient does not work in a process that gevent has patched: use dynakv.Client, "
            "which cooperates with gevent; nothing was sent"
        )


def _is_native_thread() -> bool:
    return unpatched("_thread", "get_ident")() in _native_thread_ids


class Signal:
    """A one-time event that any thread can set, and for which its creator waits.

    A wait blocks the whole thread. It can be interrupted by Ctrl-C.
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        """Create a signal that is not set."""
        self._lock = unpatched("_thread", "allocate_lock")()
        self._lock.acquire()

    def set(self, *_: object) -> None:
        """Wake the waiter. Call this only once. It accepts the arguments of any callback."""
        self._lock.release()

    def wait(self, timeout_s: float = -1) -> bool:
        """Return True once the signal is set, or False after the timeout. -1 means no timeout."""
        is_set: bool = self._lock.acquire(timeout=timeout_s)
        if is_set:
            self._lock.release()
        return is_set


class _GreenletSignal(Signal):
    """A signal whose wait lets the other greenlets of the thread run. It needs a timeout."""

    __slots__ = ("_event", "_hub")

    def __init__(self) -> None:
        self._hub = importlib.import_module("gevent").get_hub()
        self._event = importlib.import_module("gevent.event").Event()

    def set(self, *_: object) -> None:
        if (loop := self._hub.loop) is not None:  # The waiter's thread may have ended.
            loop.run_callback_threadsafe(self._event.set)

    def wait(self, timeout_s: float = -1) -> bool:
        return bool(self._event.wait(timeout_s))


def create_call_signal() -> Signal:
    """Return a signal for which the application waits, cooperatively if it uses gevent."""
    return _GreenletSignal() if is_gevent_active() else Signal()


class NativeThread:
    """A daemon thread of the operating system, with a subset of `threading.Thread`'s API."""

    def __init__(self, target: Callable[[], object], **_: object) -> None:
        """Create a thread that will run `target`."""
        self._target = target
        self._ended = Signal()

    def start(self) -> None:
        """Start the thread. Raise RuntimeError if the system cannot do that."""
        unpatched("_thread", "start_new_thread")(self._run, ())

    def join(self, timeout: float | None = None) -> None:
        """Wait until the thread has ended, for at most `timeout` seconds."""
        self._ended.wait(-1 if timeout is None else timeout)

    def _run(self) -> None:
        thread_id = unpatched("_thread", "get_ident")()
        _native_thread_ids.add(thread_id)
        try:
            self._target()
        finally:
            _native_thread_ids.discard(thread_id)
            self._ended.set()


class _ModuleForGrpc:
    """A standard module as gRPC's extension module sees it, with native replacements.

    The replacements apply only in the client's threads, so the application's own use of gRPC is not
    affected.
    """

    def __init__(self, module: str, **native: object) -> None:
        self._module = importlib.import_module(module)
        self._native = native

    def __getattr__(self, name: str) -> Any:
        if name in self._native and _is_native_thread():
            return self._native[name]
        return getattr(self._module, name)


@functools.cache
def _make_grpc_native() -> None:
    """Keep gevent's threads, sockets and locks out of gRPC's asyncio API. gRPC has no such option.

    A socket or lock of gevent belongs to the hub of one thread, and the client's threads run no
    hub. Two clients that waited for gRPC's global lock would therefore never wake up.
    """
    cygrpc = vars(importlib.import_module("grpc._cython.cygrpc"))
    cygrpc["threading"] = _ModuleForGrpc("threading", Thread=NativeThread)
    cygrpc["socket"] = _ModuleForGrpc("socket", socketpair=_socket.socketpair)
    # Only the garbage collector can see the lock. It is gevent's if the patching came first.
    states = [found for found in gc.get_objects() if type(found) is cygrpc.get("_AioState")]
    for field in gc.get_referents(*states):
        if hasattr(field, "_block"):
            vars(field)["_block"] = unpatched("_thread", "allocate_lock")()
    # No greenlet yields while it holds one of these two locks, so they can be native too.
    vars(importlib.import_module("asyncio.mixins"))["_global_lock"] = _thread.RLock()
    vars(importlib.import_module("grpc._observability"))["_plugin_lock"] = _thread.RLock()
    # The client imports these on its first error, and an import takes a lock too.
    for module in ("google.rpc.error_details_pb2", "google.rpc.status_pb2"):
        importlib.import_module(module)


def _cache_log_levels() -> None:
    """Fill the level caches of gRPC's loggers, because a cache miss takes a lock of gevent.

    That lock cannot be replaced, since the application's greenlets may yield while they hold it.
    """
    for name in list(logging.root.manager.loggerDict):
        if name.startswith("grpc"):
            logging.getLogger(name).isEnabledFor(logging.DEBUG)


def start_loop() -> tuple[asyncio.AbstractEventLoop, threading.Thread | NativeThread]:
    """Run a new event loop in a new daemon thread, which closes the loop when it stops.

    Raises:
        UsageError: eventlet has patched the process.
        RuntimeError: The system cannot start a thread now.
    """
    check_supported()
    loop: asyncio.AbstractEventLoop
    thread: threading.Thread | NativeThread

    def run() -> None:
        try:
            loop.run_forever()
        finally:
            loop.close()

    if is_gevent_active():
        import uvloop  # Unlike asyncio's loop, it uses none of the modules that gevent patches.

        _make_grpc_native()
        _cache_log_levels()
        loop, thread = uvloop.new_event_loop(), NativeThread(run)
    else:
        loop = asyncio.new_event_loop()
        thread = threading.Thread(target=run, name="dynakv-client", daemon=True)
    try:
        thread.start()
    except RuntimeError:
        loop.close()
        raise
    return loop, thread


def create_lock() -> _thread.RLock:
    """Return a reentrant lock between threads. A greenlet must not yield while it holds one."""
    return _thread.RLock()


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that runs in the current thread, if there is one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


if is_gevent_active():
    _make_grpc_native()  # A later `gc.freeze()` would hide the lock.
