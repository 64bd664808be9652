"""Log entries of Raft groups: what they carry, and what is written of them.

One member of one Raft group on its node: what it is asked, and what its Readies come to.

The core (`core/raft`) decides; this gives it commands and reads, turns a Ready into what is sent
and what is written, and tells whoever waits what became of it. Commands of one turn share one log
entry; each is still done by itself. Who waits is known by the request id of the command: whichever
entry carries it, and whoever leads when it is applied, it is answered once and for all.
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
from dynakv.core.statemachine.write_batch import GroupWrite, GroupWriteResult, remaining_write
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.raft import RaftResult, TermAck
from dynakv.node.multiraft.snapshot import Offer, snapshot_of, state_after
from dynakv.node.request.batch_validation import batches_bytes

_replacement_of: Final = msgpack.Decoder(ReplacementMember).decode


def stamped(command: RaftCommand, time: int, writer: int) -> RaftCommand:
    """Return the command as its leader proposes it."""
    return replace(command, time=max(command.time, time), writer=writer)


def commands_of(entry: Entry) -> tuple[RaftCommand, ...]:
    """Return the commands that an entry carries."""
    if entry.kind is not EntryType.NORMAL or not entry.data:
        return ()
    return decode_all(entry.data)


def readable(entry: Entry) -> bool:
    """Say whether the entry can be applied: who holds one that cannot would stop for good."""
    try:
        commands_of(entry)
        if entry.kind is not EntryType.NORMAL:
            context = decode_change(entry.data).context
            if context:
                _replacement_of(context)
    except DecodeError:
        return False
    return True


Members = tuple[ConfState, tuple[ReplacementMember, ...]]


def members_after(members: Members, committed: tuple[Entry, ...]) -> Members:
    """Return who takes part once these entries are applied."""
    membership, replacements = members
    for entry in committed:
        if entry.kind is not EntryType.NORMAL:
            change = decode_change(entry.data)
            outcome = apply_change(membership, change)
            if isinstance(outcome, InvalidConfChange):
                continue  # it changes nothing, as in the core
            membership = outcome.membership
            if change.context:
                replacements = (*replacements, _replacement_of(change.context))
            present = members_of(membership)
            replacements = tuple(one for one in replacements if one.member in present)
    return membership, replacements


def trimmed(state: GroupState, log: RaftLog) -> bool:
    """Say whether so much of the log was compacted that its rows go at once, not with a write."""
    return log.offset - state.offset >= limits.raft.COMPACTED_ENTRIES_MAX


def write_of(
    where: tuple[int, int],
    before: GroupState,
    begun: GroupState | None,
    ready: Ready,
    log: RaftLog,
    *,
    shows_before: bool,
) -> GroupWrite | None:
    """Return what a Ready writes, if anything; `begun` is the state that a snapshot in it makes."""
    if not (ready.hard_state or ready.entries or ready.committed or begun or trimmed(before, log)):
        return None
    removed = [] if begun is None else [(before.offset + 1, before.last)]
    state = before if begun is None else begun
    hard = ready.hard_state or HardState(state.term, state.vote, state.commit)
    last = state.last
    if ready.entries:
        last = ready.entries[-1].index
        if last < state.last:
            removed.append((last + 1, state.last))
    if log.offset > state.offset:
        removed.append((state.offset + 1, log.offset))
    unapplied = state = replace(
        state,
        term=hard.term,
        vote=hard.vote,
        commit=hard.commit,
        offset=log.offset,
        offset_term=log.offset_term,
        last=last,
    )
    commands = tuple(chain.from_iterable(map(commands_of, ready.committed)))
    done = min(state.commands_ahead, len(commands))  # before a crash
    if ready.committed:
        members = members_after((state.membership, state.replacements), ready.committed)
        state = replace(
            state,
            applied=ready.committed[-1].index,
            membership=members[0],
            replacements=members[1],
            commands_ahead=state.commands_ahead - done,
        )
    return GroupWrite(
        *where,
        state,
        ready.entries,
        tuple(removed),
        commands[done:],
        shows_before,
        # Who was removed believes whoever says so, and helps nobody to find it out again.
        can_defer_sync=not ready.must_sync
        and all(e.kind is EntryType.NORMAL for e in ready.committed),
        state_before=unapplied,
    )


def nodes_of(
    membership: ConfState,
    founders: dict[MemberId, NodeId],
    replacements: Iterable[ReplacementMember],
) -> dict[MemberId, NodeId]:
    """Return which node has each member; all founders where nobody is known yet."""
    present = members_of(membership) or tuple(founders)
    nodes = {member: node for member, node in founders.items() if member in present}
    return nodes | {one.member: NodeId(one.node) for one in replacements}


def context_of(replacement: ReplacementMember) -> bytes:
    """Return what a change carries that adds this member."""
    return msgpack.encode(replacement)


def chunks(commands: list[RaftCommand]) -> list[list[RaftCommand]]:
    """Return the commands in pieces of one log entry each."""
    made: list[list[RaftCommand]] = [[]]
    size = 0
    for command in commands:
        weight = batches_bytes([command.operations])
        weight += len(command.operations) * limits.raft.OPERATION_OVERHEAD_BYTES
        if made[-1] and size + weight > limits.raft.MESSAGE_BYTES_MAX:
            made.append([])
            size = 0
        made[-1].append(command)
        size += weight
    return made


Where = tuple[int, int]  # keyspace id, group
Decided = Callable[[tuple[OperationResult, ...] | RaftResult], None]
Confirmed = Callable[[RaftResult], None]  # DONE: what is applied now is current enough to be read

_REFUSED = {Refusal.TOO_MUCH_UNCOMMITTED: RaftResult.BUSY, Refusal.TOO_MANY_READS: RaftResult.BUSY}


class Group:
    """A member and what waits for it."""

    def __init__(
        self,
        where: Where,
        state: GroupState,
        entries: list[Entry],
        founders: dict[MemberId, NodeId],
        config: RaftConfig,
        random: Random,
        mono_ms: Callable[[], int],
    ) -> None:
        """Begin a life on what the disk says; `founders` are the nodes of the first members."""
        self.where = where
        # Invariant: what is durable. The core's own numbers may be ahead of it.
        self.state = state
        self.founders = founders
        self.nodes: dict[MemberId, NodeId] = {}  # of all members
        self.incarnations: dict[MemberId, int] = {}  # of those that replaced others
        self.know(state.replacements)
        hard_state = HardState(state.term, state.vote, state.commit)
        remembered = InitialState(
            hard_state, state.membership, state.applied, state.offset, state.offset_term, entries
        )
        self.raft = RawNode(config, remembered, random, self._snapshot)
        self.broken = False  # a row that it needs is damaged: it takes part in nothing any more
        self.paused = False  # a page of its snapshot is being read: no Ready meanwhile
        self.offers: dict[MemberId, Offer] = {}  # snapshots that followers are fetching
        self.keeps_until_ms = 0  # not handed over for a damaged row before that
        self.staged: Snapshot | None = None  # received, and about to become the state
        self._mono_ms = mono_ms
        self._wants_offer = False  # a follower needs a snapshot, and none could be made just then
        self._quiet: list[Callable[[], None]] = []  # to call, paused, when no write is under way
        self.uncached = False  # a generation of rows was left behind: entries of it may be cached
        self.idle_ticks = 0
        self._led = False
        self._pending: list[RaftCommand] = []
        self._turned_away: set[tuple[int, int]] = set()  # request ids that found no room
        self._asked_reads: list[Confirmed] = []
        self._rounds: dict[bytes, list[Confirmed]] = {}
        self._turns = 0
        self._confirmed: list[tuple[int, list[Confirmed]]] = []  # with the index to apply first
        self._timed: list[tuple[int, Confirmed]] = []  # group time to reach
        self._waiting: dict[tuple[int, int], list[Decided]] = {}  # by request id
        self._in_flight: Ready | None = None
        self._late: tuple[Message, ...] = ()
        self._write: GroupWrite | None = None  # under way
        self._left: GroupWrite | None = None  # of one that was too much for one transaction

    def know(self, replacements: Iterable[ReplacementMember]) -> None:
        """Take note of which nodes have the members; a blank member is told by its leader."""
        self.incarnations = {one.member: one.incarnation for one in replacements}
        self.nodes = nodes_of(self.state.membership, self.founders, replacements)

    @property
    def leads(self) -> bool:
        """Whether this member believes that it leads, and nobody else may soon."""
        member = self.raft.member
        return member.role is Role.LEADER and not self.broken and member.transferee == NO_MEMBER

    @property
    def leader(self) -> NodeId | None:
        """The node that leads, as far as this member knows."""
        return self.nodes.get(self.raft.member.lead)

    @property
    def idle(self) -> bool:
        """Whether nobody waits for anything of this group."""
        asked = self._waiting or self._asked_reads or self._rounds or self._confirmed
        return not (asked or self._timed or self._in_flight)

    @property
    def commands_wait(self) -> bool:
        """Whether there are commands that are not proposed yet."""
        return bool(self._pending)

    @property
    def commands_under_way(self) -> bool:
        """Whether commands that were proposed are undecided."""
        return len(self._waiting) > len(self._pending)

    @property
    def reads_wait(self) -> bool:
        """Whether there are reads that no round asks about yet."""
        return bool(self._asked_reads)

    @property
    def reads_under_way(self) -> bool:
        """Whether a round of reads is unconfirmed."""
        return bool(self._rounds)

    def propose(self, command: RaftCommand, then: Decided) -> None:
        """Run a command with a request id; asked for twice, it is proposed once while it waits."""
        assert command.client, "only a command with a request id can be waited for"
        if self.broken:
            then(RaftResult.UNKNOWN)
            return
        name = (command.client, command.sequence)
        waiting = self._waiting.get(name)
        if waiting is not None:
            waiting.append(then)
            return
        self._waiting[name] = [then]
        self._pending.append(command)

    def confirm(self, then: Confirmed, vouch: TermAck | None = None) -> None:
        """Learn when what is applied here includes all that was committed before now.

        `vouch`: of another member, given after the read was asked for.
        """
        if self.broken:
            then(RaftResult.UNKNOWN)
            return
        index = None
        if vouch is not None and self.leads:
            index = self.raft.read_index_from_term_ack(vouch.member, vouch.term)
        if index is None:
            self._asked_reads.append(then)
        elif index <= self.state.applied:
            then(RaftResult.OK)
        else:
            self._confirmed.append((index, [then]))

    def pass_time(self, time: int, then: Confirmed) -> None:
        """Let group time reach `time`: a command that does nothing else carries it."""
        if self.state.time >= time or self.broken:
            then(RaftResult.UNKNOWN if self.broken else RaftResult.OK)
            return
        if not any(wanted >= time for wanted, _ in self._timed):
            self._pending.append(RaftCommand(time + 1, 0, ()))
        self._timed.append((time, then))

    def propose_pending(self, time: int, writer: int) -> None:
        """Hand the commands that wait to the core. `time`: by the leader's clock, 0 if doubted."""
        self.idle_ticks = 0
        pending, self._pending = self._pending, []
        before = self._turned_away
        if before:  # they go first: newcomers would take the room again and again
            pending.sort(key=lambda command: (command.client, command.sequence) not in before)
        whole = self._propose([stamped(command, time, writer) for command in pending])
        if whole or len(before) > limits.raft.REJECTED_REQUEST_IDS_MAX:
            before.clear()

    def ask_round(self) -> None:
        """Ask the core about the reads that wait."""
        self.idle_ticks = 0
        self._turns += 1
        context = b"%d" % self._turns
        refusal = self.raft.read_index(context) if self.leads else Refusal.NO_LEADER
        reads, self._asked_reads = self._asked_reads, []
        if refusal is None:
            self._rounds[context] = reads
        else:
            _tell(reads, _REFUSED.get(refusal, RaftResult.NOT_LEADER))

    def _propose(self, commands: list[RaftCommand]) -> bool:
        verdict: RaftResult | None = None if self.leads else RaftResult.NOT_LEADER
        for chunk in chunks(commands):
            if verdict is None:
                refusal = self.raft.propose([encode_all(chunk)])
                if refusal is None:
                    continue
                verdict = _REFUSED.get(refusal, RaftResult.NOT_LEADER)
            if verdict is RaftResult.BUSY:
                self._turned_away |= {(command.client, command.sequence) for command in chunk}
            for command in chunk:
                self._settle(command, verdict)
            self._end_timed(verdict)
        return verdict is None

    # --- out ---------------------------------------------------------------------------------

    def next_ready(self, send: Callable[["Group", tuple[Message, ...]], None]) -> GroupWrite | None:
        """Take Readies until one needs the disk; return what it writes, None if none does.

        While a write is under way, or a page of a snapshot is read, nothing is taken.
        """
        self._see_roles()  # the disk may hang
        if self._left is not None:
            self._write, self._left = self._left, None
            return self._write
        if self._quiet and not (self._in_flight or self.paused):
            self.paused = True
            self._quiet.pop(0)()
        while not (self._in_flight or self.paused or self.broken) and self._has_ready():
            ready = self.raft.ready()
            self._see_roles()
            for message in ready.messages:
                if message.kind is MessageType.SNAPSHOT and message.snapshot is not None:
                    self._offer(message.to, message.snapshot.index)
            for state in ready.read_states:
                reads = self._rounds.pop(state.context, None)
                if reads is not None:
                    self._confirmed.append((state.index, reads))
            write = self._write_of(ready)
            early = tuple([m for m in ready.messages if m.kind in SEND_BEFORE_SYNC_TYPES])
            late = tuple([m for m in ready.messages if m.kind not in SEND_BEFORE_SYNC_TYPES])
            send(self, early)
            if write is not None:
                self._in_flight, self._late, self._write = ready, late, write
                return write
            send(self, late)
            self.raft.advance()
            self._serve_confirmed()
        return None

    def written(
        self, outcome: GroupWriteResult, send: Callable[["Group", tuple[Message, ...]], None]
    ) -> None:
        """Take note of what is durable: send what waited for all of it, answer whoever waits."""
        write, self._write = self._write, None
        assert write is not None
        if outcome.corrupt_key is not None:
            self._in_flight = None
            self.broken = True
            self._lose(RaftResult.UNKNOWN)
            return
        self._left = remaining_write(write, outcome)
        if self._left is None:
            self._end_ready(outcome.state, send)
        self._keep_for_offers(write, outcome)
        if self._waiting:
            for command, results in zip(write.commands, outcome.results, strict=False):
                self._settle(command, results)
        for time, then in [t for t in self._timed if t[0] <= self.state.time]:
            self._timed.remove((time, then))
            then(RaftResult.OK)
        self._serve_confirmed()

    def _end_ready(
        self, state: GroupState, send: Callable[["Group", tuple[Message, ...]], None]
    ) -> None:
        ready, self._in_flight = self._in_flight, None
        assert ready is not None
        self.state = state
        changes = [entry for entry in ready.committed if entry.kind is not EntryType.NORMAL]
        if changes or ready.snapshot is not None:
            self.know(self.state.replacements)
        for entry in changes:
            self.raft.apply_conf_change(decode_change(entry.data))
        late, self._late = self._late, ()
        send(self, late)
        self.raft.advance()

    def _has_ready(self) -> bool:
        return self.raft.has_ready() or trimmed(self.state, self.raft.member.log)

    def _write_of(self, ready: Ready) -> GroupWrite | None:
        begun = None if ready.snapshot is None else self._after_snapshot(ready.snapshot)
        log = self.raft.member.log
        return write_of(self.where, self.state, begun, ready, log, shows_before=bool(self.offers))

    # --- snapshots ---------------------------------------------------------------------------

    def _snapshot(self) -> Snapshot | None:
        """Return one of what is applied, if that is exactly what is on disk."""
        if self._in_flight is not None or self.state.commands_ahead:
            self._wants_offer = True
            return None
        term = self.raft.member.log.term(self.state.applied)
        return None if term is None else snapshot_of(self.state, term)

    def _offer(self, to: MemberId, index: int) -> None:
        known = self.offers.get(to)
        if known is None or known.index != index:
            state = self.state
            self.offers[to] = Offer(index, state.time, state.generation, self._mono_ms())

    def _after_snapshot(self, snapshot: Snapshot) -> GroupState:
        """Return the state that a received snapshot makes; its rows lie in the next generation."""
        assert self.staged is snapshot, "a snapshot whose rows were not fetched"
        self.staged = None
        self.uncached = True
        return state_after(self.state, snapshot)

    def when_quiet(self, then: Callable[[], None]) -> None:
        """Call `then` when no write is under way, with `paused` set, which it has to end."""
        self._quiet.append(then)

    def end_offer(self, member: MemberId, *, failed: bool) -> None:
        """Forget the snapshot that a follower was offered."""
        if self.offers.pop(member, None) is not None and failed:
            self.raft.report_snapshot(member, failed=True)

    def _keep_for_offers(self, write: GroupWrite, outcome: GroupWriteResult) -> None:
        if outcome.rows_before is None:
            for member in list(self.offers):
                self.end_offer(member, failed=True)
        else:
            for offer in self.offers.values():
                offer.changed(outcome.rows_before, outcome.sessions_before)
                offer.log_bytes += payload_bytes(write.entries)
        if self._wants_offer:
            self._wants_offer = False
            self.raft.send_pending_snapshots()

    # --- who waits ---------------------------------------------------------------------------

    def _see_roles(self) -> None:
        """Tell those who wait for what is lost with leadership."""
        leads = self.raft.member.role is Role.LEADER
        if self._led and not leads:
            self._lose(RaftResult.UNKNOWN)
        self._led = leads

    def _lose(self, verdict: RaftResult) -> None:
        self._turned_away.clear()  # what came before them may come again
        pending, self._pending = self._pending, []
        for command in pending:
            self._settle(command, RaftResult.NOT_LEADER)
        asked, self._asked_reads = self._asked_reads, []
        _tell(asked, RaftResult.NOT_LEADER)
        waiting, self._waiting = self._waiting, {}
        for thens in waiting.values():
            for decided in thens:
                decided(verdict)
        self.offers = {}
        rounds, self._rounds = self._rounds, {}
        for reads in rounds.values():
            _tell(reads, verdict)
        self._end_timed(verdict)

    def drop(self) -> None:
        """Tell whoever waits that the member takes part no more: dropped, or damaged."""
        self.broken = True
        self._lose(RaftResult.UNKNOWN)
        # With leadership alone these are not lost: what they wait for is committed.
        confirmed, self._confirmed = self._confirmed, []
        for _, reads in confirmed:
            _tell(reads, RaftResult.UNKNOWN)
        while self._quiet:
            self._quiet.pop(0)()

    def _end_timed(self, verdict: RaftResult) -> None:
        timed, self._timed = self._timed, []
        for _, then in timed:
            then(verdict)

    def _settle(
        self, command: RaftCommand, outcome: tuple[OperationResult, ...] | RaftResult
    ) -> None:
        for then in self._waiting.pop((command.client, command.sequence), ()):
            then(outcome)

    def _serve_confirmed(self) -> None:
        if self._confirmed:
            applied, confirmed = self.state.applied, self._confirmed
            self._confirmed = [one for one in confirmed if one[0] > applied]
            for index, reads in confirmed:
                if index <= applied:
                    _tell(reads, RaftResult.OK)


def _tell(reads: list[Confirmed], verdict: RaftResult) -> None:
    for then in reads:
        then(verdict)
