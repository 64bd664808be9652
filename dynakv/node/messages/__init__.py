"""How much one answer to a client may still show of what its writes replaced.

A value that was replaced cannot be asked for again, and gRPC throws away an answer that is too
large as a whole. So whoever sends several messages for one answer gives them the same room.

What clients and nodes say to count keys; part of the language of `node/messages/__init__.py`.

CountKeys    answered by KeysCounted, Refused     a client asks a node
CountGroups  answered by LiveCounted, Failed      a node asks replicas (`core/store/operations.py`)

Everything a node is asked and everything it answers; the one language of all doors.

Messages carry lists of keys, parallel column by column: one operation, one deadline and one ask per
peer serve many keys. Three families:

    clients  -> node   Put Get Expire List     answered by Stored Found Expired Listed, Refused
                       Execute                 answered by Executed, Refused
                       (`node/messages/raft.py`) CountKeys               answered by KeysCounted
                       (`node/messages/__init__.py`) core.layout_changes.LayoutChange    answered by
                       Changed, Refused
    node    <-> peers  Save Load Scan Beat     answered by Saved Loaded Scanned Beaten, Failed
                       Compare ScanLeaves      answered by Compared LeavesScanned, Failed
                       CountGroups             answered by LiveCounted, Failed
                       Fence RaiseFloor        answered by Fenced FloorRaised, Failed
                       ChangeLayout TellMoves      answered by LayoutChanged MovesTold, Failed
                       AdoptLayout FetchLayout     answered by LayoutAdopted LayoutFetched, Failed
                       Probe ProbeFor Sync     answered by Probed ProbedFor Sync, Failed
    node     -> STORE  core.table.Operation and reads          answered by core.table replies

A client's message is answered in one or more parts; each names its entries (indices into the
message's columns) and every entry is answered exactly once. A peer's ask ends in exactly one reply.
"""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.gossip.messages import Ack, GossipRequest, Ping, PingReq, PingReqAck, PushPull
from dynakv.core.record import Record
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import CountLiveResult
from dynakv.core.topology.changes import LayoutChange
from dynakv.core.topology.layout import ConsistencyLevel
from dynakv.errors import Failure
from dynakv.node.messages.raft import ExecuteRequest, ExecuteResponse, RaftRequest, RaftResponse
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
    KeyDigestsRequest,
    KeyDigestsResponse,
    MerkleCompareRequest,
    MerkleCompareResponse,
    ReplicaCountRequest,
)
from dynakv.node.messages.topology import (
    ChangeResponse,
    FetchLayoutRequest,
    FetchLayoutResponse,
    ProposeLayoutRequest,
    ProposeLayoutResponse,
    PushLayoutRequest,
    PushLayoutResponse,
    RebalanceStatusRequest,
    RebalanceStatusResponse,
)


class ResponseBudget(Struct, gc=False):
    """The room of one answer."""

    # half of a message: the rest of it needs room too
    remaining_bytes: int = limits.api.REQUEST_BYTES_MAX

    def reserve(self, size: int) -> bool:
        """Take room for a value, if there is as much."""
        fits = size <= self.remaining_bytes
        if fits:
            self.remaining_bytes -= size
        return fits


class CountRequest(Struct, frozen=True, gc=False):
    """Count the live keys of a keyspace, some shard groups at a time. It answers as entry 0."""

    keyspace: str
    first_group: int = 0  # the group to begin with: the `next` of the answer before
    timeout_ms: int = 0


class CountResponse(Struct, frozen=True, gc=False):
    """How many keys there are in the groups whose replicas agree; `diverged_groups` names the
    others.

    `next` None: these were the last groups; else go on with that one.
    """

    entries: list[int]
    keys: int
    diverged_groups: list[int]
    next: int | None


STORE: Final = ""  # the local disk, addressed like one more peer; no node id is empty
KEEP_EXPIRY: Final = -1  # in the column `expiries_ms` of a Put


# --- clients ---------------------------------------------------------------------------------


