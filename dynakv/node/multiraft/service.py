"""`MultiRaft`, the node's entry point for everything that concerns Raft keyspaces.

It creates the components of this package and passes client and peer requests to them.
"""

from collections.abc import Callable, Iterator
from typing import assert_never

from dynakv.node.messages.client import DataRequest
from dynakv.node.messages.peer import PeerResponse
from dynakv.node.messages.raft import (
    ForwardCountRequest,
    ForwardExportRequest,
    ForwardProposeRequest,
    ForwardReadRequest,
    ForwardScanRequest,
    RaftBatchRequest,
    RaftCopyRequest,
    RaftHashRequest,
    RaftJoinRequest,
    RaftRequest,
    RaftRestartRequest,
    SnapshotChunkRequest,
)
from dynakv.node.multiraft.expiry import ExpiryWorker
from dynakv.node.multiraft.export.requests import RaftExport
from dynakv.node.multiraft.export.views import ExportViews
from dynakv.node.multiraft.forwarded import ForwardedRequests
from dynakv.node.multiraft.group import GroupId
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.leadership import GossipStates
from dynakv.node.multiraft.membership.reconciler import MembershipReconciler
from dynakv.node.multiraft.membership.rejoin import MemberRejoin
from dynakv.node.multiraft.membership.removal import MemberRemoval
from dynakv.node.multiraft.reads import RaftReads
from dynakv.node.multiraft.repair.consistency import ConsistencyChecker
from dynakv.node.multiraft.repair.lost_replicas import find_lost_replicas, has_lost_majority
from dynakv.node.multiraft.repair.restart import RestartCoordinator, RestartParticipant
from dynakv.node.multiraft.repair.scrub import RaftScrubber
from dynakv.node.multiraft.requests import RaftRequests
from dynakv.node.multiraft.router import Router
from dynakv.node.multiraft.snapshot_transfer import SnapshotReceiver, SnapshotSender
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.problems import Problem, ProblemKind


