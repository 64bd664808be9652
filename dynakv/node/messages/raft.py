"""What a node is asked of Raft keyspaces: by clients, and by peers on behalf of theirs.

    clients  -> node   Execute                      answered by Executed, Refused
    (`node/messages/__init__.py`) node    <-> peers  RaftStep                     answered by
    RaftStepped, Failed
                       RaftJoin                     answered by RaftJoined, Failed
                       Forward ForwardRead ...      answered by Forwarded ReadForwarded ..., Failed

The plain messages Put, Get, Expire and List serve Raft keyspaces as well; Execute is for what only
such a keyspace offers: conditions, appends, increments, batches that happen as a whole, and request
ids that make retries exactly once. Operations and their results are those of
`core/statemachine/commands.py`.

A peer's ask ends in exactly one reply, at once for RaftStep: the answers of Raft are messages of
their own. A Forward is answered when the last of its commands is decided.
"""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from dynakv import limits
from dynakv.core.raft.messages import MemberId, Message
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Operation, OperationResult, RaftCommand
from dynakv.core.statemachine.schema import ReplacementMember
from dynakv.errors import ErrorKind, Failure

# What a door says where a result is `core.commands.SessionExpired`.
SESSION_EXPIRED: Final = Failure(
    ErrorKind.UNKNOWN,
    "the outcome is unknown: the request may have been done, but what came of it is not remembered",
)


class ExecuteRequest(Struct, frozen=True, gc=False):
    """Run batches of operations; one entry is one batch. Parallel lists.

    All keys of a batch belong to one shard group (a hash tag sees to that). A batch takes place as
    a whole or not at all. `clients[i]` with `sequences[i]` is the request id of entry i: whoever
    asks again under it, at any node, gets the outcome of the first time. Without (None, or client
    0) the node gives each entry an id of its own, so that its own retries are exactly once.
    """

    keyspace: str
    batches: list[tuple[Operation, ...]]
    clients: list[int] | None = None  # uint64, drawn at random by each client instance
    sequences: list[int] | None = None  # rising per client; 1 or more
    settled_below: list[int] | None = None  # of lower ones the client awaits no answer any more
    issued_ms: list[int] | None = None  # the client's wall clock at the first attempt of the entry
    previous: bool = False  # also answer the records that were replaced, removed, or in the way
    timeout_ms: int = 0  # 0: the node's default
    first_attempt: list[bool] | None = None  # no earlier attempt of the entry can have been done
    # values were read here, and may have grown past what a client may send
    copies_values: bool = False


class ExecuteResponse(Struct, frozen=True, gc=False):
    """What became of these entries of an Execute; all of them were applied by a quorum.

    `results[i]`: one result per operation of the batch. `leader`: the node that leads their groups,
    empty where this node does not know; ask it next time and save a hop.
    """

    entries: list[int]
    results: list[tuple[OperationResult, ...]]
    leader: str = ""


# --- peers -----------------------------------------------------------------------------------


class RaftBatchRequest(Struct, frozen=True, gc=False):
    """Messages of Raft groups for the receiver; parallel lists. One a peer and turn.

    `incarnation` is that of the sender's data directory: a node that lost it votes no more.
    `quiesced`: of the groups that the sender leads, those in which nothing is going on: who agrees
    stops their ticks (keyspace id, group, term).
    """

    keyspaces: list[int]  # ids
    groups: list[int]
    messages: list[Message]
    quiesced: list[tuple[int, int, int]] = []
    incarnation: int = 0


class RaftBatchResponse(Struct, frozen=True, gc=False):
    """The messages were taken; what comes of them is told by messages of their own.

    `stale_members`: of the sender's members, those that count no more (keyspace id, group, member):
    another incarnation of its data directory spoke for them before, or they were replaced.
    """

    stale_members: list[tuple[int, int, MemberId]] = []


class RaftJoinRequest(Struct, frozen=True, gc=False):
    """Admit these members in place of the sender's former ones, if any; parallel lists.

    With `applied` the members are no new ones: they took part at these indexes, and the sender
    wants to know whether they were removed since.
    """

    keyspaces: list[int]
    groups: list[int]
    members: list[MemberId]
    incarnation: int
    applied: list[int] = []


class RaftJoinResult(Struct, frozen=True, gc=False):
    """What the receiver knows of one group that a node wants to join."""

    admitted: bool  # the receiver leads it, and the member takes part, at least as a learner
    replacements: tuple[ReplacementMember, ...]  # so that the newcomer knows who speaks to it
    removed: bool = False  # it was a member and is none any more


class RaftJoinResponse(Struct, frozen=True, gc=False):
    """Parallel to the groups asked for; a member becomes a voter once it has caught up."""

    results: list[RaftJoinResult]


