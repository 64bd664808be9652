"""The node: one match over everything it can be asked, the index of all behaviour.

    Node(remembered, config, random, now)
    node.heard(header, now)                  a frame arrived; its messages follow
    node.asked(call, message, now, sender)   a client or a peer wants something: an `Answer` follows
    node.answered(call, reply, now)          a peer or STORE replied, or could not
    node.tick(now)                           time passed
    node.take_effects()                      what the shell has to do now
    node.wake_at()                           when the next tick is due, monotonic milliseconds

It never waits, reads no clock and opens no file; the shells do (`server/driver.py`, `sim/`). Client
messages of one turn that fit together become one operation when the turn ends, in `take_effects`:
one stamp run, one deadline and one ask per peer serve them all.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import assert_never

from dynakv.core.gossip.messages import GossipRequest, Ping, PingReq, PushPull
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.store.operations import PersistedState
from dynakv.core.topology.changes import ChangeRing, RevertRing
from dynakv.core.topology.keyspace_changes import AlterKeyspace, CreateKeyspace, DropKeyspace
from dynakv.core.topology.layout import Layout
from dynakv.errors import Failure
from dynakv.node.coordinator.batching import Coalescing
from dynakv.node.coordinator.consistency import Wanted
from dynakv.node.coordinator.count import QuorumCount, count_groups
from dynakv.node.coordinator.expire import ExpireBatch
from dynakv.node.coordinator.scan import QuorumScan
from dynakv.node.hints.service import Hints
from dynakv.node.membership.gossip import Gossiping
from dynakv.node.membership.heartbeat import Heartbeat
from dynakv.node.membership.max_downtime import Horizon
from dynakv.node.membership.rollback_detection import Lives
from dynakv.node.messages import (
    PROTOCOL_VERSION,
    Answer,
    Beat,
    ClientMessage,
    CountKeys,
    Effect,
    Expire,
    Failed,
    Get,
    Header,
    LayoutMessage,
    List,
    Load,
    Now,
    PeerMessage,
    PeerReply,
    Put,
    Reason,
    RecordsMessage,
    Refused,
    RepairMessage,
    Save,
    Scan,
    entries_in,
)
from dynakv.node.messages.raft import (
    Execute,
    FetchSnapshot,
    Forward,
    ForwardRead,
    ForwardScan,
    RaftJoin,
    RaftStep,
)
from dynakv.node.messages.repair import Compare, CountGroups, Fence, RaiseFloor, ScanLeaves
from dynakv.node.messages.topology import AdoptLayout, ChangeLayout, FetchLayout, TellMoves
from dynakv.node.multiraft.service import Raft
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.corruption import Healer
from dynakv.node.repair.merkle_checkpoint import CleanMarks
from dynakv.node.repair.recovery import Recovery, RecoveryTask
from dynakv.node.repair.responder import Comparer
from dynakv.node.repair.scheduler import Rounds
from dynakv.node.repair.scrub import Rebuilds
from dynakv.node.repair.tombstone_gc import Collection
from dynakv.node.repair.under_replication import Minorities
from dynakv.node.replica.gc_fence import Fencing
from dynakv.node.replica.purge import Dropping
from dynakv.node.replica.replica import Replica
from dynakv.node.request.timestamps import Stamper
from dynakv.node.request.unknown_keyspace import UnknownKeyspaces
from dynakv.node.request.validation import refusal
from dynakv.node.state.config import Config
from dynakv.node.state.context import Context
from dynakv.node.status import NodeFigures, RaftFigures, node_figures, raft_figures
from dynakv.node.topology.changes import Changes
from dynakv.node.topology.handoff import Handover
from dynakv.node.topology.meta_group import Deciding, Refounding
from dynakv.node.topology.rebalancer import Conductor
from dynakv.node.topology.sync import Layouts

__all__ = ["Config", "Node"]


class Node:
    """One member of the cluster, as a deterministic machine."""

    def __init__(
        self, remembered: PersistedState, config: Config, random: Random, now: Now
    ) -> None:
        """Begin a life on what the data directory remembers."""
        self._ctx = Context(remembered, config, random, now)
        self._replica = Replica(self._ctx)
        self._comparer = Comparer(self._ctx)
        self._clean_marks = CleanMarks(self._ctx)
        self._rebuilds = Rebuilds(self._ctx)
        Healer(self._ctx, self._replica)
        self._stamper = Stamper(self._ctx)
        self._dropping = Dropping(self._ctx)
        self._fencing = Fencing(self._ctx, self._dropping.floor_raised)
        self.anti_entropy = AntiEntropy(self._ctx, self._replica, self._fencing.follow)
        self.rounds = Rounds(self._ctx, self.anti_entropy)
        self.recovery = Recovery(self._ctx, self.anti_entropy)
        RecoveryTask(self._ctx)
        horizon = Horizon(self._ctx, self.recovery, self._stamper)
        self.lives = Lives(self._ctx, self._forgot)
        self._heartbeat = Heartbeat(self._ctx, horizon, self.lives)
        self._gossip = Gossiping(self._ctx) if config.gossip else None
        self._hints = Hints(self._ctx)
        Minorities(self._ctx)
        self.collection = Collection(self._ctx, self._fencing, self.anti_entropy.sync)
        self.raft = Raft(self._ctx)
        forget, distrust = self._hints.forget_keyspace, self.recovery.mark
        self._layouts = Layouts(self._ctx, forget, distrust, self.raft.consensus.loaded)
        deciding = Deciding(self._ctx, self.raft, self._layouts)
        self._changes = Changes(self._ctx, self._layouts, deciding)
        Refounding(self._ctx, self.raft, self._layouts)
        Handover(self._ctx)
        self._conductor = Conductor(self._ctx, self._changes, self.anti_entropy, self.raft)
        self._unknown = UnknownKeyspaces(self._ctx, self._serve, self._refuse)
        self._coalescing = Coalescing(self._ctx, self._replica, self._stamper)
        self._commit_sequence = remembered.commit_sequence

    @property
    def context(self) -> Context:
        """The shared state, for shells that report on it."""
        return self._ctx

    @property
    def hints(self) -> Hints:
        """What is kept for peers that were away."""
        return self._hints

    @property
    def layout(self) -> Layout:
        """The layout in force."""
        return self._ctx.layout

    def heard(self, header: Header, now: Now) -> bool:
        """Take note of a frame's header; False: not of this cluster, use nothing of the frame."""
        self._at(now)
        ctx = self._ctx
        known = header.cluster_id == ctx.layout.cluster_id and header.node_id in ctx.peers
        if not known or header.version != PROTOCOL_VERSION:
            ctx.counters.foreign_frames += 1
            self._layouts.heard_stranger(header)
            self._heartbeat.heard_stranger(header)
            return False
        if not ctx.clock.observe(header.hlc, ctx.believed_ms()):
            ctx.counters.refused_stamps += 1
        ctx.members.record_message(header.node_id, now.mono_ms)
        self.lives.heard(header)
        self._layouts.heard(header)
        return True

    def asked(
        self,
        call: int,
        message: ClientMessage | PeerMessage,
        now: Now,
        sender: str | None = None,
        deadline_ms: int = 0,
    ) -> None:
        """Serve a client's message (no sender) or a peer's, which waits until `deadline_ms`."""
        self._at(now)
        match message:
            case Put() | Get() | Expire() | List() | CountKeys() | Execute():
                self._serve(call, message)
            case CreateKeyspace() | AlterKeyspace() | DropKeyspace() | ChangeRing() | RevertRing():
                self._changes.change(call, message)
            case Save():
                self._ctx.courtesy.requests += message.floors is None  # else it repairs
                self._replica.save(message, partial(self._reply, call), deadline_ms, own=False)
            case Load():
                self._ctx.courtesy.requests += not message.repairs
                self._replica.load(message, partial(self._reply, call), deadline_ms)
            case Scan():
                self._replica.scan(message, partial(self._reply, call), deadline_ms)
            case Beat() | Ping() | PingReq() | PushPull():
                self._live(message, sender or "", partial(self._reply, call))
            case Compare() | ScanLeaves() | Fence() | RaiseFloor() | CountGroups():
                self._repair(message, sender or "", partial(self._reply, call))
            case (
                RaftStep()
                | RaftJoin()
                | Forward()
                | ForwardRead()
                | ForwardScan()
                | FetchSnapshot()
            ):
                self.raft.asked(sender or "", message, partial(self._reply, call))
            case ChangeLayout() | AdoptLayout() | FetchLayout() | TellMoves():
                self._tell_of_layout(message, partial(self._reply, call))
            case _:
                assert_never(message)

    def _tell_of_layout(self, message: LayoutMessage, reply: Callable[[PeerReply], None]) -> None:
        """Serve a peer that changes the layout, or hears of it."""
        if isinstance(message, TellMoves):
            reply(self._conductor.tell())
        else:
            self._changes.asked(message, reply)

    def _live(
        self, message: Beat | GossipRequest, sender: str, reply: Callable[[PeerReply], None]
    ) -> None:
        """Answer a peer that says it lives, or asks who does."""
        if isinstance(message, Beat):
            reply(self._heartbeat.answer(sender, message))
        elif self._gossip is None:
            reply(Failed(Reason.UNSUPPORTED))
        else:
            self._gossip.asked(sender, message, reply)

    def _repair(
        self, message: RepairMessage, sender: str, reply: Callable[[PeerReply], None]
    ) -> None:
        """Serve a peer that compares, counts or collects."""
        match message:
            case Compare():
                self.rounds.asked_by(sender, message)
                self._comparer.compare(message, reply)
            case ScanLeaves():
                self._comparer.scan_leaves(message, reply)
            case Fence():
                self._fencing.fence(message, reply)
            case RaiseFloor():
                self._fencing.raise_floor(message, reply)
            case CountGroups():
                count_groups(self._ctx, message, reply)
            case _:
                assert_never(message)

    def answered(self, call: int, reply: object, now: Now) -> None:
        """Take the one reply to an ask; one that came too late is dropped."""
        self._at(now)
        self._ctx.answered(call, reply)

    def committed(self, sequence: int) -> None:
        """Take note of the durable commit sequence, before the replies of that transaction."""
        self._commit_sequence = sequence

    def disk_behind(self, *, behind: bool) -> None:
        """Take note whether so much waits for the disk that nothing more may be saved here."""
        self._ctx.disk_behind = behind

    def disk_is(self, fullness: DiskUsage) -> None:
        """Take note of how full the disk is."""
        if fullness is not self._ctx.fullness:
            self._ctx.fullness = fullness
            self._ctx.note("disk_has_room" if not fullness else f"disk_{fullness.name.lower()}")
            self.raft.consensus.leadership.balance()

    def drain(self, then: Callable[[], None], now: Now) -> None:
        """Flush what makes the next start cheap, then call `then`; nothing is asked any more."""
        self._at(now)
        self._clean_marks.drain(then)

    def resign(self, now: Now) -> None:
        """Tell the others that this node will stop soon, and let them lead its Raft groups."""
        self._at(now)
        if self._gossip is not None:
            self._gossip.leave()
        self.raft.consensus.leadership.resign()

    def tick(self, now: Now) -> None:
        """Let time pass."""
        self._at(now)
        self._ctx.run_timers()

    def wake_at(self) -> int | None:
        """Return the monotonic moment at which a tick is due."""
        return self._ctx.wake_at()

    def take_effects(self) -> list[Effect]:
        """End the turn: start the operations it gathered, return what the shell has to do."""
        self._coalescing.start()
        self.raft.flush()
        effects, self._ctx.effects = self._ctx.effects, []
        return effects

    def repair(self, keyspace_id: int | None, group: int | None, now: Now) -> list[int]:
        """Compare with every peer: all, a keyspace or a group; return the ids of the tasks."""
        self._at(now)
        return self.rounds.repair(keyspace_id, group)

    def figures(self) -> NodeFigures:
        """Return what the node knows of itself, for operators."""
        return node_figures(
            self._ctx, self._commit_sequence, self._hints.pending(), self.collection
        )

    def raft_figures(self) -> list[RaftFigures]:
        """Return what the node knows of its Raft groups."""
        return raft_figures(self._ctx, self.raft.consensus)

    def take_leadership(self, keyspace_id: int, group: int, now: Now) -> str:
        """Ask for the leadership of a Raft group; return why that is not possible, or nothing."""
        self._at(now)
        return self.raft.consensus.leadership.take((keyspace_id, group))

    def rebalance_leaders(self, keyspace_id: int | None, now: Now) -> int:
        """Hand over the Raft groups that others should lead; return how many."""
        self._at(now)
        return self.raft.consensus.leadership.rebalance(keyspace_id)

    def header(self) -> Header:
        """Return what heads a frame that leaves now."""
        ctx = self._ctx
        return Header(
            PROTOCOL_VERSION,
            ctx.node_id,
            ctx.layout.cluster_id,
            ctx.remembered.incarnation,
            self._commit_sequence,
            ctx.layout.epoch,
            ctx.clock.last,
            self.lives.life,
        )

    def _forgot(self, why: str) -> None:
        """Believe nothing of what is here before it was compared with what others hold."""
        self._ctx.note("directory_forgot", why=why)
        self._ctx.writer = self.lives.life  # its stamps must not be those of what was forgotten
        self._layouts.distrust()
        self.recovery.mark(self._ctx.held_groups(), why)
        self.raft.consensus.forget(why)

    def _at(self, now: Now) -> None:
        ctx = self._ctx
        if now is ctx.now:
            return
        ctx.now = now
        if ctx.guard.check_for_jump(now.wall_ms, now.mono_ms):
            ctx.note("clock_leapt", wall_ms=now.wall_ms)
            self._heartbeat.hurry()

    def _reply(self, call: int, reply: PeerReply) -> None:
        self._ctx.effects.append(Answer(call, reply))

    def _serve(self, call: int, message: RecordsMessage) -> None:
        self._ctx.courtesy.requests += 1
        failure = refusal(self._ctx, message)
        if failure is not None:
            known = message.keyspace in self._ctx.by_name
            (self._refuse if known else self._unknown.asked)(call, message, failure)
            return
        placement = self._ctx.by_name[message.keyspace]
        deadline_ms = self._ctx.deadline(message.timeout_ms)
        if placement.raft:
            self.raft.serve(call, message, placement, deadline_ms)
            return
        level = placement.keyspace.settings.default_level
        match message:
            case Put():
                self._coalescing.put(
                    call, message, Wanted(message.level or level, message.w), deadline_ms
                )
            case Get():
                self._coalescing.get(
                    call, message, Wanted(message.level or level, message.r), deadline_ms
                )
            case Expire():
                ctx, wanted = self._ctx, Wanted(message.level or level, message.w)
                ExpireBatch(
                    ctx, self._replica, self._stamper, call, message, wanted, deadline_ms
                ).start()
            case List():
                QuorumScan(self._ctx, self._replica, call, message, deadline_ms).start()
            case CountKeys():
                QuorumCount(self._ctx, call, message, deadline_ms).start()
            case Execute():
                raise AssertionError("`refusal` lets none pass")
            case _:
                assert_never(message)

    def _refuse(self, call: int, message: ClientMessage, failure: Failure) -> None:
        count = entries_in(message)
        self._ctx.counters.failed_entries += count
        self._ctx.effects.append(Answer(call, Refused(list(range(count)), failure)))
