"""The requests that clients send to a node, and their responses.

The gRPC, Redis and HTTP APIs all translate their requests into these messages.

    PutRequest        -> PutResponse
    GetRequest        -> GetResponse
    ExpireRequest     -> ExpireResponse
    ListRequest       -> ListResponse
    CountRequest      -> CountResponse
    ExportRequest     -> ExportResponse
    ExecuteRequest    -> ExecuteResponse   (Raft keyspaces only)
    ReplicateRequest  -> PutResponse       (leaderless keyspaces only)
    RestoreRequest    -> RestoreResponse   (staging keyspaces only)
    LayoutChange      -> ChangeResponse    (defined in `core/topology/changes.py`)

A request consists of entries, usually one per key, and is answered by one or more responses. The
`entries` field of a response lists the indices of the entries that it answers. Every entry is
answered exactly once, either by the response above or by an `ErrorResponse`.

In every request, a `timeout_ms` of 0 selects the node's default timeout.
"""

from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Operation, OperationResult
from dynakv.core.topology.changes import LayoutChange
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import ErrorKind, Failure

KEEP_EXPIRY: Final = -1  # In `PutRequest.expiries_ms`: keep the key's current expiry.

# The error that the APIs return when the result of a Raft command is `SessionExpired`.
SESSION_EXPIRED: Final = Failure(
    ErrorKind.UNKNOWN,
    "the outcome is unknown: the request may have been applied, but its result is no longer stored",
)

# The error for the keys of a `PutRequest` whose previous values exceed its `ResponseBudget`.
RESPONSE_FULL: Final = Failure(
    ErrorKind.EXHAUSTED,
    "nothing was written: the previous values of the request's other keys fill the response"
    f" (at most {limits.api.REQUEST_BYTES_MAX} bytes). Send fewer keys per request.",
)


class ResponseBudget(Struct, gc=False):
    """The number of bytes that one response to a client may still spend on previous values.

    A value that was overwritten cannot be read again, and gRPC discards a response that is too
    large as a whole. An API that combines several `PutRequest`s into one response therefore gives
    all of them the same budget.
    """

    # The default is half of the largest gRPC message, which leaves space for the other fields.
    remaining_bytes: int = limits.api.REQUEST_BYTES_MAX

    def reserve(self, size: int) -> bool:
        """Take `size` bytes from the budget. Return False and take nothing if they do not fit."""
        fits = size <= self.remaining_bytes
        if fits:
            self.remaining_bytes -= size
        return fits


# --- requests --------------------------------------------------------------------------------


class PutRequest(Struct, frozen=True, gc=False):
    """A request to write or delete keys. The lists are parallel, and a key may occur repeatedly.

    The first of these rules that applies sets the expiry of `keys[i]`:

    1. If `expiries_ms[i]` is positive, it is the expiry in Unix milliseconds.
    2. If `expiries_ms[i]` is `KEEP_EXPIRY`, the key keeps its current expiry.
    3. If `ttls_ms[i]` is positive, the key expires after that time on the coordinator's clock.
    4. Otherwise the request sets no expiry.
    """

    keyspace: str
    keys: list[bytes]
    values: list[bytes | None]  # None deletes the key.
    ttls_ms: list[int] | None = None
    expiries_ms: list[int] | None = None
    # The HLC timestamps and writer IDs that the client chose. If None, the node assigns them.
    times: list[int] | None = None
    writers: list[int] | None = None
    level: ConsistencyLevel | None = None  # None selects the keyspace's default.
    w: int = 0  # The number of replicas to wait for. If positive, it overrides `level`.
    previous: bool = False  # Also return the value that each key had before.
    timeout_ms: int = 0
    # For deletes with `previous`: the caller only needs to know whether each key had a value.
    existence_only: bool = False
    # Limits the size of the previous values. If None, this request gets a budget of its own.
    budget: ResponseBudget | None = None


class GetRequest(Struct, frozen=True, gc=False):
    """A request to read keys."""

    keyspace: str
    keys: list[bytes]
    level: ConsistencyLevel | None = None  # None selects the keyspace's default.
    r: int = 0  # The number of replicas to read. If positive, it overrides `level`.
    timeout_ms: int = 0
    # For Raft keyspaces only: accept a result that is this stale. None means a linearizable read.
    max_age_ms: int | None = None


