"""The messages that nodes exchange for Raft keyspaces.

    RaftBatchRequest       carries the messages of the Raft protocol, for many groups at once
    RaftJoinRequest        asks a leader to add the sender to its group
    ForwardProposeRequest  forwards a client's writes to the leader
    ForwardReadRequest     forwards a client's reads to the leader
    ForwardScanRequest     forwards a client's range scan to the leader
    ForwardCountRequest    forwards a client's count of keys to the leader
    ForwardExportRequest   fetches one page of a backup
    SnapshotChunkRequest   fetches one chunk of a snapshot
    RaftHashRequest        starts a consistency check, or fetches a member's hash for one
    RaftCopyRequest        asks what a replica has left of a group that lost its majority
    RaftRestartRequest     makes a replica take part in the restart of such a group

`node/multiraft/service.py` serves these requests. In all of them, a keyspace is given by its ID.
"""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.raft.messages import MemberId, Message
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import OperationResult, RaftCommand
from dynakv.core.statemachine.schema import ReplacementMember


class RaftBatchRequest(Struct, frozen=True, gc=False):
    """The Raft messages that all Raft groups of a node have for one peer, sent as one request.

    The first three lists are parallel. The receiver acknowledges the request immediately. Raft's
    own responses travel as messages in a later `RaftBatchRequest`.
    """

    keyspaces: list[int]
    groups: list[int]
    messages: list[Message]
    # The idle groups that the sender leads, as (keyspace ID, group, term). A follower that agrees
    # stops ticking the group.
    quiesced: list[tuple[int, int, int]] = []
    # Identifies the sender's data directory. A node that has lost its directory may no longer vote.
    incarnation: int = 0


class RaftBatchResponse(Struct, frozen=True, gc=False):
    """The acknowledgement of a `RaftBatchRequest`."""

    # The members on the requesting node that are no longer valid, as (keyspace ID, group, member).
    # They were replaced, or were previously run from another incarnation of its data directory.
    stale_members: list[tuple[int, int, MemberId]] = []


class RaftJoinRequest(Struct, frozen=True, gc=False):
    """A request to a Raft leader to add the sender's new replicas to their Raft groups.

    The lists are parallel, and `members` holds the Raft member ID of each replica. A new replica
    replaces any earlier member of that group on the same node.

    If `applied` is given, the replicas are not new. They have applied the Raft log up to these
    indexes, and the sender only wants to know whether they have been removed from their groups
    since then.
    """

    keyspaces: list[int]
    groups: list[int]
    members: list[MemberId]
    incarnation: int
    applied: list[int] = []


class RaftJoinResult(Struct, frozen=True, gc=False):
    """The answer to a `RaftJoinRequest` for one Raft group: whether the replica was admitted."""

    admitted: bool  # The member is at least a learner.
    # The group's replacement members. The new member needs them to map member IDs to nodes.
    replacements: tuple[ReplacementMember, ...]
    removed: bool = False  # The member once belonged to the group and has been removed.


class RaftJoinResponse(Struct, frozen=True, gc=False):
    """The response to a `RaftJoinRequest`, with one result for each requested Raft group.

    An admitted replica starts as a learner, and becomes a voter once it has caught up.
    """

    results: list[RaftJoinResult]


class RaftResult(IntEnum):
    """The status of a command or a read that was forwarded to a Raft leader.

    The numbers are part of the wire format.
    """

    OK = 0
    NOT_LEADER = 1  # Nothing was done. Retry at `leader`, or wait until there is a leader.
    BUSY = 2  # Nothing was done, because the group's queue or its disks are too full.
    # Leadership was lost, and the command may still be applied. A retry with the same request ID
    # returns the outcome.
    UNKNOWN = 3
    # The command was applied, but its results did not fit in this response. A retry fetches them.
    RESULT_TOO_LARGE = 5
    # Nothing was done. A majority of the replicas, including the responding one, have lost data.
    MAJORITY_LOST = 6


