"""Fitting the results of a pipeline into one gRPC message.

gRPC discards a response that is too large, and a value that a write replaced or deleted cannot be
read again. A response therefore includes as many of these values as fit:

* In a Raft keyspace, the results of the atomic batches that do not fit are cached on this node for
  a few seconds, keyed by request ID, and the client fetches them by retrying here. The Raft group
  itself keeps only a few large results for retries.
* A leaderless keyspace has no request IDs. The pipeline's reads get an error to make space for the
  replaced values, because a read can be repeated.

Values that exceed the whole message are discarded as they arrive (`ReadLimit`).
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from dynakv import limits
from dynakv.core.statemachine.overflow import OverflowResults
from dynakv.core.statemachine.sessions import returned_value_bytes
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.client import (
    ClientResponse,
    ErrorResponse,
    ExecuteRequest,
    ExecuteResponse,
    GetResponse,
    PutResponse,
)

RESULT_TOO_LARGE: Final = Failure(
    ErrorKind.UNKNOWN,
    "the batch was applied, but its returned values did not fit in the response. Retry it on "
    "this node with the same request ID to fetch them.",
)
_READ_AGAIN: Final = Failure(
    ErrorKind.EXHAUSTED,
    "the values that were read did not fit in the response together with its other values. Retry "
    "the read.",
)
# The total size of the values in a response. The rest of the message is left for stamps and errors.
_VALUES_BYTES_MAX: Final = limits.transport.MESSAGE_BYTES_MAX - (1 << 20)
# The total size of the values that batches return. One batch may use all of it.
_RESULT_BYTES_MAX: Final = limits.api.REQUEST_BYTES_MAX

# The keyspace, the first key of a batch, the client ID and sequence number of its request ID, and
# the user. Cached results do not pass authorization again, so only their own user may fetch them.
_ResultKey = tuple[str, bytes, int, int, str]


class ReadLimit:
    """The size of the values that the reads of one Pipeline call may still collect."""

    __slots__ = ("_remaining_bytes",)

    def __init__(self) -> None:
        """Start with the size of one response."""
        self._remaining_bytes = _VALUES_BYTES_MAX

    def fit(self, part: ClientResponse) -> list[ClientResponse]:
        """Return a partial response, with an error in place of the values that do not fit."""
        if not isinstance(part, GetResponse):
            return [part]
        size = _value_bytes(part)
        if size <= self._remaining_bytes:
            self._remaining_bytes -= size
            return [part]
        kept, rejected = GetResponse([], [], part.leader), ErrorResponse([], _READ_AGAIN)
        for entry, record in zip(part.entries, part.records, strict=True):
            size = 0 if record is None else len(record.value or b"")
            if size <= self._remaining_bytes:
                self._remaining_bytes -= size
                kept.entries.append(entry)
                kept.records.append(record)
            else:
                rejected.entries.append(entry)
        return [kept, rejected] if kept.entries else [rejected]


class OverflowCache:
    """Results of atomic batches that did not fit in a response, kept for the client's retry."""

    __slots__ = ("_results",)

    def __init__(self) -> None:
        """Create an empty cache."""
        self._results = OverflowResults[_ResultKey, ExecuteResponse]()

    def take(
        self, message: ExecuteRequest, skip: Sequence[int], user: str = ""
    ) -> list[ClientResponse]:
        """Remove and return the results cached for an earlier attempt of a request's batches.

        `skip` holds the indexes of the batches to leave out.
        """
        if not self._results:
            return []
        keys = dict(enumerate(_result_keys(message, user)))
        for entry in skip:
            del keys[entry]
        found = [(entry, self._results.take(key)) for entry, key in keys.items()]
        return [
            ExecuteResponse([i], result.results, result.leader)
            for i, result in found
            if result is not None
        ]

    def fit(self, steps: Sequence[tuple[object, list[ClientResponse]]], user: str = "") -> int:
        """Shrink the responses to a Pipeline call in place, so that they fit in one gRPC message.

        `steps` pairs each request of the pipeline with the node's responses to it. A result that
        does not fit is replaced by an error that tells the client to retry. Return the total size
        of the values that remain.
        """
        _reject_excess_reads([parts for _, parts in steps])
        remaining = _RESULT_BYTES_MAX - sum(
            _value_bytes(part) for _, parts in steps for part in parts
        )
        for message, parts in steps:
            if isinstance(message, ExecuteRequest):
                remaining = self._fit_step(_result_keys(message, user), parts, remaining)
        return _RESULT_BYTES_MAX - remaining

    def _fit_step(self, keys: list[_ResultKey], parts: list[ClientResponse], remaining: int) -> int:
        """Keep one request's batch results in the response, up to `remaining` bytes.

        The other results move to the cache and are replaced by an error. Return the number of bytes
        that are still free.
        """
        deferred: list[int] = []
        for position, part in enumerate(parts):
            if not isinstance(part, ExecuteResponse):
                continue
            included = ExecuteResponse([], [], part.leader)
            for entry, results in zip(part.entries, part.results, strict=True):
                size = sum(map(returned_value_bytes, results))
                has_id = bool(keys[entry][2])
                if size and size > remaining < _RESULT_BYTES_MAX and has_id:
                    deferred.append(entry)
                    result = ExecuteResponse([entry], [results], part.leader)
                    self._results.put(keys[entry], result, size)
                else:
                    remaining -= size
                    included.entries.append(entry)
                    included.results.append(results)
            parts[position] = included
        if deferred:
            parts.append(ErrorResponse(deferred, RESULT_TOO_LARGE))
            cache, loop = self._results, asyncio.get_running_loop()
            loop.call_later(
                limits.raft.OVERFLOW_RESULT_TTL_MS / 1000, cache.expire_up_to, cache.last_serial
            )
        return remaining


def _reject_excess_reads(responses: Sequence[list[ClientResponse]]) -> None:
    """Replace read results by errors where a pipeline's response would be too large.

    This makes space for the old values that puts return, which cannot be read again. It does
    nothing if the puts return no values.
    """
    previous_bytes = sum(
        _value_bytes(p) for parts in responses for p in parts if isinstance(p, PutResponse)
    )
    remaining = _VALUES_BYTES_MAX - previous_bytes
    for parts in responses if previous_bytes else ():
        for position, part in enumerate(parts):
            if isinstance(part, GetResponse):
                size = _value_bytes(part)
                if size > remaining:
                    parts[position] = ErrorResponse(part.entries, _READ_AGAIN)
                else:
                    remaining -= size


def _result_keys(message: ExecuteRequest, user: str) -> list[_ResultKey]:
    """Return the cache key of each batch. The client ID is 0 if the batch has no request ID."""
    count = len(message.batches)
    clients, sequences = message.clients or [0] * count, message.sequences or [0] * count
    keys = [batch[0].key if batch else b"" for batch in message.batches]
    return [
        (message.keyspace, *request_key, user)
        for request_key in zip(keys, clients, sequences, strict=True)
    ]


def _value_bytes(part: ClientResponse) -> int:
    """Return the total size of the values in the response to a get or a put, and otherwise 0."""
    records = part.records if isinstance(part, GetResponse) else ()
    if isinstance(part, PutResponse):
        records = part.previous or ()
    return sum(len(record.value or b"") for record in records if record is not None)
