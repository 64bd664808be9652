"""The state of one member of a Raft group, its role changes and its outgoing messages.

The protocol logic is in `election.py`, `follower.py`, `leader.py` and `reconfigure.py`, as
functions that take a `RaftState`. `step.py` dispatches each message to one of them. This module
contains the parts that they share.

`RaftState.send` only queues a message until the caller collects the next batch of work (`Ready` in
`raw_node.py`). Messages in `messages_after_append` depend on state that is not durable yet
(dissertation, section 3.8). They are sent, or delivered back to this member, only after that state
has been persisted.
"""

from collections.abc import Callable
from enum import Enum
from random import Random
from typing import Final

from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.log import RaftLog
from dynakv.core.raft.messages import (
    NO_MEMBER,
    Entry,
    HardState,
    MemberId,
    Message,
    MessageType,
    ReadState,
    Snapshot,
)
from dynakv.core.raft.read_index import ReadIndexQueue
from dynakv.core.raft.tracker import ProgressTracker


class Role(Enum):
    """The role of a member in its current term."""

    FOLLOWER = "Follower"
    PRE_CANDIDATE = "PreCandidate"
    CANDIDATE = "Candidate"
    LEADER = "Leader"


# The allowed role changes. A leader never campaigns, and only a candidate can become leader.
TRANSITIONS: Final = {
    Role.FOLLOWER: frozenset({Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE}),
    Role.PRE_CANDIDATE: frozenset({Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE}),
    Role.CANDIDATE: frozenset(
        {Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER},
    ),
    Role.LEADER: frozenset({Role.FOLLOWER}),
}

# Message types that report a member's vote or log, and so must wait until that state is durable.
AFTER_APPEND_TYPES: Final = frozenset(
    {MessageType.APPEND_RESPONSE, MessageType.VOTE_RESPONSE, MessageType.PRE_VOTE_RESPONSE}
)
# Message types that carry the term of an election, which can differ from the sender's term.
VOTE_TYPES: Final = frozenset(
    {
        MessageType.VOTE,
        MessageType.VOTE_RESPONSE,
        MessageType.PRE_VOTE,
        MessageType.PRE_VOTE_RESPONSE,
    }
)

SnapshotSource = Callable[[], Snapshot | None]


