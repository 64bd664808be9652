"""The kinds of work that get a span, and the keys that each of them concerns.

The node combines many client requests into one peer message or disk operation, and keeps no record
of which requests those were. Tracking that would slow down every request. The tracer instead
attributes a message to a sampled request if both have a *subject* in common: a key, or the key
range of a list or a count. Subjects stay in memory and never appear in a span.
"""

from collections.abc import Iterable, Iterator
from enum import Flag, auto
from typing import Final

from msgspec import DecodeError, Struct

from dynakv.core.raft.messages import Entry
from dynakv.core.statemachine.commands import RaftCommand
from dynakv.core.statemachine.write_batch import RaftWrite
from dynakv.core.store.operations import CountLive, MergeRecords, ReadRecords, ScanRecords
from dynakv.node.messages.client import (
    CountRequest,
    DataRequest,
    ErrorResponse,
    ExecuteRequest,
    ExpireRequest,
    ExportRequest,
    GetRequest,
    ListRequest,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
)
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.raft import (
    ForwardCountRequest,
    ForwardCountResponse,
    ForwardProposeRequest,
    ForwardProposeResponse,
    ForwardReadRequest,
    ForwardReadResponse,
    ForwardScanRequest,
    ForwardScanResponse,
    RaftBatchRequest,
    RaftResult,
)
from dynakv.node.messages.repair import ReplicaCountRequest
from dynakv.node.messages.replica import (
    KeyStatus,
    ReplicaReadRequest,
    ReplicaReadResponse,
    ReplicaScanRequest,
    ReplicaWriteRequest,
    ReplicaWriteResponse,
)
from dynakv.node.multiraft.group import commands_of

Subject = bytes | tuple[bytes, bytes | None]  # A key, or the start and end of a key range.


class Access(Flag):
    """The ways in which work uses its keys, which keep a get apart from a put of the same key."""

    READ = auto()
    WRITE = auto()
    REPAIR = auto()
    APPLY = auto()  # Committed Raft commands are applied to the rows.


class Work(Struct, frozen=True, gc=False):
    """The part of a peer message or a disk operation that concerns one keyspace."""

    name: str  # The name of the span.
    access: Access
    keyspace: int
    subjects: list[Subject]


RAFT_APPEND: Final = "raft append"

# The messages whose subjects are their `keys`, and those whose subject is a key range.
_KEY_READS: Final[dict[type, str]] = {
    ReplicaReadRequest: "replica read",
    ForwardReadRequest: "raft read",
    ReadRecords: "disk read",
}
_RANGE_READS: Final[dict[type, str]] = {
    ReplicaScanRequest: "replica scan",
    ReplicaCountRequest: "replica count",
    ForwardScanRequest: "raft scan",
    ForwardCountRequest: "raft count",
    ScanRecords: "disk scan",
    CountLive: "disk count",
}
_ANY_WRITE: Final = Access.WRITE | Access.APPLY


def describe_request(request: DataRequest) -> tuple[str, Access, list[Subject]]:  # noqa: PLR0911
    """Return a client request's operation name, the accesses that it can cause and its subjects."""
    reads = Access.READ | Access.REPAIR
    match request:
        case GetRequest():
            return "get", reads, [*request.keys]
        case PutRequest():
            name = "put" if any(value is not None for value in request.values) else "delete"
            return name, _ANY_WRITE | reads if request.previous else _ANY_WRITE, [*request.keys]
        case ExpireRequest():
            return "expire", _ANY_WRITE | reads, [*request.keys]
        case ExecuteRequest():
            return "execute", _ANY_WRITE, [op.key for batch in request.batches for op in batch]
        case RestoreRequest():
            return "restore", _ANY_WRITE, [record.key for record in request.records]
        case ReplicateRequest():
            return "replicate", Access.WRITE, [request.key]
        case ExportRequest():
            return "export", Access.READ, []
        case ListRequest() | CountRequest():
            name = "list" if isinstance(request, ListRequest) else "count"
            return name, Access.READ, [(request.start, request.end)]


def accesses_caused_by(work: Work) -> Access:
    """Return the accesses that a node makes when it serves a peer's message."""
    if work.access is Access.READ:
        return Access.READ
    # A follower applies a Raft entry only after a later message has reported its commit.
    return Access.WRITE if work.name == RAFT_APPEND else _ANY_WRITE


def find_work(message: object) -> Iterator[Work]:
    """Yield the keys that a peer message or a disk operation reads or writes, as `Work` items.

    The tracer uses them to find the client requests that the message serves. Messages that serve no
    client request, such as heartbeats, yield nothing.
    """
    match message:
        case ReplicaReadRequest() | ForwardReadRequest() | ReadRecords():
            yield Work(_KEY_READS[type(message)], Access.READ, message.keyspace, [*message.keys])
        case (
            ReplicaScanRequest()
            | ReplicaCountRequest()
            | ForwardScanRequest()
            | ForwardCountRequest()
            | ScanRecords()
            | CountLive()
        ):
            key_range = (message.start, message.end)
            yield Work(_RANGE_READS[type(message)], Access.READ, message.keyspace, [key_range])
        case ReplicaWriteRequest(watermarks=None):
            keys: list[Subject] = [record.key for record in message.records]
            yield Work("replica write", Access.WRITE, message.keyspace, keys)
        case ReplicaWriteRequest():
            keys = [record.key for record in message.records]
            yield Work("replica repair", Access.REPAIR, message.keyspace, keys)
        case MergeRecords():
            keys = [record.key for record in message.records]
            yield Work("commit", Access.WRITE, message.keyspace, keys)
        case _:
            yield from _find_raft_writes(message)


def _find_raft_writes(message: object) -> Iterator[Work]:
    match message:
        case ForwardProposeRequest():
            yield Work("raft propose", Access.WRITE, message.keyspace, _keys(message.commands))
        case RaftBatchRequest():
            for keyspace, part in zip(message.keyspaces, message.messages, strict=True):
                if part.entries:
                    yield Work(RAFT_APPEND, Access.WRITE, keyspace, _logged_keys(part.entries))
        case RaftWrite():
            for write in message.writes:
                if write.entries:
                    yield Work("commit", Access.WRITE, write.keyspace, _logged_keys(write.entries))
                if write.commands:
                    yield Work("raft apply", Access.APPLY, write.keyspace, _keys(write.commands))
        case _:
            pass


def _keys(commands: Iterable[RaftCommand]) -> list[Subject]:
    return [operation.key for command in commands for operation in command.operations]


def _logged_keys(entries: Iterable[Entry]) -> list[Subject]:
    try:
        return [key for entry in entries for key in _keys(commands_of(entry))]
    except DecodeError:
        return []  # The node rejects this message of a faulty peer.


def find_error(response: object) -> str:
    """Return the code of the first error in a response, or an empty string if there is none.

    The text of an error is not used, because it can contain a key.
    """
    statuses: Iterable[KeyStatus | RaftResult] = ()
    match response:
        case ErrorResponse():
            return response.failure.kind.value
        case PeerFailure():
            return response.reason.name.lower()
        case ReplicaWriteResponse() | ReplicaReadResponse() | ForwardProposeResponse():
            statuses = response.statuses or ()
        case ForwardReadResponse() | ForwardScanResponse() | ForwardCountResponse():
            statuses = (response.status,)
        case _:
            pass
    return next((s.name.lower() for s in statuses if s.name not in ("OK", "DIGEST")), "")
