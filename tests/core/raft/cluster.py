"""A seeded random simulation of one Raft group, with disks and a lossy, reordering network.

Each step is one event on one member: a tick, a message, half of a Ready, or a crash. A Ready is
taken in one step and completed in a later one. The process can crash in between, and then loses its
unsynced writes. Messages that may be sent before the sync are sent early half of the time.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from dynakv.core.raft.confchange import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    InvalidConfChange,
    apply_change,
    decode_change,
    members_of,
)
from dynakv.core.raft.config import RaftConfig
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import (
    EMPTY_CONF_STATE,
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
from tests.core.raft.checks import InvariantChecker, require

EMPTY_HARD_STATE = HardState()
MEMBERS_MAX = 7  # in a whole run; IDs are never reused
INITIAL_CONF_STATE = ConfState((MemberId(1), MemberId(2), MemberId(3)))


@dataclass(frozen=True)
class Disk:
    """The contents of a member's disk. `state` is a hash of all applied entries."""

    hard_state: HardState = EMPTY_HARD_STATE
    membership: ConfState = EMPTY_CONF_STATE
    applied: int = 0
    applied_term: int = 0
    state: int = 0
    offset: int = 0
    offset_term: int = 0
    entries: tuple[Entry, ...] = ()

    @property
    def last(self) -> int:
        return self.offset + len(self.entries)

    def holds(self, index: int, term: int) -> bool:
        if index <= self.offset:
            return True  # compacted entries were checked when they were applied
        return index <= self.last and self.entries[index - self.offset - 1].term == term

    def initial_state(self) -> InitialState:
        return InitialState(
            self.hard_state,
            self.membership,
            self.applied,
            self.offset,
            self.offset_term,
            self.entries,
        )


# The log starts after entry 1, so a new member, which has no configuration, must get a snapshot.
INITIAL_DISK = Disk(
    HardState(1, commit=1), INITIAL_CONF_STATE, applied=1, applied_term=1, offset=1, offset_term=1
)


class Process:
    """A member and its disk. `written` includes unsynced writes, and `durable` does not."""

    def __init__(self, member: MemberId, disk: Disk) -> None:
        self.id = member
        self.durable = self.written = disk
        self.node: RawNode | None = None
        self.ready: Ready | None = None
        self.early_sent = False

    @property
    def running_node(self) -> RawNode:
        """The member's Raft state. The process must be running."""
        assert self.node is not None
        return self.node


