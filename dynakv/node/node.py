"""One node of the cluster as a deterministic state machine, and the place where it is assembled.

The node never blocks, reads a clock, or opens a file or a socket. A driver does that for it:
`server/driver.py` in production and `dynakv/sim` in the simulator. The driver passes in events,
together with the current time, and executes the effects that the node returns:

    node = Node(persisted, config, random, now)
    node.handle_header(header, now)               a frame has arrived from a peer
    node.handle_request(call_id, request, now)    a client or a peer has sent a request
    node.handle_response(call_id, response, now)  a peer or the local disk has responded
    node.tick(now)                                time has passed
    node.take_effects()                           end the iteration and return its effects
    node.wake_at()                                return the time at which to call `tick` next

An iteration is one pass of the driver's event loop: some events, followed by `take_effects`. Puts
or gets that arrive in one iteration with the same keyspace and options are combined into one
operation. They then share one range of timestamps, one deadline and one request per replica.
"""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final, assert_never

from msgspec.structs import replace

from dynakv import limits
from dynakv.core.gossip.reachability import MemberView
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.store.disk_space import DiskSpace, DiskUsage
from dynakv.core.store.operations import PersistedState
from dynakv.core.topology.changes import LayoutChange
from dynakv.core.topology.layout import Layout
from dynakv.errors import ErrorKind, Failure
from dynakv.node.coordinator.batching import RequestBatcher
from dynakv.node.coordinator.consistency import Consistency
from dynakv.node.coordinator.count import QuorumCount
from dynakv.node.coordinator.expire import ExpireBatch
from dynakv.node.coordinator.replicate import replicate
from dynakv.node.coordinator.scan import QuorumScan
from dynakv.node.export import Exporter
from dynakv.node.hints.service import HintService
from dynakv.node.membership.gossip import Gossiper
from dynakv.node.membership.handler import MembershipHandler
from dynakv.node.membership.heartbeat import Heartbeat
from dynakv.node.membership.max_downtime import DowntimeCheck
from dynakv.node.membership.rollback_detection import RollbackDetector
from dynakv.node.messages.client import (
    ClientRequest,
    CountRequest,
    DataRequest,
    ErrorResponse,
    ExecuteRequest,
    ExpireRequest,
    ExportRequest,
    GetRequest,
    ListRequest,
    PutRequest,
    ReplicateRequest,
    RestoreRequest,
    count_entries,
)
from dynakv.node.messages.effects import Effect, Now
from dynakv.node.messages.membership import MembershipRequest
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerRequest,
)
from dynakv.node.messages.raft import (
    RaftRequest,
)
from dynakv.node.messages.repair import (
    RepairRequest,
)
from dynakv.node.messages.replica import (
    ReplicaRequest,
)
from dynakv.node.messages.topology import (
    TopologyRequest,
)
from dynakv.node.multiraft.service import MultiRaft
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.handler import RepairHandler
from dynakv.node.repair.merkle_checkpoint import MerkleCheckpoints
from dynakv.node.repair.recovery import RecoveryProgress, ReplicaRecovery
from dynakv.node.repair.responder import RepairResponder
from dynakv.node.repair.scheduler import RepairScheduler
from dynakv.node.repair.scrub import Scrubber
from dynakv.node.repair.tombstone_gc import TombstoneGC
from dynakv.node.repair.under_replication import UnderReplicationAlarm
from dynakv.node.replica.gc_fence import GCFenceService
from dynakv.node.replica.purge import Purger
from dynakv.node.replica.replica import Replica
from dynakv.node.replica.watermarks import highest_watermark
from dynakv.node.request.timestamps import TimestampAllocator, stamp_wait_ms
from dynakv.node.request.unknown_keyspace import UnknownKeyspaceResolver
from dynakv.node.request.validation import validate_request
from dynakv.node.restore import RestoreWriter
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.status import (
    NodeStatus,
    RaftStatus,
    build_member_views,
    build_node_status,
    build_raft_status,
)
from dynakv.node.topology.changes import LayoutChanges
from dynakv.node.topology.cluster_version import ClusterVersionMonitor
from dynakv.node.topology.handler import TopologyHandler
from dynakv.node.topology.handoff import Handoff
from dynakv.node.topology.meta_group import MetaGroup, MetaRebootstrap
from dynakv.node.topology.rebalancer import Rebalancer
from dynakv.node.topology.sync import LayoutSync

__all__ = ["Node", "NodeConfig"]

