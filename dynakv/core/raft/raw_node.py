"""The interface that drives one Raft member, like etcd's `RawNode`.

The "host" is the code that uses this library and does all I/O. It calls `tick`, `step`, `propose`
and the other input methods in any order. Whenever `has_ready()` is true, it calls `ready()` and
then does the following:

1. Optionally send the messages whose type is in SEND_BEFORE_SYNC_TYPES, to reduce latency.
2. In one transaction, write the hard state, the snapshot, the entries (which replace any stored
   entries from their first index on), the effects of the committed entries, and the applied index.
   Sync the transaction if `must_sync` is set. Call `apply_conf_change` for each committed
   membership change, in log order.
3. Send the remaining messages.
4. Call `advance()`.

The host may step messages between `ready` and `advance`; their effects appear in the next Ready. It
must not skip any part of a Ready. If it crashes in between, it restarts from the durable state.

With `RaftConfig.async_storage`, there is no `advance`. A Ready instead contains STORAGE_APPEND and
STORAGE_APPLY messages, each with the responses to deliver when its work is done. Several can be in
progress, but each of the two queues must be processed in order. DynaKV keeps one Ready in flight
per group and does not use this mode. `advance` is implemented with the same two responses.
"""

from collections.abc import Sequence
from random import Random

from msgspec import Struct

from dynakv.core.raft import leader, reconfigure, step
from dynakv.core.raft.confchange import ConfChange, encode_change
from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.log import RaftLog
from dynakv.core.raft.member import RaftState, Role, SnapshotSource
from dynakv.core.raft.messages import (
    APPEND_THREAD,
    APPLY_THREAD,
    EMPTY_CONF_STATE,
    LOCAL_TYPES,
    NO_MEMBER,
    RESPONSE_TYPES,
    ConfState,
    Entry,
    EntryType,
    HardState,
    MemberId,
    Message,
    MessageType,
    ReadState,
    Refusal,
    Snapshot,
)


class InitialState(Struct, frozen=True):
    """The persisted state from which a member starts."""

    hard_state: HardState = HardState()
    membership: ConfState = EMPTY_CONF_STATE  # the configuration at index `applied`
    applied: int = 0
    offset: int = 0  # index of the last compacted entry, or of the snapshot
    offset_term: int = 0
    entries: Sequence[Entry] = ()  # all entries after `offset`


class SoftState(Struct, frozen=True, gc=False):
    """A Raft member's role and its known leader. Neither is persisted."""

    lead: MemberId
    role: Role


class Ready(Struct, frozen=True):
    """A batch of work for the caller: state to persist, entries to apply and messages to send.

    Fields with nothing to report are None or empty. The module docstring gives the required order.
    """

    soft_state: SoftState | None
    hard_state: HardState | None
    read_states: tuple[ReadState, ...]
    entries: tuple[Entry, ...]
    snapshot: Snapshot | None
    committed: tuple[Entry, ...]
    messages: tuple[Message, ...]
    # If true, the host must sync the transaction before it calls `advance` or sends messages that
    # are not in SEND_BEFORE_SYNC_TYPES. A higher commit index and applied entries need no sync by
    # themselves, because the member can learn them again after a crash.
    must_sync: bool


