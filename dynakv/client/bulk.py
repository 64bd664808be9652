"""One kind of request for many keys of one caller: a result for each, or an error that has them.

Listings: pages of a range, fetched one after the other and resumed by cursor.

A cursor means the same at every node, so each page is asked for wherever an answer is to be had.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from dynakv.client import arguments, codec, settings
from dynakv.client.dispatcher import Core
from dynakv.client.operation import Kind, Op, Terms
from dynakv.client.results import BatchError, Entry
from dynakv.client.session import mono_ms
from dynakv.errors import DynaKVError, UsageError
from dynakv.v1 import kvstore_pb2 as pb


class Batch(NamedTuple):
    """What is to be done, column by column."""

    kind: Kind
    keys: Sequence[bytes]
    terms: Terms
    values: Sequence[bytes] | None = None
    expiry: tuple[int, int] = (0, 0)  # ttl_ms, expires_at_ms: of all keys
    keep_ttl: bool = False

    async def run(self, core: Core, timeout_ms: int, attempt_ms: int) -> list[Any]:
        """Return the results in the order of the keys. Raises BatchError where some failed.

        A window of keys is under way at a time, so that a batch of any length is bounded.
        """
        loop = core.attach()
        deadline_ms = mono_ms() + timeout_ms
        await core.session.ready(self.terms.keyspace, deadline_ms)
        results: list[Any] = []
        while len(results) < len(self.keys):
            window = self._window(core, len(results))
            ops = [self._op(loop, i, deadline_ms, attempt_ms) for i in window]
            results += await _results(core, ops)
        if any(isinstance(result, DynaKVError) for result in results):
            raise BatchError(results)
        return results

    def _window(self, core: Core, begin: int) -> range:
        """Return the positions from `begin` on that may be under way together.

        In a Raft keyspace a key is put only once among them: the order of arrival counts there.
        """
        end = min(begin + settings.WINDOW_KEYS, len(self.keys))
        if self.kind is Kind.PUT and core.session.router.is_raft(self.terms.keyspace):
            seen: set[bytes] = set()
            for i in range(begin, end):
                if self.keys[i] in seen:
                    return range(begin, i)
                seen.add(self.keys[i])
        return range(begin, end)

    def _op(self, loop: asyncio.AbstractEventLoop, i: int, deadline_ms: int, attempt_ms: int) -> Op:
        done = loop.create_future()
        value = b"" if self.values is None else self.values[i]
        op = Op(self.kind, self.keys[i], self.terms, done, deadline_ms, attempt_ms, value=value)
        op.ttl_ms, op.expires_at_ms = self.expiry
        op.keep_ttl = self.keep_ttl
        return op


async def _results(core: Core, ops: Sequence[Op]) -> list[Any]:
    """Submit requests and return a result or a DynaKVError for each."""
    for op in ops:
        try:
            core.submit(op)
        except DynaKVError as error:
            op.done.set_exception(error)
    futures = [op.done for op in ops]
    try:
        await asyncio.wait(futures)
    except asyncio.CancelledError:
        for future in futures:
            future.cancel()
        raise
    return [_result_of(future) for future in futures]


def _result_of(future: "asyncio.Future[Any]") -> Any:
    error = future.exception()
    if error is None:
        return future.result()
    if isinstance(error, DynaKVError):
        return error
    raise error


def request_of(
    prefix: object, start: object, end: object, keys_only: bool, page_keys: object
) -> pb.ListRequest:
    """Return the request of the first page. Raises UsageError."""
    if prefix is not None and (start is not None or end is not None):
        raise UsageError("prefix excludes start and end: give one or the other")
    return pb.ListRequest(
        prefix=arguments.bound(prefix, "prefix"),
        start=arguments.bound(start, "start"),
        end=arguments.bound(end, "end"),
        limit=arguments.page_keys(page_keys),
        keys_only=bool(keys_only),
    )


class Pages:
    """Fetches the pages of a listing in order."""

    def __init__(
        self, core: Core, request: pb.ListRequest, timeout_ms: int, attempt_ms: int
    ) -> None:
        """Begin before the first page; each may take `timeout_ms`."""
        self._core = core
        self._request = request
        self._timeout_ms = timeout_ms
        self._attempt_ms = attempt_ms
        self.is_over = False

    async def next(self) -> list[Entry]:
        """Return the next page, which may be empty; afterwards `is_over` says if it was the last.

        Raises UsageError, and RefusedError where no node answers in time: the page can then be
        asked for again.
        """
        assert not self.is_over
        self._core.attach()
        session = self._core.session
        ask: Any = partial(_asked, session.channels.list, self._request)
        reply: pb.ListResponse = await session.ask(
            ask, mono_ms() + self._timeout_ms, self._attempt_ms
        )
        self._request.cursor = reply.next_cursor
        self.is_over = not reply.next_cursor
        keys_only = self._request.keys_only
        return [codec.listed_of(entry, keys_only=keys_only) for entry in reply.entries]


async def _asked(call: Any, request: pb.ListRequest, endpoint: str, attempt_ms: int) -> Any:
    return await call(endpoint, request, attempt_ms)


async def entries(pages: Pages) -> AsyncIterator[Entry]:
    """Yield the entries of all pages."""
    while not pages.is_over:
        for entry in await pages.next():
            yield entry
