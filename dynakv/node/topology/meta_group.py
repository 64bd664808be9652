"""The meta group on a node: committing layouts, finding the meta leader, and re-bootstrapping.

A *layout* is one version of the cluster metadata: the members, the keyspaces and the replica
placement. The *meta group* is the Raft group that stores the latest layout
(`core/topology/meta_group.py`). Only its leader, the *meta leader*, creates layouts, and it commits
each one before any other node sees it.

A new meta leader first reads and applies the last committed layout. A layout whose author crashed
right after the commit is therefore still applied, first on the new leader and then on all nodes,
which see its epoch (version number) in the header of every message. Other nodes find the meta
leader in the same way as the leader of any Raft group. Without a majority of the meta group, the
layout cannot change, but nothing else is affected.

`MetaRebootstrap` replaces a meta group that has permanently lost its quorum.
"""

from collections.abc import Callable
from functools import partial

from msgspec import DecodeError

from dynakv.core.raft.member import Role
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Applied, OperationResult, RaftCommand
from dynakv.core.topology import meta_group
from dynakv.core.topology.layout import Keyspace, KeyspaceId, Layout, NodeId, decode, majority
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.raft import ForwardReadRequest, ForwardReadResponse, RaftResult
from dynakv.node.messages.topology import RebalanceStatusRequest, RebalanceStatusResponse
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.router import AttemptCallback, LeaderRequest, RequestIds
from dynakv.node.multiraft.service import MultiRaft
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.topology.sync import LayoutSync

_Term = tuple[int, int]  # (the meta group's keyspace ID, Raft term)


class MetaGroup:
    """This node's interface to the meta group, the Raft group that stores the cluster metadata.

    It finds the group's leader. On the leader, it also commits new versions of the metadata
    (layouts).
    """

    def __init__(self, ctx: Context, raft: MultiRaft, layouts: LayoutSync) -> None:
        """Watch for elections, as a new leader must first read the committed cluster metadata."""
        self._ctx = ctx
        self._raft = raft
        self._layouts = layouts
        self._ids = RequestIds(ctx.runtime.run_id)
        # The term in which this node, as the leader, has applied the last committed layout.
        self._caught_up_term: _Term = (0, 0)
        self._committed_epoch = 0  # The epoch of the last committed layout that this node knows of.
        self._reading = False
        # Called when this node becomes ready to create layouts.
        self.on_ready: Callable[[], None] = _no_listener
        raft.leader_listeners.append(self._on_leader_change)

    @property
    def _placement(self) -> Placement:
        return self._ctx.topology.by_id[int(self._ctx.topology.layout.meta.keyspace_id)]

    @property
    def _leading_member(self) -> RaftGroup | None:
        """This node's member of the metadata Raft group if it is the leader, and otherwise None."""
        group = self._raft.host.groups.get((self._placement.keyspace_id, 0))
        return group if group is not None and group.is_leader else None

    @property
    def is_ready(self) -> bool:
        """True if this node leads the metadata Raft group and has applied its latest metadata."""
        group = self._leading_member
        return group is not None and _term_of(group) == self._caught_up_term

    @property
    def is_leader(self) -> bool:
        """True if this node leads the metadata Raft group, even before it has read the metadata."""
        return self._leading_member is not None

    def find_leader(
        self,
        deadline_ms: int,
        on_found: Callable[[NodeId], None],
        on_failure: Callable[[str], None],
    ) -> None:
        """Find the node that leads the metadata Raft group, and pass its ID to `on_found`.

        If no leader responds by the deadline, call `on_failure` with an error message.
        """
        search = _FindLeaderRequest(
            self._ctx.node_id, self._placement, deadline_ms, on_found, on_failure
        )
        self._raft.router.submit(search)

    # --- committing layouts ------------------------------------------------------------------

    def commit(self, layout: Layout, callback: Callable[[Failure | None], None]) -> None:
        """Commit a new version of the cluster metadata through Raft. Call this only if `is_ready`.

        `callback` gets None on success. Otherwise it gets a failure, which says whether the layout
        may still have been committed.

        There is no deadline, so the call stays open for as long as this node leads. The command
        must not be forwarded to a new leader. That leader reads the last committed layout only
        once, and would not learn of this one.
        """
        ctx, group = self._ctx, self._leading_member
        assert group is not None
        client, sequence, settled_below = self._ids.allocate()
        operations = meta_group.commit_operations(layout, self._committed_epoch)
        issued_ms = self._raft.router.future_group_time_ms(group.id) or ctx.clock.wall_now_ms()
        command = RaftCommand(
            0, ctx.clock.writer, operations, client, sequence, settled_below, issued_ms, False
        )

        def on_outcome(outcome: tuple[OperationResult, ...] | RaftResult) -> None:
            self._ids.release(client, sequence)
            if isinstance(outcome, tuple) and all(
                isinstance(result, Applied) for result in outcome
            ):
                self._committed_epoch = layout.epoch
                callback(None)
                return
            # Read the committed layout again before proposing another one.
            self._caught_up_term = (0, 0)
            self._schedule_catch_up()
            callback(_commit_failure(outcome))

        group.propose(command, on_outcome)
        self._raft.host.schedule(group.id)

    # --- catching up after an election -------------------------------------------------------

    def _on_leader_change(self, group_id: GroupId) -> None:
        if group_id == (self._placement.keyspace_id, 0):
            self._catch_up()

    def _catch_up(self) -> None:
        """Read and apply the committed cluster metadata, once per term in which this node leads."""
        group = self._raft.host.groups.get((self._placement.keyspace_id, 0))
        if group is None or group.raft.member.role is not Role.LEADER or self._reading:
            return
        if not group.is_leader:  # A leadership transfer is in progress, and it may fail.
            self._schedule_catch_up()
        elif _term_of(group) != self._caught_up_term:
            self._reading = True
            callback = partial(self._on_layout_read, _term_of(group))
            self._raft.reads.read(group, [meta_group.LAYOUT_KEY], callback)

    def _schedule_catch_up(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms, self._catch_up
        )

    def _on_layout_read(
        self, term: _Term, status: RaftResult, records: list[Record | None]
    ) -> None:
        if status is not RaftResult.OK:
            self._reading = False
            self._schedule_catch_up()
            return
        (record,) = records
        raw = None if record is None else record.value
        if raw is None:
            self._on_layout_applied(term, 0)
            return
        try:
            epoch = decode(raw).epoch
        except DecodeError as error:
            self._layouts.log_rejection(str(error))
            self._reading = False
            self._schedule_catch_up()
            return
        self._layouts.receive(raw, lambda _: self._on_layout_applied(term, epoch))

    def _on_layout_applied(self, term: _Term, epoch: int) -> None:
        self._reading = False
        if self._ctx.topology.layout.epoch < epoch:
            self._schedule_catch_up()
            return
        self._caught_up_term, self._committed_epoch = term, epoch
        self.on_ready()
        self._catch_up()  # This node may have been elected again, in a new term, in the meantime.


