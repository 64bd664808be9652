"""The fast path of Put, Get and Delete, which combines the calls of one event loop iteration.

These calls determine the throughput of the store, so they get no task, future or node request of
their own. Calls with the same options share a batch, and each batch goes to the node as one
request at the end of the iteration. The Redis API does the same (`api/redis/protocol/batching.py`).

The calls of a batch come from different clients, so one call must never make another fail. If the
node rejects a batch because of something that only some calls can be blamed for, nothing has been
written, and the batch is submitted again in smaller parts.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from dynakv import limits
from dynakv.api.common.submit import HANDLER_FAULT, QUEUE_FULL
from dynakv.api.grpc.convert import set_old_value
from dynakv.api.grpc.handler import UnaryCall, timeout_ms
from dynakv.core.caller import GRPC_CALLER, merge_callers
from dynakv.core.record import Record, effective_expiry_ms
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind
from dynakv.faults import isolate
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    RESPONSE_FULL,
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    GetRequest,
    GetResponse,
    PutRequest,
    PutResponse,
)
from dynakv.v1 import kvstore_pb2 as pb

_LARGE_VALUE_BYTES: Final = limits.api.UNCHARGED_CALL_BYTES_MAX

# Plain tuples are used below, because creating a named tuple would add 0.3 us to every call.

# The keyspace, the consistency level, `r`, the timeout in ms and `max_age_ms`.
ReadOptions = tuple[str, ConsistencyLevel | None, int, int, int | None]
# The keyspace, the consistency level, `w`, the timeout in ms, whether to return the old value, and
# whether the client chose the stamp.
WriteOptions = tuple[str, ConsistencyLevel | None, int, int, bool, bool]
# The key, the value (None for a delete), the TTL, the expiry, and the stamp's time and writer.
Write = tuple[bytes, bytes | None, int, int, int, int]


def batch_timeout_ms(call: UnaryCall) -> int:
    """Return a call's timeout, rounded down so that calls with similar deadlines share a batch."""
    exact_ms = timeout_ms(call)
    # Keeping five significant bits loses at most 6%. Decimal steps would split the calls with a
    # common timeout such as 5 s, whose remaining time lies on both sides of a step.
    dropped_bits = exact_ms.bit_length() - 5
    if dropped_bits <= 0 or exact_ms == limits.api.DEADLINE_MS_MAX:
        return exact_ms
    return exact_ms >> dropped_bits << dropped_bits


class _Operation(NamedTuple):
    """The two functions in which batches of reads differ from batches of writes."""

    build_request: Callable[[Any, list[Any]], ClientRequest]  # From the options and the entries.
    respond: Callable[[Any, Sequence[UnaryCall], list[Any], int], None]


class _Batch:
    """Calls that are submitted to the node as one request. `entries[i]` belongs to `calls[i]`."""

    __slots__ = ("_node", "_operation", "_options", "calls", "entries", "value_bytes")

    def __init__(self, node: ClientHandler, operation: _Operation, options: object) -> None:
        self._node = node
        self._operation = operation
        self._options = options
        self.calls: list[UnaryCall] = []
        self.entries: list[Any] = []
        self.value_bytes = 0

    def submit(self) -> None:
        isolate("submitting gRPC calls", self._submit, self._fail_all)()

    def _submit(self) -> None:
        request = self._operation.build_request(self._options, self.entries)
        on_response = isolate("sending gRPC responses", self._handle_response, self._fail_all)
        caller = merge_callers([call.caller for call in self.calls])
        if not self._node.submit(request, on_response, caller):
            for call in self.calls:
                call.fail(QUEUE_FULL)

    def _handle_response(self, response: ClientResponse) -> None:
        if not isinstance(response, ErrorResponse):
            self._operation.respond(response, self.calls, self.entries, self._node.header().hlc)
        elif response.failure.kind is ErrorKind.INVALID and len(self.calls) > 1:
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

    def __init__(self, node: ClientHandler) -> None:
        """Create a batcher that submits its batches to `node`."""
        self._node = node
        # The two kinds of options have different lengths, so reads and writes never share a batch.
        self._batches: dict[ReadOptions | WriteOptions, _Batch] = {}

    def add_read(self, options: ReadOptions, key: bytes, call: UnaryCall) -> None:
        """Read a key, and answer the call with a GetResponse."""
        if call.caller is not GRPC_CALLER and call.caller.is_sampled:
            self._submit_alone(_READ, options, key, call)
            return
        batch = self._batches.get(options) or self._open(_READ, options)
        batch.calls.append(call)
        batch.entries.append(key)
        if len(batch.calls) == limits.api.REQUEST_KEYS_MAX:
            self._batches.pop(options).submit()

    def add_write(self, options: WriteOptions, write: Write, call: UnaryCall) -> None:
        """Write or delete a key, and answer the call with a PutResponse or a DeleteResponse."""
        if call.caller is not GRPC_CALLER and call.caller.is_sampled:
            self._submit_alone(_WRITE, options, write, call)
            return
        batch = self._batches.get(options) or self._open(_WRITE, options)
        batch.calls.append(call)
        batch.entries.append(write)
        batch.value_bytes += len(write[1] or b"")
        if (
            len(batch.calls) == limits.api.REQUEST_KEYS_MAX
            or batch.value_bytes > limits.api.BATCH_BYTES_MAX
        ):
            self._batches.pop(options).submit()

    def _submit_alone(
        self, operation: _Operation, options: object, entry: object, call: UnaryCall
    ) -> None:
        """Submit a traced call as its own request, because a request belongs to only one trace."""
        batch = _Batch(self._node, operation, options)
        batch.calls, batch.entries = [call], [entry]
        batch.submit()

    def _open(self, operation: _Operation, options: ReadOptions | WriteOptions) -> _Batch:
        if not self._batches:
            asyncio.get_running_loop().call_soon(self._submit_all)
        batch = self._batches[options] = _Batch(self._node, operation, options)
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


def _respond_to_reads(
    response: GetResponse, calls: Sequence[UnaryCall], _: list[bytes], hlc: int
) -> None:
    for i, record in zip(response.entries, response.records, strict=True):
        size = len(record.value or b"") if record is not None else 0
        if size > _LARGE_VALUE_BYTES and not calls[i].require_room(size, read_only=True):
            continue
        message = _encode_get_response(hlc, record, response.leader)
        calls[i].respond(message.SerializeToString(), read_only=True)


def _encode_get_response(hlc: int, record: Record | None, leader: str) -> pb.GetResponse:
    if record is None:
        return pb.GetResponse(hlc=hlc, leader=leader)
    exists = record.value is not None
    return pb.GetResponse(
        value=record.value,
        timestamp=record.value_time,
        exists=exists,
        writer=record.value_writer,
        expires_at_ms=effective_expiry_ms(record) if exists else 0,
        hlc=hlc,
        leader=leader,
    )


def _respond_to_writes(
    response: PutResponse, calls: Sequence[UnaryCall], writes: list[Write], hlc: int
) -> None:
    for position, i in enumerate(response.entries):
        message = (pb.DeleteResponse if writes[i][1] is None else pb.PutResponse)(hlc=hlc)
        stamp = message.stamp
        stamp.time, stamp.writer = response.times[position], response.writers[position]
        if response.previous is not None:
            set_old_value(message, response.previous[position])
        calls[i].respond(message.SerializeToString())


_READ = _Operation(_build_read, _respond_to_reads)
_WRITE = _Operation(_build_write, _respond_to_writes)