class Cluster:
    """One simulation run, which is fully determined by its seed."""

    def __init__(self, seed: int, persist: Callable[[Disk], Disk] = lambda disk: disk) -> None:
        self.random = random = Random(seed)
        self.checks = InvariantChecker()
        self.network: list[Message] = []
        self.blocked_links: set[tuple[int, int]] = set()
        self.loss = random.choice([0.0, 0.02, 0.1, 0.3])
        self.duplicates = random.choice([0.0, 0.05])
        self.crashes = random.choice([0.0, 0.02, 0.06])
        self.sync_failures = random.choice([0.0, 0.1])
        self.settings: dict[str, Any] = {
            "election_ticks": random.choice([3, 6]),
            "pre_vote": random.random() < 0.8,
            "check_quorum": random.random() < 0.8,
            "message_bytes_max": random.choice([1, 100, 10_000]),
            "committed_bytes_max": random.choice([1, 200, 10_000]),
            "inflight_messages_max": random.choice([1, 2, 8]),
            "uncommitted_bytes_max": random.choice([200, 10_000]),
        }
        self.wipes = False  # set by a mutant: a crash can erase the whole disk
        self._persist = persist
        self._sequence = 0
        self.processes = {m: Process(m, INITIAL_DISK) for m in INITIAL_CONF_STATE.voters}
        for process in self.processes.values():
            self.start(process)

    # --- Starting and crashing ---------------------------------------------------------------

    def start(self, process: Process) -> None:
        process.written = process.durable
        config = RaftConfig(member_id=process.id, **self.settings)

        def latest_snapshot() -> Snapshot | None:
            disk = process.written
            if not disk.applied or self.random.random() < 0.2:
                return None
            data = disk.state.to_bytes(8)
            return Snapshot(disk.applied, disk.applied_term, disk.membership, data)

        process.node = RawNode(
            config, process.durable.initial_state(), self.random, latest_snapshot
        )
        self.checks.on_start(process.node)

    def crash(self, process: Process) -> None:
        process.node = process.ready = None
        if self.wipes and self.random.random() < 0.5:
            process.durable = INITIAL_DISK
        process.written = process.durable

    def check(self, process: Process) -> None:
        if process.node is not None:
            self.checks.check_member(process.node, self._holds)

    def _holds(self, member: int, index: int, term: int) -> bool:
        process = self.processes.get(MemberId(member))
        return process is not None and process.durable.holds(index, term)

    # --- Processing a Ready in two steps -----------------------------------------------------

    def begin_ready(self, process: Process) -> None:
        assert process.node is not None
        ready = process.ready = process.node.ready()
        process.early_sent = self.random.random() < 0.5
        if process.early_sent:
            self._send(process, [m for m in ready.messages if m.kind in SEND_BEFORE_SYNC_TYPES])
        for read in ready.read_states:
            self.checks.on_read_index(read.context, read.index)

    def finish_ready(self, process: Process) -> None:
        node, ready = process.node, process.ready
        assert node is not None
        assert ready is not None
        if self.random.random() < self.sync_failures * (not self.quiet):
            self.crash(process)
            return
        process.written = self._transaction(process, ready)
        if ready.must_sync or self.random.random() < 0.1:
            process.durable = process.written
        late = [
            m
            for m in ready.messages
            if m.kind not in SEND_BEFORE_SYNC_TYPES or not process.early_sent
        ]
        self._send(process, late)
        process.ready = None
        node.advance()

    def _transaction(self, process: Process, ready: Ready) -> Disk:
        disk = process.written
        if ready.hard_state is not None:
            disk = replace(disk, hard_state=ready.hard_state)
        if ready.snapshot is not None:
            s = ready.snapshot
            self.checks.counts["snapshots"] += 1
            state = int.from_bytes(s.data)
            disk = replace(
                disk,
                membership=s.membership,
                applied=s.index,
                applied_term=s.term,
                state=state,
                offset=s.index,
                offset_term=s.term,
                entries=(),
            )
            self.checks.on_applied(
                process.id, s.index, state, process.running_node.member.tracker.membership
            )
        if ready.entries:
            keep = ready.entries[0].index - 1 - disk.offset
            disk = replace(disk, entries=disk.entries[:keep] + ready.entries)
        for entry in ready.committed:
            disk = self._apply(process, disk, entry)
        return self._persist(disk)

    def _apply(self, process: Process, disk: Disk, entry: Entry) -> Disk:
        require(
            entry.index == disk.applied + 1, "applied in order", process.id, entry, disk.applied
        )
        membership = disk.membership
        if entry.kind is not EntryType.NORMAL:
            self.checks.counts["changes"] += 1
            assert process.node is not None
            change = decode_change(entry.data)
            process.node.apply_conf_change(change)
            outcome = apply_change(membership, change)
            assert not isinstance(outcome, InvalidConfChange)
            membership = outcome.membership
            for member in members_of(membership):
                if member not in self.processes:
                    self.processes[member] = Process(member, Disk())
                    self.start(self.processes[member])
        state = (disk.state * 1_000_003 + entry.index * 31 + len(entry.data)) % (1 << 61)
        state = (state + int.from_bytes(entry.data[-6:])) % (1 << 61)
        self.checks.on_applied(process.id, entry.index, state, membership)
        return replace(
            disk,
            membership=membership,
            applied=entry.index,
            applied_term=entry.term,
            state=state,
        )

    def _send(self, process: Process, messages: list[Message]) -> None:
        disk = process.durable
        h = disk.hard_state
        for message in messages:
            if message.kind not in SEND_BEFORE_SYNC_TYPES:
                self.checks.on_send(message, h.term, h.vote, disk.last)
            if (process.id, message.to) in self.blocked_links or self.random.random() < self.loss:
                continue
            self.network.append(message)
            if self.random.random() < self.duplicates:
                self.network.append(message)

    # --- Events ------------------------------------------------------------------------------

    quiet = False  # set in the final phase, which checks liveness without faults

    def deliver(self) -> Process | None:
        """Deliver one message, usually one of the oldest. Return the process that received it."""
        if not self.network:
            return None
        span = len(self.network) if self.random.random() < 0.2 else min(4, len(self.network))
        message = self.network.pop(self.random.randrange(span))
        process = self.processes.get(message.to)
        if process is None or process.node is None:
            return None
        if (
            message.sender,
            message.to,
        ) in self.blocked_links and message.kind is not MessageType.TRANSFER_LEADER:
            return None
        term = process.node.member.term
        refusal = process.node.step(message)
        require(
            refusal is not Refusal.INVALID_MESSAGE, "no member sends an invalid message", message
        )
        if message.kind is MessageType.PRE_VOTE:
            require(process.node.member.term == term, "a pre-vote raises no term", process.id)
        return process

    def step(self) -> None:
        """Run one random event, and check the invariants of the affected member."""
        random = self.random
        process = random.choice(list(self.processes.values()))
        roll = random.random()
        if process.node is None:
            if roll < 0.2:
                self.start(process)
        elif roll < 0.42:
            process = self.deliver() or process
        elif roll < 0.72:
            self.process_ready(process)
        elif roll < 0.79:
            process.running_node.tick()
        elif roll < 0.95:
            self._random_request(process)
        elif roll < 0.95 + self.crashes / 2:
            self.crash(process)
        elif roll > 0.995:
            self._change_partition()
        self.check(process)

    def process_ready(self, process: Process) -> None:
        if process.ready is not None:
            self.finish_ready(process)
        elif process.node is not None and process.node.has_ready():
            self.begin_ready(process)

    def _random_request(self, process: Process) -> None:
        node, random = process.node, self.random
        assert node is not None
        self._sequence += 1
        name = self._sequence.to_bytes(6)
        match random.choices(range(6), weights=[10, 8, 3, 1, 3, 1])[0]:
            case 0:
                node.propose([name * random.choice([1, 1, 8])])
            case 1:
                self.checks.on_read_requested(name)
                node.read_index(name)
            case 2:
                node.propose_conf_change(self._random_conf_change(node))
            case 3:
                node.transfer_leader(MemberId(random.randint(1, len(self.processes))))
            case 4:
                self._compact(process)
            case _:
                peer = MemberId(random.randint(1, len(self.processes)))
                node.report_snapshot(peer, failed=random.random() < 0.5)
                node.report_unreachable(peer)

    def _random_conf_change(self, node: RawNode) -> ConfChange:
        random = self.random
        if node.member.tracker.membership.joint and random.random() < 0.8:
            return ConfChange()
        changes: list[ConfChangeSingle] = []
        for _ in range(random.choice([1, 1, 2, 3])):
            highest = min(len(self.processes) + len(changes) + 1, MEMBERS_MAX)
            member = MemberId(random.randint(1, highest))
            kind = random.choice(
                [ConfChangeType.ADD_VOTER, ConfChangeType.REMOVE, ConfChangeType.ADD_LEARNER]
            )
            changes.append(ConfChangeSingle(kind, member))
        conf_change = ConfChange(tuple(changes), random.choice(list(ConfChangeTransition)))
        # The host must not propose a change that removes all voters.
        voters = set(node.member.tracker.membership.voters)
        for change in changes:
            if change.kind is ConfChangeType.ADD_VOTER:
                voters.add(change.member)
            else:
                voters.discard(change.member)
        return conf_change if voters else ConfChange()

    def _compact(self, process: Process) -> None:
        assert process.node is not None
        durable = process.durable
        index = min(durable.applied, process.node.member.log.applied) - self.random.randint(0, 3)
        if index <= durable.offset:
            return
        process.node.compact(index)
        term = durable.entries[index - durable.offset - 1].term
        for name in ("durable", "written"):
            disk = getattr(process, name)
            kept = disk.entries[index - disk.offset :]
            setattr(process, name, replace(disk, offset=index, offset_term=term, entries=kept))

    def _change_partition(self) -> None:
        random = self.random
        self.blocked_links.clear()
        ids = list(self.processes)
        match random.randrange(4):
            case 0:
                side = {i for i in ids if random.random() < 0.5}
                self.blocked_links = {
                    (a, b) for a in ids for b in ids if (a in side) != (b in side)
                }
            case 1:
                leaders = [
                    p.id
                    for p in self.processes.values()
                    if p.node is not None and p.node.member.role is Role.LEADER
                ]
                isolated = random.choice(leaders or ids)
                self.blocked_links = {(a, b) for a in ids for b in ids if isolated in (a, b)}
            case 2:
                self.blocked_links = {(a, b) for a in ids for b in ids if random.random() < 0.3}
            case _:
                pass

    # --- Complete runs -----------------------------------------------------------------------

    def run(self, steps: int) -> None:
        """Run random events, then remove all faults and check that the group recovers."""
        for _ in range(steps):
            self.step()
        self.heal()

    def heal(self) -> None:
        self.quiet = True
        self.blocked_links.clear()
        self.loss = self.crashes = self.duplicates = 0.0
        for process in self.processes.values():
            if process.node is None:
                self.start(process)
        for i in range(60 * int(self.settings["election_ticks"])):
            self._fair_round()
            if i % 20 == 19:
                self._report_snapshots()
        leader = self._leader()
        require(leader is not None, "a leader after healing", self.states())
        assert leader is not None
        goal = None
        for _ in range(60):
            if goal is None and leader.running_node.propose([b"the last one"]) is None:
                goal = leader.running_node.member.log.last
            self._fair_round()
        members = members_of(leader.running_node.member.tracker.membership)
        behind = [m for m in members if goal is None or self.processes[m].written.applied < goal]
        require(not behind, "all members catch up after healing", behind, goal, self.states())

    def _report_snapshots(self) -> None:
        """Report all snapshot transfers as failed, because only the host can detect a lost one."""
        for process in self.processes.values():
            for peer in self.processes:
                process.running_node.report_snapshot(peer, failed=True)

    def _fair_round(self) -> None:
        """Tick every member once, and process all resulting messages and Readys."""
        for process in self.processes.values():
            process.running_node.tick()
            self.check(process)
        for _ in range(200):
            busy = bool(self.network)
            while self.network:
                receiver = self.deliver()
                if receiver is not None:
                    self.check(receiver)
            for process in list(self.processes.values()):
                if process.ready is not None or process.running_node.has_ready():
                    self.process_ready(process)
                    self.check(process)
                    busy = True
            if not busy:
                return

    def _leader(self) -> Process | None:
        leaders = [p for p in self.processes.values() if p.running_node.member.role is Role.LEADER]
        return max(leaders, key=lambda p: p.running_node.member.term, default=None)

    def states(self) -> list[str]:
        return [
            f"{p.id}: {p.node.member.role.value} term {p.node.member.term} "
            f"{p.node.member.log.describe()} {p.node.member.tracker.membership}"
            for p in self.processes.values()
            if p.node is not None
        ]
