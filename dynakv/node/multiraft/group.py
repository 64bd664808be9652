"""This node's member (replica) of one Raft group, and the disk writes that it needs.

`RaftGroup` wraps a `RawNode` from `core/raft/`. It passes commands and reads to the `RawNode`,
which returns its pending work as a `Ready`, as in etcd. `RaftGroup` turns each `Ready` into
outgoing messages and one disk write, and reports the outcomes to the callers that wait for them.
`node/multiraft/host.py` drives it.

Commands that are proposed together share a Raft log entry, but each is applied separately. Callers
wait by request ID and not by log index. A caller therefore gets exactly one response, regardless of
which log entry carries its command and which member leads when that entry is applied.

The functions at the top of the module encode and decode log entries, and build the disk write.
"""

from collections.abc import Callable, Iterable
from itertools import chain
from random import Random
from typing import Final

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from dynakv import limits
from dynakv.core.raft.confchange import InvalidConfChange, apply_change, decode_change, members_of
from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.log import RaftLog, payload_bytes
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import (
    NO_MEMBER,
    SEND_BEFORE_SYNC_TYPES,
    ConfState,
    Entry,
    EntryType,
    HardState,
    MemberId,
    Message,
    MessageType,
    Refusal,
    Snapshot,
)
from dynakv.core.raft.raw_node import InitialState, RawNode, Ready
from dynakv.core.statemachine.commands import OperationResult, RaftCommand, decode_all, encode_all
from dynakv.core.statemachine.schema import GroupState, ReplacementMember
from dynakv.core.statemachine.state_hash import StateHash
from dynakv.core.statemachine.write_batch import GroupWrite, GroupWriteResult, remaining_write
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.raft import RaftResult, TermAck
from dynakv.node.multiraft.snapshot import (
    ConsistentScan,
    OutgoingSnapshot,
    create_snapshot,
    state_after_snapshot,
)
from dynakv.node.request.batch_validation import batches_bytes

_decode_replacement: Final = msgpack.Decoder(ReplacementMember).decode


def with_leader_stamp(command: RaftCommand, time: int, writer: int) -> RaftCommand:
    """Return a copy of the command with the version that the leader assigns to its writes.

    The version is an HLC timestamp of at least `time`, and the leader's writer ID, which breaks
    ties between equal timestamps.
    """
    return replace(command, time=max(command.time, time), writer=writer)


def commands_of(entry: Entry) -> tuple[RaftCommand, ...]:
    """Return the commands in a log entry. Empty entries and configuration changes have none."""
    if entry.kind is not EntryType.NORMAL or not entry.data:
        return ()
    return decode_all(entry.data)


def is_decodable(entry: Entry) -> bool:
    """Return True if the payload of a Raft log entry can be decoded.

    A replica that stored an entry that cannot be decoded could never apply its log past that entry.
    """
    try:
        commands_of(entry)
        if entry.kind is not EntryType.NORMAL:
            context = decode_change(entry.data).context
            if context:
                _decode_replacement(context)
    except DecodeError:
        return False
    return True


Members = tuple[ConfState, tuple[ReplacementMember, ...]]


def members_after(members: Members, committed: tuple[Entry, ...]) -> Members:
    """Return the group's membership after the configuration changes in `committed` are applied."""
    membership, replacements = members
    for entry in committed:
        if entry.kind is not EntryType.NORMAL:
            change = decode_change(entry.data)
            outcome = apply_change(membership, change)
            if isinstance(outcome, InvalidConfChange):
                continue  # `core/raft` also ignores an invalid change.
            membership = outcome.membership
            if change.context:
                replacements = (*replacements, _decode_replacement(change.context))
            present = members_of(membership)
            replacements = tuple(
                replacement for replacement in replacements if replacement.member in present
            )
    return membership, replacements


def needs_log_trim(state: GroupState, log: RaftLog) -> bool:
    """Return True if so many compacted log entries are still on disk that they need a write.

    Normally they are deleted as part of the Raft group's next write, and cause no write of their
    own.
    """
    return log.offset - state.offset >= limits.raft.COMPACTED_ENTRIES_MAX