class RawNode:
    """The public interface of one Raft member. At most one `Ready` is being processed at a time."""

    __slots__ = ("_after_advance", "_hard_state", "_in_flight", "_soft_state", "member")

    def __init__(
        self,
        config: RaftConfig,
        initial_state: InitialState,
        random: Random,
        snapshot_source: SnapshotSource,
    ) -> None:
        """Start a member as a follower.

        Args:
            config: The member's ID and the group's settings.
            initial_state: The state that the host read from disk.
            random: Source of election timeouts. Many members can share one generator.
            snapshot_source: Returns a snapshot at an applied index for a follower that needs
                compacted entries, or None if no snapshot is available yet.
        """
        initial = initial_state
        log = RaftLog(
            initial.offset, initial.offset_term, initial.entries, config.committed_bytes_max
        )
        self.member = member = RaftState(config, initial.hard_state, log, random, snapshot_source)
        reconfigure.restore(member, initial.membership)
        if initial.applied > log.applied:
            log.applied_to(initial.applied, 0)
        member.become_follower(member.term, MemberId(0))
        # The state as of the last Ready, or as loaded from disk.
        self._soft_state = self._current_soft_state()
        self._hard_state = member.hard_state
        self._after_advance: tuple[Message, ...] = ()
        self._in_flight = False

    # --- Inputs ------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the election and heartbeat timers by one tick."""
        step.tick(self.member)

    def step(self, message: Message) -> Refusal | None:
        """Process a message from a peer, or the response to a storage message.

        Return None if the message was handled or correctly ignored, otherwise the reason for
        rejecting it.
        """
        local = message.sender in (APPEND_THREAD, APPLY_THREAD)
        if not local:
            if message.kind in LOCAL_TYPES:
                return Refusal.LOCAL_MESSAGE
            if (
                message.kind in RESPONSE_TYPES
                and message.sender not in self.member.tracker.progress
            ):
                return Refusal.UNKNOWN_PEER
        return step.step(self.member, message)

    def campaign(self) -> None:
        """Start an election now, if this member is eligible."""
        step.step(self.member, Message(MessageType.CAMPAIGN))

    def propose(self, data: Sequence[bytes]) -> Refusal | None:
        """Propose one log entry for each item of `data`. A follower forwards them to the leader.

        Return None if the proposal was appended or forwarded. That does not guarantee a commit.
        """
        entries = tuple(Entry(data=d) for d in data)
        return step.step(
            self.member, Message(MessageType.PROPOSE, sender=self.member.id, entries=entries)
        )

    def propose_conf_change(
        self, change: ConfChange, kind: EntryType = EntryType.CONF_CHANGE
    ) -> Refusal | None:
        """Propose a membership change. An empty change leaves a joint configuration."""
        entry = Entry(kind=kind, data=encode_change(change))
        return step.step(
            self.member, Message(MessageType.PROPOSE, sender=self.member.id, entries=(entry,))
        )

    def apply_conf_change(self, change: ConfChange) -> ConfState:
        """Apply a committed membership change, and return the resulting configuration.

        Call this while applying the change's log entry. The call has no effect if a
        snapshot has arrived since that entry's Ready, because the snapshot includes the change.
        """
        if self.member.log.snapshot is not None:
            return self.member.tracker.membership
        return reconfigure.apply(self.member, change)

    def read_index(self, context: bytes) -> Refusal | None:
        """Request the log index that must be applied before a linearizable read is served.

        The result appears with the same `context` in the `read_states` of a later Ready. No result
        arrives if the leader fails in the meantime, so the caller needs a deadline.
        """
        return step.step(
            self.member, Message(MessageType.READ_INDEX, sender=self.member.id, context=context)
        )

    def read_index_from_term_ack(self, peer: MemberId, term: int) -> int | None:
        """Return a read index without a round of heartbeats, or None if `read_index` is needed.

        `peer` must have reported `term` as its current term after the client issued the read.
        Usually `peer` is the follower that forwarded the read. Its report is enough if this member
        is the leader of that term and the two of them form a quorum.
        """
        if term != self.member.term:
            return None
        return leader.read_index_from_term_ack(self.member, peer)

    def transfer_leader(self, to: MemberId) -> Refusal | None:
        """Ask the leader to transfer leadership to a voter. Success shows as a change of leader."""
        return step.step(self.member, Message(MessageType.TRANSFER_LEADER, sender=to))

    def forget_leader(self) -> None:
        """Clear the known leader, so that this follower can grant votes immediately.

        Call this when the leader is known to be down.
        """
        step.step(self.member, Message(MessageType.FORGET_LEADER))

    def report_unreachable(self, peer: MemberId) -> None:
        """Report that messages to a peer are being lost."""
        step.step(self.member, Message(MessageType.UNREACHABLE, sender=peer))

    def report_snapshot(self, peer: MemberId, *, failed: bool) -> None:
        """Report that the transfer of a snapshot to a peer has finished or failed."""
        step.step(self.member, Message(MessageType.SNAPSHOT_STATUS, sender=peer, reject=failed))

    def send_pending_snapshots(self) -> None:
        """Send a snapshot to each follower that needs one. Call this when one becomes available."""
        member = self.member
        if member.role is not Role.LEADER:
            return
        for peer in member.tracker.peers(member.id):
            if member.log.term(member.tracker.progress[peer].next - 1) is None:
                leader.send_append(member, peer)

    def compact(self, index: int) -> int:
        """Discard the applied log entries up to `index`, and return how many were discarded.

        The caller must be able to provide a snapshot at `index` or later, for followers that still
        need the discarded entries.
        """
        return self.member.log.compact(index)

    # --- Outputs -----------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Return True if `ready` has work to hand out. This is O(1), so it can be polled."""
        member = self.member
        log = member.log
        return bool(
            member.messages
            or member.messages_after_append
            or member.read_states
            or log.in_progress < log.last
            or log.next_unstable_snapshot() is not None
            or log.has_next_committed(allow_unstable=not member.config.async_storage)
            or self._hard_state_changed()
            or self._soft_state_changed()
        )

    def ready(self) -> Ready:
        """Return the next state to persist, entries to apply and messages to send.

        The caller must do that work and call `advance` before it calls this method again.
        """
        assert not self._in_flight, "ready() was called before the previous Ready was advanced"
        member = self.member
        log = member.log
        config = member.config
        entries = log.next_unstable_entries()
        snapshot = log.next_unstable_snapshot()
        committed = log.next_committed(allow_unstable=not config.async_storage)
        hard_state = member.hard_state if self._hard_state_changed() else None
        soft_state = self._current_soft_state() if self._soft_state_changed() else None
        must_sync = bool(entries or snapshot) or (
            (member.term, member.vote) != (self._hard_state.term, self._hard_state.vote)
        )
        if config.async_storage:
            messages = self._collect_async_messages(entries, hard_state, snapshot, committed)
        else:
            messages = self._collect_messages(snapshot, committed)
        ready = Ready(
            soft_state=soft_state,
            hard_state=hard_state,
            read_states=tuple(member.read_states),
            entries=entries,
            snapshot=snapshot,
            committed=committed,
            messages=messages,
            must_sync=must_sync,
        )
        self._accept_ready(ready)
        return ready

    def advance(self) -> None:
        """Report that the caller has completed all work of the last `Ready`."""
        assert self._in_flight, "advance() was called without a Ready in flight"
        self._in_flight = False
        local_messages, self._after_advance = self._after_advance, ()
        for message in local_messages:
            step.step(self.member, message)

    def _collect_messages(
        self, snapshot: Snapshot | None, committed: tuple[Entry, ...]
    ) -> tuple[Message, ...]:
        """Return the messages to send to other members.

        Messages that this member addressed to itself, such as its own vote, are kept until
        `advance` reports that the state is durable.
        """
        member = self.member
        to_self = [m for m in member.messages_after_append if m.to == member.id]
        local_response = _storage_append_response(member, snapshot)
        if local_response is not None:
            to_self.append(local_response)
        if committed:
            to_self.append(_storage_apply_response(member, committed))
        self._after_advance = tuple(to_self)
        to_peers = [m for m in member.messages_after_append if m.to != member.id]
        return (*member.messages, *to_peers)

    def _collect_async_messages(
        self,
        entries: tuple[Entry, ...],
        hard_state: HardState | None,
        snapshot: Snapshot | None,
        committed: tuple[Entry, ...],
    ) -> tuple[Message, ...]:
        member = self.member
        messages = list(member.messages)
        append_request = _storage_append_message(member, entries, hard_state, snapshot)
        if append_request is not None:
            messages.append(append_request)
        if committed:
            messages.append(_storage_apply_message(member, committed))
        return tuple(messages)

    def _accept_ready(self, ready: Ready) -> None:
        member = self.member
        if ready.soft_state is not None:
            self._soft_state = ready.soft_state
        if ready.hard_state is not None:
            self._hard_state = ready.hard_state
        # Use new lists instead of clearing the old ones, so that a quiesced group uses little
        # memory.
        member.messages = []
        member.messages_after_append = []
        member.read_states = []
        if member.reads is not None:
            member.reads.close_round()
        member.log.accept_unstable()
        synchronous = not member.config.async_storage
        if ready.committed:
            member.log.accept_applying(ready.committed, allow_unstable=synchronous)
        self._in_flight = synchronous

    # --- Quiescence --------------------------------------------------------------------------

    def can_quiesce(self) -> bool:
        """Return True if this member is idle, so that its ticks and heartbeats may be suspended.

        All of its entries must be applied, and on the leader also replicated, with no reads
        pending. Only the leader knows that the followers have all entries, so it decides to quiesce
        and notifies them. Each follower then checks this method for itself. A quiesced group uses
        only memory.
        """
        member = self.member
        log = member.log
        if (
            self._in_flight
            or self.has_ready()
            or log.applied < log.last
            or member.lead == NO_MEMBER
        ):
            return False
        if member.role is not Role.LEADER:
            return member.role is Role.FOLLOWER
        if member.reads or member.transferee or member.tracker.membership.joint:
            return False
        return all(p.match == log.last for p in member.tracker.progress.values())

    def unquiesce(self) -> None:
        """Resume the timers of a quiesced member, after a message or a suspected leader failure.

        A follower treats its leader's lease as expired, because no ticks were counted while it was
        quiesced. It campaigns within one election timeout unless it hears from the leader. A leader
        gets a full election timeout to hear from its followers.
        """
        member = self.member
        is_leader = member.role is Role.LEADER
        member.election_elapsed = 0 if is_leader else member.config.election_ticks

    # --- Detecting state changes -------------------------------------------------------------

    def _current_soft_state(self) -> SoftState:
        return SoftState(self.member.lead, self.member.role)

    def _soft_state_changed(self) -> bool:
        member = self.member
        return member.lead != self._soft_state.lead or member.role is not self._soft_state.role

    def _hard_state_changed(self) -> bool:
        member = self.member
        previous = self._hard_state
        return (
            member.term != previous.term
            or member.vote != previous.vote
            or member.log.committed != previous.commit
        )


