"""Value types of the Raft library: messages, log entries, snapshots and persistent state.

A single `Message` struct serves all message types and has the fields of all of Raft's RPCs. This
lets the transport encode the messages of many groups as parallel arrays, and lets `step.py` check
the term in one place. The names follow etcd-io/raft and Ongaro's dissertation ("Consensus: Bridging
Theory and Practice", 2014).
"""

from enum import IntEnum
from typing import Final, NewType

from msgspec import Struct

# A uint64. It belongs to one incarnation of a node and is never reused.
MemberId = NewType("MemberId", int)

NO_MEMBER: Final = MemberId(0)  # Means "no leader" or "no vote". No member has this ID.
# Recipients of the storage messages in asynchronous storage mode (see `raw_node.py`). No member has
# these IDs.
APPEND_THREAD: Final = MemberId((1 << 64) - 1)
APPLY_THREAD: Final = MemberId((1 << 64) - 2)


class MessageType(IntEnum):
    """The type of a Raft message. The numbers are part of the wire format.

    Types marked "local" come from the member's own node and never cross the network.
    """

    CAMPAIGN = 0  # local: the election timeout expired, or the host requested an election
    BEAT = 1  # local: the heartbeat interval expired
    PROPOSE = 2
    APPEND = 3
    APPEND_RESPONSE = 4
    VOTE = 5
    VOTE_RESPONSE = 6
    SNAPSHOT = 7
    HEARTBEAT = 8
    HEARTBEAT_RESPONSE = 9
    UNREACHABLE = 10  # local: messages to `sender` are being lost
    SNAPSHOT_STATUS = 11  # local: the snapshot sent to `sender` arrived, or failed if `reject`
    CHECK_QUORUM = 12  # local: the leader must check that it still has a quorum
    TRANSFER_LEADER = 13  # asks the leader to transfer leadership to `sender`
    TIMEOUT_NOW = 14
    READ_INDEX = 15
    READ_INDEX_RESPONSE = 16
    PRE_VOTE = 17
    PRE_VOTE_RESPONSE = 18
    STORAGE_APPEND = 19
    STORAGE_APPEND_RESPONSE = 20
    STORAGE_APPLY = 21
    STORAGE_APPLY_RESPONSE = 22
    FORGET_LEADER = 23  # local: the leader is known to be gone


# Message types that are never accepted from another node.
LOCAL_TYPES: Final = frozenset(
    {
        MessageType.CAMPAIGN,
        MessageType.BEAT,
        MessageType.UNREACHABLE,
        MessageType.SNAPSHOT_STATUS,
        MessageType.CHECK_QUORUM,
        MessageType.STORAGE_APPEND,
        MessageType.STORAGE_APPEND_RESPONSE,
        MessageType.STORAGE_APPLY,
        MessageType.STORAGE_APPLY_RESPONSE,
    }
)
# Message types that are accepted only from members of the current configuration.
RESPONSE_TYPES: Final = frozenset(
    {
        MessageType.APPEND_RESPONSE,
        MessageType.VOTE_RESPONSE,
        MessageType.HEARTBEAT_RESPONSE,
        MessageType.UNREACHABLE,
        MessageType.READ_INDEX_RESPONSE,
        MessageType.PRE_VOTE_RESPONSE,
        MessageType.STORAGE_APPEND_RESPONSE,
        MessageType.STORAGE_APPLY_RESPONSE,
    }
)
# Message types that the host may send before their Ready is durable. A leader's messages to its
# followers depend only on its own vote, which is already durable. Appends are safe because the
# leader counts its own copy of an entry only once it is on disk. Forwarded requests promise
# nothing. Vote requests, votes and all responses of followers must wait for the disk. With
# asynchronous storage etcd also sends vote requests early. We do not, because a candidate that then
# lost its unsynced entries could win with votes that were granted for the longer log.
SEND_BEFORE_SYNC_TYPES: Final = frozenset(
    {
        MessageType.PROPOSE,
        MessageType.APPEND,
        MessageType.SNAPSHOT,
        MessageType.HEARTBEAT,
        MessageType.TRANSFER_LEADER,
        MessageType.TIMEOUT_NOW,
        MessageType.READ_INDEX,
        MessageType.READ_INDEX_RESPONSE,
    }
)