class PutRequest(Struct, frozen=True, gc=False):
    """Write or delete (value None) keys; parallel lists. A key may occur more than once.

    Expiry of entry i, in this order: `expiries_ms[i]` > 0 is an absolute deadline; KEEP_EXPIRY
    keeps the one stored; `ttls_ms[i]` > 0 counts from the coordinator's clock; else none.
    """

    keyspace: str
    keys: list[bytes]
    values: list[bytes | None]
    ttls_ms: list[int] | None = None
    expiries_ms: list[int] | None = None
    times: list[int] | None = None  # stamps the client chose, with `writers`; None: stamp here
    writers: list[int] | None = None
    level: ConsistencyLevel | None = None  # None: the keyspace's default
    w: int = 0  # > 0 overrides the level
    previous: bool = False  # also answer the value as observed before
    timeout_ms: int = 0  # 0: the node's default
    existence_only: bool = False  # with `previous`, of deletions: whether there was a value will do
    # for `previous`, shared with other messages; None: its own
    budget: ResponseBudget | None = None


class GetRequest(Struct, frozen=True, gc=False):
    """Read keys."""

    keyspace: str
    keys: list[bytes]
    level: ConsistencyLevel | None = None
    r: int = 0  # > 0 overrides the level
    timeout_ms: int = 0
    # So old an answer of a Raft keyspace will do; None: a linearizable read. Refused elsewhere.
    max_age_ms: int | None = None


class ExpireRequest(Struct, frozen=True, gc=False):
    """Change the expiry of existing keys: `expiries_ms[i]` > 0 absolute, else `ttls_ms[i]` > 0
    from now, else the expiry is removed (persist)."""

    keyspace: str
    keys: list[bytes]
    ttls_ms: list[int] | None = None
    expiries_ms: list[int] | None = None
    level: ConsistencyLevel | None = None
    w: int = 0
    timeout_ms: int = 0


class ListRequest(Struct, frozen=True, gc=False):
    """List live keys in order, from `start` on and below `end` (None: to the last).

    Not a snapshot: each key is read at some moment between question and answer. It answers as the
    one entry 0.
    """

    keyspace: str
    start: bytes = b""
    end: bytes | None = None
    after: bytes | None = None  # go on behind this key, the `next` of the page before
    limit: int = 0  # keys of the page; 0: as many as fit
    keys_only: bool = False  # records come with empty values
    timeout_ms: int = 0
    groups: list[int] | None = None  # only of these shard groups


DataRequest = PutRequest | GetRequest | ExpireRequest | ListRequest | CountRequest | ExecuteRequest
ClientRequest = DataRequest | LayoutChange


def count_entries(message: ClientRequest) -> int:
    """Return how many entries the answer to a message has; one without keys is refused as one."""
    match message:
        case PutRequest() | GetRequest() | ExpireRequest():
            return max(len(message.keys), 1)
        case ExecuteRequest():
            return max(len(message.batches), 1)
        case _:
            return 1


class PutResponse(Struct, frozen=True, gc=False):
    """These entries of a Put are on w disks. `previous` holds live records only, else None."""

    entries: list[int]
    times: list[int]
    writers: list[int]
    previous: list[Record | None] | None


class GetResponse(Struct, frozen=True, gc=False):
    """What these entries of a Get read: None or a tombstone where there is no value."""

    entries: list[int]
    records: list[Record | None]
    leader: str = ""  # of a Raft keyspace: the node that leads the entries' groups, if known


class ExpireResponse(Struct, frozen=True, gc=False):
    """Whether each of these entries had a live value whose expiry now is the one asked for."""

    entries: list[int]
    applied: list[bool]


class ListResponse(Struct, frozen=True, gc=False):
    """One page of live records in key order. `next` is None on the last page; else go on behind
    it. A page may be empty and still not the last: what it passed was deleted or expired."""

    entries: list[int]
    records: list[Record]
    next: bytes | None


class ErrorResponse(Struct, frozen=True, gc=False):
    """These entries failed, all for one reason."""

    entries: list[int]
    failure: Failure
    leader: str = ""  # of a Raft keyspace: the node that leads the entries' groups, if known


ClientResponse = (
    PutResponse
    | GetResponse
    | ExpireResponse
    | ListResponse
    | CountResponse
    | ExecuteResponse
    | ChangeResponse
    | ErrorResponse
)


# --- peers -----------------------------------------------------------------------------------