def _term_of(group: RaftGroup) -> _Term:
    return group.id[0], group.raft.member.term


def _commit_failure(outcome: tuple[OperationResult, ...] | RaftResult) -> Failure:
    if outcome is RaftResult.UNKNOWN:
        detail = (
            "this node lost leadership of the meta group during the request. Check the result "
            "with 'dynakv-admin ring'"
        )
        return Failure(ErrorKind.UNKNOWN, f"the change may or may not be applied: {detail}")
    return Failure(
        ErrorKind.UNAVAILABLE,
        "nothing was done: another node has become the meta leader. Try again",
    )


class _FindLeaderRequest(LeaderRequest):
    """Finds the metadata Raft group's leader with a linearizable read, which only it can serve."""

    __slots__ = ("_node_id", "_on_failure", "_on_found")

    def __init__(
        self,
        node_id: NodeId,
        placement: Placement,
        deadline_ms: int,
        on_found: Callable[[NodeId], None],
        on_failure: Callable[[str], None],
    ) -> None:
        super().__init__(placement, 0, deadline_ms)
        self._node_id = node_id
        self._on_found = on_found
        self._on_failure = on_failure

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        def on_confirmed(status: RaftResult) -> None:
            timed_out = self.finished
            on_done(status)
            if status is RaftResult.OK and not timed_out:
                self._on_found(self._node_id)

        group.confirm_read(on_confirmed)

    def build_message(self) -> ForwardReadRequest:
        keyspace, group = self.group_id
        return ForwardReadRequest(keyspace, self.placement.epoch, group, [meta_group.EPOCH_KEY])

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        assert isinstance(response, ForwardReadResponse)
        if response.status is RaftResult.OK and not response.leader:
            return RaftResult.NOT_LEADER, ""  # The node lost leadership during the read.
        if response.status is RaftResult.OK and not self.finished:
            self._on_found(NodeId(response.leader))
        return response.status, response.leader

    def fail(self, leader: str) -> None:
        del leader
        nodes = ", ".join(self.placement.replicas[0])
        if self.lost_replica:
            self._on_failure(
                f"too few replicas of the meta group ({nodes}) are up and have their data. The"
                " group is re-bootstrapped as soon as all nodes are up. If a node will not"
                f" return, run 'dynakv-admin accept-data-loss --node {self.lost_replica}'"
            )
            return
        self._on_failure(
            f"a majority of the meta group ({nodes}) did not respond. If most of these nodes are"
            " permanently lost, run 'dynakv unsafe-recover'"
        )


def _no_listener() -> None:
    """Do nothing. This is the default until `LayoutChanges` sets its callback."""


