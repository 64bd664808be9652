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
from dynakv.client.results import Attempt, Entry, Ring, Stamp, Written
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
    ) -> Attempt:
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
    ) -> Attempt:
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


class Background:
    """Runs the calls of one AsyncClient."""

    def __init__(self, client: AsyncClient) -> None:
        """Start nothing yet; `client` is closed at the end."""
        self._client = client
        self._lock = threading.RLock()  # a signal's handler may come in while its thread has it
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._forgotten: weakref.finalize[..., Background] | None = None
        self._is_closed = False
        self._process = os.getpid()

    def wait(self, call: Coroutine[Any, Any, T]) -> T:
        """Run a call in the loop and return its result."""
        try:
            channels.check(self._process)
            if threading.current_thread() is self._thread:
                raise UsageError(
                    "a __del__ that the garbage collector runs in the thread of this client would "
                    "wait for itself; nothing was sent"
                )
            with self._lock:  # so that no call enters the loop behind the one that ends it
                loop = self._running()
                future = asyncio.run_coroutine_threadsafe(call, loop)
        except (DynaKVError, RuntimeError) as error:  # nothing was begun
            call.close()
            if self._is_closed:  # perhaps just now, by a signal's handler
                raise _closed() from error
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
            future.cancel()  # an interrupt ends the wait and the call
            raise

    def close(self) -> None:
        """End what is under way, the client and the thread."""
        if channels.is_other(self._process):
            return  # all of it is the parent's
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
        if self._loop is None or self._thread is None or self._forgotten is None:
            return
        self._forgotten.detach()
        ended = asyncio.run_coroutine_threadsafe(_end(self._client), self._loop)
        if threading.current_thread() is not self._thread:  # else it would wait for itself
            ended.result()
            self._thread.join()

    def _running(self) -> asyncio.AbstractEventLoop:
        """Return the loop, started at the first call; a closed client has none."""
        if self._is_closed:
            raise _closed()
        if self._loop is None:
            loop = asyncio.new_event_loop()
            thread = threading.Thread(target=_run, args=(loop,), name="dynakv-client", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # there can be no more threads now; the next call tries again
                loop.close()
                raise
            self._loop, self._thread = loop, thread
            self._forgotten = weakref.finalize(self, _forget, self._client, loop, self._process)
            self._forgotten.atexit = False  # the thread ends with the process
        return self._loop


def _closed() -> UsageError:
    return UsageError("this client is closed; nothing was sent")


def _run(loop: asyncio.AbstractEventLoop) -> None:
    asyncio.set_event_loop(loop)
    try:
        loop.run_forever()
    finally:
        loop.close()


async def _end(client: AsyncClient) -> None:
    """Close the client, and stop the loop when no thread waits for anything in it."""
    await client.close()
    if calls := asyncio.all_tasks() - {asyncio.current_task()}:
        # They hear of it by themselves, and then say exactly what became of them.
        _, deaf = await asyncio.wait(calls, timeout=settings.GRACE_MS / 1000)
        for call in deaf:
            call.cancel()
        await asyncio.gather(*deaf, return_exceptions=True)
    loop = asyncio.get_running_loop()
    loop.call_soon(loop.stop)  # behind what tells the threads


def _forget(client: AsyncClient, loop: asyncio.AbstractEventLoop, process: int) -> None:
    """End what nobody can close any more; in whichever thread that came out, so without waiting."""
    if channels.is_other(process):
        return
    asyncio.run_coroutine_threadsafe(_end(client), loop)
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
        self._background = Background(self._client)
        self.keyspaces = Keyspaces(self._client.keyspaces, self._background.wait)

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
        self._background.close()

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
    ) -> Written:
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
    ) -> Written:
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
    ) -> list[Written]:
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
    ) -> list[Written]:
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
        return self._background.wait(call)
