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
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.gossip.suspicion import Liveness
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
from dynakv.node.messages.client import (
    ClientRequest,
    CountRequest,
    DataRequest,
    ErrorResponse,
    ExecuteRequest,
    ExpireRequest,
    GetRequest,
    ListRequest,
    PutRequest,
    count_entries,
)
from dynakv.node.messages.effects import Effect, Now
from dynakv.node.messages.membership import PeerHeartbeatRequest
from dynakv.node.messages.peer import (
    PROTOCOL_VERSION,
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
    PeerResponse,
)
from dynakv.node.messages.raft import (
    ForwardProposeRequest,
    ForwardReadRequest,
    ForwardScanRequest,
    RaftBatchRequest,
    RaftJoinRequest,
    SnapshotChunkRequest,
)
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCWatermarkRequest,
    KeyDigestsRequest,
    MerkleCompareRequest,
    RepairRequest,
    ReplicaCountRequest,
)
from dynakv.node.messages.replica import ReplicaReadRequest, ReplicaScanRequest, ReplicaWriteRequest
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    ProposeLayoutRequest,
    PushLayoutRequest,
    RebalanceStatusRequest,
    TopologyRequest,
)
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
from dynakv.node.request.timestamps import TimestampAllocator
from dynakv.node.request.unknown_keyspace import UnknownKeyspaceResolver
from dynakv.node.request.validation import validate_request
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.status import (
    NodeStatus,
    RaftStatus,
    build_member_views,
    build_node_status,
    build_raft_status,
)
from dynakv.node.topology.changes import Changes
from dynakv.node.topology.handoff import Handover
from dynakv.node.topology.meta_group import Deciding, Refounding
from dynakv.node.topology.rebalancer import Conductor
from dynakv.node.topology.sync import Layouts

__all__ = ["Node", "NodeConfig"]