class RaftResult(IntEnum):
    """What became of one forwarded command or read. The numbers are part of the wire format."""

    OK = 0
    NOT_LEADER = 1  # nothing was done here: ask `leader`, or wait until there is one
    BUSY = 2  # nothing was done here: too much waits in this group, or its disks are too full
    # leadership ended meanwhile: the command may be done yet; the id tells when retried
    UNKNOWN = 3
    CORRUPT = 4  # the row fails its checksum
    RESULT_TOO_LARGE = 5  # it is done, but its results did not fit the same reply: ask again


class ForwardProposeRequest(Struct, frozen=True, gc=False):
    """Propose these commands to the group that you lead; their times are still to be set."""

    keyspace: int  # id
    epoch: int
    group: int
    commands: list[RaftCommand]  # each with a request id


class ForwardProposeResponse(Struct, frozen=True, gc=False):
    """One verdict a command; results are empty where it is not DONE. `leader`: as far as known."""

    statuses: list[RaftResult]
    results: list[tuple[OperationResult, ...]]
    leader: str = ""
    time: int = 0  # the group's


class TermAck(Struct, frozen=True, gc=False):
    """The sender's own member of a group, and its term: what an answer to a heartbeat says."""

    member: MemberId
    term: int
    incarnation: int  # of the sender's data directory


class ForwardReadRequest(Struct, frozen=True, gc=False):
    """Say what the group that you lead holds under these keys, once you know that you lead it."""

    keyspace: int
    epoch: int
    group: int
    keys: list[bytes]
    term_ack: TermAck | None = None  # spares the leader of three a round of heartbeats


class ForwardReadResponse(Struct, frozen=True, gc=False):
    """Live records only, None where there is none; empty unless the verdict is DONE.

    Fewer than were asked for are those of the first keys: the others did not fit.
    """

    status: RaftResult
    records: list[Record | None]
    leader: str = ""


class ForwardScanRequest(Struct, frozen=True, gc=False):
    """Say what a group that you lead holds in this range, in key order."""

    keyspace: int
    epoch: int
    group: int
    start: bytes
    after: bytes | None
    end: bytes | None
    rows_max: int
    keys_only: bool


class ForwardScanResponse(Struct, frozen=True, gc=False):
    """A page of live records; `next` None: nothing further, else all up to it was looked at."""

    status: RaftResult
    records: list[Record]
    next: bytes | None
    leader: str = ""


class SnapshotChunkRequest(Struct, frozen=True, gc=False):
    """Give the next page of the snapshot at `index` of this group that you told me of."""

    keyspace: int
    group: int
    index: int
    chunk: int  # 0, 1, ...: the same page may be asked for again, an earlier one not


class SnapshotChunkResponse(Struct, frozen=True, gc=False):
    """A page; `gone`: there is no such snapshot (any more), wait to be told of another one."""

    gone: bool
    records: list[Record]  # of the group's keys; each is in one page
    sessions: list[tuple[int, bytes]]  # client, `sessions.encode_session`
    last: bool


RaftRequest = (
    RaftBatchRequest
    | RaftJoinRequest
    | ForwardProposeRequest
    | ForwardReadRequest
    | ForwardScanRequest
    | SnapshotChunkRequest
)
RaftResponse = (
    RaftBatchResponse
    | RaftJoinResponse
    | ForwardProposeResponse
    | ForwardReadResponse
    | ForwardScanResponse
    | SnapshotChunkResponse
)

OutgoingMessages = list[tuple[tuple[int, int], Message]]  # with keyspace id and group

NOT_EXECUTED_RESULTS: Final = frozenset({RaftResult.NOT_LEADER, RaftResult.BUSY})


def split_into_batches(outgoing: OutgoingMessages) -> list[OutgoingMessages]:
    """Return the messages in pieces of one ask each; one piece at least.

    Where there are many bytes of entries, groups that send none come first, in a piece of their
    own: heartbeats and votes must not travel as bulk data. Each group's messages keep their order.
    """
    weights = [sum(len(entry.data) for entry in message.entries) for _, message in outgoing]
    if sum(weights) > limits.raft.SHARED_BATCH_BYTES_MAX:
        heavy = {where for where, message in outgoing if message.entries}
        light = [one for one in outgoing if one[0] not in heavy]
        if light:
            return [light, *split_into_batches([one for one in outgoing if one[0] in heavy])]
    parts: list[OutgoingMessages] = [[]]
    size = 0
    for (where, message), weight in zip(outgoing, weights, strict=True):
        if parts[-1] and size + weight > limits.raft.BATCH_BYTES_MAX:
            parts.append([])
            size = 0
        parts[-1].append((where, message))
        size += weight
    return parts
