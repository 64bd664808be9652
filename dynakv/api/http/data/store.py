"""The reads and writes of the data routes, as requests to the node.

A failure that the node reports is raised as `ProblemError`.
"""

from base64 import b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Sequence
from hashlib import blake2b
from http import HTTPStatus
from typing import Final, TypeVar

from msgspec import UNSET, UnsetType, msgpack
from msgspec.structs import replace
from starlette.requests import Request

from dynakv import clock, limits
from dynakv.api.common.ranges import decode_cursor, encode_cursor, key_range
from dynakv.api.common.submit import QUEUE_FULL, default_ttl_ms, submit
from dynakv.api.http.data.batching import KeyBatcher
from dynakv.api.http.data.models import (
    GetResult,
    ListOptions,
    ListResult,
    Options,
    Pair,
    ReadOptions,
    WriteOptions,
    WriteResult,
)
from dynakv.api.http.data.parsing import to_json, url_bytes
from dynakv.api.http.problems import ProblemError, quote
from dynakv.core.record import Record, effective_expiry_ms
from dynakv.core.statemachine.commands import (
    Append,
    Applied,
    Condition,
    ConditionFailed,
    Delete,
    Increment,
    InvalidOperation,
    Operation,
    OperationResult,
    Put,
    Read,
    SessionExpired,
)
from dynakv.errors import ErrorKind, Failure, UsageError
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import (
    SESSION_EXPIRED,
    ClientRequest,
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    ListRequest,
    ListResponse,
    PutRequest,
)
from dynakv.reports.text import format_stamp, parse_stamp
from dynakv.transport.memory import NO_MEMORY, RESPONSE_DISCARDED

IDEMPOTENCY_KEY: Final = "idempotency-key"

Write = Put | Delete | Append | Increment
Command = tuple[Operation, ...]  # Operations that a Raft group applies atomically.

_Response = TypeVar("_Response", bound=ClientResponse)