class RaftState:
    """The complete state of one Raft member. Only the modules of this package modify it."""

    __slots__ = (
        "_random",
        "config",
        "election_elapsed",
        "election_timeout",
        "heartbeat_elapsed",
        "id",
        "lead",
        "log",
        "messages",
        "messages_after_append",
        "pending_conf_index",
        "read_states",
        "reads",
        "role",
        "snapshot_source",
        "term",
        "tracker",
        "transferee",
        "uncommitted_bytes",
        "vote",
    )

    def __init__(
        self,
        config: RaftConfig,
        hard_state: HardState,
        log: RaftLog,
        random: Random,
        snapshot_source: SnapshotSource,
    ) -> None:
        """Start as a follower. The caller then sets the configuration with `reconfigure.restore`.

        The leader calls `snapshot_source` when a follower needs entries that were compacted. It
        must return a snapshot at an index that this member has applied, or None if no snapshot is
        available yet.
        """
        self.config = config
        self.id = config.member_id
        # Invariant: `term` never decreases. Within a term, `vote` can only change from NO_MEMBER.
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.log = log
        self.log.committed = max(log.committed, hard_state.commit)
        assert self.log.committed <= log.last, (
            f"commit index {hard_state.commit} is beyond the end of the log ({log.describe()})"
        )
        self.tracker = ProgressTracker(config.inflight_messages_max, config.inflight_bytes_max)
        self.role = Role.FOLLOWER
        self.lead = NO_MEMBER
        self.transferee = NO_MEMBER  # the target of the leadership transfer in progress
        # Used by the leader. Invariant: no unapplied membership change has a higher index.
        self.pending_conf_index = 0
        # Payload bytes that the leader has appended but not yet applied. This estimate can be too
        # low, but never too high.
        self.uncommitted_bytes = 0
        self.reads: ReadIndexQueue | None = None  # only the leader has a queue of reads
        self.read_states: list[ReadState] = []
        self.messages: list[Message] = []  # Invariant: all are addressed to other members.
        self.messages_after_append: list[Message] = []  # may be addressed to this member too
        # Ticks since the last message from the leader. On the leader, ticks since the last quorum
        # check.
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        # Drawn from [election_ticks, 2 * election_ticks). A candidate uses a shorter timeout.
        self.election_timeout = 0
        self.snapshot_source = snapshot_source
        self._random = random

    @property
    def hard_state(self) -> HardState:
        """The state that must be persisted in addition to the log."""
        return HardState(self.term, self.vote, self.log.committed)

    def send(
        self,
        kind: MessageType,
        to: MemberId,
        *,
        term: int = 0,
        index: int = 0,
        log_term: int = 0,
        entries: tuple[Entry, ...] = (),
        commit: int = 0,
        reject: bool = False,
        reject_hint: int = 0,
        read_round: int = 0,
        context: bytes = b"",
        snapshot: Snapshot | None = None,
    ) -> None:
        """Queue a message for the next Ready.

        The caller gives `term` for vote requests and their responses, and only for those. All other
        messages carry this member's current term.
        """
        assert (kind in VOTE_TYPES) == (term != 0), kind
        message = Message(
            kind=kind,
            to=to,
            sender=self.id,
            term=term or self.term,
            log_term=log_term,
            index=index,
            entries=entries,
            commit=commit,
            reject=reject,
            reject_hint=reject_hint,
            read_round=read_round,
            context=context,
            snapshot=snapshot,
        )
        if kind in AFTER_APPEND_TYPES:
            self.messages_after_append.append(message)
        else:
            assert to != self.id, kind
            self.messages.append(message)

    # --- Role changes ------------------------------------------------------------------------

    def become_follower(self, term: int, lead: MemberId) -> None:
        """Become a follower of `lead` in `term`. `lead` is NO_MEMBER if the leader is unknown."""
        self._set_role(Role.FOLLOWER)
        self._reset(term)
        self.lead = lead

    def become_candidate(self) -> None:
        """Become a candidate: increment the term and vote for this member."""
        self._set_role(Role.CANDIDATE)
        self._reset(self.term + 1)
        self.vote = self.id
        # Two candidates that start at the same time split the vote. The retry can use a shorter
        # timeout than the first election, which had to wait long enough to detect a failed leader.
        ticks = self.config.election_ticks
        self.election_timeout -= ticks - ticks // 4

    def become_pre_candidate(self) -> None:
        """Become a pre-candidate, without changing the term, vote or timers (section 9.6)."""
        self._set_role(Role.PRE_CANDIDATE)
        self.tracker.votes = {}
        self.lead = NO_MEMBER

    def become_leader(self) -> None:
        """Become the leader. The caller then appends the first entry with `leader.begin_term`."""
        self._set_role(Role.LEADER)
        self._reset(self.term)
        self.lead = self.id
        self.reads = ReadIndexQueue()
        local_progress = self.tracker.progress[self.id]
        local_progress.become_replicate()
        local_progress.recently_active = True
        # The inherited entries may include a membership change. Waiting until all of them are
        # applied is cheaper than scanning them.
        self.pending_conf_index = self.log.last

    def _set_role(self, role: Role) -> None:
        assert role in TRANSITIONS[self.role], (self.role, role)
        self.role = role

    def _reset(self, term: int) -> None:
        assert term >= self.term
        if term != self.term:
            self.term = term
            self.vote = NO_MEMBER
        self.lead = NO_MEMBER
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        ticks = self.config.election_ticks
        self.election_timeout = ticks + self._random.randrange(ticks)
        self.transferee = NO_MEMBER
        self.tracker.reset(self.log.last, self.id)
        self.pending_conf_index = 0
        self.uncommitted_bytes = 0
        self.reads = None

    # --- Queries -----------------------------------------------------------------------------

    @property
    def promotable(self) -> bool:
        """True if this member may campaign: it is a voter and is not installing a snapshot."""
        local_progress = self.tracker.progress.get(self.id)
        return (
            local_progress is not None and not local_progress.learner and self.log.snapshot is None
        )

    @property
    def in_lease(self) -> bool:
        """True if this member heard from a leader within the minimum election timeout.

        It then ignores vote requests (section 4.2.3). Always False without `check_quorum`.
        """
        return (
            self.config.check_quorum
            and self.lead != NO_MEMBER
            and self.election_elapsed < self.config.election_ticks
        )

    @property
    def committed_in_term(self) -> bool:
        """True if an entry of the current term is committed.

        A new leader's commit index is known to be up to date only after that.
        """
        return self.log.term(self.log.committed) == self.term
