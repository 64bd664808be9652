"""The calls of `Client` that only keyspaces in Raft mode serve; see `dynakv.client.aio`.

The event loop of a `Client`: in a thread of its own, where threads hand in calls and wait.

It ends when it is closed, or when nobody has it any more: so a client that was forgotten keeps no
thread and no connections. Whatever may still make calls refers to it.

`Client`: DynaKV for threads.

It runs an `AsyncClient` in an event loop of its own, in a background thread; so calls of many
threads share messages as those of many tasks do. Keys, values, levels, timeouts and errors are as
described in `dynakv.client.aio`, and so is each method. What a fork does to clients is said in
`dynakv.client.channels`.
"""

import asyncio
import os
import threading
import warnings
import weakref
from abc import abstractmethod
from collections.abc import Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import CancelledError
from datetime import datetime, timedelta
from types import TracebackType
from typing import Any, Self, TypeVar

from dynakv import limits
from dynakv.client import channels, settings
from dynakv.client.aio import AsyncClient, AtomicCalls
from dynakv.client.arguments import Key, Timeout
from dynakv.client.bulk import Pages
from dynakv.client.keyspaces import Keyspaces
from dynakv.client.pipeline import Pipeline, Transaction
from dynakv.client.results import CasResult, Entry, Ring, Stamp, WriteResult
from dynakv.core.topology.layout import DEFAULT_KEYSPACE, ConsistencyLevel
from dynakv.errors import DynaKVError, UnknownOutcomeError, UsageError

T = TypeVar("T")