class KeyStatus(IntEnum):
    """What became of one key at one replica."""

    OK = 0
    TIMESTAMP_IN_FUTURE = 1  # the stamp is beyond the clock bound: refused
    CHECKSUM_MISMATCH = 2  # the checksum did not fit on arrival: refused
    CORRUPT = 3  # the row on disk fails its checksum; it may not be overwritten yet
    NOT_REPLICA = 4  # this node is no replica of the group
    # as DAMAGED, for so long that nothing it acknowledged is still under way
    CORRUPT_REPAIRABLE = 5
    RETRY = 6  # no room now, in the reply or on the disk: ask again
    # a register at or below the group's fence, which this node does not hold: refused
    GC_FENCED = 7
    RECOVERING = 8  # this node has forgotten what it held of the group: no answer
    DIGEST = 9  # the value is large: this is the record's digest (`core.record.make_digest`)


class ReplicaWriteRequest(Struct, frozen=True, gc=False):
    """Merge these records into yours and make them durable."""

    keyspace: int
    epoch: int
    records: list[Record]
    previous: bool = False  # also answer what was there before, values left out
    repairs_corruption: bool = False  # merged from enough other replicas to overwrite a damaged row
    # Parallel: the floor under which each was read (`node/state/gc_watermarks.py`). None: fresh
    # writes and hints.
    watermarks: list[int] | None = None
    from_former_replica: bool = False  # read from one who has left the groups


class ReplicaWriteResponse(Struct, frozen=True, gc=False):
    """One outcome per record, None where all are OK; `previous` where it was asked for."""

    statuses: list[KeyStatus] | None
    previous: list[Record | None] | None


class ReplicaReadRequest(Struct, frozen=True, gc=False):
    """Say what you hold under these keys."""

    keyspace: int
    epoch: int
    keys: list[bytes]
    digests: bool = False  # of a large value its digest will do
    for_repair: bool = False  # no client waits for it: cache nothing


class ReplicaReadResponse(Struct, frozen=True, gc=False):
    """One record per key, None where absent; one outcome per key, None where all are OK.

    `floors`: that of each key's group, None where all are 0. An absent record counts as every
    record that is droppable under its floor (`core.record.is_purgeable`).
    """

    statuses: list[KeyStatus] | None
    records: list[Record | None]
    watermarks: list[int] | None = None


class ReplicaScanRequest(Struct, frozen=True, gc=False):
    """Say what you hold in these shard groups, in key order over all of them."""

    keyspace: int
    epoch: int
    groups: list[int]
    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    keys_only: bool


class ReplicaScanResponse(Struct, frozen=True, gc=False):
    """A page of records in key order, tombstones included.

    `next` None: the groups hold nothing further; else everything up to and including `next` was
    looked at. With `keys_only` values are empty and checksums therefore do not fit. `floors`: that
    of each group of the Scan, None where all are 0.
    """

    records: list[Record]
    next: bytes | None
    watermarks: list[int] | None = None


class PeerHeartbeatRequest(Struct, frozen=True, gc=False):
    """A heartbeat: who I am, what I believe the layout to be, what my clock says."""

    cluster_id: int
    layout_digest: int
    wall_ms: int
    client_address: str = ""
    epoch: int = 1  # of the layout
    # The last life of the receiver that the sender knows, and the highest commit it heard of.
    known_run_id: int = 0
    known_sequence: int = 0
    # settings that have to be; told until one beat was answered
    shared_settings: dict[str, int] = {}


class PeerHeartbeatResponse(Struct, frozen=True, gc=False):
    """The answer to a heartbeat, with the answering node's own view."""

    cluster_id: int
    layout_digest: int
    wall_ms: int
    client_address: str = ""
    last_alive_ms: int = 0  # wall clock, when its former life ended; 0: it had none
    uptime_ms: int = 0  # since its present life began
    epoch: int = 1  # of the layout
    run_id: int = 0
    known_run_id: int = 0  # as in a Beat
    known_sequence: int = 0
    disk_usage: DiskUsage = DiskUsage.NORMAL  # of its disk


