"""Takes a change of the ring from layout to layout, on the node that makes the layouts.

It asks every member which groups are settled there and which it still has to give away; with that
`core/topology/transition.py` says what the next layout is, if anything can go on. All that a change
is at lies in the layout, so a conductor that begins in the middle needs nothing from the one
before.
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
from dynakv.node.topology.changes import Changes
from dynakv.node.topology.streaming import Settling

_Where = tuple[int, int]  # keyspace id, group


class Conductor:
    """Conducts while a change is under way and this node makes the layouts."""

    def __init__(
        self, ctx: Context, changes: Changes, anti_entropy: AntiEntropy, raft: MultiRaft
    ) -> None:
        """Go on with a change that the layout has."""
        self._ctx = ctx
        self._changes = changes
        self._settling = Settling(ctx, anti_entropy)
        self._raft = raft
        self._looking = False
        self._told: dict[NodeId, RebalanceStatusResponse] = {}
        self._late: set[NodeId] = set()  # who told that by an older layout
        self._out = 0
        self._published: WorkUnit | None = None  # the last layout, until all have it
        self._waits_since_ms: int | None = None  # for members that have not the newest layout
        ctx.topology.subscribe(self._follow)
        self._follow()

    def tell(self) -> RebalanceStatusResponse:
        """Return how far this node is with the groups that come and go."""
        settled = [*self._settling.settled(), *self._raft.reconciled_groups()]
        # Who doubts its clock can put up no fence, and so can come to no group. Who recovers needs
        # the other replicas where they are.
        ctx = self._ctx
        left = [*ctx.store.former_groups.pending, *self._raft.former_groups()]
        damaged = ctx.store.corrupt_rows.groups(ctx.topology.by_id)
        ready = ctx.clock.monitor.in_sync and not ctx.store.recovering
        epoch = ctx.topology.layout.epoch if ready else 0
        return RebalanceStatusResponse(
            epoch,
            [keyspace for keyspace, _ in settled],
            [group for _, group in settled],
            [keyspace for keyspace, _ in left],
            [group for _, group in left],
            self._raft.pending_meta_member_id(),
            [keyspace for keyspace, _ in damaged],
            [group for _, group in damaged],
        )

    def _follow(self) -> None:
        if self._ctx.topology.layout.change is not None and not self._looking:
            self._looking = True
            self._later()

    def _later(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + limits.topology.REBALANCE_POLL_MS, self._look
        )

    def _look(self) -> None:
        ctx = self._ctx
        if ctx.topology.layout.change is None:
            self._looking, self._published = False, None
            return
        if not self._changes.idle or not self._all_follow():
            self._later()
            return
        if self._published is not None:  # each layout costs every member something
            rest_ms = ctx.runtime.throttle.pause_ms(self._published, ctx.runtime.now.mono_ms)
            self._published = None
            if rest_ms:
                ctx.runtime.call_at(ctx.runtime.now.mono_ms + rest_ms, self._look)
                return
        self._told, self._late = {ctx.node_id: self.tell()}, set()
        up = [peer for peer in ctx.peers.ids if ctx.peers.is_up(peer)]
        self._out = len(up)
        if not up:
            self._go_on()
        deadline_ms = ctx.runtime.deadline(ctx.config.heartbeat_interval_ms)
        for peer in up:
            ctx.runtime.send_request(
                peer, RebalanceStatusRequest(), deadline_ms, partial(self._heard, peer)
            )

    def _all_follow(self) -> bool:
        """Say whether everybody who is up has the layout; who takes too long counts as down."""
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        if not any(ctx.peers.is_up(peer) and self._behind(peer) for peer in ctx.peers.ids):
            self._waits_since_ms = None
            return True
        if self._waits_since_ms is None:
            self._waits_since_ms = now_ms
        return now_ms - self._waits_since_ms > ctx.config.suspect_timeout_ms

    def _behind(self, peer: NodeId) -> bool:
        """Say whether a member was not heard yet to have the present layout."""
        return (self._ctx.peers[peer].epoch or 0) < self._ctx.topology.layout.epoch

    def _heard(self, peer: NodeId, reply: object) -> None:
        if isinstance(reply, RebalanceStatusResponse):
            self._told[peer] = reply
            if self._behind(peer):
                self._late.add(peer)
        self._out -= 1
        if not self._out:
            self._go_on()

    def _go_on(self) -> None:
        ctx, changes = self._ctx, self._changes
        self._later()
        change = ctx.topology.layout.change
        if change is None or not changes.idle:
            return
        staying = {member.node_id for member in change.target_members}
        leaving = [peer for peer in ctx.peers.ids if peer not in staying and ctx.peers.is_up(peer)]
        if any(peer not in self._told for peer in leaving):
            return  # it may only be slow, and hold what nobody else has; else it is soon down
        layout = transition.advance_change(ctx.topology.layout, self._seen())
        if layout is not None and layout.change is None and self._late.intersection(leaving):
            return  # by the layout that it has, it gives nothing away yet
        if layout is not None:
            done = sum(there for there, _ in transition.change_progress(layout).values())
            ctx.runtime.log_event("ring_step", epoch=layout.epoch, groups_arrived=done)
            self._published = ctx.runtime.throttle.begin(ctx.runtime.now.mono_ms)
            changes.publish(layout)

    def _seen(self) -> ClusterObservation:
        ctx, told = self._ctx, self._told
        epoch = ctx.topology.layout.epoch
        adopted = frozenset(node for node, one in told.items() if one.epoch == epoch)
        if ctx.topology.layout.change is not None and ctx.topology.layout.change.forced:
            adopted |= {member.node_id for member in ctx.topology.layout.members} - told.keys()
        settled: dict[_Where, frozenset[NodeId]] = {}
        holding: dict[_Where, frozenset[NodeId]] = {}
        damaged: dict[_Where, frozenset[NodeId]] = {}
        for node, one in told.items():
            if one.epoch == epoch:
                _add(settled, node, one.caught_up_keyspaces, one.caught_up_groups)
            _add(holding, node, one.handoff_keyspaces, one.handoff_groups)
            _add(damaged, node, one.corrupt_keyspaces, one.corrupt_groups)
        return ClusterObservation(frozenset(told), adopted, settled, holding, damaged)


def _add(
    found: dict[_Where, frozenset[NodeId]], node: NodeId, keyspaces: list[int], groups: list[int]
) -> None:
    for where in zip(keyspaces, groups, strict=True):
        found[where] = found.get(where, frozenset()) | {node}