class KeyStore:
    """The data operations of one node. Each takes the HTTP request on whose behalf it runs."""

    def __init__(self, node: ClientHandler) -> None:
        """Submit all requests to `node`."""
        self.node = node
        self._batcher = KeyBatcher(node)

    async def get(
        self, request: Request, keyspace: str, key: bytes, options: ReadOptions
    ) -> Record | None:
        """Return the record of a key, or None if the key has no value."""
        shared = (keyspace, options.level, 0, options.timeout_ms, options.max_age_ms)
        record = await self._batcher.read(request.scope["state"]["caller"], shared, key)
        if record is None or record.value is None:
            return None
        if len(record.value) > limits.http.UNRESERVED_VALUES_BYTES_MAX:
            await reserve_response(request, len(record.value))
        return record

    async def write(
        self,
        request: Request,
        keyspace: str,
        write: Write,
        options: Options,
        condition: Condition | None = None,
    ) -> WriteResult:
        """Apply one write if `condition` holds, and wait until it is durable."""
        if isinstance(write, Put | Delete) and condition is None and not is_idempotent(request):
            assert isinstance(options, WriteOptions)
            stamp = await self._put(request, keyspace, write, options)
            return WriteResult(success=True, stamp=format_stamp(*stamp))
        command = with_condition(write, condition)
        message = self.execute_request(request, keyspace, [command], options)
        results = (await self.call(request, message, ExecuteResponse)).results[0]
        check_results(command, results)
        return write_result(write, results[-1])

    def _put(
        self, request: Request, keyspace: str, write: Put | Delete, options: WriteOptions
    ) -> Awaitable[tuple[int, int]]:
        value, ttl_ms = (write.value, write.ttl_ms) if isinstance(write, Put) else (None, 0)
        stamp = (0, 0) if options.stamp is None else parse_stamp(options.stamp, "stamp")
        shared = (keyspace, options.level, 0, options.timeout_ms, False, options.stamp is not None)
        return self._batcher.write(
            request.scope["state"]["caller"], shared, (write.key, value, ttl_ms, 0, *stamp)
        )

    async def list_page(
        self, request: Request, keyspace: str, options: ListOptions, *, stamps: bool
    ) -> ListResult:
        """Return one page of keys. With `stamps`, each key also has its stamp and expiry."""
        start, end = key_range(*map(url_bytes, (options.prefix, options.start, options.end)))
        after = _decode_cursor(options.cursor)
        message = ListRequest(
            keyspace, start, end, after, options.limit, options.keys_only, options.timeout_ms
        )
        page = await self.call(request, message, ListResponse)
        await reserve_response(request, sum(len(r.key) + len(r.value or b"") for r in page.records))
        pairs = []
        for record in page.records:
            pair = Pair(*to_json(record.key))
            if not options.keys_only:
                pair.value, pair.value_base64 = to_json(record.value or b"")
            if stamps:
                pair.stamp, pair.expires_at_ms = stamp_of(record), _expiry_of(record)
            pairs.append(pair)
        cursor = urlsafe_b64encode(encode_cursor(page.next)).rstrip(b"=").decode()
        return ListResult(pairs, cursor or None)

    async def call(
        self, request: Request, message: ClientRequest, expected: type[_Response]
    ) -> _Response:
        """Submit a request that has one entry, and return the node's response."""
        collector = submit(self.node, message, request.state.caller)
        if collector is None:
            raise ProblemError(QUEUE_FULL)
        (response,) = await collector.parts()
        if isinstance(response, ErrorResponse):
            raise ProblemError(response.failure)
        assert isinstance(response, expected)
        return response

    def execute_request(
        self,
        request: Request,
        keyspace: str,
        commands: list[Command],
        options: Options,
        *,
        returns_values: bool = False,
    ) -> ExecuteRequest:
        """Return the node request that runs commands in a Raft keyspace.

        If the HTTP request has an `Idempotency-Key`, each command gets a request ID that is derived
        from it, so that a retry on any node returns the result of the first attempt.
        """
        if isinstance(options, WriteOptions) and (options.level or options.stamp is not None):
            reason = (
                "level and stamp cannot be combined with a condition, an append, an increment, an"
                " atomic batch or an Idempotency-Key, because these need a keyspace in Raft mode"
            )
            self.node.count_rejection(request.state.caller, ErrorKind.PRECONDITION)
            raise ProblemError(Failure(ErrorKind.PRECONDITION, reason))
        ttl_ms = default_ttl_ms(self.node, keyspace)
        batches = [tuple(_with_ttl(step, ttl_ms) for step in command) for command in commands]
        message = ExecuteRequest(
            keyspace, batches, previous=returns_values, timeout_ms=options.timeout_ms
        )
        if not is_idempotent(request):
            return message
        key = _idempotency_key(request)
        ids = [_request_id(key, command) for command in commands]
        # The node cannot know when the first attempt was made. A retry is therefore recognised for
        # as long as the group stores the result, and is applied again after that.
        return replace(
            message,
            clients=[client for client, _ in ids],
            sequences=[sequence for _, sequence in ids],
            issued_ms=[clock.wall_ms()] * len(ids),
            first_attempt=[True] * len(ids),
        )


async def reserve_response(request: Request, size: int, *, has_written: bool = False) -> None:
    """Wait until the listener has memory and time for a response with `size` bytes of values.

    The node can answer hundreds of reads at once, and encoding them all would block the event loop.

    Raises:
        ProblemError: The memory budget is used up.
    """
    if size > limits.http.UNRESERVED_VALUES_BYTES_MAX and not await request.state.reserve(size):
        if has_written:
            raise ProblemError(RESPONSE_DISCARDED)
        raise ProblemError(NO_MEMORY, HTTPStatus.SERVICE_UNAVAILABLE)


def is_idempotent(request: Request) -> bool:
    """Return True if the request has an `Idempotency-Key` header."""
    return IDEMPOTENCY_KEY.encode() in dict(request.scope["headers"])