# After one of these results, it is certain that the command had no effect.
NOT_EXECUTED_RESULTS: Final = frozenset(
    {RaftResult.NOT_LEADER, RaftResult.BUSY, RaftResult.MAJORITY_LOST}
)


class ForwardProposeRequest(Struct, frozen=True, gc=False):
    """A request to propose commands in a group that the receiver leads.

    The leader assigns the commands' timestamps, and responds once every command has an outcome.
    """

    keyspace: int
    epoch: int
    group: int
    commands: list[RaftCommand]  # Each command has a request ID.


class ForwardProposeResponse(Struct, frozen=True, gc=False):
    """The status and the results of each command of a `ForwardProposeRequest`."""

    statuses: list[RaftResult]
    results: list[tuple[OperationResult, ...]]  # Empty for a command whose status is not OK.
    leader: str = ""  # The group's leader, if known.
    time: int = 0  # The group's current HLC timestamp.


class TermAck(Struct, frozen=True, gc=False):
    """A follower's member ID and Raft term, attached to a read that it forwards to the leader.

    The leader counts it like a response to a heartbeat when it confirms that it still leads.
    """

    member: MemberId
    term: int
    incarnation: int  # Identifies the sender's data directory.


class ForwardReadRequest(Struct, frozen=True, gc=False):
    """A request to read keys from a group's leader, which first confirms that it still leads."""

    keyspace: int
    epoch: int
    group: int
    keys: list[bytes]
    # In a group of three, the sender and the leader form a quorum. This acknowledgement then saves
    # the leader a round of heartbeats.
    term_ack: TermAck | None = None


class ForwardReadResponse(Struct, frozen=True, gc=False):
    """The live record of each requested key, or None for a key that has no value.

    `records` is empty unless the status is OK. If it is shorter than the list of keys, it holds the
    records of the first keys, and the others did not fit in the response.
    """

    status: RaftResult
    records: list[Record | None]
    leader: str = ""


class ForwardScanRequest(Struct, frozen=True, gc=False):
    """A request to a group's leader for one page of a key range, in key order."""

    keyspace: int
    epoch: int
    group: int
    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    keys_only: bool


class ForwardScanResponse(Struct, frozen=True, gc=False):
    """One page of the live records of a Raft group."""

    status: RaftResult
    records: list[Record]
    next: bytes | None  # The last key that was examined, or None if the range has no more keys.
    leader: str = ""


class ForwardCountRequest(Struct, frozen=True, gc=False):
    """A request to a group's leader for the number of live keys in a range."""

    keyspace: int
    epoch: int
    group: int
    start: bytes
    end: bytes | None


class ForwardCountResponse(Struct, frozen=True, gc=False):
    """The number of live keys in a range of a Raft group."""

    status: RaftResult
    keys: int | None  # None if the leader did not count, or ran out of time.
    leader: str = ""
    expiring: int = 0  # The number of counted keys that have an expiry.


class ForwardExportRequest(Struct, frozen=True, gc=False):
    """A request for one page of a view, which shows a group at one log index."""

    keyspace: int
    group: int
    view_id: int = 0  # 0 asks the group's leader to open a view.
    page: int = 0  # Counts from 0. The latest page may be requested again, but no earlier one.


class ForwardExportResponse(Struct, frozen=True, gc=False):
    """One page of the live records of a view. Each key of the group is in at most one page."""

    status: RaftResult
    node: str = ""  # The node that has the view or, unless the status is OK, the known leader.
    view_id: int = 0  # 0 if the view is not available.
    index: int = 0  # The log index that the view shows.
    records: list[Record] = []
    last: bool = False


class SnapshotChunkRequest(Struct, frozen=True, gc=False):
    """A follower's request for one chunk of the snapshot that the leader announced at `index`."""

    keyspace: int
    group: int
    index: int
    chunk: int  # Counts from 0. The latest chunk may be requested again, but no earlier one.


