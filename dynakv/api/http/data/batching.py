"""Single-key reads and writes that share their node request with those of other HTTP requests."""

import asyncio
from collections.abc import Sequence
from typing import Any

from dynakv.api.common.batching import CallBatcher, ReadOptions, Write, WriteOptions
from dynakv.api.http.problems import ProblemError
from dynakv.core.caller import Caller
from dynakv.core.record import Record
from dynakv.errors import Failure
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import GetResponse, PutResponse


class _Call:
    """One key of a batch, and the future that its HTTP request waits for."""

    __slots__ = ("caller", "future")

    def __init__(self, caller: Caller, future: asyncio.Future[Any]) -> None:
        self.caller = caller
        self.future = future

    def succeed(self, result: object) -> None:
        if not self.future.done():  # The request may have been cancelled.
            self.future.set_result(result)

    def fail(self, failure: Failure, _leader: str = "", /) -> None:
        if not self.future.done():
            self.future.set_exception(ProblemError(failure))


class KeyBatcher:
    """An awaitable interface to `CallBatcher`. A future raises ProblemError if its key fails."""

    def __init__(self, node: ClientHandler) -> None:
        """Submit all batches to `node`."""
        self._batcher = CallBatcher(node, _respond_to_reads, _respond_to_writes)

    def read(
        self, caller: Caller, options: ReadOptions, key: bytes
    ) -> asyncio.Future[Record | None]:
        """Read a key. The result is its record, which may be a tombstone, or None."""
        call = _Call(caller, asyncio.Future())
        self._batcher.add_read(options, key, call)
        return call.future

    def write(
        self, caller: Caller, options: WriteOptions, write: Write
    ) -> asyncio.Future[tuple[int, int]]:
        """Write or delete a key. The result is the time and the writer of its stamp."""
        call = _Call(caller, asyncio.Future())
        self._batcher.add_write(options, write, call)
        return call.future


def _respond_to_reads(response: GetResponse, calls: Sequence[_Call], *_: object) -> None:
    for i, record in zip(response.entries, response.records, strict=True):
        calls[i].succeed(record)


def _respond_to_writes(response: PutResponse, calls: Sequence[_Call], *_: object) -> None:
    for i, time, writer in zip(response.entries, response.times, response.writers, strict=True):
        calls[i].succeed((time, writer))
