"""The invariants of a Raft group, checked from outside its members after every event.

They are the five safety properties in figure 3.2 of the dissertation, and the conditions on which
those depend.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from dynakv.core.raft.member import RaftState, Role
from dynakv.core.raft.messages import ConfState, Entry, EntryType, Message, MessageType
from dynakv.core.raft.raw_node import RawNode

# Takes (member, index, term), and returns True if that member has stored the entry durably.
Durable = Callable[[int, int, int], bool]


class ViolationError(AssertionError):
    """An invariant does not hold."""


def require(condition: bool, rule: str, *details: object) -> None:
    if not condition:
        raise ViolationError(f"{rule}: {details}")


@dataclass
class MemberHistory:
    """The state of a running member at its previous check."""

    term: int = 0
    commit: int = 0
    role: Role = Role.FOLLOWER
    log: tuple[int, int, int] = (0, 0, 0)
    matches: dict[int, tuple[object, int]] = field(default_factory=dict)


class InvariantChecker:
    """Records the history of a group and checks each event against it."""

    def __init__(self) -> None:
        self.leaders: dict[int, int] = {}  # term -> member
        # (index, term) -> (term of the preceding entry, entry)
        self.entries: dict[tuple[int, int], tuple[int, Entry]] = {}
        self.committed: dict[int, tuple[int, Entry]] = {}  # index -> (term of the commit, entry)
        self.states: dict[int, tuple[int, ConfState]] = {}  # applied index -> state at that index
        self.applied_max = 0
        self.reads: dict[bytes, int] = {}  # context -> lowest index that the read may return
        self.counts = dict.fromkeys(("elections", "commits", "reads", "changes", "snapshots"), 0)
        self._history: dict[int, MemberHistory] = {}

    def on_start(self, node: RawNode) -> None:
        """Record that a member has started. Only durable state carries over a restart."""
        m = node.member
        self._history[m.id] = MemberHistory(m.term, m.log.committed)

    def check_member(self, node: RawNode, holds: Durable) -> None:
        """Check a member after an event. `holds` reports which entries each member has on disk."""
        m = node.member
        previous = self._history[m.id]
        require(m.term >= previous.term, "monotonic term", m.id, previous.term, m.term)
        require(m.log.committed >= previous.commit, "monotonic commit", m.id, m.log.describe())
        self._check_log(m, previous)
        leads = m.role is Role.LEADER
        if leads:
            self._check_leader(m, previous, holds)
        self._check_commit(m, previous)
        previous.term, previous.commit, previous.role = m.term, m.log.committed, m.role

    def _check_log(self, m: RaftState, previous: MemberHistory) -> None:
        log = m.log
        mark = (log.last, log.last_term, log.offset)
        if mark == previous.log:
            return
        if m.role is Role.LEADER and previous.role is Role.LEADER and previous.term == m.term:
            kept = log.term(previous.log[0]) == previous.log[1] or previous.log[0] < log.offset
            require(
                log.last >= previous.log[0] and kept, "leader append-only", m.id, log.describe()
            )
        before = log.offset_term
        changes = 0
        for entry in log.slice(log.first, log.last + 1, 1 << 40):
            known = self.entries.setdefault((entry.index, entry.term), (before, entry))
            require(known == (before, entry), "log matching", m.id, known, (before, entry))
            require(entry.term >= before, "terms rise in a log", m.id, entry)
            before = entry.term
            changes += entry.kind is not EntryType.NORMAL and entry.index > log.committed
        require(changes <= 1, "one pending change", m.id, log.describe())
        previous.log = mark

    def _check_leader(self, m: RaftState, previous: MemberHistory, holds: Durable) -> None:
        first = self.leaders.setdefault(m.term, m.id)
        require(first == m.id, "election safety", m.term, first, m.id)
        if previous.role is not Role.LEADER:
            self.counts["elections"] += 1
            previous.matches = {}
            for index, (term, entry) in self.committed.items():
                if term < m.term and index > m.log.offset:
                    require(m.log.term(index) == entry.term, "leader completeness", m.id, entry)
        elif m.log.committed > previous.commit:
            require(m.log.term(m.log.committed) == m.term, "commit of an own-term entry", m.id)
            self._check_majorities(m, holds)
        self._check_conf_changes(m)
        for peer, progress in m.tracker.progress.items():
            known, match = previous.matches.get(peer, (progress, 0))
            if known is progress:
                require(progress.match >= match, "monotonic match", m.id, peer, match)
            require(progress.match < progress.next, "match below next", m.id, peer)
            if progress.match > match and peer != m.id:
                match_term = m.log.term(progress.match)
                stored = match_term is None or holds(peer, progress.match, match_term)
                require(stored, "follower has stored its match index", m.id, peer, progress.match)
            previous.matches[peer] = (progress, progress.match)

    def _check_majorities(self, m: RaftState, holds: Durable) -> None:
        index = m.log.committed
        membership = m.tracker.membership
        for half in (membership.voters, membership.voters_outgoing):
            count = sum(holds(voter, index, m.term) for voter in half)
            require(count > len(half) // 2 or not half, "stored by both majorities", m.id, index)

    def _check_conf_changes(self, m: RaftState) -> None:
        own = (
            [e for e in m.log.slice(m.log.first, m.log.last + 1, 1 << 40) if e.term == m.term]
            if m.log.last_term == m.term
            else []
        )
        if any(e.kind is not EntryType.NORMAL for e in own):
            require(m.committed_in_term, "no change before an own-term commit", m.id)

    def _check_commit(self, m: RaftState, previous: MemberHistory) -> None:
        for index in range(max(previous.commit, m.log.offset) + 1, m.log.committed + 1):
            entry = m.log.slice(index, index + 1, 1)[0]
            _, known = self.committed.setdefault(index, (m.term, entry))
            require(known == entry, "committed entries stay", m.id, known, entry)
            self.counts["commits"] += 1

    # --- Events reported by the host ---------------------------------------------------------

    def on_applied(self, member: int, index: int, state: int, membership: ConfState) -> None:
        """Check that all members have the same state machine at the same applied index."""
        known = self.states.setdefault(index, (state, membership))
        require(known == (state, membership), "equal states", member, index, known, membership)
        self.applied_max = max(self.applied_max, index)

    def on_read_requested(self, context: bytes) -> None:
        """Record the start of a read, which must see every entry that any member has applied."""
        self.reads[context] = self.applied_max

    def on_read_index(self, context: bytes, index: int) -> None:
        """Check the index that was returned for a read."""
        self.counts["reads"] += 1
        minimum = self.reads[context]
        require(index >= minimum, "linearizable read", context, index, minimum)

    def on_send(self, m: Message, term: int, vote: int, last: int) -> None:
        """Check an outgoing message against the term, vote and last index on the sender's disk."""
        if m.kind in (MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESPONSE):
            return
        require(term >= m.term, "term persisted before sent", m, term)
        if term != m.term:
            return
        if m.kind is MessageType.VOTE:
            require(vote == m.sender, "vote persisted before sent", m, vote)
        elif m.kind is MessageType.VOTE_RESPONSE and not m.reject:
            require(vote == m.to, "vote persisted before sent", m, vote)
        elif m.kind is MessageType.APPEND_RESPONSE and not m.reject:
            require(last >= m.index, "log persisted before sent", m, last)
