"""The client's state for one read or write, from its submission through all of its attempts.

An operation is a read or a write of one key, or one atomic batch (such as a transaction) in a Raft
keyspace. `client/dispatcher.py` sends many operations together in one Pipeline RPC.
"""

import asyncio
import sys
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dynakv.client.request_ids import SequenceWindow
from dynakv.client.results import Entry

if TYPE_CHECKING:
    from opentelemetry.trace import Span

    from dynakv.v1 import kvstore_pb2 as pb


PER_KEY_BYTES: Final = 32  # Approximate protobuf overhead per key.


def sampled_span() -> "Span | None":
    """Return the application's current span if its trace is sampled, and otherwise None."""
    # An application that has not imported OpenTelemetry has no span, and the import is slow.
    get_current_span = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    if get_current_span is None:
        return None
    span: Span = get_current_span()
    return span if span.get_span_context().trace_flags.sampled else None


class OperationKind(IntEnum):
    """The type of an operation.

    Concurrent operations that share one request are sorted in this order, so that all operations of
    the same kind are adjacent and can be encoded together.
    """

    GET = 0
    PUT = 1
    DELETE = 2
    EXPIRE = 3
    PERSIST = 4
    EXECUTE = 5  # An atomic batch in a Raft keyspace, with a request ID.


class RequestOptions(NamedTuple):
    """The options that apply to all keys of a request, such as the keyspace and consistency level.

    Two operations can be sent in the same request only if their options are equal.
    """

    keyspace: str
    level: int  # The protobuf number of the consistency level.
    r: int = 0
    w: int = 0
    previous: bool = False
    max_age_ms: int = -1  # Maximum staleness of Raft reads. -1 means linearizable.


class Operation:
    """A read or write of one key, or one atomic batch, together with its retry state.

    Two invariants make retries safe:

    * In a leaderless keyspace, a put or a delete gets its HLC `timestamp` before the first attempt.
      The timestamp changes only while `may_be_applied` is false, so that one write is never stored
      under two different versions. A `fail_fast` client assigns no timestamp, and does not retry a
      write that may have been applied.
    * In a Raft keyspace, every write is an EXECUTE (an atomic batch). The `sequence` number of its
      request ID is set before the first attempt and never changes, so that the Raft group
      recognizes a retry.
    """

    __slots__ = (
        "attempt_timeout_ms",
        "attempts",
        "batch_keys_max",
        "convert_entry",
        "deadline_ms",
        "decode",
        "endpoints_to_avoid",
        "expires_at_ms",
        "future",
        "is_counted",
        "is_restamped",
        "issued_ms",
        "keep_ttl",
        "key",
        "kind",
        "may_be_applied",
        "operations",
        "options",
        "original_kind",
        "parent_span",
        "sequence",
        "sequence_window",
        "size_bytes",
        "timestamp",
        "tried",
        "ttl_ms",
        "value",
    )

    def __init__(
        self,
        kind: OperationKind,
        key: bytes,
        options: RequestOptions,
        future: "asyncio.Future[Any]",
        deadline_ms: int,
        attempt_timeout_ms: int,
        *,
        value: bytes = b"",
    ) -> None:
        """Create an operation that has not been sent yet. `future` gets its result or error."""
        self.kind = kind
        self.key = key
        self.options = options
        self.future = future
        self.deadline_ms = deadline_ms  # Monotonic time after which no attempt may run.
        self.attempt_timeout_ms = attempt_timeout_ms
        self.value = value
        self.size_bytes = len(key) + len(value) + PER_KEY_BYTES
        self.ttl_ms = 0
        self.expires_at_ms = 0
        self.keep_ttl = False
        # Converts the entry or tombstone of a read to its result. Default: the value.
        self.convert_entry: Callable[[Entry | None], Any] | None = None
        self.timestamp = 0  # HLC timestamp of the stamp. 0 lets the coordinator assign one.
        self.attempts = 0
        self.tried: tuple[str, ...] = ()  # Endpoints of the failed attempts.
        # Endpoints that the next attempt should avoid.
        self.endpoints_to_avoid: tuple[str, ...] = ()
        # Most keys of a request that includes this operation. 0 means no limit.
        self.batch_keys_max = 0
        self.may_be_applied = False  # True once an attempt has had an unknown outcome.
        self.is_restamped = False
        self.is_counted = False  # True while it counts towards `Dispatcher.unfinished`.
        self.operations: Sequence[pb.Operation] = ()  # The contents of an EXECUTE's atomic batch.
        # The original kind, if a plain write was converted to an EXECUTE.
        self.original_kind: OperationKind | None = None
        self.decode: Callable[[Sequence[pb.OperationResult]], Any] | None = None
        self.sequence_window: SequenceWindow | None = None  # Issued its request ID.
        self.sequence = 0  # Sequence number of the request ID. 0 until one is assigned.
        self.issued_ms = 0  # Cluster time at which the request ID was assigned.
        self.parent_span = sampled_span()  # The application's span, if it traces this call.

    @property
    def is_read(self) -> bool:
        """True if the operation writes nothing, so that a retry is always safe."""
        return self.kind is OperationKind.GET

    @property
    def is_idempotent(self) -> bool:
        """True if a retry cannot apply the write twice, thanks to its timestamp or request ID."""
        return bool(self.timestamp or (self.sequence and self.kind is OperationKind.EXECUTE))