class EntryType(IntEnum):
    """The type of a log entry. The numbers are part of the disk format."""

    # For the state machine. Empty `data` is a no-op, such as a new leader's first entry.
    NORMAL = 0
    CONF_CHANGE_V1 = 1  # A single membership change that never uses joint consensus.
    CONF_CHANGE = 2  # Membership changes. Empty `data` leaves the joint configuration.


class Entry(Struct, frozen=True, gc=False):
    """A log entry. For a membership change, `data` comes from `confchange.encode_change`."""

    term: int = 0
    index: int = 0
    kind: EntryType = EntryType.NORMAL
    data: bytes = b""


class ConfState(Struct, frozen=True, gc=False):
    """The configuration of a Raft group: its voters and learners, as sorted tuples of IDs.

    The configuration is joint while `voters_outgoing` is not empty. Elections and commits then need
    a majority of both sets of voters (dissertation, section 4.3).

    Invariants: a learner is in neither set of voters. `learners_next` is a subset of
    `voters_outgoing`. `learners_next` and `auto_leave` are set only in a joint configuration.
    """

    voters: tuple[MemberId, ...] = ()
    voters_outgoing: tuple[MemberId, ...] = ()
    learners: tuple[MemberId, ...] = ()
    learners_next: tuple[MemberId, ...] = ()  # outgoing voters that will become learners
    auto_leave: bool = False  # the leader leaves the joint configuration once it is applied

    @property
    def joint(self) -> bool:
        """True if this is a joint configuration, which needs two majorities."""
        return bool(self.voters_outgoing)


EMPTY_CONF_STATE: Final = ConfState()


class Snapshot(Struct, frozen=True, gc=False):
    """A snapshot of the state machine at `index`, with the configuration at that index.

    The library does not interpret `data`. The caller can put the state itself there, or a reference
    with which to fetch it.
    """

    index: int
    term: int
    membership: ConfState
    data: bytes = b""


class HardState(Struct, frozen=True, gc=False):
    """The state that a member must persist in addition to its log.

    Invariant: `term` and `commit` never decrease.
    """

    term: int = 0
    vote: MemberId = NO_MEMBER  # the candidate that this member voted for in `term`
    commit: int = 0


class Message(Struct, frozen=True, gc=False):
    """A message between two Raft members, or a local event such as a timeout."""

    kind: MessageType
    to: MemberId = NO_MEMBER
    sender: MemberId = NO_MEMBER
    term: int = 0  # 0 in local messages and in forwarded requests
    log_term: int = 0  # term of the entry at `index`
    # In APPEND, the index of the entry before `entries`. In APPEND_RESPONSE, the last matching
    # index, or the rejected index if `reject` is set.
    index: int = 0
    entries: tuple[Entry, ...] = ()
    commit: int = 0
    vote: MemberId = NO_MEMBER  # in STORAGE_APPEND: the vote of the hard state
    reject: bool = False
    reject_hint: int = 0  # in a rejected append: the highest index at which the logs may match
    # In a heartbeat and its response, the newest read round to confirm (see `read_index.py`).
    read_round: int = 0
    # In a read, the caller's opaque context. In a vote request, CAMPAIGN_TRANSFER if the election
    # is part of a leadership transfer.
    context: bytes = b""
    snapshot: Snapshot | None = None
    # In a storage message, the messages that the host delivers when the work is done.
    responses: tuple["Message", ...] = ()


# The `context` of a vote request that voters must answer even though they have a live leader.
CAMPAIGN_TRANSFER: Final = b"transfer"


class ReadState(Struct, frozen=True, gc=False):
    """The result of a ReadIndex request.

    The caller may serve the read identified by `context` once it has applied the log up to `index`.
    """

    index: int
    context: bytes


class Refusal(IntEnum):
    """The reason why a member did not accept a message or request."""

    NO_LEADER = 1
    NOT_A_MEMBER = 2  # this member is the leader, but was removed from the configuration
    TRANSFERRING = 3  # a leadership transfer is in progress
    TOO_MUCH_UNCOMMITTED = 4  # the limit on uncommitted bytes has been reached
    FORWARDING_DISABLED = 5
    CHANGE_REFUSED = 6  # the membership change is not allowed now; a no-op entry replaced it
    TOO_MANY_READS = 7
    LOCAL_MESSAGE = 8  # a peer sent a message type that only the local host may use
    UNKNOWN_PEER = 9  # a response came from a sender outside the configuration
    INVALID_MESSAGE = 10  # no correct member could have sent this message to this member