def build_write(
    group_id: tuple[int, int],
    before: GroupState,
    snapshot_state: GroupState | None,
    ready: Ready,
    log: RaftLog,
    *,
    return_old_rows: bool,
) -> GroupWrite | None:
    """Return the disk write for a Ready, or None if the Ready has nothing to persist.

    Args:
        group_id: The group that the Ready belongs to.
        before: The group's durable state before this write.
        snapshot_state: The state after installing the Ready's snapshot, or None if it has none.
        ready: The Ready to persist and apply.
        log: The in-memory log, whose offset shows how far it has been compacted.
        return_old_rows: Also return the previous version of each changed row. Outgoing snapshots,
            backups and consistency checks need these versions.
    """
    if not (
        ready.hard_state
        or ready.entries
        or ready.committed
        or snapshot_state
        or needs_log_trim(before, log)
    ):
        return None
    removed = [] if snapshot_state is None else [(before.offset + 1, before.last)]
    state = before if snapshot_state is None else snapshot_state
    hard_state = ready.hard_state or HardState(state.term, state.vote, state.commit)
    last = state.last
    if ready.entries:
        last = ready.entries[-1].index
        if last < state.last:
            removed.append((last + 1, state.last))
    if log.offset > state.offset:
        removed.append((state.offset + 1, log.offset))
    unapplied = state = replace(
        state,
        term=hard_state.term,
        vote=hard_state.vote,
        commit=hard_state.commit,
        offset=log.offset,
        offset_term=log.offset_term,
        last=last,
    )
    commands = tuple(chain.from_iterable(map(commands_of, ready.committed)))
    already_applied = min(state.commands_ahead, len(commands))  # These were applied before a crash.
    if ready.committed:
        members = members_after((state.membership, state.replacements), ready.committed)
        state = replace(
            state,
            applied=ready.committed[-1].index,
            membership=members[0],
            replacements=members[1],
            commands_ahead=state.commands_ahead - already_applied,
        )
    return GroupWrite(
        *group_id,
        state,
        ready.entries,
        tuple(removed),
        commands[already_applied:],
        return_old_rows,
        # A configuration change is always synced. A removed member deletes its data as soon as one
        # other member reports the removal, so it cannot help to commit the removal a second time.
        can_defer_sync=not ready.must_sync
        and all(e.kind is EntryType.NORMAL for e in ready.committed),
        state_before=unapplied,
    )


def map_members_to_nodes(
    membership: ConfState,
    initial_members: dict[MemberId, NodeId],
    replacements: Iterable[ReplacementMember],
) -> dict[MemberId, NodeId]:
    """Map each member ID in a Raft configuration to the node that hosts the member.

    A member that is still joining has an empty configuration. In that case, the result includes all
    members that the group was created with.
    """
    present = members_of(membership) or tuple(initial_members)
    nodes = {member: node for member, node in initial_members.items() if member in present}
    return nodes | {replacement.member: NodeId(replacement.node) for replacement in replacements}


def encode_replacement(replacement: ReplacementMember) -> bytes:
    """Encode a joining member's ID and node, to attach to the configuration change that adds it."""
    return msgpack.encode(replacement)


def split_into_entries(commands: list[RaftCommand]) -> list[list[RaftCommand]]:
    """Split the commands, in order, into lists that each fit in one log entry."""
    entries: list[list[RaftCommand]] = [[]]
    size = 0
    for command in commands:
        command_bytes = batches_bytes([command.operations])
        command_bytes += len(command.operations) * limits.raft.OPERATION_OVERHEAD_BYTES
        if entries[-1] and size + command_bytes > limits.raft.MESSAGE_BYTES_MAX:
            entries.append([])
            size = 0
        entries[-1].append(command)
        size += command_bytes
    return entries