def put_request(keyspace: str, writes: Sequence[Put | Delete], options: WriteOptions) -> PutRequest:
    """Return the node request for puts and deletes without conditions, in either keyspace mode."""
    keys = [write.key for write in writes]
    values = [write.value if isinstance(write, Put) else None for write in writes]
    ttls_ms = [write.ttl_ms if isinstance(write, Put) else 0 for write in writes]
    times = writers = None
    if options.stamp is not None:
        stamp_time, writer = parse_stamp(options.stamp, "stamp")
        times, writers = [stamp_time] * len(keys), [writer] * len(keys)
    return PutRequest(
        keyspace,
        keys,
        values,
        ttls_ms if any(ttls_ms) else None,
        times=times,
        writers=writers,
        level=options.level,
        timeout_ms=options.timeout_ms,
    )


def with_condition(operation: Write | Read, condition: Condition | None) -> Command:
    """Return the command that applies an operation only if `condition` holds for its key."""
    if condition is None:
        return (operation,)
    if isinstance(operation, Put | Delete | Read):
        return (replace(operation, condition=condition),)
    return Read(operation.key, condition), operation


def check_results(command: Command, results: Sequence[OperationResult]) -> None:
    """Raise `ProblemError` unless the command was applied."""
    for operation, result in zip(command, results, strict=True):
        if isinstance(result, ConditionFailed):
            raise condition_failed(operation.key)
        if isinstance(result, InvalidOperation):
            raise ProblemError(Failure(ErrorKind.PRECONDITION, result.reason))
        if isinstance(result, SessionExpired):
            raise ProblemError(SESSION_EXPIRED)


def condition_failed(key: bytes) -> ProblemError:
    """Return the error for a condition that does not hold for a key."""
    reason = f"nothing was done: the condition does not hold for the key {quote_key(key)}"
    failure = Failure(ErrorKind.PRECONDITION, reason)
    return ProblemError(failure, HTTPStatus.PRECONDITION_FAILED, "CONDITION_FAILED")


def quote_key(key: bytes) -> str:
    """Return a key in a form that suits an error message."""
    return quote(to_json(key)[0] or key)


def write_result(write: Operation, result: OperationResult) -> WriteResult:
    """Return the response body for a write that a Raft group has applied."""
    assert isinstance(result, Applied)
    return WriteResult(
        success=True,
        stamp=format_stamp(result.time, result.writer),
        length=result.number if isinstance(write, Append) else UNSET,
        number=result.number if isinstance(write, Increment) else UNSET,
    )


def get_result(record: Record | None) -> GetResult:
    """Return the response body for a read."""
    if record is None or record.value is None:
        return GetResult(None, found=False)
    text, raw = to_json(record.value)
    return GetResult(
        text, found=True, value_base64=raw, stamp=stamp_of(record), expires_at_ms=_expiry_of(record)
    )


def stamp_of(record: Record) -> str:
    """Return the stamp of a record's value as text."""
    return format_stamp(record.value_time, record.value_writer)


def _expiry_of(record: Record) -> int | UnsetType:
    return effective_expiry_ms(record) or UNSET


def _with_ttl(operation: Operation, ttl_ms: int) -> Operation:
    if ttl_ms and isinstance(operation, Put | Append | Increment) and not operation.ttl_ms:
        return replace(operation, ttl_ms=ttl_ms)
    return operation


def _idempotency_key(request: Request) -> str:
    key = ",".join(request.headers.getlist(IDEMPOTENCY_KEY))
    if not 1 <= len(key) <= limits.http.IDEMPOTENCY_KEY_BYTES_MAX:
        raise UsageError(
            f"Idempotency-Key has {len(key)} bytes: 1 to {limits.http.IDEMPOTENCY_KEY_BYTES_MAX}"
            " are allowed"
        )
    return key


def _request_id(idempotency_key: str, command: Command) -> tuple[int, int]:
    """Return a client ID and a sequence number, both positive.

    The hash covers the command, so that a reused key never returns another command's result.
    """
    digest = blake2b(msgpack.encode((idempotency_key, command)), digest_size=15).digest()
    return int.from_bytes(digest[:8]) or 1, int.from_bytes(digest[8:]) or 1


def _decode_cursor(cursor: str) -> bytes | None:
    try:
        raw = b64decode(cursor + "=" * (-len(cursor) % 4), b"-_", validate=True)
    except ValueError:
        raise UsageError(
            f"cursor is {quote(cursor)}. Pass the next_cursor of the previous page."
        ) from None
    return decode_cursor(raw)