_DISK_EVENTS: Final = {
    DiskUsage.NORMAL: "disk_space_ok",
    DiskUsage.ALMOST_FULL: "disk_almost_full",
    DiskUsage.FULL: "disk_full",
}


class Node:
    """One member of the cluster. It owns the subsystems and routes every event to one of them."""

    def __init__(
        self, persisted: PersistedState, config: NodeConfig, random: Random, now: Now
    ) -> None:
        """Create the node's subsystems when its process starts.

        Args:
            persisted: The state that was read from the data directory.
            config: The node's settings.
            random: The node's only source of randomness.
            now: The current time.
        """
        # Most subsystems set timers and subscribe to layout changes when they start. The order
        # below is therefore also the order in which their callbacks run.
        self._ctx = ctx = Context(persisted, config, random, now)
        self._commit_sequence = persisted.commit_sequence
        self._replica = Replica(ctx)

        # Repair of leaderless keyspaces.
        repair_responder = RepairResponder(ctx)
        self._merkle_checkpoints = MerkleCheckpoints(ctx)
        self._timestamps = TimestampAllocator(ctx)
        self._purger = Purger(ctx)
        self._gc_fence = GCFenceService(ctx, self._purger.on_watermark_raised)
        self._under_replication = UnderReplicationAlarm(ctx)
        self.anti_entropy = AntiEntropy(
            ctx, self._replica, self._under_replication.check, self._gc_fence.adopt_for_recovery
        )
        self.repair_scheduler = RepairScheduler(ctx, self.anti_entropy)
        self.recovery = ReplicaRecovery(ctx, self.anti_entropy)
        self._scrubber = Scrubber(ctx, self.recovery.handle_lost_writes)
        self._recovery_task = RecoveryProgress(ctx)
        self._recovery_task.start()
        self._repair_handler = RepairHandler(
            ctx, repair_responder, self.repair_scheduler, self._gc_fence
        )

        # Membership.
        downtime_check = DowntimeCheck(ctx, self.recovery, self._timestamps)
        self.rollback_detector = RollbackDetector(ctx, self._on_data_loss)
        self._heartbeat = Heartbeat(ctx, downtime_check, self.rollback_detector)
        self._gossip = Gossiper(ctx) if config.gossip else None
        self._membership_handler = MembershipHandler(self._heartbeat, self._gossip)

        # Hinted handoff, tombstone GC and Raft keyspaces.
        self._hints = HintService(ctx)
        self.tombstone_gc = TombstoneGC(ctx, self._gc_fence, self.anti_entropy.repair_group)
        self.raft = MultiRaft(ctx, self.gossip_states)

        self._start_topology(ctx)

        # Client requests.
        self._unknown_keyspaces = UnknownKeyspaceResolver(ctx, self._serve, self._reject)
        self._exporter = Exporter(ctx, self._replica, self.raft.export)
        self._restore_writer = RestoreWriter(
            ctx, self._replica, self._hints.record_missed_write, self.raft.router
        )
        self._batcher = RequestBatcher(
            ctx, self._replica, self._hints.record_missed_write, self._timestamps
        )

    def _start_topology(self, ctx: Context) -> None:
        """Create and start the subsystems that decide and carry out layout changes."""
        self._layout_sync = LayoutSync(
            ctx,
            self._hints.remove_keyspace,
            self.recovery.mark_recovering,
            self.raft.host.is_loaded,
        )
        meta_group = MetaGroup(ctx, self.raft, self._layout_sync)
        self._layout_changes = LayoutChanges(ctx, self._layout_sync, meta_group)
        self._meta_rebootstrap = MetaRebootstrap(ctx, self.raft, self._layout_sync)
        self._meta_rebootstrap.start()
        self._handoff = Handoff(ctx)
        self._handoff.start()
        self._rebalancer = Rebalancer(ctx, self._layout_changes, self.anti_entropy, self.raft)
        self._topology_handler = TopologyHandler(self._layout_changes, self._rebalancer)
        ClusterVersionMonitor(ctx, self._layout_changes).start()

    @property
    def context(self) -> Context:
        """The shared state of the subsystems, which drivers read for status reports."""
        return self._ctx

    @property
    def hints(self) -> HintService:
        """The hinted handoff service, which stores the writes that unreachable replicas missed."""
        return self._hints

    @property
    def layout(self) -> Layout:
        """The cluster layout (members, keyspaces and replica placement) that this node uses now."""
        return self._ctx.topology.layout

    # --- events ------------------------------------------------------------------------------

    def handle_header(self, header: Header, now: Now) -> bool:
        """Process the header of a frame, which is one batch of messages from a peer.

        The header updates this node's clock and its view of the peer. The driver must call this
        method before it passes in the frame's messages.

        Returns:
            False if the sender is not a member of this cluster or has an incompatible version.
            The driver must then reject the frame's messages.
        """
        self._set_time(now)
        ctx = self._ctx
        is_member = (
            header.cluster_id == ctx.topology.layout.cluster_id and header.node_id in ctx.peers.ids
        )
        if not is_member or not self._heartbeat.is_version_compatible(header):
            ctx.metrics.rejected_frames += 1
            self._layout_sync.handle_unknown_peer(header)
            self._heartbeat.handle_rejected_header(header)
            return False
        if not ctx.clock.hlc.observe(header.hlc, ctx.clock.wall_now_ms()):
            ctx.metrics.rejected_timestamps += 1
        ctx.peers.record_version(header.node_id, header.newest_version)
        ctx.peers.reachability.record_message(header.node_id, now.mono_ms)
        self.rollback_detector.handle_header(header)
        self._layout_sync.handle_header(header)
        return True

    def handle_request(
        self,
        call_id: int,
        request: ClientRequest | PeerRequest,
        now: Now,
        sender: str | None = None,
        deadline_ms: int = 0,
    ) -> None:
        """Serve a request from a client or a peer.

        Args:
            call_id: An ID that the driver chooses. The `SendResponse` effects that answer the
                request carry it.
            request: The request.
            now: The current time.
            sender: The peer's node ID, or None for a client.
            deadline_ms: The monotonic time until which a peer waits for the response, or 0 if it
                is not known.
        """
        self._set_time(now)
        if isinstance(request, DataRequest):
            self._serve(call_id, request)
            return
        respond = partial(self._ctx.runtime.send_response, call_id)
        if isinstance(request, ReplicaRequest):
            self._replica.handle(request, respond, deadline_ms)
        elif isinstance(request, RaftRequest):
            self.raft.handle(sender or "", request, respond)
        elif isinstance(request, MembershipRequest):
            self._membership_handler.handle(sender or "", request, respond)
        elif isinstance(request, RepairRequest):
            self._repair_handler.handle(sender or "", request, respond)
        elif isinstance(request, TopologyRequest):
            self._topology_handler.handle(request, respond)
        elif isinstance(request, LayoutChange):
            self._layout_changes.change(call_id, request)
        else:
            assert_never(request)

    def handle_response(self, call_id: int, response: object, now: Now) -> None:
        """Process the response to a `SendRequest`. It is dropped if the request was cancelled."""
        self._set_time(now)
        ctx = self._ctx
        watermark = highest_watermark(response)
        if watermark and ctx.clock.is_in_future(watermark):
            ctx.metrics.rejected_timestamps += 1
            response = PeerFailure(FailureReason.RECOVERING)
        ctx.peers.handle_response(call_id, response)

    def tick(self, now: Now) -> None:
        """Run the timers that are due."""
        self._set_time(now)
        self._ctx.runtime.run_timers()

    def wake_at(self) -> int | None:
        """Return the monotonic time in milliseconds at which `tick` must be called next."""
        timer_ms, batch_ms = self._ctx.runtime.wake_at(), self.raft.host.batcher.wake_at()
        if timer_ms is None or batch_ms is None:
            return batch_ms if timer_ms is None else timer_ms
        return min(timer_ms, batch_ms)

    def take_effects(self) -> list[Effect]:
        """Return the actions that the driver must now perform, such as sending messages.

        The driver calls this at the end of each pass of its event loop. The call first starts the
        client requests that were collected into batches, and flushes the Raft groups' pending work.
        """
        self._batcher.start()
        self.raft.flush()
        return self._ctx.runtime.take_effects()

    def header(self) -> Header:
        """Return the header that describes this node in the next frame that it sends to a peer."""
        ctx = self._ctx
        return Header(
            ctx.topology.layout.cluster_version,
            ctx.node_id,
            ctx.topology.layout.cluster_id,
            ctx.store.persisted.incarnation,
            self._commit_sequence,
            ctx.topology.layout.epoch,
            ctx.clock.hlc.last,
            ctx.runtime.run_id,
            ctx.config.versions.newest,
        )

    # --- the state of the disk ---------------------------------------------------------------

    def set_commit_sequence(self, sequence: int) -> None:
        """Record the commit sequence number of the transaction that the disk has just committed.

        The driver calls this before it passes in the results of the transaction's writes, so that
        no write is acknowledged to a peer under an older number.
        """
        self._commit_sequence = sequence

    def set_disk_backlogged(self, *, backlogged: bool) -> None:
        """Record whether so many writes wait for the disk that the replica must reject new ones."""
        self._ctx.store.set_disk_backlogged(backlogged=backlogged)

    def set_disk_space(self, disk_space: DiskSpace) -> None:
        """Record the last measurement of the disk, which the node publishes through gossip."""
        self._ctx.store.disk_space = disk_space

    def set_disk_usage(self, disk_usage: DiskUsage) -> None:
        """Record the fill level of the disk. A change is logged and rebalances the Raft leaders."""
        if disk_usage is not self._ctx.store.disk_usage:
            self._ctx.store.set_disk_usage(disk_usage)
            self._ctx.runtime.log_event(_DISK_EVENTS[disk_usage])
            self.raft.host.leadership.balance()

    # --- shutdown ----------------------------------------------------------------------------

    def resign(self, now: Now) -> None:
        """Announce that this node is about to stop, and transfer its Raft leaderships."""
        self._set_time(now)
        if self._gossip is not None:
            self._gossip.leave()
        self.raft.host.leadership.resign()

    def leaderships_to_transfer(self) -> int:
        """Return the number of Raft groups that this node leads and another node could lead."""
        return self.raft.host.leadership.count_transferable()

    def drain(self, on_done: Callable[[], None], now: Now) -> None:
        """Prepare a clean shutdown: save the Merkle trees to disk, and then call `on_done`.

        The next start can then load the trees instead of rebuilding them. The driver must not pass
        in further requests after this call.
        """
        self._set_time(now)
        self._merkle_checkpoints.checkpoint_all(on_done)

    # --- administration ----------------------------------------------------------------------

    def status(self) -> NodeStatus:
        """Return the node's status report for operators."""
        return build_node_status(
            self._ctx,
            self._commit_sequence,
            self._hints.pending(),
            self.tombstone_gc,
            self.raft,
        )

    def raft_status(self) -> list[RaftStatus]:
        """Return the status of every Raft group that has a member on this node."""
        return build_raft_status(self._ctx.topology, self.raft.host)

    def member_views(self) -> dict[str, MemberView]:
        """Return the liveness, client address, clock offset and statistics of every node, by ID."""
        ctx = self._ctx
        reports = {} if self._gossip is None else self._gossip.reports()
        states, last_seen_of = self.gossip_states(), self.rollback_detector.last_seen_of
        return build_member_views(ctx.peers, ctx.clock, ctx.config, states, reports, last_seen_of)

    def gossip_states(self) -> dict[str, Liveness]:
        """Return the gossip state of each peer. The result is empty if gossip is disabled."""
        return {} if self._gossip is None else self._gossip.states()

    def repair(self, keyspace_id: int | None, group: int | None, now: Now) -> list[int]:
        """Start anti-entropy with each peer that shares data with this node. Return the task IDs.

        Raft groups get a consistency check instead.
        `keyspace_id` limits the repair to one keyspace, and `group` to one shard group. None means
        all.
        """
        self._set_time(now)
        task_ids = self.repair_scheduler.repair(keyspace_id, group)
        return [*task_ids, *self.raft.scrubber.repair(keyspace_id, group)]

    def take_leadership(self, keyspace_id: int, group: int, now: Now) -> str:
        """Request the leadership of a Raft group.

        Returns:
            The reason why this node cannot become the leader, or an empty string if it can.
        """
        self._set_time(now)
        return self.raft.host.leadership.request_leadership((keyspace_id, group))

    def rebalance_leaders(self, keyspace_id: int | None, now: Now) -> int:
        """Transfer the leadership of Raft groups that another node should lead.

        Returns:
            The number of transfers started, in one keyspace or in all if `keyspace_id` is None.
        """
        self._set_time(now)
        return self.raft.host.leadership.rebalance(keyspace_id)

    # --- internals ---------------------------------------------------------------------------

    def _set_time(self, now: Now) -> None:
        """Advance the node's time, and check whether the wall clock has jumped."""
        ctx = self._ctx
        if now is ctx.runtime.now:
            return
        ctx.runtime.set_time(now)
        if ctx.clock.monitor.check_for_jump(now.wall_ms, now.mono_ms):
            ctx.runtime.log_event("clock_jumped", wall_ms=now.wall_ms)
            self._heartbeat.send_all_soon()

    def _on_data_loss(self, reason: str) -> None:
        """Handle the discovery that this node has lost data that it had acknowledged.

        Its shard groups in leaderless keyspaces are marked as recovering, so that they serve no
        reads until they have been repaired from other replicas. Its Raft replicas rejoin their Raft
        groups under new member IDs.
        """
        ctx = self._ctx
        ctx.runtime.log_event("data_loss_detected", reason=reason)
        ctx.clock.use_new_writer_id()
        self._layout_sync.mark_restored()
        self.recovery.mark_recovering(ctx.topology.leaderless_groups(), reason)
        self.raft.host.handle_data_loss(reason)

    def _serve(self, call_id: int, request: DataRequest) -> None:
        """Validate a client's request and pass it to the Raft service or the coordinator."""
        ctx = self._ctx
        if not isinstance(request, ExportRequest):
            ctx.runtime.throttle.count_request()
        failure = validate_request(ctx, request)
        if failure is not None:
            if request.keyspace in ctx.topology.by_name or isinstance(request, RestoreRequest):
                self._reject(call_id, request, failure)
            else:
                self._unknown_keyspaces.resolve(call_id, request, failure)
            return
        deadline_ms = ctx.runtime.deadline(request.timeout_ms)
        if isinstance(request, RestoreRequest):
            self._restore_writer.serve(call_id, request, deadline_ms)
            return
        placement = ctx.topology.by_name[request.keyspace]
        if isinstance(request, ExportRequest):
            self._exporter.serve(call_id, request, placement, deadline_ms)
        elif placement.raft:
            self.raft.serve(call_id, request, placement, deadline_ms)
        elif wait_ms := stamp_wait_ms(ctx, _newest_timestamp(request)):
            self._serve_later(call_id, request, wait_ms, deadline_ms)
        else:
            self._coordinate(call_id, request, placement, deadline_ms)

    def _serve_later(
        self, call_id: int, request: DataRequest, wait_ms: int, deadline_ms: int
    ) -> None:
        """Serve a write after the wall clock has come closer to its stamp."""
        runtime = self._ctx.runtime
        start_ms = runtime.now.mono_ms + wait_ms
        if start_ms >= deadline_ms:
            reason = (
                f"nothing was written: the stamp is so far ahead of the clock of node"
                f" {self._ctx.node_id} that the write must wait {wait_ms} ms, which exceeds its"
                " timeout"
            )
            self._reject(call_id, request, Failure(ErrorKind.UNAVAILABLE, reason))
            return
        timeout_ms = min(deadline_ms - start_ms, limits.api.DEADLINE_MS_MAX)
        later = replace(request, timeout_ms=timeout_ms)
        runtime.call_at(start_ms, partial(self._serve, call_id, later))

    def _coordinate(
        self, call_id: int, request: DataRequest, placement: Placement, deadline_ms: int
    ) -> None:
        """Serve a validated request to a leaderless keyspace."""
        ctx = self._ctx
        level = placement.keyspace.settings.default_level
        match request:
            case PutRequest():
                consistency = Consistency(request.level or level, request.w)
                self._batcher.put(call_id, request, consistency, deadline_ms)
            case GetRequest():
                consistency = Consistency(request.level or level, request.r)
                self._batcher.get(call_id, request, consistency, deadline_ms)
            case ExpireRequest():
                ExpireBatch(
                    ctx,
                    self._replica,
                    self._hints.record_missed_write,
                    self._timestamps,
                    call_id,
                    request,
                    Consistency(request.level or level, request.w),
                    deadline_ms,
                ).start()
            case ListRequest():
                respond = partial(ctx.runtime.send_response, call_id)
                QuorumScan(ctx, self._replica, request, deadline_ms, respond).start()
            case CountRequest():
                QuorumCount(ctx, call_id, request, deadline_ms).start()
            case ReplicateRequest():
                replicate(ctx, self._replica, call_id, request, deadline_ms)
            case ExecuteRequest() | ExportRequest() | RestoreRequest():
                raise AssertionError("the coordinator does not serve this kind of request")
            case _:
                assert_never(request)

    def _reject(self, call_id: int, request: ClientRequest, failure: Failure) -> None:
        """Answer a client's request with one error that applies to all of its keys."""
        count = count_entries(request)
        self._ctx.metrics.failed_entries += count
        self._ctx.runtime.send_response(call_id, ErrorResponse(list(range(count)), failure))


def _newest_timestamp(request: DataRequest) -> int:
    """Return the highest HLC timestamp that the client has put into a request, or 0."""
    if isinstance(request, PutRequest) and request.times is not None:
        return max(request.times)
    return request.timestamp if isinstance(request, ReplicateRequest) else 0