# --- Storage messages ----------------------------------------------------------------------------


def _storage_append_message(
    member: RaftState,
    entries: tuple[Entry, ...],
    hard_state: HardState | None,
    snapshot: Snapshot | None,
) -> Message | None:
    """Build the STORAGE_APPEND message that persists this state, or None if none is needed."""
    responses = tuple(member.messages_after_append)
    if not (entries or hard_state or snapshot or responses):
        return None
    local_response = _storage_append_response(member, snapshot)
    return Message(
        kind=MessageType.STORAGE_APPEND,
        to=APPEND_THREAD,
        sender=member.id,
        term=hard_state.term if hard_state else 0,
        vote=hard_state.vote if hard_state else NO_MEMBER,
        commit=hard_state.commit if hard_state else 0,
        entries=entries,
        snapshot=snapshot,
        responses=(*responses, local_response) if local_response else responses,
    )


def _storage_append_response(member: RaftState, snapshot: Snapshot | None) -> Message | None:
    """Build the message that the member must receive once its current log is durable.

    The message names the last log entry and the current term, and is ignored if the term has
    changed when it arrives. A matching index and term would prove nothing in that case, because the
    entries may have been replaced and then restored while older writes were in progress (the ABA
    problem).

    While any entry is unstable, this response is attached to every STORAGE_APPEND, even one without
    entries. A term change always causes another STORAGE_APPEND, whose response replaces the ignored
    one.

    Return None if there are no unstable entries and no snapshot.
    """
    log = member.log
    if not log.has_unstable and snapshot is None:
        return None
    return Message(
        kind=MessageType.STORAGE_APPEND_RESPONSE,
        to=member.id,
        sender=APPEND_THREAD,
        term=member.term,
        index=log.last if log.has_unstable else 0,
        log_term=log.last_term if log.has_unstable else 0,
        snapshot=snapshot,
    )


def _storage_apply_message(member: RaftState, entries: tuple[Entry, ...]) -> Message:
    """Build the STORAGE_APPLY message that asks the caller to apply committed entries."""
    return Message(
        kind=MessageType.STORAGE_APPLY,
        to=APPLY_THREAD,
        sender=member.id,
        entries=entries,
        responses=(_storage_apply_response(member, entries),),
    )


def _storage_apply_response(member: RaftState, entries: tuple[Entry, ...]) -> Message:
    """Build the message that the member must receive once these entries are applied."""
    return Message(
        kind=MessageType.STORAGE_APPLY_RESPONSE, to=member.id, sender=APPLY_THREAD, entries=entries
    )