class Node:
    """One member of the cluster, as a deterministic machine."""

    def __init__(
        self, remembered: PersistedState, config: NodeConfig, random: Random, now: Now
    ) -> None:
        """Begin a life on what the data directory remembers."""
        self._ctx = Context(remembered, config, random, now)
        self._replica = Replica(self._ctx)
        self._comparer = Comparer(self._ctx)
        self._clean_marks = CleanMarks(self._ctx)
        self._rebuilds = Rebuilds(self._ctx)
        self._corruption_repair = Healer(self._ctx, self._replica)
        self._corruption_repair.start()
        self._stamper = TimestampAllocator(self._ctx)
        self._dropping = Dropping(self._ctx)
        self._fencing = Fencing(self._ctx, self._dropping.floor_raised)
        self._under_replication = Minorities(self._ctx)
        self.anti_entropy = AntiEntropy(
            self._ctx, self._replica, self._under_replication.look, self._fencing.follow
        )
        self.repair_scheduler = Rounds(self._ctx, self.anti_entropy)
        self.recovery = Recovery(self._ctx, self.anti_entropy)
        self._recovery_task = RecoveryTask(self._ctx)
        self._recovery_task.start()
        horizon = Horizon(self._ctx, self.recovery, self._stamper)
        self.rollback_detector = Lives(self._ctx, self._on_data_loss)
        self._heartbeat = Heartbeat(self._ctx, horizon, self.rollback_detector)
        self._gossip = Gossiping(self._ctx) if config.gossip else None
        self._hints = Hints(self._ctx)
        self.tombstone_gc = Collection(self._ctx, self._fencing, self.anti_entropy.sync)
        self.raft = Raft(self._ctx, self.gossip_states)
        forget, distrust = self._hints.forget_keyspace, self.recovery.mark
        self._layouts = Layouts(self._ctx, forget, distrust, self.raft.consensus.loaded)
        deciding = Deciding(self._ctx, self.raft, self._layouts)
        self._changes = Changes(self._ctx, self._layouts, deciding)
        self._meta_rebootstrap = Refounding(self._ctx, self.raft, self._layouts)
        self._meta_rebootstrap.start()
        self._handoff = Handover(self._ctx)
        self._handoff.start()
        self._conductor = Conductor(self._ctx, self._changes, self.anti_entropy, self.raft)
        self._unknown = UnknownKeyspaceResolver(self._ctx, self._serve, self._refuse)
        self._coalescing = Coalescing(self._ctx, self._replica, self._hints.missed, self._stamper)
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
        return self._ctx.topology.layout

    def handle_header(self, header: Header, now: Now) -> bool:
        """Take note of a frame's header; False: not of this cluster, use nothing of the frame."""
        self._at(now)
        ctx = self._ctx
        known = (
            header.cluster_id == ctx.topology.layout.cluster_id and header.node_id in ctx.peers.ids
        )
        if not known or header.version != PROTOCOL_VERSION:
            ctx.metrics.rejected_frames += 1
            self._layouts.heard_stranger(header)
            self._heartbeat.heard_stranger(header)
            return False
        if not ctx.clock.hlc.observe(header.hlc, ctx.clock.wall_now_ms()):
            ctx.metrics.rejected_timestamps += 1
        ctx.peers.reachability.record_message(header.node_id, now.mono_ms)
        self.rollback_detector.heard(header)
        self._layouts.heard(header)
        return True

    def handle_request(
        self,
        call: int,
        message: ClientRequest | PeerRequest,
        now: Now,
        sender: str | None = None,
        deadline_ms: int = 0,
    ) -> None:
        """Serve a client's message (no sender) or a peer's, which waits until `deadline_ms`."""
        self._at(now)
        match message:
            case (
                PutRequest()
                | GetRequest()
                | ExpireRequest()
                | ListRequest()
                | CountRequest()
                | ExecuteRequest()
            ):
                self._serve(call, message)
            case CreateKeyspace() | AlterKeyspace() | DropKeyspace() | ChangeRing() | RevertRing():
                self._changes.change(call, message)
            case ReplicaWriteRequest():
                self._ctx.runtime.throttle.requests += message.watermarks is None  # else it repairs
                self._replica.save(message, partial(self._reply, call), deadline_ms, own=False)
            case ReplicaReadRequest():
                self._ctx.runtime.throttle.requests += not message.for_repair
                self._replica.load(message, partial(self._reply, call), deadline_ms)
            case ReplicaScanRequest():
                self._replica.scan(message, partial(self._reply, call), deadline_ms)
            case PeerHeartbeatRequest() | Ping() | PingReq() | PushPull():
                self._live(message, sender or "", partial(self._reply, call))
            case (
                MerkleCompareRequest()
                | KeyDigestsRequest()
                | GCFenceRequest()
                | GCWatermarkRequest()
                | ReplicaCountRequest()
            ):
                self._repair(message, sender or "", partial(self._reply, call))
            case (
                RaftBatchRequest()
                | RaftJoinRequest()
                | ForwardProposeRequest()
                | ForwardReadRequest()
                | ForwardScanRequest()
                | SnapshotChunkRequest()
            ):
                self.raft.asked(sender or "", message, partial(self._reply, call))
            case (
                ProposeLayoutRequest()
                | PushLayoutRequest()
                | FetchLayoutRequest()
                | RebalanceStatusRequest()
            ):
                self._tell_of_layout(message, partial(self._reply, call))
            case _:
                assert_never(message)

    def _tell_of_layout(
        self, message: TopologyRequest, reply: Callable[[PeerResponse], None]
    ) -> None:
        """Serve a peer that changes the layout, or hears of it."""
        if isinstance(message, RebalanceStatusRequest):
            reply(self._conductor.tell())
        else:
            self._changes.asked(message, reply)

    def _live(
        self,
        message: PeerHeartbeatRequest | GossipRequest,
        sender: str,
        reply: Callable[[PeerResponse], None],
    ) -> None:
        """Answer a peer that says it lives, or asks who does."""
        if isinstance(message, PeerHeartbeatRequest):
            reply(self._heartbeat.answer(sender, message))
        elif self._gossip is None:
            reply(PeerFailure(FailureReason.UNSUPPORTED))
        else:
            self._gossip.asked(sender, message, reply)

    def _repair(
        self, message: RepairRequest, sender: str, reply: Callable[[PeerResponse], None]
    ) -> None:
        """Serve a peer that compares, counts or collects."""
        match message:
            case MerkleCompareRequest():
                self.repair_scheduler.asked_by(sender, message)
                self._comparer.compare(message, reply)
            case KeyDigestsRequest():
                self._comparer.scan_leaves(message, reply)
            case GCFenceRequest():
                self._fencing.fence(message, reply)
            case GCWatermarkRequest():
                self._fencing.raise_floor(message, reply)
            case ReplicaCountRequest():
                count_groups(self._ctx, message, reply)
            case _:
                assert_never(message)

    def handle_response(self, call: int, reply: object, now: Now) -> None:
        """Take the one reply to an ask; one that came too late is dropped."""
        self._at(now)
        self._ctx.peers.handle_response(call, reply)

    def set_commit_sequence(self, sequence: int) -> None:
        """Take note of the durable commit sequence, before the replies of that transaction."""
        self._commit_sequence = sequence

    def set_disk_backlogged(self, *, behind: bool) -> None:
        """Take note whether so much waits for the disk that nothing more may be saved here."""
        self._ctx.store.set_disk_backlogged(backlogged=behind)

    def set_disk_usage(self, fullness: DiskUsage) -> None:
        """Take note of how full the disk is."""
        if fullness is not self._ctx.store.disk_usage:
            self._ctx.store.set_disk_usage(fullness)
            self._ctx.runtime.log_event(
                "disk_space_ok" if not fullness else f"disk_{fullness.name.lower()}"
            )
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
        self._ctx.runtime.run_timers()

    def wake_at(self) -> int | None:
        """Return the monotonic moment at which a tick is due."""
        return self._ctx.runtime.wake_at()

    def take_effects(self) -> list[Effect]:
        """End the turn: start the operations it gathered, return what the shell has to do."""
        self._coalescing.start()
        self.raft.flush()
        return self._ctx.runtime.take_effects()

    def repair(self, keyspace_id: int | None, group: int | None, now: Now) -> list[int]:
        """Compare with every peer: all, a keyspace or a group; return the ids of the tasks."""
        self._at(now)
        return self.repair_scheduler.repair(keyspace_id, group)

    def status(self) -> NodeStatus:
        """Return what the node knows of itself, for operators."""
        return build_node_status(
            self._ctx, self._commit_sequence, self._hints.pending(), self.tombstone_gc
        )

    def member_views(self) -> dict[str, MemberView]:
        """Return this node's view of every member, including itself, by node ID."""
        return build_member_views(
            self._ctx.peers, self._ctx.clock, self._ctx.config, self.gossip_states()
        )

    def gossip_states(self) -> dict[str, Liveness]:
        """Return the gossip state of each peer. The result is empty if gossip is disabled."""
        return {} if self._gossip is None else self._gossip.states()

    def raft_status(self) -> list[RaftStatus]:
        """Return what the node knows of its Raft groups."""
        return build_raft_status(self._ctx.topology, self.raft.consensus)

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
            ctx.topology.layout.cluster_id,
            ctx.store.persisted.incarnation,
            self._commit_sequence,
            ctx.topology.layout.epoch,
            ctx.clock.hlc.last,
            self.rollback_detector.life,
        )

    def _on_data_loss(self, why: str) -> None:
        """Believe nothing of what is here before it was compared with what others hold."""
        self._ctx.runtime.log_event("data_loss_detected", why=why)
        self._ctx.clock.use_new_writer_id()
        self._layouts.distrust()
        self.recovery.mark(self._ctx.topology.leaderless_groups(), why)
        self.raft.consensus.forget(why)

    def _at(self, now: Now) -> None:
        ctx = self._ctx
        if now is ctx.runtime.now:
            return
        ctx.runtime.set_time(now)
        if ctx.clock.monitor.check_for_jump(now.wall_ms, now.mono_ms):
            ctx.runtime.log_event("clock_jumped", wall_ms=now.wall_ms)
            self._heartbeat.hurry()

    def _reply(self, call: int, reply: PeerResponse) -> None:
        self._ctx.runtime.send_response(call, reply)

    def _serve(self, call: int, message: DataRequest) -> None:
        self._ctx.runtime.throttle.requests += 1
        failure = validate_request(self._ctx, message)
        if failure is not None:
            known = message.keyspace in self._ctx.topology.by_name
            (self._refuse if known else self._unknown.resolve)(call, message, failure)
            return
        placement = self._ctx.topology.by_name[message.keyspace]
        deadline_ms = self._ctx.runtime.deadline(message.timeout_ms)
        if placement.raft:
            self.raft.serve(call, message, placement, deadline_ms)
            return
        level = placement.keyspace.settings.default_level
        match message:
            case PutRequest():
                self._coalescing.put(
                    call, message, Wanted(message.level or level, message.w), deadline_ms
                )
            case GetRequest():
                self._coalescing.get(
                    call, message, Wanted(message.level or level, message.r), deadline_ms
                )
            case ExpireRequest():
                ctx, wanted = self._ctx, Wanted(message.level or level, message.w)
                ExpireBatch(
                    ctx,
                    self._replica,
                    self._hints.missed,
                    self._stamper,
                    call,
                    message,
                    wanted,
                    deadline_ms,
                ).start()
            case ListRequest():
                QuorumScan(self._ctx, self._replica, call, message, deadline_ms).start()
            case CountRequest():
                QuorumCount(self._ctx, call, message, deadline_ms).start()
            case ExecuteRequest():
                raise AssertionError("`refusal` lets none pass")
            case _:
                assert_never(message)

    def _refuse(self, call: int, message: ClientRequest, failure: Failure) -> None:
        count = count_entries(message)
        self._ctx.metrics.failed_entries += count
        self._ctx.runtime.send_response(call, ErrorResponse(list(range(count)), failure))