class ExpireRequest(Struct, frozen=True, gc=False):
    """A request to change the expiry of existing keys.

    If `expiries_ms[i]` is positive, it is the new expiry of `keys[i]` in Unix milliseconds.
    Otherwise, if `ttls_ms[i]` is positive, the key expires after that time. Otherwise its expiry is
    removed.
    """

    keyspace: str
    keys: list[bytes]
    ttls_ms: list[int] | None = None
    expiries_ms: list[int] | None = None
    level: ConsistencyLevel | None = None
    w: int = 0
    timeout_ms: int = 0


class ListRequest(Struct, frozen=True, gc=False):
    """A request for one page of live keys in key order.

    The page is not a snapshot. Each key is read at some time between the request and the response.
    """

    keyspace: str
    start: bytes = b""  # The lowest key to return.
    end: bytes | None = None  # Return only keys below this one. None means no upper bound.
    after: bytes | None = None  # Continue after this key, which is `next` of the previous page.
    limit: int = 0  # The maximum number of keys. 0 means as many as fit in a page.
    keys_only: bool = False  # Return the records with empty values.
    timeout_ms: int = 0
    groups: list[int] | None = None  # List only these shard groups.


class CountRequest(Struct, frozen=True, gc=False):
    """A request to count the live keys in the next few shard groups (token ranges) of a keyspace.

    `node/request/count_progress.py` describes how these requests add up to a complete count.
    """

    keyspace: str
    first_group: int = 0  # The group to start with, which is `next` of the previous response.
    timeout_ms: int = 0
    start: bytes = b""  # The lowest key to count.
    end: bytes | None = None  # Count only keys below this one. None means no upper bound.


class ExportRequest(Struct, frozen=True, gc=False):
    """A backup's request for one page of the live records of a shard group (`node/export.py`)."""

    keyspace: str
    keyspace_id: int  # The request fails if the name now belongs to another keyspace.
    group: int
    cursor: bytes = b""  # `next_cursor` of the previous page, or empty for the first page.
    timeout_ms: int = 0


class ExecuteRequest(Struct, frozen=True, gc=False):
    """A request to run atomic batches of operations in a Raft keyspace.

    The other requests also work in Raft keyspaces. This one adds what only Raft keyspaces support:
    conditions, appends, increments, atomic batches and request IDs. The operations and their
    results are defined in `core/statemachine/commands.py`.

    All keys of a batch must belong to one shard group (token range), which a hash tag can ensure. A
    batch is applied completely or not at all. Responses refer to a batch by its index.

    The lists are parallel. `clients[i]` and `sequences[i]` form the request ID of `batches[i]`. A
    retry with the same ID, sent to any node, returns the result of the first attempt. If `clients`
    is None or the client ID is 0, the node assigns an ID, so that its own retries are applied
    exactly once.
    """

    keyspace: str
    batches: list[tuple[Operation, ...]]
    clients: list[int] | None = None  # A random uint64 for each client instance.
    sequences: list[int] | None = None  # Increases for each client, starting at 1.
    # The client no longer waits for responses to sequence numbers below this one.
    settled_below: list[int] | None = None
    issued_ms: list[int] | None = None  # The client's wall clock at the entry's first attempt.
    previous: bool = False  # Also return records that were replaced, deleted or failed a condition.
    timeout_ms: int = 0
    first_attempt: list[bool] | None = None  # True if no earlier attempt can have been applied.
    # The values were read from this cluster, so they may exceed the size that a client may send.
    copies_values: bool = False


class ReplicateRequest(Struct, frozen=True, gc=False):
    """A request to merge one record into the receiving node's replica, without a quorum."""

    keyspace: str
    key: bytes
    value: bytes | None  # None deletes the key.
    timestamp: int  # The HLC timestamp of the record.
    expiry_ms: int = 0  # Unix time in ms. 0 selects the keyspace's default TTL.
    timeout_ms: int = 0


class RestoreRequest(Struct, frozen=True, gc=False):
    """A request to write live records from a backup into a staging keyspace."""

    keyspace: str  # Used only in metrics and logs.
    keyspace_id: int
    records: list[Record]
    timeout_ms: int = 0


