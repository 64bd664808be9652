"""The state of one single-key operation, from its submission through all of its attempts."""

import asyncio
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dynakv.client.request_ids import SequenceWindow

if TYPE_CHECKING:
    from dynakv.v1 import kvstore_pb2 as pb


PER_KEY_BYTES: Final = 32  # Approximate protobuf overhead per key.


class OperationKind(IntEnum):
    """The type of an operation. Steps of concurrent operations are sent in this order."""

    GET = 0
    PUT = 1
    DELETE = 2
    EXPIRE = 3
    PERSIST = 4
    EXECUTE = 5  # An atomic batch in a Raft keyspace, with a request ID.


class RequestOptions(NamedTuple):
    """The options that apply to all keys of a request. Only equal options can share a request."""

    keyspace: str
    level: int  # The protobuf number of the consistency level.
    r: int = 0
    w: int = 0
    previous: bool = False
    max_age_ms: int = -1  # Maximum staleness of Raft reads. -1 means linearizable.


class Operation:
    """A read or write of one key, or one atomic batch, together with its retry state.

    Invariants: a put or a delete gets its `time` before the first attempt, and `time` changes only
    while `may_be_applied` is false. One logical write therefore never exists under two stamps. In a
    Raft keyspace every write is an EXECUTE, whose `sequence` is set before the first attempt and
    never changes.
    """

    __slots__ = (
        "attempt_ms",
        "attempts",
        "avoided",
        "batch_max",
        "deadline_ms",
        "decode",
        "done",
        "expires_at_ms",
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
        "sequence",
        "size_bytes",
        "time",
        "tried",
        "ttl_ms",
        "value",
        "wants_entry",
        "window",
    )

    def __init__(
        self,
        kind: OperationKind,
        key: bytes,
        options: RequestOptions,
        done: "asyncio.Future[Any]",
        deadline_ms: int,
        attempt_ms: int,
        *,
        value: bytes = b"",
    ) -> None:
        """Create an operation. The future `done` receives its result or error."""
        self.kind = kind
        self.key = key
        self.options = options
        self.done = done
        self.deadline_ms = deadline_ms  # Monotonic time after which no attempt may run.
        self.attempt_ms = attempt_ms
        self.value = value
        self.size_bytes = len(key) + len(value) + PER_KEY_BYTES
        self.ttl_ms = 0
        self.expires_at_ms = 0
        self.keep_ttl = False
        self.wants_entry = False
        self.time = 0  # HLC timestamp of the stamp. 0 lets the coordinator assign one.
        self.attempts = 0
        self.tried: tuple[str, ...] = ()  # Endpoints of the failed attempts.
        self.avoided: tuple[str, ...] = ()  # Endpoints that the next attempt should avoid.
        self.batch_max = 0  # Maximum size of a batch that contains it. 0 means no limit.
        self.may_be_applied = False  # True once an attempt has had an unknown outcome.
        self.is_restamped = False
        self.is_counted = False  # True while it counts towards `Dispatcher.unfinished`.
        self.operations: Sequence[pb.Operation] = ()  # The contents of an EXECUTE's atomic batch.
        # The original kind, if a plain write was converted to an EXECUTE.
        self.original_kind: OperationKind | None = None
        self.decode: Callable[[Sequence[pb.OperationResult]], Any] | None = None
        self.window: SequenceWindow | None = None  # The window that issued its request ID.
        self.sequence = 0  # Sequence number of the request ID. 0 until one is assigned.
        self.issued_ms = 0  # Cluster time at which the request ID was assigned.

    @property
    def is_read(self) -> bool:
        """True if the operation writes nothing, so that a retry is always safe."""
        return self.kind is OperationKind.GET

    @property
    def is_idempotent(self) -> bool:
        """True if the write has a stamp or a request ID, which makes a retry idempotent."""
        return bool(self.time or (self.sequence and self.kind is OperationKind.EXECUTE))
