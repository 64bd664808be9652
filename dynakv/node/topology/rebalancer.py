"""The rebalancer, which moves shard groups to their new replicas during a ring change.

It runs on the meta leader, the node that commits new layouts (versions of the cluster metadata). It
polls every cluster member for the shard groups that the member has finished streaming and the
groups that it still has to hand off. From the responses, `core/topology/transition.py` computes the
next layout, if any group is ready to add or drop a replica. The whole state of a change is in the
layout, so a new meta leader continues without any information from the previous one.
"""

from functools import partial

from dynakv import limits
from dynakv.core.topology import transition
from dynakv.core.topology.layout import NodeId
from dynakv.core.topology.transition import ClusterObservation
from dynakv.node.messages.topology import RebalanceStatusRequest, RebalanceStatusResponse
from dynakv.node.multiraft.service import MultiRaft
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.state.context import Context
from dynakv.node.state.throttle import WorkUnit
from dynakv.node.topology.changes import LayoutChanges
from dynakv.node.topology.streaming import Streaming

_GroupId = tuple[int, int]  # (keyspace ID, shard group number)


class Rebalancer:
    """Drives a ring change while this node leads the metadata Raft group.

    On every node, it also reports the node's own progress to that leader.
    """

    def __init__(
        self, ctx: Context, changes: LayoutChanges, anti_entropy: AntiEntropy, raft: MultiRaft
    ) -> None:
        """Watch for ring changes, and resume the one that is in progress, if any."""
        self._ctx = ctx
        self._changes = changes
        self._streaming = Streaming(ctx, anti_entropy)
        self._raft = raft
        self._polling = False
        self._statuses: dict[NodeId, RebalanceStatusResponse] = {}
        # The members whose status was based on an older layout.
        self._outdated: set[NodeId] = set()
        self._outstanding = 0
        # Measures how long the last published layout takes to reach all members.
        self._published: WorkUnit | None = None
        # The time since which the rebalancer has been waiting for members to get the current
        # layout.
        self._waiting_since_ms: int | None = None
        self._layout_changed_ms = 0  # The time at which this node applied the current layout.
        ctx.topology.subscribe(self._on_layout_change)
        self._on_layout_change()

    def local_status(self) -> RebalanceStatusResponse:
        """Return this node's progress with the groups that are moving to it and away from it."""
        caught_up = [*self._streaming.caught_up_groups(), *self._raft.reconciled_groups()]
        # Reporting epoch 0 means that no step relies on this node. A node whose clock is out of
        # sync cannot set a GC fence, and so cannot join a group. A node that is recovering needs
        # the other replicas to stay where they are.
        ctx = self._ctx
        former = [*ctx.store.former_groups.pending, *self._raft.former_groups()]
        ready = ctx.clock.monitor.in_sync and not ctx.store.recovering
        epoch = ctx.topology.layout.epoch if ready else 0
        return RebalanceStatusResponse(
            epoch,
            [keyspace for keyspace, _ in caught_up],
            [group for _, group in caught_up],
            [keyspace for keyspace, _ in former],
            [group for _, group in former],
            self._raft.pending_meta_member_id(),
        )

    def _on_layout_change(self) -> None:
        self._layout_changed_ms = self._ctx.runtime.now.mono_ms
        if self._ctx.topology.layout.change is not None and not self._polling:
            self._polling = True
            self._schedule_poll()

    def _schedule_poll(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + limits.topology.REBALANCE_POLL_MS, self._poll
        )

    def _poll(self) -> None:
        ctx = self._ctx
        if ctx.topology.layout.change is None:
            self._polling, self._published = False, None
            return
        if not self._changes.is_idle or not self._members_are_current():
            self._schedule_poll()
            return
        # Throttle the steps, because each layout causes work on every member.
        if self._published is not None:
            pause_ms = ctx.runtime.throttle.pause_ms(self._published, ctx.runtime.now.mono_ms)
            self._published = None
            if pause_ms:
                ctx.runtime.call_at(ctx.runtime.now.mono_ms + pause_ms, self._poll)
                return
        self._statuses, self._outdated = {ctx.node_id: self.local_status()}, set()
        up = [peer for peer in ctx.peers.ids if ctx.peers.is_up(peer)]
        self._outstanding = len(up)
        if not up:
            self._advance()
        deadline_ms = ctx.runtime.deadline(ctx.config.heartbeat_interval_ms)
        for peer in up:
            ctx.runtime.send_request(
                peer, RebalanceStatusRequest(), deadline_ms, partial(self._on_status, peer)
            )

    def _members_are_current(self) -> bool:
        """Return True if all live nodes have the current cluster metadata, or the wait expired."""
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        if not any(ctx.peers.is_up(peer) and self._is_behind(peer) for peer in ctx.peers.ids):
            self._waiting_since_ms = None
            return True
        if self._waiting_since_ms is None:
            self._waiting_since_ms = now_ms
        return now_ms - self._waiting_since_ms > ctx.config.suspect_timeout_ms

    def _is_behind(self, peer: NodeId) -> bool:
        """Return True if a peer has not been seen with the current cluster metadata."""
        return (self._ctx.peers[peer].epoch or 0) < self._ctx.topology.layout.epoch

    def _on_status(self, peer: NodeId, response: object) -> None:
        if isinstance(response, RebalanceStatusResponse):
            self._statuses[peer] = response
            if self._is_behind(peer):
                self._outdated.add(peer)
        self._outstanding -= 1
        if not self._outstanding:
            self._advance()

    def _advance(self) -> None:
        """Advance the ring change: commit new cluster metadata if the nodes' progress allows it."""
        ctx, changes = self._ctx, self._changes
        self._schedule_poll()
        change = ctx.topology.layout.change
        if change is None or not changes.is_idle:
            return
        staying = {member.node_id for member in change.target_members}
        leaving = [peer for peer in ctx.peers.ids if peer not in staying and ctx.peers.is_up(peer)]
        if any(peer not in self._statuses for peer in leaving):
            # A leaving member did not respond. It may just be slow, and hold the only copy of some
            # rows. If it has failed, it will soon be marked as down.
            return
        layout = transition.advance_change(ctx.topology.layout, self._build_observation())
        if layout is not None and layout.change is None and self._outdated.intersection(leaving):
            return  # Under its older layout, a leaving member has not started its handoff yet.
        if layout is not None:
            groups_arrived = sum(
                arrived for arrived, _ in transition.change_progress(layout).values()
            )
            ctx.runtime.log_event(
                "rebalance_progress", epoch=layout.epoch, groups_arrived=groups_arrived
            )
            self._published = ctx.runtime.throttle.begin(ctx.runtime.now.mono_ms)
            changes.publish(layout)
        else:
            self._redirect_meta_group()

    def _redirect_meta_group(self) -> None:
        """Choose other replicas for the meta group if the change waits for one that is down."""
        ctx = self._ctx
        if ctx.runtime.now.mono_ms - self._layout_changed_ms < limits.topology.META_MOVE_WAIT_MS:
            return
        down = [peer for peer in ctx.peers.ids if not ctx.peers.is_up(peer)]
        layout = transition.redirect_meta_group(ctx.topology.layout, down)
        if layout is not None:
            replicas = ", ".join(transition.final_layout(layout).meta.placement[0])
            ctx.runtime.log_event("meta_group_redirected", down=", ".join(down), replicas=replicas)
            self._changes.publish(layout)

    def _build_observation(self) -> ClusterObservation:
        ctx, statuses = self._ctx, self._statuses
        epoch = ctx.topology.layout.epoch
        up_to_date = frozenset(node for node, status in statuses.items() if status.epoch == epoch)
        if ctx.topology.layout.change is not None and ctx.topology.layout.change.forced:
            up_to_date |= {
                member.node_id for member in ctx.topology.layout.members
            } - statuses.keys()
        caught_up: dict[_GroupId, frozenset[NodeId]] = {}
        handing_off: dict[_GroupId, frozenset[NodeId]] = {}
        for node, status in statuses.items():
            if status.epoch == epoch:
                _add_node(caught_up, node, status.caught_up_keyspaces, status.caught_up_groups)
            _add_node(handing_off, node, status.handoff_keyspaces, status.handoff_groups)
        return ClusterObservation(frozenset(statuses), up_to_date, caught_up, handing_off)


def _add_node(
    nodes_by_group: dict[_GroupId, frozenset[NodeId]],
    node: NodeId,
    keyspaces: list[int],
    groups: list[int],
) -> None:
    for group_id in zip(keyspaces, groups, strict=True):
        nodes_by_group[group_id] = nodes_by_group.get(group_id, frozenset()) | {node}