class MultiRaft:
    """Runs this node's Raft groups, and serves the client and peer requests for them."""

    def __init__(self, ctx: Context, gossip_states: GossipStates) -> None:
        """Create and connect the components that run Raft groups, and start to load the groups."""
        self._ctx = ctx
        self.host = RaftHost(ctx, gossip_states)
        self.reads = RaftReads(ctx, self.host)
        self.router = Router(ctx, self.host)
        # Each listener is called with the ID of a group that has a new leader.
        self.leader_listeners: list[Callable[[GroupId], None]] = [self.router.handle_leader_change]
        self.host.on_leader_change = self._on_leader_change
        self._requests = RaftRequests(ctx, self.router, self.reads)
        views = ExportViews(ctx, self.host)
        self.export = RaftExport(ctx, self.router, views)
        self._forwarded = ForwardedRequests(ctx, self.host, self.reads, views)
        self._snapshot_sender = SnapshotSender(ctx.runtime, ctx.config, self.host)
        self._snapshot_receiver = SnapshotReceiver(ctx, self.host)
        self._snapshot_receiver.start()
        self._expiry = ExpiryWorker(ctx, self.host)
        self._rejoin = MemberRejoin(ctx, self.host)
        self._reconciler = MembershipReconciler(ctx.runtime, ctx.topology, ctx.config, self.host)
        self._removal = MemberRemoval(ctx, self.host, self._rejoin)
        self.checker = ConsistencyChecker(ctx, self.host)
        self.scrubber = RaftScrubber(ctx, self.host, self.checker)
        self._restart_participant = RestartParticipant(ctx, self.host, self._rejoin)
        self.restarts = RestartCoordinator(ctx, self._restart_participant)
        ctx.problems.add_check(self._find_problems)

    def _on_leader_change(self, group_id: GroupId) -> None:
        for listener in self.leader_listeners:
            listener(group_id)

    def reconciled_groups(self) -> list[GroupId]:
        """Return the Raft groups led by this node whose voters are their assigned replicas."""
        return self._reconciler.reconciled_groups()

    def pending_meta_member_id(self) -> int:
        """Return the Raft member ID under which this node is waiting to rejoin the meta group.

        The meta group is the Raft group that stores the cluster metadata. The result is 0 unless
        the node's previous member of that group lost its state.
        """
        return self._rejoin.pending_member_id((int(self._ctx.topology.layout.meta.keyspace_id), 0))

    def former_groups(self) -> list[GroupId]:
        """Return the groups that have moved to other nodes and still have rows on this one."""
        return list(self._removal.former_groups)

    def _find_problems(self) -> Iterator[Problem]:
        ctx, host = self._ctx, self.host
        command = f"'dynakv-admin accept-data-loss --node {ctx.node_id}'"
        if recovering := host.recovering():
            stuck = sum(
                has_lost_majority(host, group_id, find_lost_replicas(host, ctx.node_id, group_id))
                for group_id in recovering
                if not ctx.topology.is_meta(group_id[0])
            )
            remedy = f"it copies them from the other replicas; if those are lost, run {command}"
            if stuck:
                remedy = f"{stuck:,} of them have too few intact replicas to recover: run {command}"
            yield Problem(
                ProblemKind.RECOVERING,
                f"is not participating in {len(recovering):,} of its Raft groups:"
                f" {next(iter(recovering.values()))} ({remedy})",
            )
        alarms = [item for item in self.checker.alarms().items() if host.placement(item[0][0])]
        if alarms:
            (keyspace, group), description = alarms[0]
            yield Problem(
                ProblemKind.REPLICAS_DIVERGE,
                f"has {len(alarms):,} Raft groups whose replicas differ while no majority agrees;"
                f" in shard group {group} of keyspace {ctx.topology.by_id[keyspace].name},"
                f" {description} (start the replicas that are down, or discard this node's copy"
                f" with {command})",
            )

    def accept_loss(self, keyspace_id: int | None = None) -> int:
        """Accept the loss of this node's damaged Raft replicas in one keyspace, or in all if None.

        A replica that differs from the others without a majority is discarded. Each group that
        cannot rebuild its replicas then restarts from the best remaining copy.

        Returns:
            The ID of the task that restarts the groups, or 0 if no replica is damaged.
        """
        for group_id in self.checker.alarms():
            if keyspace_id in (None, group_id[0]):
                reason = "an operator discarded this replica because its records differed"
                self.host.mark_recovering(self.host.groups[group_id], reason)
        groups = [g for g in self.host.recovering() if keyspace_id in (None, g[0])]
        return self.restarts.restart(groups) if groups else 0

    def serve(
        self, call_id: int, message: DataRequest, placement: Placement, deadline_ms: int
    ) -> None:
        """Serve a validated client request to a Raft keyspace, by a monotonic deadline."""
        self._requests.serve(call_id, message, placement, deadline_ms)

    def handle(
        self, sender: str, message: RaftRequest, respond: Callable[[PeerResponse], None]
    ) -> None:
        """Pass a peer's Raft request to the component that serves it."""
        match message:
            case RaftBatchRequest():
                self.host.handle_batch(sender, message, respond)
            case RaftJoinRequest():
                self._rejoin.handle_join_request(sender, message, respond)
            case (
                ForwardProposeRequest()
                | ForwardReadRequest()
                | ForwardScanRequest()
                | ForwardCountRequest()
                | ForwardExportRequest()
            ):
                self._forwarded.handle(sender, message, respond)
            case SnapshotChunkRequest():
                self._snapshot_sender.serve_chunk(sender, message, respond)
            case RaftHashRequest():
                respond(self.checker.handle_request(message))
            case RaftCopyRequest():
                self._restart_participant.describe_copy(message, respond)
            case RaftRestartRequest():
                self._restart_participant.restart(message, respond)
            case _:
                assert_never(message)

    def flush(self) -> None:
        """Submit the queued client requests, process the Raft groups and start the queued reads.

        The node calls this at the end of each iteration of its event loop.
        """
        self._requests.flush()
        self.host.flush()
        self.reads.flush()
        self._expiry.schedule_scan()
