"""Checks the safety properties of Raft after every event of a simulation.

Election safety, leader append-only, log matching, leader completeness and state machine safety
("equal states") come from figure 3.2 of Ongaro's dissertation (2014). The other checks cover the
conditions on which these five properties depend.

The checker runs at three points. After each iteration of a node's event loop, it examines the
node's Raft members. When a node sends Raft messages, it compares them with the node's disk. After
each storage transaction, it compares the rows of the replicas.
"""

from collections.abc import Callable
from dataclasses import dataclass

from dynakv.core.raft.log import RaftLog
from dynakv.core.raft.member import RaftState, Role
from dynakv.core.raft.messages import Entry, EntryType, Message, MessageType
from dynakv.core.record import Record, RowKey
from dynakv.core.statemachine.schema import (
    STATE_KEY,
    GroupState,
    data_keyspace,
    log_keyspace,
    number_key,
    session_keyspace,
    state_from_row,
    state_keyspace,
)
from dynakv.node.messages.raft import RaftBatchRequest
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.sim.checkers.history import Violation
from dynakv.sim.env.network import Envelope
from dynakv.sim.env.process import Process


@dataclass(slots=True)
class _Observation:
    """The state of a Raft member when it was last checked.

    `run_id` counts the starts of the member's node, so that the checker notices a restart.
    """

    run_id: int = 0
    member: int = 0  # the member ID changes when a node rejoins after losing its state
    term: int = 0
    commit: int = 0
    role: Role = Role.FOLLOWER
    log: tuple[int, int, int] = (0, 0, 0)
    matches: tuple[int, dict[int, int]] = (0, {})


