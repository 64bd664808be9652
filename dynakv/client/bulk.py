"""Calls that cover many keys: `get_many`, `put_many`, `delete_many` and range listings.

A bulk request submits one operation per key to the dispatcher, which batches and retries them
independently. A listing is fetched page by page with a cursor. A cursor is valid on every node, so
each page may come from a different node.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from dynakv.client import arguments, codec, settings
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.results import BatchError, Entry
from dynakv.client.session import mono_ms
from dynakv.errors import DynaKVError, UsageError
from dynakv.v1 import kvstore_pb2 as pb


class BulkRequest(NamedTuple):
    """One kind of operation applied to many keys. `keys` and `values` are parallel lists."""

    kind: OperationKind
    keys: Sequence[bytes]
    options: RequestOptions
    values: Sequence[bytes] | None = None
    expiry: tuple[int, int] = (0, 0)  # (ttl_ms, expires_at_ms), the same for all keys.
    keep_ttl: bool = False

    async def run(self, dispatcher: Dispatcher, timeout_ms: int, attempt_ms: int) -> list[Any]:
        """Run the operations and return their results in the order of the keys.

        At most `WINDOW_KEYS` keys are in flight at a time, which bounds the memory that a request
        of any length uses in the dispatcher.

        Raises:
            BatchError: At least one operation failed.
        """
        loop = dispatcher.attach()
        deadline_ms = mono_ms() + timeout_ms
        await dispatcher.cluster.wait_ready(self.options.keyspace, deadline_ms)
        results: list[Any] = []
        while len(results) < len(self.keys):
            window = self._window(dispatcher, len(results))
            ops = [self._make_operation(loop, i, deadline_ms, attempt_ms) for i in window]
            results += await _submit_and_wait(dispatcher, ops)
        if any(isinstance(result, DynaKVError) for result in results):
            raise BatchError(results)
        return results

    def _window(self, dispatcher: Dispatcher, begin: int) -> range:
        """Return the indexes, starting at `begin`, of the operations that may run concurrently.

        Raft keyspaces apply writes in order of arrival, not by stamp. To let the later value of a
        repeated key win, a window of puts in a Raft keyspace contains each key only once.
        """
        end = min(begin + settings.WINDOW_KEYS, len(self.keys))
        if self.kind is OperationKind.PUT and dispatcher.cluster.router.is_raft(
            self.options.keyspace
        ):
            seen: set[bytes] = set()
            for i in range(begin, end):
                if self.keys[i] in seen:
                    return range(begin, i)
                seen.add(self.keys[i])
        return range(begin, end)

    def _make_operation(
        self, loop: asyncio.AbstractEventLoop, i: int, deadline_ms: int, attempt_ms: int
    ) -> Operation:
        done = loop.create_future()
        value = b"" if self.values is None else self.values[i]
        op = Operation(
            self.kind, self.keys[i], self.options, done, deadline_ms, attempt_ms, value=value
        )
        op.ttl_ms, op.expires_at_ms = self.expiry
        op.keep_ttl = self.keep_ttl
        return op


async def _submit_and_wait(dispatcher: Dispatcher, ops: Sequence[Operation]) -> list[Any]:
    """Submit operations, wait for all of them, and return a result or a DynaKVError for each."""
    for op in ops:
        try:
            dispatcher.submit(op)
        except DynaKVError as error:
            op.done.set_exception(error)
    futures = [op.done for op in ops]
    try:
        await asyncio.wait(futures)
    except asyncio.CancelledError:
        for future in futures:
            future.cancel()
        raise
    return [_result_or_error(future) for future in futures]


def _result_or_error(future: "asyncio.Future[Any]") -> Any:
    error = future.exception()
    if error is None:
        return future.result()
    if isinstance(error, DynaKVError):
        return error
    raise error


def build_list_request(
    prefix: object, start: object, end: object, keys_only: bool, page_keys: object
) -> pb.ListRequest:
    """Validate the arguments of a listing and return the request for its first page."""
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
        self, dispatcher: Dispatcher, request: pb.ListRequest, timeout_ms: int, attempt_ms: int
    ) -> None:
        """Begin before the first page; each may take `timeout_ms`."""
        self._core = dispatcher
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
        session = self._core.cluster
        ask: Any = partial(_asked, session.channels.list, self._request)
        reply: pb.ListResponse = await session.read_from_any_node(
            ask, mono_ms() + self._timeout_ms, self._attempt_ms
        )
        self._request.cursor = reply.next_cursor
        self.is_over = not reply.next_cursor
        keys_only = self._request.keys_only
        return [codec.decode_listed(entry, keys_only=keys_only) for entry in reply.entries]


async def _asked(call: Any, request: pb.ListRequest, endpoint: str, attempt_ms: int) -> Any:
    return await call(endpoint, request, attempt_ms)


async def entries(pages: Pages) -> AsyncIterator[Entry]:
    """Yield the entries of all pages."""
    while not pages.is_over:
        for entry in await pages.next():
            yield entry
