"""Requests to the node for commands that are less frequent than GET, SET and DEL.

Unlike the commands in `batching.py`, these commands send messages of their own. Each function calls
its callback once, with one result per key or with the most serious failure of any key. A command
with more keys than fit into one message is split into several messages, which are sent one after
the other. The keys of such a command are not read or written atomically.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Generic, TypeVar, cast

from msgspec.structs import replace

from dynakv import limits
from dynakv.api.redis.protocol.batching import (
    NO_MEMORY,
    OVERLOADED,
    ExecuteCallback,
    KeyspaceBatches,
)
from dynakv.api.redis.protocol.command import ClientState
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Operation, OperationResult, SessionExpired
from dynakv.errors import ErrorKind, Failure
from dynakv.faults import isolate
from dynakv.node.messages.client import (
    SESSION_EXPIRED,
    ClientRequest,
    ClientResponse,
    CountRequest,
    CountResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    ExpireRequest,
    ExpireResponse,
    GetRequest,
    GetResponse,
    ListRequest,
    ListResponse,
    PutRequest,
    PutResponse,
)

Records = list[Record | None]
ExpireCallback = Callable[[list[bool] | Failure], None]
T = TypeVar("T")

# Number of times that a command in progress tries to submit its next message to an overloaded node.
SUBMIT_TRIES: Final = limits.defaults.REQUEST_TIMEOUT_MS // limits.redis.OVERLOAD_RETRY_MS
_OVERLOADED_MIDWAY: Final = Failure(
    ErrorKind.EXHAUSTED, "overloaded: this node has too many unfinished requests; try again later"
)
_REPLY_TOO_LARGE: Final = Failure(
    ErrorKind.INVALID,
    f"the values are larger than {limits.redis.REPLY_BYTES_MAX} bytes together; read fewer keys",
)


def read(
    conn: ClientState,
    batches: KeyspaceBatches,
    keys: Sequence[bytes],
    callback: Callable[[Records | Failure], None],
    *,
    values: bool = True,
) -> None:
    """Read validated keys. `callback` receives each key's record, or None if it has no value.

    Without `values`, the value of each record is empty. Otherwise the read fails if its values
    exceed `REPLY_BYTES_MAX` or do not fit into the memory budget.
    """

    def message(start: int, end: int) -> GetRequest:
        return GetRequest(batches.keyspace, list(keys[start:end]), batches.level)

    defaults: Records = [None] * len(keys)
    chunks = _split_into_chunks([len(key) for key in keys])
    _ChunkedRequest(conn, chunks, message, defaults, callback, keeps_values=values).send_next()


def write(
    conn: ClientState,
    batches: KeyspaceBatches,
    keys: Sequence[bytes],
    values: Sequence[bytes | None],
    callback: Callable[[Records | Failure], None],
    *,
    report_existence: bool = False,
) -> None:
    """Write validated keys in order. A value of None deletes its key.

    `callback` receives None for each key. With `report_existence`, it instead receives a
    placeholder record for each key that had a value.
    """

    def message(start: int, end: int) -> PutRequest:
        return PutRequest(
            batches.keyspace,
            list(keys[start:end]),
            list(values[start:end]),
            level=batches.level,
            previous=report_existence,
            existence_only=report_existence,
        )

    sizes = [len(key) + len(value or b"") for key, value in zip(keys, values, strict=True)]
    defaults: Records = [None] * len(keys)
    _ChunkedRequest(conn, _split_into_chunks(sizes), message, defaults, callback).send_next()


def expire(
    conn: ClientState,
    batches: KeyspaceBatches,
    key: bytes,
    ttl_ms: int,
    expiry_ms: int,
    callback: ExpireCallback,
) -> None:
    """Set a key's expiry, or remove it if `ttl_ms` and `expiry_ms` are both 0.

    `callback` receives a list with one flag, which is true if the key had a value.
    """
    message = ExpireRequest(
        batches.keyspace,
        [key],
        [ttl_ms] if ttl_ms else None,
        [expiry_ms] if expiry_ms else None,
        batches.level,
    )
    send_write(conn, message, [False], callback)


def send_write(
    conn: ClientState,
    message: PutRequest | ExpireRequest | ExecuteRequest,
    defaults: list[T],
    callback: Callable[[list[T] | Failure], None],
    tries: int = 1,
) -> None:
    """Send one write request and pass its results to `callback`.

    `defaults` has one element for each key or atomic batch of the request, and provides the result
    where the response has none. If the node is overloaded, the request is submitted up to `tries`
    times.
    """
    _ChunkedRequest(
        conn, [(0, len(defaults))], lambda _, __: message, defaults, callback
    ).send_next(tries)


def execute(
    conn: ClientState,
    batches: KeyspaceBatches,
    operations: Sequence[Operation],
    callback: ExecuteCallback,
    *,
    previous: bool = False,
) -> None:
    """Apply operations atomically in one Raft shard group. `callback` receives a result for each.

    If `previous` is true, each result includes the record that the key had before the operation, or
    the record that made its condition fail.
    """
    batch = batches.execute_batch(previous=previous)
    if not batch.fits(operations):
        batch.close()
        batch = batches.execute_batch(previous=previous)
    batch.add(operations, callback, conn.abort)


def execute_each(
    conn: ClientState,
    batches: KeyspaceBatches,
    operations: Sequence[Operation],
    callback: Callable[[list[tuple[OperationResult, ...]] | Failure], None],
) -> None:
    """Apply operations without values independently of each other, in any Raft shard groups.

    `callback` receives a tuple with one result for each operation.
    """

    def message(start: int, end: int) -> ExecuteRequest:
        return ExecuteRequest(batches.keyspace, [(op,) for op in operations[start:end]])

    defaults: list[tuple[OperationResult, ...]] = [()] * len(operations)
    chunks = _split_into_chunks([len(operation.key) for operation in operations])
    _ChunkedRequest(conn, chunks, message, defaults, callback).send_next(SUBMIT_TRIES)


def list_page(
    conn: ClientState,
    message: ListRequest,
    callback: Callable[[ListResponse | Failure], None],
    tries: int = 1,
) -> None:
    """Request one page of a key listing."""

    def on_response(response: ClientResponse) -> None:
        if isinstance(response, ErrorResponse):
            callback(response.failure)
        else:
            assert isinstance(response, ListResponse)
            callback(response)

    _submit(conn, message, on_response, lambda: callback(OVERLOADED), tries)


def count_keys(
    conn: ClientState,
    message: CountRequest | ListRequest,
    callback: Callable[[CountResponse | ListResponse | Failure], None],
    tries: int = 1,
) -> None:
    """Send one request of a key count (see `node/request/count_progress.py`)."""

    def on_response(response: ClientResponse) -> None:
        if isinstance(response, ErrorResponse):
            callback(response.failure)
        else:
            assert isinstance(response, CountResponse | ListResponse)
            callback(response)

    _submit(conn, message, on_response, lambda: callback(OVERLOADED), tries)


def call_later(conn: ClientState, delay_s: float, callback: Callable[[], None]) -> None:
    """Continue a command after a pause, and close its connection if `callback` raises an error."""
    conn.scheduler.call_later(delay_s, isolate("continuing a Redis command", callback, conn.abort))


def _submit(
    conn: ClientState,
    message: ClientRequest,
    on_response: Callable[[ClientResponse], None],
    on_overload: Callable[[], None],
    tries: int,
) -> None:
    """Submit a request to the node, and call `on_overload` if all `tries` attempts are rejected.

    The first request of a command is tried only once, so an overloaded node rejects new commands
    immediately. Later requests of the command are retried after a pause. Every one of them must be
    accepted, and giving up would waste the work that is already done.
    """
    if conn.scheduler.submit(message, conn.caller, on_response, conn.abort):
        return
    if tries == 1:
        on_overload()
    else:
        retry = partial(_submit, conn, message, on_response, on_overload, tries - 1)
        call_later(conn, limits.redis.OVERLOAD_RETRY_MS / 1000, retry)


class _ChunkedRequest(Generic[T]):
    """Sends the keys of one command in chunks, one message at a time, and collects the results.

    A message is sent only after the previous one has been answered. Sending them all at once could
    overload a node that is able to handle them one by one. It could also reorder the writes of a
    key that occurs twice. No further message is sent after a failure.
    """

    __slots__ = (
        "_build_request",
        "_callback",
        "_chunks",
        "_conn",
        "_failed",
        "_failure",
        "_held_bytes",
        "_is_write",
        "_keeps_values",
        "_missing",
        "_next",
        "_results",
        "_start",
    )

    def __init__(
        self,
        conn: ClientState,
        chunks: Sequence[tuple[int, int]],
        build_request: Callable[
            [int, int], GetRequest | PutRequest | ExpireRequest | ExecuteRequest
        ],
        defaults: list[T],
        callback: Callable[[list[T] | Failure], None],
        *,
        keeps_values: bool = True,
    ) -> None:
        """Prepare the command, which must have at least one key.

        Each of `chunks` is a (start, end) range of indexes into the keys, and `build_request` turns
        such a range into a message. `defaults` has the initial result for each key. Without
        `keeps_values`, the records that a read returns have empty values.
        """
        assert defaults
        self._conn = conn
        self._chunks = chunks
        self._next = 0  # index of the next chunk
        self._build_request = build_request
        self._results = defaults
        self._callback = callback
        self._start = 0  # index of the first entry of the current chunk
        self._missing = 0  # unanswered entries of the current chunk
        self._failed = 0
        self._failure: Failure | None = None
        self._is_write = False
        self._keeps_values = keeps_values
        self._held_bytes = 0  # of the values in `_results`, which are charged to the connection

    def send_next(self, tries: int = 1) -> None:
        """Submit the next chunk of keys, trying up to `tries` times if the node is overloaded."""
        start, end = self._chunks[self._next]
        self._next += 1
        self._start = start
        self._missing = end - start
        message = self._build_request(start, end)
        self._is_write = isinstance(message, PutRequest | ExecuteRequest)
        _submit(self._conn, message, self._handle_response, self._handle_overload, tries)

    def _handle_overload(self) -> None:
        failure = _OVERLOADED_MIDWAY if self._start else OVERLOADED
        self._handle_response(ErrorResponse(list(range(self._missing)), failure))

    def _handle_response(self, response: ClientResponse) -> None:
        results: Sequence[object]
        match response:
            case GetResponse():
                self._conn.scheduler.reads += len(response.records)
                self._conn.scheduler.misses += sum(
                    record is None or record.value is None for record in response.records
                )
                results = self._hold(response.records)
            case PutResponse():
                results = response.previous or ()
            case ExpireResponse():
                results = response.applied
            case ExecuteResponse():
                results = response.results
                if expired_count := sum(
                    isinstance(entry_results[0], SessionExpired)
                    for entry_results in response.results
                ):
                    self._record_failure(expired_count, SESSION_EXPIRED)
            case ErrorResponse():
                results = ()
                self._record_failure(len(response.entries), response.failure)
            case _:
                raise AssertionError(response)
        for i, result in zip(response.entries, results, strict=False):
            self._results[self._start + i] = cast("T", result)
        self._missing -= len(response.entries)
        if not self._missing:
            self._finish_chunk()

    def _finish_chunk(self) -> None:
        if self._failure is not None or self._next == len(self._chunks):
            self._conn.memory.release(self._held_bytes)
            self._callback(self._final_result())
        elif not self._conn.closed:  # A lost connection's request is no longer in the budget.
            self.send_next(SUBMIT_TRIES)

    def _hold(self, records: Records) -> Records:
        """Charge the values of a partial response, and return the records that are to be kept."""
        if not self._keeps_values:
            return [replace(r, value=b"") if r is not None and r.value else r for r in records]
        if len(self._results) == 1:
            return records  # The callback runs immediately.
        size = sum([len(record.value or b"") for record in records if record is not None])
        if self._failure is None:
            if self._held_bytes + size > limits.redis.REPLY_BYTES_MAX:
                self._failure = _REPLY_TOO_LARGE
            elif self._conn.memory.try_charge(size):
                self._held_bytes += size
                return records
            else:
                self._failure = NO_MEMORY
        self._results = [cast("T", None)] * len(self._results)
        self._conn.memory.release(self._held_bytes)
        self._held_bytes = 0
        return []

    def _record_failure(self, entries: int, failure: Failure) -> None:
        self._failed += entries
        if self._failure is None or failure.kind is ErrorKind.UNKNOWN:
            self._failure = failure

    def _final_result(self) -> list[T] | Failure:
        failure, entries = self._failure, len(self._results)
        if failure is None or entries == 1 or failure in (NO_MEMORY, _REPLY_TOO_LARGE):
            return failure or self._results
        failed = self._failed + entries - self._chunks[self._next - 1][1]
        if failed == entries:
            return failure
        reason = f"{failed} of {entries} keys failed and the others succeeded: {failure.reason}"
        failure = Failure(failure.kind, reason)
        return as_partial_write(failure) if self._is_write else failure


def as_partial_write(failure: Failure) -> Failure:
    """Convert the failure of a partly applied write into an unknown outcome.

    The original error code would promise the client that nothing was written.
    """
    refused = failure.kind in (ErrorKind.EXHAUSTED, ErrorKind.UNAVAILABLE, ErrorKind.TIMEOUT)
    return Failure(ErrorKind.UNKNOWN, failure.reason) if refused else failure


def _split_into_chunks(sizes: Sequence[int]) -> list[tuple[int, int]]:
    """Split keys into (start, end) index ranges that each fit in one message to the node.

    `sizes` holds the number of bytes that each key, with its value, adds to a message.
    """
    chunks: list[tuple[int, int]] = []
    start = chunk_bytes = 0
    for i, size in enumerate(sizes):
        is_full = (
            chunk_bytes + size > limits.api.BATCH_BYTES_MAX
            or i - start == limits.api.REQUEST_KEYS_MAX
        )
        if is_full and i > start:
            chunks.append((start, i))
            start, chunk_bytes = i, 0
        chunk_bytes += size
    return [*chunks, (start, len(sizes))]
