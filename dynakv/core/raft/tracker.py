"""Track the current configuration and the replication progress of each member.

The leader keeps a `Progress` for each member, which is in one of three states:

* PROBE: the leader does not know where the logs match, and sends one append at a time.
* REPLICATE: the match index is known, and the leader pipelines appends up to the in-flight limit.
* SNAPSHOT: the follower needs a snapshot, and gets no appends until it has installed one.

`ProgressTracker` holds these records, and the votes while the member is a candidate. It visits
members in ID order, so the same events always produce the same messages. The semantics are those of
etcd's `tracker` package.
"""

from collections.abc import Iterator
from enum import Enum
from typing import Final

from dynakv.core.raft import quorum
from dynakv.core.raft.confchange import ConfChangeResult, members_of
from dynakv.core.raft.messages import EMPTY_CONF_STATE, ConfState, MemberId
from dynakv.core.raft.quorum import VoteResult


class ProgressState(Enum):
    """The mode in which the leader replicates to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


# The allowed state transitions. A follower can fall back to PROBE from any state.
TRANSITIONS: Final = {
    ProgressState.PROBE: frozenset(
        {ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT}
    ),
    ProgressState.REPLICATE: frozenset(
        {ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT}
    ),
    ProgressState.SNAPSHOT: frozenset({ProgressState.PROBE}),
}


class Inflights:
    """The unacknowledged appends to one follower, limited in number and optionally in bytes."""

    __slots__ = ("_bytes", "_bytes_max", "_sent", "_sent_max")

    def __init__(self, sent_max: int, bytes_max: int) -> None:
        """Create an empty window. A `bytes_max` of 0 means no limit on bytes."""
        # The last index and the payload size of each append. Invariant: the indexes increase.
        self._sent: list[tuple[int, int]] | None = None  # allocated lazily; most groups are idle
        self._sent_max = sent_max
        self._bytes_max = bytes_max
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sent) if self._sent else 0

    @property
    def full(self) -> bool:
        """True if no more appends may be sent. The last append may exceed the byte limit."""
        return len(self) >= self._sent_max or 0 < self._bytes_max <= self._bytes

    def add(self, index: int, size_bytes: int) -> None:
        """Record an append whose last entry has this index."""
        assert not self.full, "an append was sent although the in-flight window is full"
        if self._sent is None:
            self._sent = []
        self._sent.append((index, size_bytes))
        self._bytes += size_bytes

    def free_up_to(self, index: int) -> None:
        """Remove the appends that end at or before `index`."""
        if not self._sent:
            return
        freed = 0
        for last, size_bytes in self._sent:
            if last > index:
                break
            freed += 1
            self._bytes -= size_bytes
        del self._sent[:freed]

    def reset(self) -> None:
        """Stop tracking all unacknowledged appends."""
        self._sent = None
        self._bytes = 0


class Progress:
    """The leader's record of how far one member's log matches its own."""

    __slots__ = (
        "appends_paused",
        "inflights",
        "learner",
        "match",
        "next",
        "pending_snapshot",
        "recently_active",
        "sent_commit",
        "sent_since_beat",
        "state",
    )

    def __init__(self, next_index: int, inflights: Inflights, *, learner: bool) -> None:
        """Start in the PROBE state at `next_index`, with a match index of 0."""
        self.state = ProgressState.PROBE
        # The highest index known to match the leader's log. Invariants: 0 <= match < next, and
        # `match` never decreases within a term.
        self.match = 0
        self.next = next_index  # the next index to send; entries after `match` may be in flight
        # The highest commit index sent. Invariant: at most next - 1 after `next` was decreased.
        self.sent_commit = 0
        self.pending_snapshot = 0  # index of the snapshot being sent; 0 in the other states
        self.sent_since_beat = False  # an append or heartbeat was sent since the last BEAT
        self.recently_active = False  # the member has responded since the last CHECK_QUORUM
        # Set in PROBE while an append is outstanding, and in REPLICATE when the in-flight window is
        # full. A heartbeat response, or an append response with new information, clears it.
        self.appends_paused = False
        self.inflights = inflights
        self.learner = learner

    def _reset_state(self, state: ProgressState) -> None:
        assert state in TRANSITIONS[self.state], (self.state, state)
        self.state = state
        self.appends_paused = False
        self.pending_snapshot = 0
        self.inflights.reset()

    def become_probe(self) -> None:
        """Switch to PROBE, in which the leader sends one append at a time to find a match.

        Probing starts after the pending snapshot, or else after the last index known to match.
        """
        base_index = max(self.match, self.pending_snapshot)
        self._reset_state(ProgressState.PROBE)
        self.next = base_index + 1
        self.sent_commit = min(self.sent_commit, base_index)

    def become_replicate(self) -> None:
        """Switch to REPLICATE, in which the leader pipelines the entries after the match index."""
        self._reset_state(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Switch to SNAPSHOT, and send no appends until the snapshot at `index` is installed."""
        self._reset_state(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def sent_entries(self, count: int, size_bytes: int) -> None:
        """Record that an append with `count` entries, starting at `next`, was sent."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1, size_bytes)
            self.appends_paused = self.inflights.full
        elif count:
            self.appends_paused = True

    def can_bump_commit(self, commit: int) -> bool:
        """Return True if sending this commit index could advance the follower's commit index."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def maybe_update(self, index: int) -> bool:
        """Record that the follower has the entries up to `index`. Return True if that is new."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.appends_paused = False
        return True

    def maybe_decrease_to(self, rejected: int, match_hint: int) -> bool:
        """Decrease `next` after the follower rejected the append that follows index `rejected`.

        Return False, and change nothing, if the rejection is stale. A rejection at or below `match`
        always counts as stale. The follower may really have lost entries that it acknowledged, but
        then an immediate retry would loop forever. The follower detects such a loss from the commit
        index in the next heartbeat.
        """
        if rejected <= self.match:
            return False
        if self.state is ProgressState.REPLICATE:
            self.next = self.match + 1
        else:
            # Outside REPLICATE only one append is outstanding, and it follows index next - 1.
            if self.next - 1 != rejected:
                return False
            self.next = max(min(rejected, match_hint + 1), self.match + 1)
            self.appends_paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True

    @property
    def assumed_match(self) -> int:
        """The last index that the follower is assumed to have. It still needs all later entries."""
        return self.match if self.state is ProgressState.REPLICATE else self.next - 1

    @property
    def paused(self) -> bool:
        """True if the leader must not send an append to this follower now."""
        return self.state is ProgressState.SNAPSHOT or self.appends_paused

    def describe(self) -> str:
        """Format this progress as one line, as etcd does."""
        parts = [f"State{self.state.value.capitalize()} match={self.match} next={self.next}"]
        if self.learner:
            parts.append("learner")
        if self.paused:
            parts.append("paused")
        if self.pending_snapshot:
            parts.append(f"pendingSnap={self.pending_snapshot}")
        if not self.recently_active:
            parts.append("inactive")
        if self.inflights:
            parts.append(f"inflight={len(self.inflights)}{'[full]' * self.inflights.full}")
        return " ".join(parts)


class ProgressTracker:
    """The current configuration, each member's `Progress`, and the votes of an ongoing election."""

    __slots__ = ("_bytes_max", "_sent_max", "membership", "progress", "votes")

    def __init__(self, inflight_messages_max: int, inflight_bytes_max: int) -> None:
        """Start with an empty configuration."""
        self.membership = EMPTY_CONF_STATE
        # Invariant: the keys are `members_of(membership)`, in that order.
        self.progress: dict[MemberId, Progress] = {}
        self.votes: dict[MemberId, bool] = {}
        self._sent_max = inflight_messages_max
        self._bytes_max = inflight_bytes_max

    def switch_config(self, result: ConfChangeResult, last_index: int) -> None:
        """Switch to a new configuration. Existing members keep their progress.

        A new member is probed at `last_index`. It starts as recently active, so that CHECK_QUORUM
        does not count it as unreachable before it has had a chance to respond.
        """
        previous, self.progress = self.progress, {}
        membership = self.membership = result.membership
        for member in members_of(membership):
            progress = previous.get(member)
            if progress is None or member in result.new_members:
                progress = Progress(max(last_index, 1), self._new_inflights(), learner=False)
                progress.recently_active = True
            progress.learner = member in membership.learners
            self.progress[member] = progress

    def restore(self, membership: ConfState, last_index: int) -> None:
        """Load a configuration from disk or from a snapshot, and discard all progress."""
        self.progress = {}
        self.switch_config(ConfChangeResult(membership, ()), last_index)

    def reset(self, last_index: int, local_id: MemberId) -> None:
        """Discard all progress and votes for a new term. The local member matches its own log."""
        self.votes = {}
        for member, progress in self.progress.items():
            learner = progress.learner
            new_progress = Progress(last_index + 1, self._new_inflights(), learner=learner)
            if member == local_id:
                new_progress.match = last_index
            self.progress[member] = new_progress

    def committed(self) -> int:
        """Return the highest index that a quorum has stored durably."""
        acked = {member: progress.match for member, progress in self.progress.items()}
        return self.quorum_acked(acked)

    def quorum_acked(self, acked: dict[MemberId, int]) -> int:
        """Return the highest log index or heartbeat round that a quorum has acknowledged."""
        m = self.membership
        return quorum.joint_committed(m.voters, m.voters_outgoing, acked)

    def record_vote(self, member: MemberId, *, granted: bool) -> None:
        """Record a vote. Only the first vote of each member counts."""
        self.votes.setdefault(member, granted)

    def vote_result(self) -> VoteResult:
        """Return the result of the election, given the votes recorded so far."""
        m = self.membership
        return quorum.joint_vote(m.voters, m.voters_outgoing, self.votes)

    def quorum_active(self) -> bool:
        """Return True if a quorum of the voters has responded since the last CHECK_QUORUM."""
        active = {m: p.recently_active for m, p in self.progress.items() if not p.learner}
        m = self.membership
        return quorum.joint_vote(m.voters, m.voters_outgoing, active) is VoteResult.WON

    def is_voter(self, member: MemberId) -> bool:
        """Return True if the member is an incoming or outgoing voter."""
        return member in self.membership.voters or member in self.membership.voters_outgoing

    def voters(self) -> list[MemberId]:
        """Return the incoming and outgoing voters, sorted by ID."""
        return [member for member in self.progress if self.is_voter(member)]

    def is_singleton(self) -> bool:
        """Return True if the group has exactly one voter and is not in a joint configuration."""
        return len(self.membership.voters) == 1 and not self.membership.voters_outgoing

    def peers(self, local_id: MemberId) -> Iterator[MemberId]:
        """Yield all other members in ID order. The configuration may change in the meantime."""
        yield from [member for member in self.progress if member != local_id]

    def describe(self) -> str:
        """Format the progress of all members, one line per member."""
        return "".join(f"{member}: {p.describe()}\n" for member, p in self.progress.items())

    def _new_inflights(self) -> Inflights:
        return Inflights(self._sent_max, self._bytes_max)
