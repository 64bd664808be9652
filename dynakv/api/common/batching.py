"""Batching of the single-key calls that arrive in one event loop iteration, for gRPC and HTTP.

Calls with the same options and the same user share a batch, and each batch goes to the node as one
request at the end of the iteration. The Redis API has its own batches, because it must also keep
the order of each connection's commands (`api/redis/protocol/batching.py`).

The calls of a batch come from different clients, so one call must never make another fail. If the
node rejects a batch because of something that only some calls can be blamed for, nothing has been
written, and the batch is submitted again in smaller parts.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

from dynakv import limits
from dynakv.api.common.submit import HANDLER_FAULT, QUEUE_FULL
from dynakv.core.caller import Caller, merge_callers
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure
from dynakv.faults import isolate
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    RESPONSE_FULL,
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    GetRequest,
    PutRequest,
)

# Plain tuples are used below, because creating a named tuple would add 0.3 us to every call.

# The keyspace, the consistency level, `r`, the timeout in ms and `max_age_ms`.
ReadOptions = tuple[str, ConsistencyLevel | None, int, int, int | None]
# The keyspace, the consistency level, `w`, the timeout in ms, whether to return the old value, and
# whether the client chose the stamp.
WriteOptions = tuple[str, ConsistencyLevel | None, int, int, bool, bool]
# The key, the value (None for a delete), the TTL, the expiry, and the stamp's time and writer.
Write = tuple[bytes, bytes | None, int, int, int, int]

# Answers some calls of a batch. The arguments are the node's response, all calls of the batch,
# their keys or writes, and the node's HLC time.
Responder = Callable[[Any, Sequence[Any], list[Any], int], None]

_CAUSED_BY_ONE_CALL: Final = (ErrorKind.INVALID, ErrorKind.DENIED)


class BatchedCall(Protocol):
    """A client's call for one key."""

    @property
    def caller(self) -> Caller:
        """The origin of the call."""

    def fail(self, failure: Failure, leader: str = "", /) -> None:
        """End the call with an error, unless it has ended. `leader` is the key's Raft leader."""


class _Operation(NamedTuple):
    """The two functions in which batches of reads differ from batches of writes."""

    build_request: Callable[[Any, list[Any]], ClientRequest]  # From the options and the entries.
    respond: Responder


class _Batch:
    """Calls that are submitted to the node as one request. `entries[i]` belongs to `calls[i]`."""

    __slots__ = ("_node", "_operation", "_options", "calls", "entries", "value_bytes")

    def __init__(self, node: ClientHandler, operation: _Operation, options: object) -> None:
        self._node = node
        self._operation = operation
        self._options = options
        self.calls: list[BatchedCall] = []
        self.entries: list[Any] = []
        self.value_bytes = 0

    def submit(self) -> None:
        isolate("submitting a batch of calls", self._submit, self._fail_all)()

    def _submit(self) -> None:
        request = self._operation.build_request(self._options, self.entries)
        on_response = isolate("answering a batch of calls", self._handle_response, self._fail_all)
        caller = merge_callers([call.caller for call in self.calls])
        if not self._node.submit(request, on_response, caller):
            for call in self.calls:
                call.fail(QUEUE_FULL)

    def _handle_response(self, response: ClientResponse) -> None:
        if not isinstance(response, ErrorResponse):
            self._operation.respond(response, self.calls, self.entries, self._node.header().hlc)
        elif response.failure.kind in _CAUSED_BY_ONE_CALL and len(self.calls) > 1:
            for i in response.entries:
                self._submit_again([i])
        elif response.failure == RESPONSE_FULL and len(response.entries) < len(self.calls):
            self._submit_again(response.entries)
        else:
            for i in response.entries:
                self.calls[i].fail(response.failure, response.leader)

    def _submit_again(self, indexes: list[int]) -> None:
        batch = _Batch(self._node, self._operation, self._options)
        batch.calls = [self.calls[i] for i in indexes]
        batch.entries = [self.entries[i] for i in indexes]
        batch.submit()

    def _fail_all(self) -> None:
        for call in self.calls:
            call.fail(HANDLER_FAULT)


class CallBatcher:
    """The batches of calls that have arrived in this event loop iteration."""

    def __init__(
        self, node: ClientHandler, respond_to_reads: Responder, respond_to_writes: Responder
    ) -> None:
        """Create a batcher that submits its batches to `node`, and passes on their responses."""
        self._node = node
        self._read = _Operation(_build_read, respond_to_reads)
        self._write = _Operation(_build_write, respond_to_writes)
        # The key is the options, or the pair of the options and the caller's identity. The two
        # kinds of options have different lengths, so reads and writes never share a batch.
        self._batches: dict[object, _Batch] = {}

    def add_read(self, options: ReadOptions, key: bytes, call: BatchedCall) -> None:
        """Read a key for a call."""
        self._add(self._read, options, key, 0, call)

    def add_write(self, options: WriteOptions, write: Write, call: BatchedCall) -> None:
        """Write or delete a key for a call."""
        self._add(self._write, options, write, len(write[1] or b""), call)

    def _add(
        self,
        operation: _Operation,
        options: ReadOptions | WriteOptions,
        entry: bytes | Write,
        value_bytes: int,
        call: BatchedCall,
    ) -> None:
        caller = call.caller
        if caller.traceparent and caller.is_sampled:
            self._submit_alone(operation, options, entry, call)
            return
        slot = options if caller.identity is None else (options, caller.identity)
        batch = self._batches.get(slot) or self._open(slot, operation, options)
        batch.calls.append(call)
        batch.entries.append(entry)
        batch.value_bytes += value_bytes
        if (
            len(batch.calls) == limits.api.REQUEST_KEYS_MAX
            or batch.value_bytes > limits.api.BATCH_BYTES_MAX
        ):
            self._batches.pop(slot).submit()

    def _submit_alone(
        self, operation: _Operation, options: object, entry: object, call: BatchedCall
    ) -> None:
        """Submit a traced call as its own request, because a request belongs to only one trace."""
        batch = _Batch(self._node, operation, options)
        batch.calls, batch.entries = [call], [entry]
        batch.submit()

    def _open(
        self, slot: object, operation: _Operation, options: ReadOptions | WriteOptions
    ) -> _Batch:
        if not self._batches:
            asyncio.get_running_loop().call_soon(self._submit_all)
        batch = self._batches[slot] = _Batch(self._node, operation, options)
        return batch

    def _submit_all(self) -> None:
        batches, self._batches = self._batches, {}
        for batch in batches.values():
            batch.submit()


def _build_read(options: ReadOptions, keys: list[bytes]) -> GetRequest:
    keyspace, level, r, timeout, max_age_ms = options
    return GetRequest(keyspace, keys, level, r, timeout, max_age_ms)


def _build_write(options: WriteOptions, writes: list[Write]) -> PutRequest:
    keyspace, level, w, timeout, previous, has_stamps = options
    columns: list[list[Any]] = list(map(list, zip(*writes, strict=True)))
    keys, values, ttls_ms, expiries_ms, times, writers = columns
    return PutRequest(
        keyspace,
        keys,
        values,
        ttls_ms if any(ttls_ms) else None,
        expiries_ms if any(expiries_ms) else None,
        times if has_stamps else None,
        writers if has_stamps else None,
        level,
        w,
        previous,
        timeout,
    )