class SyncAtomicCalls:
    """Read-modify-write in one step, for threads."""

    @property
    @abstractmethod
    def _atomic(self) -> AtomicCalls:
        """Return the client that does the work."""

    @abstractmethod
    def _wait(self, call: Coroutine[Any, Any, T]) -> T:
        """Run a call in the background loop and wait for it."""

    def append(
        self,
        key: Key,
        suffix: bytes | str,
        *,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Put bytes behind a value and return its new length; an absent key counts as empty."""
        return self._wait(self._atomic.append(key, suffix, keyspace=keyspace, timeout=timeout))

    def increment(
        self,
        key: Key,
        amount: int = 1,
        *,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Add to a number and return what it came to; see `AsyncClient.increment`."""
        return self._wait(self._atomic.increment(key, amount, keyspace=keyspace, timeout=timeout))

    def compare_and_set(
        self,
        key: Key,
        expected: bytes | str | Stamp | None,
        value: bytes | str | None,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> CasResult:
        """Write a key only where it is as expected; see `AsyncClient.compare_and_set`."""
        return self._wait(
            self._atomic.compare_and_set(
                key,
                expected,
                value,
                ttl=ttl,
                expires_at=expires_at,
                keep_ttl=keep_ttl,
                keyspace=keyspace,
                timeout=timeout,
            )
        )

    def put_if_absent(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> CasResult:
        """Write a key only where it has no value; see `AsyncClient.compare_and_set`."""
        return self._wait(
            self._atomic.put_if_absent(
                key, value, ttl=ttl, expires_at=expires_at, keyspace=keyspace, timeout=timeout
            )
        )

    def get_and_delete(
        self, key: Key, *, keyspace: str | None = None, timeout: Timeout | None = None
    ) -> bytes | None:
        """Delete a key and return the value that it had, None where there was none."""
        return self._wait(self._atomic.get_and_delete(key, keyspace=keyspace, timeout=timeout))

    def transaction(
        self, *, keyspace: str | None = None, timeout: Timeout | None = None
    ) -> Transaction:
        """Return a transaction: operations that take place together, or not at all.

        with client.transaction(keyspace="accounts") as change:
            change.check("{7}paid", None)
            change.put("{7}paid", "yes")
            balance = change.increment("{7}balance", -10)
        print(balance.result())
        """
        return Transaction(self._atomic.transaction(keyspace=keyspace, timeout=timeout), self._wait)


class LoopThread:
    """A background thread with an event loop, which runs the calls of one `AsyncClient`."""

    def __init__(self, client: AsyncClient) -> None:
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
        """Run a coroutine in the background loop, block until it finishes, and return its result."""
        try:
            channels.check_process(self._owner_pid)
            if threading.current_thread() is self._thread:
                raise UsageError(
                    "a __del__ that the garbage collector runs in the thread of this client would "
                    "wait for itself; nothing was sent"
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
        if channels.is_other_process(self._owner_pid):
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


async def _shut_down(client: AsyncClient) -> None:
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


def _finalize(client: AsyncClient, loop: asyncio.AbstractEventLoop, owner_pid: int) -> None:
    """Shut down a client that was garbage collected without being closed.

    This can run in any thread, including the loop's own, so it must not wait.
    """
    if channels.is_other_process(owner_pid):
        return
    asyncio.run_coroutine_threadsafe(_shut_down(client), loop)
    warnings.warn("a dynakv.Client was not closed", ResourceWarning, stacklevel=2)


class Client(SyncAtomicCalls):
    """A client of one cluster, for any number of threads. Use it with `with`, or close it."""

    def __init__(
        self,
        endpoints: str | Iterable[str] | None = None,
        *,
        keyspace: str = DEFAULT_KEYSPACE,
        level: ConsistencyLevel | str | None = None,
        timeout: Timeout = settings.DEADLINE_MS / 1000,
        attempt_timeout: Timeout = limits.defaults.REQUEST_TIMEOUT_MS / 1000,
        coalesce: bool = True,
        learn_endpoints: bool = True,
    ) -> None:
        """Prepare a client, as `AsyncClient` does; it connects with its first call."""
        self._client = AsyncClient(
            endpoints,
            keyspace=keyspace,
            level=level,
            timeout=timeout,
            attempt_timeout=attempt_timeout,
            coalesce=coalesce,
            learn_endpoints=learn_endpoints,
        )
        self._loop_thread = LoopThread(self._client)
        self.keyspaces = Keyspaces(self._client.keyspaces, self._loop_thread.wait)

    def __enter__(self) -> Self:
        """Return the client; it connects with its first call."""
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Close the client."""
        self.close()

    def close(self) -> None:
        """End what is under way and close all connections; a closed client refuses calls."""
        self._loop_thread.close()

    # --- one key -----------------------------------------------------------------------------

    def get(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bytes | None:
        """Return the value of a key, None where there is none; see `AsyncClient.get`."""
        return self._wait(
            self._client.get(
                key, level=level, r=r, max_age=max_age, keyspace=keyspace, timeout=timeout
            )
        )

    def get_entry(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> Entry:
        """Return value, stamp and deadline of a key; the value is None where there is none."""
        return self._wait(
            self._client.get_entry(
                key, level=level, r=r, max_age=max_age, keyspace=keyspace, timeout=timeout
            )
        )

    def put(
        self,
        key: Key,
        value: bytes | str,
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        previous: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> WriteResult:
        """Write a key and return the stamp of the write; see `AsyncClient.put`."""
        return self._wait(
            self._client.put(
                key,
                value,
                ttl=ttl,
                expires_at=expires_at,
                keep_ttl=keep_ttl,
                level=level,
                w=w,
                previous=previous,
                keyspace=keyspace,
                timeout=timeout,
            )
        )

    def delete(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        previous: bool = False,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> WriteResult:
        """Delete a key, whether it exists or not, and return the stamp of the delete."""
        return self._wait(
            self._client.delete(
                key, level=level, w=w, previous=previous, keyspace=keyspace, timeout=timeout
            )
        )

    def expire(
        self,
        key: Key,
        ttl: timedelta | None = None,
        *,
        expires_at: datetime | None = None,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bool:
        """Set the deadline of an existing key; False where it is absent."""
        return self._wait(
            self._client.expire(
                key,
                ttl,
                expires_at=expires_at,
                level=level,
                w=w,
                keyspace=keyspace,
                timeout=timeout,
            )
        )

    def persist(
        self,
        key: Key,
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> bool:
        """Take the deadline off an existing key; False where the key is absent."""
        return self._wait(
            self._client.persist(key, level=level, w=w, keyspace=keyspace, timeout=timeout)
        )

    # --- many keys ---------------------------------------------------------------------------

    def get_many(
        self,
        keys: Iterable[Key],
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        max_age: Timeout | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> list[bytes | None]:
        """Return the values of keys, in their order. Raises BatchError where some failed."""
        return self._wait(
            self._client.get_many(
                keys, level=level, r=r, max_age=max_age, keyspace=keyspace, timeout=timeout
            )
        )

    def put_many(
        self,
        items: Mapping[Key, bytes | str] | Iterable[tuple[Key, bytes | str]],
        *,
        ttl: timedelta | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> list[WriteResult]:
        """Write pairs of key and value; see `AsyncClient.put_many`."""
        return self._wait(
            self._client.put_many(
                items,
                ttl=ttl,
                expires_at=expires_at,
                keep_ttl=keep_ttl,
                level=level,
                w=w,
                keyspace=keyspace,
                timeout=timeout,
            )
        )

    def delete_many(
        self,
        keys: Iterable[Key],
        *,
        level: ConsistencyLevel | str | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> list[WriteResult]:
        """Delete keys and return the stamps, in order. Raises BatchError where some failed."""
        return self._wait(
            self._client.delete_many(keys, level=level, w=w, keyspace=keyspace, timeout=timeout)
        )

    def pipeline(
        self,
        *,
        level: ConsistencyLevel | str | None = None,
        r: int | None = None,
        w: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> Pipeline:
        """Return a pipeline: requests of any kind, run in order in one message.

        with client.pipeline() as pipe:
            pipe.put("a", "1")
            a = pipe.get("a")
        print(a.result())
        """
        pipeline = self._client.pipeline(level=level, r=r, w=w, keyspace=keyspace, timeout=timeout)
        return Pipeline(pipeline, self._wait)

    # --- ranges ------------------------------------------------------------------------------

    def list(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        keys_only: bool = False,
        page_keys: int | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> Iterator[Entry]:
        """Yield the entries of a range in the order of their keys; see `AsyncClient.list`."""
        pages = self._client.pages(prefix, start, end, keyspace, timeout, keys_only, page_keys)
        return self._entries(pages)

    def _entries(self, pages: Pages) -> Iterator[Entry]:
        while not pages.is_over:
            yield from self._wait(pages.next())

    def count(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        keyspace: str | None = None,
        timeout: Timeout | None = None,
    ) -> int:
        """Return how many keys a range has, by listing them: the cost is that of a listing."""
        return self._wait(
            self._client.count(
                prefix=prefix, start=start, end=end, keyspace=keyspace, timeout=timeout
            )
        )

    # --- the cluster -------------------------------------------------------------------------

    def ring(self, *, timeout: Timeout | None = None) -> Ring:
        """Return the layout as one of the nodes sees it now."""
        return self._wait(self._client.ring(timeout=timeout))

    # --- inside ------------------------------------------------------------------------------

    @property
    def _atomic(self) -> AtomicCalls:
        return self._client

    def _wait(self, call: Coroutine[Any, Any, T]) -> T:
        return self._loop_thread.wait(call)