class MetaRebootstrap:
    """Replaces the Raft group that stores the cluster metadata after most members lost their state.

    This happens when a whole cluster, or a cluster of one node, is restored from snapshots. A
    member that lost its Raft state never votes under its old ID again, and it cannot rejoin without
    a majority (`node/multiraft/membership/rejoin.py`). The old meta group can therefore never
    commit again, and has committed nothing since the loss. The layouts (versions of the cluster
    metadata) on the nodes are thus the newest that exist. The replica with the smallest node ID
    then creates a layout with a new meta group. Its epoch jumps far ahead, so that it cannot equal
    an epoch that the old group committed and all nodes have lost.

    The members must have been without their state at the same time, because one could have rejoined
    before the next one failed. They are therefore polled twice. Each reports the new member ID
    under which it is waiting to rejoin, and counts only if it reports the same ID both times. A
    member that has been admitted no longer reports that ID.

    Every node of the cluster must respond, including those outside the meta group. An unreachable
    node may be the only one that knows a keyspace, and it would have to reject every layout that
    lacks that keyspace. Fewer responses would be enough in a large cluster in which few nodes lost
    data, but that case does not justify a separate rule. A node that is permanently gone has to be
    started with an empty data directory, unless an operator accepts that its layout may conflict
    with the new one (`node/multiraft/repair/restart.py`).
    """

    def __init__(self, ctx: Context, raft: MultiRaft, layouts: LayoutSync) -> None:
        """Prepare to check whether the metadata Raft group has lost its quorum; see `start`."""
        self._ctx = ctx
        self._raft = raft
        self._layouts = layouts
        # The pending member ID that each node reported in the previous poll.
        self._previous_reports: dict[NodeId, int] = {}
        self._reports: dict[NodeId, int] = {}
        self._outstanding = 0

    def start(self) -> None:
        """Start to check periodically whether the metadata Raft group must be replaced."""
        self._raft.restarts.rebootstrap_meta = self._rebootstrap
        self._schedule_poll()

    def _schedule_poll(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.raft_balance_ms, self._poll
        )

    def _poll(self) -> None:
        ctx = self._ctx
        self._schedule_poll()
        group = ctx.topology.layout.meta
        if not self._may_rebootstrap(group):
            self._previous_reports = {}
            return
        self._reports, self._outstanding = (
            {ctx.node_id: self._raft.pending_meta_member_id()},
            len(ctx.peers.ids),
        )
        if not ctx.peers.ids:
            self._evaluate_reports(group)
        deadline_ms = ctx.runtime.deadline(ctx.config.heartbeat_interval_ms)
        for node in ctx.peers.ids:
            ctx.runtime.send_request(
                node, RebalanceStatusRequest(), deadline_ms, partial(self._on_status, group, node)
            )

    def _may_rebootstrap(self, group: Keyspace) -> bool:
        """Return True if this node is the one to replace the metadata Raft group, if needed.

        It must be the replica with the smallest node ID, see no leader in the group, and know of no
        newer cluster metadata than its own.
        """
        ctx = self._ctx
        if min(group.placement[0]) != ctx.node_id:
            return False
        member = self._raft.host.groups.get((int(group.keyspace_id), 0))
        has_leader = member is not None and member.leader is not None
        has_newest_layout = (
            ctx.topology.newest_epoch == ctx.topology.layout.epoch and not ctx.topology.restored
        )
        return has_newest_layout and not has_leader

    def _on_status(self, group: Keyspace, node: NodeId, response: object) -> None:
        if isinstance(response, RebalanceStatusResponse):
            self._reports[node] = response.new_meta_member
        self._outstanding -= 1
        if not self._outstanding:
            self._evaluate_reports(group)

    def _evaluate_reports(self, group: Keyspace) -> None:
        """Replace the metadata Raft group if two polls in a row show most members lost state."""
        ctx, previous = self._ctx, self._previous_reports
        self._previous_reports = {node: member for node, member in self._reports.items() if member}
        lost = [node for node, member in previous.items() if member == self._reports.get(node)]
        if len(self._reports) <= len(ctx.peers.ids) or ctx.topology.layout.meta != group:
            return
        # During a replica transition, either the current or the previous replicas may be the
        # voters.
        for members in (
            group.placement[0],
            *(transition.previous_replicas for transition in group.transitions),
        ):
            if sum(node not in lost for node in members) >= majority(len(members)):
                return
        if self._may_rebootstrap(group) and not self._layouts.is_persisting:
            self._rebootstrap(lost)

    def _rebootstrap(self, lost: list[NodeId]) -> None:
        ctx = self._ctx
        layout = meta_group.rebootstrap(
            ctx.topology.layout, KeyspaceId(1 + ctx.runtime.random.getrandbits(63))
        )
        ctx.runtime.log_event(
            "meta_group_rebootstrapped", epoch=layout.epoch, lost_members=", ".join(lost)
        )
        self._layouts.install(layout, _do_nothing)


def _do_nothing() -> None:
    """Do nothing. Other nodes fetch the new cluster metadata when they see its version number."""