class RaftChecker:
    """Tracks the history of the Raft groups and raises `Violation` if it becomes unsafe."""

    def __init__(self, keyspace: int, processes: list[Process]) -> None:
        """Install callbacks on the processes, to check the Raft keyspace with ID `keyspace`."""
        self._keyspace = keyspace
        self._by_name = {process.name: process for process in processes}
        self._names: dict[tuple[GroupId, int], str] = {}  # member -> node
        self._leaders: dict[tuple[GroupId, int], int] = {}  # group and term -> member
        # (group, index, term) -> (term of the previous entry, entry)
        self._entries: dict[tuple[GroupId, int, int], tuple[int, Entry]] = {}
        # For each group: index -> (term in which the entry was committed, entry).
        self._committed: dict[GroupId, dict[int, tuple[int, Entry]]] = {}
        # (group, applied index, further applied commands) -> XOR of the checksums of all rows
        self._states: dict[tuple[GroupId, int, int], int] = {}
        # The same XOR for the current rows, by (node, group, parity of the generation).
        self._sums: dict[tuple[str, GroupId, int], int] = {}
        self._seen: dict[tuple[str, GroupId], _Observation] = {}
        self.elections = 0
        self.states_compared = 0
        self.messages_checked = 0
        for process in processes:
            process.on_iteration = self.check_process
            process.disk.on_sync = self._make_sync_callback(process)

    # --- iterations --------------------------------------------------------------------------

    def check_process(self, process: Process) -> None:
        """Check all Raft members of a process after an iteration of its event loop."""
        if process.node is None:
            return
        invalid_messages = process.log_events.get("raft_invalid_message")
        _require(
            not invalid_messages,
            "valid messages",
            "{} received an invalid Raft message",
            process.name,
        )
        # No fault leaves a running member with other records than its peers have.
        for event in ("raft_replica_diverged", "raft_replicas_differ"):
            _require(
                not process.log_events.get(event),
                "equal hashes",
                "the consistency check on {} reported {}",
                process.name,
                event,
            )
        for group_id, group in process.node.raft.host.groups.items():
            for member, node in group.nodes.items():
                self._names.setdefault((group_id, member), node)
            self._check_member(process, group_id, group)

    def _check_member(self, process: Process, group_id: GroupId, group: RaftGroup) -> None:
        m = group.raft.member
        seen = self._seen.setdefault((process.name, group_id), _Observation())
        if (seen.run_id, seen.member) != (process.run_id, m.id):
            fresh = _Observation(process.run_id, m.id, m.term, m.log.committed)
            seen = self._seen[process.name, group_id] = fresh
        log = m.log
        current = (m.term, log.committed, m.role, log.last, log.last_term, log.offset)
        if current == (seen.term, seen.commit, seen.role, *seen.log):
            if m.role is Role.LEADER:
                self._check_match_indexes(group_id, m, seen)
            return
        _require(
            m.term >= seen.term,
            "monotonic term",
            "the term of {} in Raft group {} fell from {} to {}",
            process.name,
            group_id,
            seen.term,
            m.term,
        )
        _require(
            log.committed >= seen.commit,
            "monotonic commit",
            "the commit index of {} fell below {}; its log is {}",
            process.name,
            seen.commit,
            log.describe(),
        )
        self._check_log(group_id, m, seen)
        if m.role is Role.LEADER:
            self._check_leader(group_id, m, seen)
        self._check_commits(group_id, m, seen)
        seen.term, seen.commit, seen.role = m.term, log.committed, m.role

    def _check_log(self, group_id: GroupId, m: RaftState, seen: _Observation) -> None:
        log = m.log
        log_bounds = (log.last, log.last_term, log.offset)
        if log_bounds == seen.log:
            return
        if m.role is Role.LEADER and seen.role is Role.LEADER and seen.term == m.term:
            kept = seen.log[0] < log.offset or log.term(seen.log[0]) == seen.log[1]
            _require(
                log.last >= seen.log[0] and kept,
                "leader append-only",
                "leader {} removed or overwrote entries of its own log, which is now {}",
                m.id,
                log.describe(),
            )
        # Entries that were checked before and are still there are skipped.
        last = seen.log[0]
        only_appended = log.offset <= last <= log.last and log.term(last) == seen.log[1]
        start = max(log.first, last + 1 if only_appended else log.first)
        previous_term = log.term(start - 1) or 0
        changes = 0
        for entry in log.slice(start, log.last + 1, 1 << 40):
            known = self._entries.setdefault(
                (group_id, entry.index, entry.term), (previous_term, entry)
            )
            _require(
                known == (previous_term, entry),
                "log matching",
                "two logs differ at the same index and term: as (previous term, entry), member "
                "{} has {}, but {} was seen before",
                m.id,
                (previous_term, entry),
                known,
            )
            _require(
                entry.term >= previous_term,
                "terms increase within a log",
                "member {} has a log entry with a lower term than the entry before it: {}",
                m.id,
                entry,
            )
            previous_term = entry.term
            changes += entry.kind is not EntryType.NORMAL and entry.index > log.committed
        _require(
            changes <= 1,
            "one pending change",
            "member {} has more than one uncommitted membership change; its log is {}",
            m.id,
            log.describe(),
        )
        seen.log = log_bounds

    def _check_leader(self, group_id: GroupId, m: RaftState, seen: _Observation) -> None:
        first = self._leaders.setdefault((group_id, m.term), m.id)
        _require(
            first == m.id,
            "election safety",
            "Raft group {} has two leaders in term {}: members {} and {}",
            group_id,
            m.term,
            first,
            m.id,
        )
        committed = self._committed.setdefault(group_id, {})
        if seen.role is not Role.LEADER or seen.term != m.term:
            self.elections += 1
            for index, (term, entry) in committed.items():
                if term < m.term and index > m.log.offset:
                    holds = m.log.term(index) == entry.term
                    _require(
                        holds,
                        "leader completeness",
                        "in Raft group {}, the new leader {} lacks the committed log entry {}",
                        group_id,
                        m.id,
                        entry,
                    )
        elif m.log.committed > seen.commit:
            own = m.log.term(m.log.committed) == m.term
            _require(
                own,
                "commit of an own-term entry",
                "leader {} moved its commit index to an entry of an earlier term; its log is {}",
                m.id,
                m.log.describe(),
            )
            self._check_majority(group_id, m)
        self._check_match_indexes(group_id, m, seen)

    def _check_majority(self, group_id: GroupId, m: RaftState) -> None:
        """Check that a new commit index is durable on a majority of the voters.

        During a joint configuration, this must hold for both the old and the new voters.
        """
        index = m.log.committed
        for voters in (m.tracker.membership.voters, m.tracker.membership.voters_outgoing):
            holders = sum(self._holds(group_id, voter, index, m.term) for voter in voters)
            _require(
                holders > len(voters) // 2 or not voters,
                "held by a majority",
                "Raft group {} committed log index {} before a majority had it on disk",
                group_id,
                index,
            )

    def _check_match_indexes(self, group_id: GroupId, m: RaftState, seen: _Observation) -> None:
        term, matches = seen.matches
        if term != m.term:
            matches = {}
        for peer, progress in m.tracker.progress.items():
            before = matches.get(peer, 0)
            _require(
                progress.match >= before,
                "monotonic match",
                "on leader {}, the match index of member {} fell below {}",
                m.id,
                peer,
                before,
            )
            _require(
                progress.match < progress.next,
                "match below next",
                "on leader {}, the match index of member {} is not below its next index",
                m.id,
                peer,
            )
            if progress.match > before and peer != m.id:
                entry_term = m.log.term(progress.match)
                durable = entry_term is None or self._holds(
                    group_id, peer, progress.match, entry_term
                )
                _require(
                    durable,
                    "match index is durable",
                    "leader {} counts on member {} having log index {}, which is not on its disk",
                    m.id,
                    peer,
                    progress.match,
                )
            matches[peer] = progress.match
        seen.matches = (m.term, matches)

    def _check_commits(self, group_id: GroupId, m: RaftState, seen: _Observation) -> None:
        log: RaftLog = m.log
        committed = self._committed.setdefault(group_id, {})
        for index in range(max(seen.commit, log.offset) + 1, log.committed + 1):
            entry = log.slice(index, index + 1, 1)[0]
            _, known = committed.setdefault(index, (m.term, entry))
            _require(
                known == entry,
                "committed entries stay",
                "in Raft group {}, member {} committed {}, but {} was already committed at that "
                "index",
                group_id,
                m.id,
                entry,
                known,
            )

    # --- disks -------------------------------------------------------------------------------

    def _state(self, process: Process, group_id: GroupId) -> GroupState | None:
        row = process.disk.rows.get((state_keyspace(group_id[0]), group_id[1], STATE_KEY))
        return None if row is None else state_from_row(row)

    def _holds(self, group_id: GroupId, member: int, index: int, term: int) -> bool:
        """Return true if a Raft member's disk has the log entry with this index and term.

        An entry that was compacted counts as present. A member whose disk was wiped or salvaged
        cannot be checked any more, so it counts as having every entry.
        """
        process = self._by_name[self._names[group_id, member]]
        if process.disk.is_marked(*group_id):
            return True
        state = self._state(process, group_id)
        if state is None:
            return process.disk.rollback_count > 0
        if state.member_id != member:
            return True
        if index <= state.offset:
            return True
        row = process.disk.rows.get((log_keyspace(group_id[0]), group_id[1], number_key(index)))
        return (
            row is not None
            and row.value is not None
            and int.from_bytes(row.value[:8], "big") == term
        )

    def _make_sync_callback(
        self, process: Process
    ) -> Callable[[dict[RowKey, Record | None]], None]:
        places = {
            place(self._keyspace, parity): parity
            for place in (data_keyspace, session_keyspace)
            for parity in (0, 1)
        }
        states = state_keyspace(self._keyspace)

        def synced(writes: dict[RowKey, Record | None]) -> None:
            applied: list[tuple[GroupId, GroupState]] = []
            for key, row in writes.items():
                place, group, name = key
                group_id = (self._keyspace, group)
                if place in places:
                    known = (process.name, group_id, places[place])
                    old = process.disk.rows.get(key)
                    for one in (old, row):
                        if one is not None:
                            mixed = one.checksum ^ row_identity(place, self._keyspace, name)
                            self._sums[known] = self._sums.get(known, 0) ^ mixed
                elif place == states and row is not None:
                    applied.append((group_id, state_from_row(row)))
            for group_id, state in applied:
                if not state.uninitialized:
                    self._check_applied_state(process, group_id, state)

        return synced

    def _check_applied_state(self, process: Process, group_id: GroupId, state: GroupState) -> None:
        """Check that all replicas have the same rows after applying the same log index."""
        parity = state.generation % 2
        total = self._sums.get((process.name, group_id, parity), 0) ^ state.time
        known = self._states.setdefault((group_id, state.applied, state.commands_ahead), total)
        self.states_compared += known == total
        _require(
            known == total,
            "equal states",
            "the state of {} in Raft group {} differs from another replica's after log index {}",
            process.name,
            group_id,
            state.applied,
        )

    # --- frames ------------------------------------------------------------------------------

    def check_frame(self, envelope: Envelope) -> None:
        """Check that the Raft votes and acknowledgements that a node sends are on its disk."""
        process = self._by_name[envelope.sender]
        for _, message in envelope.requests:
            if not isinstance(message, RaftBatchRequest):
                continue
            columns = zip(message.keyspaces, message.groups, message.messages, strict=True)
            for keyspace, group, raft_message in columns:
                self._check_message(process, (keyspace, group), raft_message)

    def _check_message(self, process: Process, group_id: GroupId, message: Message) -> None:
        if message.reject or message.kind not in (
            MessageType.VOTE,
            MessageType.VOTE_RESPONSE,
            MessageType.APPEND_RESPONSE,
        ):
            return
        self.messages_checked += 1
        state = self._state(process, group_id)
        details = (
            "{} sent a vote or acknowledgement that is not on its disk: it stores {} and sent {}",
            process.name,
            state,
            message,
        )
        _require(state is not None, "persisted before sent", *details)
        assert state is not None
        _require(state.term >= message.term, "persisted before sent", *details)
        if state.term > message.term:
            return  # the message is from an earlier term and had waited for a later write
        if message.kind is MessageType.VOTE:
            _require(state.vote == message.sender, "persisted before sent", *details)
        elif message.kind is MessageType.VOTE_RESPONSE:
            _require(state.vote == message.to, "persisted before sent", *details)
        else:
            _require(state.last >= message.index, "persisted before sent", *details)


def row_identity(place: int, keyspace: int, name: bytes) -> int:
    """Return a number that identifies a data row or client session row on every replica.

    A Raft group alternates between two sets of storage keyspaces when it installs snapshots, so
    replicas can keep the same row in different places. The result is the same for both.
    """
    kind = place in (session_keyspace(keyspace, 0), session_keyspace(keyspace, 1))
    return int.from_bytes(name[-8:], "big") * 2 + kind


def _require(condition: bool, rule: str, template: str, *details: object) -> None:
    """Raise `Violation` unless `condition` holds. Its message is `template` with `details`."""
    if not condition:
        raise Violation(f"raft {rule}", template.format(*details))
