"""Calls that cover many keys: `get_many`, `put_many`, `delete_many`, listings and counts.

A bulk request submits one operation per key to the dispatcher, which batches and retries them
independently. A listing is fetched page by page with a cursor. A cursor is valid on every node, so
each page may come from a different node.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, NamedTuple, Self

from dynakv.client import arguments, codec, settings
from dynakv.client.cluster.clock import mono_ms
from dynakv.client.dispatcher import Dispatcher
from dynakv.client.operation import Operation, OperationKind, RequestOptions
from dynakv.client.results import BatchError, Entry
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

    async def run(
        self, dispatcher: Dispatcher, timeout_ms: int, attempt_timeout_ms: int
    ) -> list[Any]:
        """Run the operations and return their results in the order of the keys.

        The keys are processed in consecutive chunks of at most `BULK_CHUNK_KEYS`, which bounds the
        memory that a call of any length uses in the dispatcher.

        Raises:
            BatchError: At least one operation failed.
        """
        loop = dispatcher.attach()
        deadline_ms = mono_ms() + timeout_ms
        await dispatcher.cluster.wait_ready(self.options.keyspace, deadline_ms)
        results: list[Any] = []
        while len(results) < len(self.keys):
            chunk = self._next_chunk(dispatcher, len(results))
            ops = [self._make_operation(loop, i, deadline_ms, attempt_timeout_ms) for i in chunk]
            results += await _submit_and_wait(dispatcher, ops)
        if any(isinstance(result, DynaKVError) for result in results):
            raise BatchError(results)
        return results

    def _next_chunk(self, dispatcher: Dispatcher, begin: int) -> range:
        """Return the indexes of the next keys, from `begin` on, that may be sent concurrently.

        Writes without a client timestamp, such as those in Raft keyspaces, take effect in order of
        arrival. To let the later value of a repeated key win, a chunk of such puts ends before the
        first repeated key.
        """
        end = min(begin + settings.BULK_CHUNK_KEYS, len(self.keys))
        is_raft = dispatcher.cluster.router.is_raft(self.options.keyspace)
        if self.kind is OperationKind.PUT and (is_raft or dispatcher.coordinator_stamps):
            seen: set[bytes] = set()
            for i in range(begin, end):
                if self.keys[i] in seen:
                    return range(begin, i)
                seen.add(self.keys[i])
        return range(begin, end)

    def _make_operation(
        self, loop: asyncio.AbstractEventLoop, i: int, deadline_ms: int, attempt_timeout_ms: int
    ) -> Operation:
        future = loop.create_future()
        value = b"" if self.values is None else self.values[i]
        op = Operation(
            self.kind,
            self.keys[i],
            self.options,
            future,
            deadline_ms,
            attempt_timeout_ms,
            value=value,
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
            op.future.set_exception(error)
    futures = [op.future for op in ops]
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


async def count_keys(
    dispatcher: Dispatcher, listing: pb.ListRequest, timeout_ms: int, attempt_timeout_ms: int
) -> int:
    """Make the nodes count the keys of a listing. `timeout_ms` applies to each call."""
    dispatcher.attach()
    cluster, total = dispatcher.cluster, 0
    request = pb.CountRequest(
        keyspace=listing.keyspace, prefix=listing.prefix, start=listing.start, end=listing.end
    )
    while True:
        dispatcher.attach()
        response: pb.CountResponse = await cluster.read_from_any_node(
            lambda endpoint, call_ms: cluster.channels.count(endpoint, request, call_ms),
            mono_ms() + timeout_ms,
            attempt_timeout_ms,
        )
        total += response.count
        if not response.next_cursor:
            return total
        request.cursor = response.next_cursor


class AsyncEntryIterator:
    """An async iterator over the entries of a listing, which fetches pages on demand.

    Unlike a generator, it survives an error: advancing it again retries the failed page.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        request: pb.ListRequest,
        timeout_ms: int,
        attempt_timeout_ms: int,
    ) -> None:
        """Start before the first page. `timeout_ms` applies to each page."""
        self._dispatcher = dispatcher
        self._request = request
        self._timeout_ms = timeout_ms
        self._attempt_ms = attempt_timeout_ms
        self._has_more_pages = True
        self.buffer: deque[Entry] = deque()  # Fetched entries that have not been returned yet.

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Entry:
        if not self.buffer and not await self.fill():
            raise StopAsyncIteration
        return self.buffer.popleft()

    async def fill(self) -> bool:
        """Fetch pages until the buffer has an entry. Return False at the end of the listing."""
        dispatcher, request = self._dispatcher, self._request
        while not self.buffer and self._has_more_pages:  # Any page may be empty.
            dispatcher.attach()
            response: pb.ListResponse = await dispatcher.cluster.read_from_any_node(
                lambda endpoint, timeout_ms: dispatcher.cluster.channels.list(
                    endpoint, request, timeout_ms
                ),
                mono_ms() + self._timeout_ms,
                self._attempt_ms,
            )
            request.cursor = response.next_cursor
            self._has_more_pages = bool(response.next_cursor)
            self.buffer.extend(codec.decode_page(response, keys_only=request.keys_only))
        return bool(self.buffer)

    @property
    def is_exhausted(self) -> bool:
        """True if all entries have been fetched and returned."""
        return not self.buffer and not self._has_more_pages


class EntryIterator:
    """A blocking iterator over the entries of a key listing, which wraps `AsyncEntryIterator`.

    It calls into the client's background thread once per page, not once per entry.
    """

    def __init__(
        self, entries: AsyncEntryIterator, wait: Callable[[Coroutine[Any, Any, bool]], bool]
    ) -> None:
        """Wrap `entries`. `wait` runs a coroutine in the client's event loop."""
        self._entries = entries
        self._wait = wait

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Entry:
        entries = self._entries
        if entries.is_exhausted or not (entries.buffer or self._wait(entries.fill())):
            raise StopIteration
        return entries.buffer.popleft()