DataRequest = (
    PutRequest
    | GetRequest
    | ExpireRequest
    | ListRequest
    | CountRequest
    | ExportRequest
    | ExecuteRequest
    | ReplicateRequest
    | RestoreRequest
)
ClientRequest = DataRequest | LayoutChange


def count_entries(request: ClientRequest) -> int:
    """Return the number of separately answered items in a request: its keys or atomic batches.

    Any other request, and a request without keys, counts as one item.
    """
    match request:
        case PutRequest() | GetRequest() | ExpireRequest():
            return max(len(request.keys), 1)
        case RestoreRequest():
            return max(len(request.records), 1)
        case ExecuteRequest():
            return max(len(request.batches), 1)
        case _:
            return 1


# --- responses -------------------------------------------------------------------------------


class PutResponse(Struct, frozen=True, gc=False):
    """The confirmation that some keys of a `PutRequest` are durable on enough replicas.

    `entries` holds the indices of these keys in the request. `times` and `writers` give the version
    of each write: its HLC timestamp and its writer ID.
    """

    entries: list[int]
    times: list[int]
    writers: list[int]
    # If requested, the previous record of each key, or None for a key that had no live value.
    previous: list[Record | None] | None


class GetResponse(Struct, frozen=True, gc=False):
    """The records of some keys of a `GetRequest`. `entries` holds the indices of these keys."""

    entries: list[int]
    records: list[Record | None]  # None or a tombstone if the key has no value.
    leader: str = ""  # For Raft keyspaces: the node that leads the entries' groups, if known.


class ExpireResponse(Struct, frozen=True, gc=False):
    """The result for some keys of an `ExpireRequest`. `entries` holds the indices of these keys."""

    entries: list[int]
    applied: list[bool]  # True if the key had a live value and now has the requested expiry.


class ListResponse(Struct, frozen=True, gc=False):
    """One page of live records in key order.

    A page can be empty without being the last one, if all keys that it covers were deleted or have
    expired.
    """

    entries: list[int]
    records: list[Record]
    next: bytes | None  # The key to continue after, or None on the last page.


class CountResponse(Struct, frozen=True, gc=False):
    """The number of live keys in the shard groups (token ranges) that a `CountRequest` covered."""

    entries: list[int]
    keys: int  # The total of the groups that could be counted.
    # The groups whose replicas disagree or did not respond in time. `keys` does not include them.
    diverged_groups: list[int]
    next: int | None  # The group to continue with, or None if these were the last groups.
    expiring: int = 0  # The number of counted keys that have an expiry.


class ExportResponse(Struct, frozen=True, gc=False):
    """One page of live records, in no particular order. It can be empty without being the last."""

    entries: list[int]
    records: list[Record]
    next_cursor: bytes  # Empty on the last page.
    raft_index: int = 0  # The log index at which a Raft group is read.
    view_lost: bool = False  # The Raft group must be exported again from its first page.


class ExecuteResponse(Struct, frozen=True, gc=False):
    """The results of some committed batches of an `ExecuteRequest`.

    `entries` holds the indices of these batches in the request.
    """

    entries: list[int]
    results: list[tuple[OperationResult, ...]]  # For each entry, one result per operation.
    # The node that leads the entries' groups, if known. Sending the next request there saves a hop.
    leader: str = ""


class RestoreResponse(Struct, frozen=True, gc=False):
    """The confirmation that some records of a `RestoreRequest` are durable on enough replicas."""

    entries: list[int]


class ChangeResponse(Struct, frozen=True, gc=False):
    """The confirmation that all reachable nodes have applied a change of members or keyspaces."""

    entries: list[int]
    epoch: int  # The epoch of the layout that contains the change.
    keyspace_id: int


class ErrorResponse(Struct, frozen=True, gc=False):
    """The error for those keys or atomic batches of a client request that failed for one reason.

    `entries` holds their indices in the request. The kind of the failure says whether they were
    rejected without any effect or have an unknown outcome.
    """

    entries: list[int]
    failure: Failure
    leader: str = ""  # For Raft keyspaces: the node that leads the entries' groups, if known.


ClientResponse = (
    PutResponse
    | GetResponse
    | ExpireResponse
    | ListResponse
    | CountResponse
    | ExportResponse
    | ExecuteResponse
    | RestoreResponse
    | ChangeResponse
    | ErrorResponse
)