GroupId = tuple[int, int]  # (keyspace ID, shard group number)
ProposalCallback = Callable[[tuple[OperationResult, ...] | RaftResult], None]
# Called with OK once the applied state is recent enough for a linearizable read.
StatusCallback = Callable[[RaftResult], None]

_STATUS_BY_REFUSAL = {
    Refusal.TOO_MUCH_UNCOMMITTED: RaftResult.BUSY,
    Refusal.TOO_MANY_READS: RaftResult.BUSY,
}


class RaftGroup:
    """This node's member of one Raft group, and the proposals and reads that wait for it."""

    def __init__(
        self,
        group_id: GroupId,
        state: GroupState,
        entries: list[Entry],
        initial_members: dict[MemberId, NodeId],
        config: RaftConfig,
        random: Random,
        mono_ms: Callable[[], int],
    ) -> None:
        """Start the member from its persisted state and log entries.

        `initial_members` maps the IDs of the members that the group was created with to their
        nodes.
        """
        self.id = group_id
        # Invariant: this is the state that is on disk. The `RawNode` may be ahead of it.
        self.state = state
        self.initial_members = initial_members
        self.nodes: dict[MemberId, NodeId] = {}  # The node of each member.
        # The data directory incarnation of each member that was added after the group was created.
        self.incarnations: dict[MemberId, int] = {}
        self.update_members(state.replacements)
        hard_state = HardState(state.term, state.vote, state.commit)
        initial_state = InitialState(
            hard_state, state.membership, state.applied, state.offset, state.offset_term, entries
        )
        self.raft = RawNode(config, initial_state, random, self._create_snapshot)
        self.failed = False  # The member has stopped, for example because it lost its state.
        self.paused = False  # A page of rows is being read, so no Ready may be processed.
        # The hash for a consistency check, while the rows are being scanned for it.
        self.state_hash: StateHash | None = None
        # The snapshots that followers are fetching from this leader.
        self.outgoing_snapshots: dict[MemberId, OutgoingSnapshot] = {}
        # The scans of the backups that are reading this member, by view ID.
        self.export_scans: dict[int, ConsistentScan] = {}
        # A snapshot that has been received completely and is about to be installed.
        self.staged_snapshot: Snapshot | None = None
        self._mono_ms = mono_ms
        # A follower needed a snapshot at a moment when none could be created.
        self._snapshot_deferred = False
        # Callbacks that wait for the group to be paused between two writes.
        self._pause_callbacks: list[Callable[[], None]] = []
        # The row cache may still hold rows from before a snapshot or a rejoin, so it must not be
        # used.
        self.bypass_cache = False
        self.idle_ticks = 0
        self._was_leader = False
        self._queued_commands: list[RaftCommand] = []
        # The request IDs of commands that were rejected as BUSY.
        self._rejected_ids: set[tuple[int, int]] = set()
        self._queued_reads: list[StatusCallback] = []
        self._read_rounds: dict[bytes, list[StatusCallback]] = {}
        self._read_round_count = 0
        # Confirmed reads, each with the log index that must be applied before it is served.
        self._confirmed_reads: list[tuple[int, list[StatusCallback]]] = []
        # Callbacks, each with the group time that it waits for.
        self._time_waiters: list[tuple[int, StatusCallback]] = []
        # Keyed by request ID.
        self._proposal_waiters: dict[tuple[int, int], list[ProposalCallback]] = {}
        self._ready_in_flight: Ready | None = None
        self._messages_after_sync: tuple[Message, ...] = ()
        self._write: GroupWrite | None = None  # The write that is in progress.
        # The rest of a write that was too large for one transaction.
        self._remaining_write: GroupWrite | None = None

    def update_members(self, replacements: Iterable[ReplacementMember]) -> None:
        """Rebuild the maps from Raft member IDs to nodes and data directory IDs (incarnations).

        `replacements` are the members that joined after the group was created. A local member that
        is still joining has no configuration of its own, and gets them from its leader.
        """
        self.incarnations = {
            replacement.member: replacement.incarnation for replacement in replacements
        }
        self.nodes = map_members_to_nodes(self.state.membership, self.initial_members, replacements)

    @property
    def is_leader(self) -> bool:
        """True if this member is the Raft leader, is running, and has no transfer in progress."""
        member = self.raft.member
        return member.role is Role.LEADER and not self.failed and member.transferee == NO_MEMBER

    @property
    def leader(self) -> NodeId | None:
        """The node of the leader that this member last heard from, or None if there is none."""
        return self.nodes.get(self.raft.member.lead)

    @property
    def is_idle(self) -> bool:
        """True if no proposal, read or disk write of this group is outstanding."""
        has_waiters = (
            self._proposal_waiters
            or self._queued_reads
            or self._read_rounds
            or self._confirmed_reads
        )
        return not (has_waiters or self._time_waiters or self._ready_in_flight)

    @property
    def has_queued_commands(self) -> bool:
        """True if commands are queued that have not been proposed yet."""
        return bool(self._queued_commands)

    @property
    def has_commands_in_flight(self) -> bool:
        """True if commands have been proposed and have no outcome yet."""
        return len(self._proposal_waiters) > len(self._queued_commands)

    @property
    def has_queued_reads(self) -> bool:
        """True if reads are queued for the next ReadIndex round."""
        return bool(self._queued_reads)

    def propose(self, command: RaftCommand, callback: ProposalCallback) -> None:
        """Queue a command for the next log entry, and call `callback` with its outcome.

        The command must have a request ID. If a command with the same ID is already waiting, the
        new one is not proposed and both callers get the same outcome.
        """
        assert command.client, "a command needs a request ID so that its outcome can be reported"
        if self.failed:
            callback(RaftResult.UNKNOWN)
            return
        request_id = (command.client, command.sequence)
        waiting = self._proposal_waiters.get(request_id)
        if waiting is not None:
            waiting.append(callback)
            return
        self._proposal_waiters[request_id] = [callback]
        self._queued_commands.append(command)

    def confirm_read(self, callback: StatusCallback, term_ack: TermAck | None = None) -> None:
        """Call `callback` with OK once all entries that were committed before now are applied.

        This is the ReadIndex step of a linearizable read. If leadership cannot be confirmed, the
        callback gets another status.

        Args:
            callback: Called exactly once.
            term_ack: Another member's acknowledgement of the current term, given after the read
                began. If that member and the leader form a quorum, no round of heartbeats is
                needed.
        """
        if self.failed:
            callback(RaftResult.UNKNOWN)
            return
        index = None
        if term_ack is not None and self.is_leader:
            index = self.raft.read_index_from_term_ack(term_ack.member, term_ack.term)
        if index is None:
            self._queued_reads.append(callback)
        elif index <= self.state.applied:
            callback(RaftResult.OK)
        else:
            self._confirmed_reads.append((index, [callback]))

    def advance_time(self, time: int, callback: StatusCallback) -> None:
        """Advance the Raft group's replicated clock to the HLC timestamp `time`, then call back.

        That clock (group time) is the greatest command timestamp that the group has applied, and it
        decides which records have expired. A no-op command advances it. `callback` gets OK, or the
        status with which the command failed.
        """
        if self.state.time >= time or self.failed:
            callback(RaftResult.UNKNOWN if self.failed else RaftResult.OK)
            return
        if not any(target >= time for target, _ in self._time_waiters):
            self._queued_commands.append(RaftCommand(time + 1, 0, ()))
        self._time_waiters.append((time, callback))

    def propose_check(self, check_id: int) -> None:
        """Queue the command that makes every member hash its records. It may get lost."""
        self._queued_commands.append(RaftCommand(0, 0, (), check_id=check_id))

    def propose_queued(self, time: int, writer: int) -> None:
        """Propose the queued commands to Raft, with the leader's timestamp and writer ID.

        `time` is an HLC timestamp from the leader's clock, or 0 if that clock has never been in
        sync with the other nodes' clocks. `writer` breaks ties between equal timestamps.
        """
        self.idle_ticks = 0
        pending, self._queued_commands = self._queued_commands, []
        rejected = self._rejected_ids
        # Retried commands go first. Otherwise new commands could use up the quota every time.
        if rejected:
            pending.sort(key=lambda command: (command.client, command.sequence) not in rejected)
        all_accepted = self._propose(
            [with_leader_stamp(command, time, writer) for command in pending]
        )
        if all_accepted or len(rejected) > limits.raft.REJECTED_REQUEST_IDS_MAX:
            rejected.clear()

    def start_read_round(self) -> None:
        """Start one ReadIndex round for all queued reads."""
        self.idle_ticks = 0
        self._read_round_count += 1
        context = b"%d" % self._read_round_count
        refusal = self.raft.read_index(context) if self.is_leader else Refusal.NO_LEADER
        reads, self._queued_reads = self._queued_reads, []
        if refusal is None:
            self._read_rounds[context] = reads
        else:
            _notify_all(reads, _STATUS_BY_REFUSAL.get(refusal, RaftResult.NOT_LEADER))

    def _propose(self, commands: list[RaftCommand]) -> bool:
        """Propose the commands, fail those that are rejected, and return True if none was."""
        status: RaftResult | None = None if self.is_leader else RaftResult.NOT_LEADER
        for chunk in split_into_entries(commands):
            if status is None:
                refusal = self.raft.propose([encode_all(chunk)])
                if refusal is None:
                    continue
                status = _STATUS_BY_REFUSAL.get(refusal, RaftResult.NOT_LEADER)
            if status is RaftResult.BUSY:
                self._rejected_ids |= {(command.client, command.sequence) for command in chunk}
            for command in chunk:
                self._complete_command(command, status)
            self._fail_time_waiters(status)
        return status is None

    # --- Ready handling ----------------------------------------------------------------------

    def process_readies(
        self, send: Callable[["RaftGroup", tuple[Message, ...]], None]
    ) -> GroupWrite | None:
        """Process Raft's pending work (each `Ready`) until it needs a disk write, and return that.

        Return None if no write is needed. No `Ready` is taken while a write is in progress or a
        snapshot chunk is being read. The caller passes the result of the write to
        `handle_write_result`.
        """
        # Check this first, because a hung disk blocks the loop below.
        self._check_leadership_lost()
        if self._remaining_write is not None:
            self._write, self._remaining_write = self._remaining_write, None
            return self._write
        if self._pause_callbacks and not (self._ready_in_flight or self.paused):
            self.paused = True
            self._pause_callbacks.pop(0)()
        while not (self._ready_in_flight or self.paused or self.failed) and self._has_ready():
            ready = self.raft.ready()
            self._check_leadership_lost()
            for message in ready.messages:
                if message.kind is MessageType.SNAPSHOT and message.snapshot is not None:
                    self._start_outgoing_snapshot(message.to, message.snapshot.index)
            for state in ready.read_states:
                reads = self._read_rounds.pop(state.context, None)
                if reads is not None:
                    self._confirmed_reads.append((state.index, reads))
            write = self._build_write(ready)
            early = tuple([m for m in ready.messages if m.kind in SEND_BEFORE_SYNC_TYPES])
            late = tuple([m for m in ready.messages if m.kind not in SEND_BEFORE_SYNC_TYPES])
            send(self, early)
            if write is not None:
                self._ready_in_flight, self._messages_after_sync, self._write = ready, late, write
                return write
            send(self, late)
            self.raft.advance()
            self._release_confirmed_reads()
        return None

    def handle_write_result(
        self, outcome: GroupWriteResult, send: Callable[["RaftGroup", tuple[Message, ...]], None]
    ) -> None:
        """Handle a completed write: send the messages that waited for it, and respond to callers.

        If the write was too large for one transaction, the messages wait until its last part is
        durable.
        """
        write, self._write = self._write, None
        assert write is not None
        self._update_state_hash(write, outcome)
        self._remaining_write = remaining_write(write, outcome)
        if self._remaining_write is None:
            self._finish_ready(outcome.state, send)
        elif self.state_hash is not None:
            self._remaining_write = replace(self._remaining_write, return_old_rows=True)
        self._update_outgoing_snapshots(write, outcome)
        self._update_export_scans(outcome)
        if self._proposal_waiters:
            for command, results in zip(write.commands, outcome.results, strict=False):
                self._complete_command(command, results)
        for time, callback in [t for t in self._time_waiters if t[0] <= self.state.time]:
            self._time_waiters.remove((time, callback))
            callback(RaftResult.OK)
        self._release_confirmed_reads()

    def _update_state_hash(self, write: GroupWrite, outcome: GroupWriteResult) -> None:
        """Start a hash if the write ended with a check command, or update the running one."""
        state, state_hash = outcome.state, self.state_hash
        check_id = write.commands[len(outcome.results) - 1].check_id if outcome.results else 0
        if check_id:
            self.state_hash = StateHash(check_id, state.time, state.generation)
        elif state_hash is None:
            return
        elif outcome.rows_before is None or state.generation != state_hash.generation:
            self.state_hash = None
        else:
            state_hash.add_changes(outcome.rows_before, outcome.rows)

    def _finish_ready(
        self, state: GroupState, send: Callable[["RaftGroup", tuple[Message, ...]], None]
    ) -> None:
        ready, self._ready_in_flight = self._ready_in_flight, None
        assert ready is not None
        self.state = state
        changes = [entry for entry in ready.committed if entry.kind is not EntryType.NORMAL]
        if changes or ready.snapshot is not None:
            self.update_members(self.state.replacements)
        for entry in changes:
            self.raft.apply_conf_change(decode_change(entry.data))
        late, self._messages_after_sync = self._messages_after_sync, ()
        send(self, late)
        self.raft.advance()

    def _has_ready(self) -> bool:
        return self.raft.has_ready() or needs_log_trim(self.state, self.raft.member.log)

    def _build_write(self, ready: Ready) -> GroupWrite | None:
        snapshot_state = (
            None if ready.snapshot is None else self._take_staged_snapshot(ready.snapshot)
        )
        log = self.raft.member.log
        return build_write(
            self.id,
            self.state,
            snapshot_state,
            ready,
            log,
            return_old_rows=bool(self.outgoing_snapshots or self.export_scans)
            or self.state_hash is not None,
        )

    # --- snapshots ---------------------------------------------------------------------------

    def _create_snapshot(self) -> Snapshot | None:
        """Return a snapshot of the applied state, or None while the rows on disk differ from it."""
        if self._ready_in_flight is not None or self.state.commands_ahead:
            self._snapshot_deferred = True
            return None
        term = self.raft.member.log.term(self.state.applied)
        return None if term is None else create_snapshot(self.state, term)

    def _start_outgoing_snapshot(self, to: MemberId, index: int) -> None:
        existing = self.outgoing_snapshots.get(to)
        if existing is None or existing.index != index:
            state = self.state
            self.outgoing_snapshots[to] = OutgoingSnapshot(
                index, state.time, state.generation, self._mono_ms()
            )

    def _take_staged_snapshot(self, snapshot: Snapshot) -> GroupState:
        """Return the member's state after it switches to a Raft snapshot that has been received.

        The snapshot's rows are already on disk, in a separate keyspace beside the current rows.
        """
        assert self.staged_snapshot is snapshot, (
            "cannot install a snapshot whose rows were not fetched"
        )
        self.staged_snapshot = None
        self.bypass_cache = True
        return state_after_snapshot(self.state, snapshot)

    def pause_between_writes(self, callback: Callable[[], None]) -> None:
        """Stop processing Raft work as soon as no disk write is in progress, then call `callback`.

        This lets the caller read a page while the rows cannot change. The caller must
        reset `paused` when it has finished.
        """
        self._pause_callbacks.append(callback)

    def end_outgoing_snapshot(self, member: MemberId, *, failed: bool) -> None:
        """Discard the outgoing snapshot for a follower. If it failed, Raft will send a new one."""
        if self.outgoing_snapshots.pop(member, None) is not None and failed:
            self.raft.report_snapshot(member, failed=True)

    def _update_outgoing_snapshots(self, write: GroupWrite, outcome: GroupWriteResult) -> None:
        """Give the snapshots that are being sent the old versions of the rows that a write changed.

        A snapshot needs them to show the state at its own log index. If they are not available, the
        snapshots are aborted.
        """
        if outcome.rows_before is None:
            for member in list(self.outgoing_snapshots):
                self.end_outgoing_snapshot(member, failed=True)
        else:
            for outgoing in self.outgoing_snapshots.values():
                outgoing.save_old_rows(outcome.rows_before, outcome.sessions_before)
                outgoing.log_bytes += payload_bytes(write.entries)
                outgoing.log_bytes += len(write.entries) * limits.raft.ENTRY_OVERHEAD_BYTES
        if self._snapshot_deferred:
            self._snapshot_deferred = False
            self.raft.send_pending_snapshots()

    def _update_export_scans(self, outcome: GroupWriteResult) -> None:
        """Save the old versions of changed rows in each export, or end all if they are unknown."""
        if outcome.rows_before is None:
            self.export_scans.clear()
        else:
            for scan in self.export_scans.values():
                scan.save_old_rows(outcome.rows_before)

    # --- waiting callers ---------------------------------------------------------------------

    def _check_leadership_lost(self) -> None:
        """Fail the outstanding proposals and reads if this member has just lost leadership."""
        is_leader = self.raft.member.role is Role.LEADER
        if self._was_leader and not is_leader:
            self._fail_waiters(RaftResult.UNKNOWN)
        self._was_leader = is_leader

    def _fail_waiters(self, status: RaftResult) -> None:
        # Earlier commands will now be retried too, so the commands that were rejected as BUSY must
        # lose their priority. Otherwise they could overtake the earlier ones.
        self._rejected_ids.clear()
        pending, self._queued_commands = self._queued_commands, []
        for command in pending:
            self._complete_command(command, RaftResult.NOT_LEADER)
        queued_reads, self._queued_reads = self._queued_reads, []
        _notify_all(queued_reads, RaftResult.NOT_LEADER)
        waiting, self._proposal_waiters = self._proposal_waiters, {}
        for callbacks in waiting.values():
            for callback in callbacks:
                callback(status)
        self.outgoing_snapshots = {}
        rounds, self._read_rounds = self._read_rounds, {}
        for reads in rounds.values():
            _notify_all(reads, status)
        self._fail_time_waiters(status)

    def stop(self) -> None:
        """Stop the member permanently, and fail everything that is waiting for it."""
        self.failed = True
        self._fail_waiters(RaftResult.UNKNOWN)
        # Confirmed reads survive a loss of leadership, because the entries that they wait for are
        # committed. A stopped member will never apply those entries.
        confirmed, self._confirmed_reads = self._confirmed_reads, []
        for _, reads in confirmed:
            _notify_all(reads, RaftResult.UNKNOWN)
        while self._pause_callbacks:
            self._pause_callbacks.pop(0)()

    def _fail_time_waiters(self, status: RaftResult) -> None:
        timed, self._time_waiters = self._time_waiters, []
        for _, callback in timed:
            callback(status)

    def _complete_command(
        self, command: RaftCommand, outcome: tuple[OperationResult, ...] | RaftResult
    ) -> None:
        for callback in self._proposal_waiters.pop((command.client, command.sequence), ()):
            callback(outcome)

    def _release_confirmed_reads(self) -> None:
        if self._confirmed_reads:
            applied, confirmed = self.state.applied, self._confirmed_reads
            self._confirmed_reads = [item for item in confirmed if item[0] > applied]
            for index, reads in confirmed:
                if index <= applied:
                    _notify_all(reads, RaftResult.OK)


def _notify_all(callbacks: list[StatusCallback], status: RaftResult) -> None:
    for callback in callbacks:
        callback(status)