class FailureReason(IntEnum):
    """Why a whole ask failed."""

    UNREACHABLE = 0  # the link is down, and it was never handed over: nothing was done
    CONNECTION_LOST = 1  # the stream broke or time ran out: anything may have happened
    WRONG_EPOCH = 2
    UNKNOWN_KEYSPACE = 3
    OVERLOADED = 4  # refused at the peer's door, or too late before it could leave for it
    UNSUPPORTED = 5
    CLUSTER_MISMATCH = 6  # another cluster, or another layout of the same epoch
    NO_SPACE = 7  # the disk is nearly full
    CORRUPT = 8  # a row of the page fails its checksum
    RECOVERING = 9  # this node has forgotten what it held of a group


NOT_EXECUTED_REASONS: Final = frozenset(set(FailureReason) - {FailureReason.CONNECTION_LOST})


class PeerFailure(Struct, frozen=True, gc=False):
    """The ask failed as a whole."""

    reason: FailureReason


TopologyRequest = (
    ProposeLayoutRequest | PushLayoutRequest | FetchLayoutRequest | RebalanceStatusRequest
)
TopologyResponse = (
    ProposeLayoutResponse | PushLayoutResponse | FetchLayoutResponse | RebalanceStatusResponse
)
RepairRequest = (
    MerkleCompareRequest
    | KeyDigestsRequest
    | GCFenceRequest
    | GCWatermarkRequest
    | ReplicaCountRequest
)
RepairResponse = (
    MerkleCompareResponse
    | KeyDigestsResponse
    | GCFenceResponse
    | GCWatermarkResponse
    | CountLiveResult
)
GossipResponse = Ack | PingReqAck | PushPull
PeerRequest = (
    ReplicaWriteRequest
    | ReplicaReadRequest
    | ReplicaScanRequest
    | PeerHeartbeatRequest
    | GossipRequest
    | RepairRequest
    | TopologyRequest
    | RaftRequest
)
PeerResponse = (
    ReplicaWriteResponse
    | ReplicaReadResponse
    | ReplicaScanResponse
    | PeerHeartbeatResponse
    | GossipResponse
    | RepairResponse
    | TopologyResponse
    | RaftResponse
    | PeerFailure
)
# What a replica says of what it holds: from one that may have forgotten it counts for nothing.
REPLICA_DATA_RESPONSES: Final = (
    ReplicaReadResponse,
    ReplicaScanResponse,
    CountLiveResult,
    MerkleCompareResponse,
    KeyDigestsResponse,
    GCFenceResponse,
    GCWatermarkResponse,
)
# Few and small: they neither fill a queue nor find it full, since a busy node is not a dead one.
CONTROL_REQUESTS: Final = (PeerHeartbeatRequest, Ping, PingReq, PushPull)

PROTOCOL_VERSION: Final = 3  # two nodes with different ones take nothing from each other


class Header(Struct, frozen=True, gc=False):
    """What heads every frame between nodes, once per frame."""

    version: int
    node_id: str
    cluster_id: int
    incarnation: int
    commit_sequence: int
    epoch: int
    hlc: int
    run_id: int = 0  # named anew at every start


# --- effects ---------------------------------------------------------------------------------


class Now(Struct, frozen=True, gc=False):
    """Two readings of one moment: the wall clock may leap, the monotonic one never does."""

    wall_ms: int
    mono_ms: int


class SendRequest(Struct, frozen=True, gc=False):
    """Hand `message` to the peer `to`, or to STORE, and report its reply under `call`."""

    call_id: int
    to: str
    message: object  # PeerMessage, or core.table.Operation or Read
    deadline_ms: int  # monotonic; a reply after it is of no use. 0 for STORE: no deadline


class SendResponse(Struct, frozen=True, gc=False):
    """Hand `response` to whoever asked under `call`: a part for a client, or a peer's reply."""

    call_id: int
    response: object  # ClientReply or PeerReply


class LogEvent(Struct, frozen=True, gc=False):
    """A rare change of state, for the log: a name in snake_case and its fields."""

    event: str
    fields: dict[str, str | int]


class Halt(Struct, frozen=True, gc=False):
    """Nothing more may be done here: end the process at once."""

    reason: str


Effect = SendRequest | SendResponse | LogEvent | Halt