class SnapshotChunkResponse(Struct, frozen=True, gc=False):
    """One chunk of a Raft snapshot."""

    gone: bool  # The snapshot is not available. The follower must wait for another announcement.
    records: list[Record]  # Each key of the group is in exactly one chunk.
    sessions: list[tuple[int, bytes]]  # Client IDs with their encoded sessions.
    last: bool


class RaftHashRequest(Struct, frozen=True, gc=False):
    """A request for a member's hash in a consistency check (`node/multiraft/repair/`)."""

    keyspace: int
    group: int
    check_id: int  # 0 asks the leader to start a check.


class RaftHashResponse(Struct, frozen=True, gc=False):
    """A member's hash of its records, or None if it has none for the requested check."""

    hash: int | None
    is_scanning: bool = False  # The member is still computing the hash.


class RaftCopyRequest(Struct, frozen=True, gc=False):
    """A request for the state of a replica's copy of a group, before the group is restarted."""

    keyspace: int
    epoch: int
    group: int


class RaftCopyResponse(Struct, frozen=True, gc=False):
    """The state of a replica's copy of a group. The log position is 0 if the copy is damaged."""

    # The ID under which the replica runs or waits to join, or 0 if it cannot take part now.
    member: MemberId
    voters: tuple[MemberId, ...] = ()  # The member's configuration. A damaged copy has none.
    voters_outgoing: tuple[MemberId, ...] = ()
    last_term: int = 0
    last_index: int = 0
    rows: int = 0  # The number of records in a damaged copy.


class RaftRestartRequest(Struct, frozen=True, gc=False):
    """A request to give up the member `old_member`, and to take part in a restarted group."""

    keyspace: int
    epoch: int
    group: int
    old_member: MemberId
    members: tuple[ReplacementMember, ...]  # The voters of the restarted group.
    is_source: bool  # The group restarts from the receiver's copy.


class RaftRestartResponse(Struct, frozen=True, gc=False):
    """The response to a `RaftRestartRequest`. If it was accepted, the change is durable."""

    accepted: bool


RaftRequest = (
    RaftBatchRequest
    | RaftJoinRequest
    | ForwardProposeRequest
    | ForwardReadRequest
    | ForwardScanRequest
    | ForwardCountRequest
    | ForwardExportRequest
    | SnapshotChunkRequest
    | RaftHashRequest
    | RaftCopyRequest
    | RaftRestartRequest
)
RaftResponse = (
    RaftBatchResponse
    | RaftJoinResponse
    | ForwardProposeResponse
    | ForwardReadResponse
    | ForwardScanResponse
    | ForwardCountResponse
    | ForwardExportResponse
    | SnapshotChunkResponse
    | RaftHashResponse
    | RaftCopyResponse
    | RaftRestartResponse
)

OutgoingMessages = list[tuple[tuple[int, int], Message]]  # Each with its (keyspace ID, group).


def split_into_batches(outgoing: OutgoingMessages) -> list[OutgoingMessages]:
    """Split the Raft messages for one peer into one or more batches that each fit in a request.

    If the messages carry many bytes of log entries, the groups without entries are sent first, in a
    separate batch, so that their heartbeats and votes do not wait behind bulk data. The messages of
    each group keep their order.
    """
    sizes = [sum(len(entry.data) for entry in message.entries) for _, message in outgoing]
    if sum(sizes) > limits.raft.SHARED_BATCH_BYTES_MAX:
        with_entries = {group_id for group_id, message in outgoing if message.entries}
        small = [item for item in outgoing if item[0] not in with_entries]
        if small:
            bulk = [item for item in outgoing if item[0] in with_entries]
            return [small, *split_into_batches(bulk)]
    batches: list[OutgoingMessages] = [[]]
    batch_bytes = 0
    for item, size in zip(outgoing, sizes, strict=True):
        if batches[-1] and batch_bytes + size > limits.raft.BATCH_BYTES_MAX:
            batches.append([])
            batch_bytes = 0
        batches[-1].append(item)
        batch_bytes += size
    return batches
