"""Connects the SWIM state machine (`core/gossip/swim.py`) to the node's timers and peer requests.

Gossip runs alongside the heartbeats (`node/membership/heartbeat.py`). Heartbeats sample clocks,
compare layouts, and detect within a second which peers this node can reach. That determines which
replicas a coordinator contacts first. Gossip provides the cluster-wide view of each member that
operators see, including its layout epoch, load and disk space, at a cost per node that does not
grow with the cluster. Neither of them ever counts towards a quorum.

Gossip also spreads new layouts, and with them new members. A node that has applied a layout sends
extra pings. The frame header of each ping has the new epoch, so a receiver that is behind fetches
the layout (`node/topology/sync.py`), applies it, and sends extra pings in turn. The epochs in
relayed statistics are only reported. They cause no fetch, because the node that relays an epoch
may not have that layout, and its own header shows when it does.
"""

from collections.abc import Callable
from typing import Final

from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    GossipResponse,
    NotAMember,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.stats import NodeStats, StatsReport
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.gossip.swim import GossipIntervals, ResponseCallback, Swim
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse
from dynakv.node.state.context import Context

# The gossip intervals for the default heartbeat interval. They are scaled for other values.
_DEFAULT_INTERVALS: Final = GossipIntervals()


class Gossiper:
    """Runs the gossip protocol on this node."""

    def __init__(self, ctx: Context) -> None:
        """Start the protocol, with every peer initially considered alive."""
        self._ctx = ctx
        self._swim = Swim(
            ctx.node_id,
            [str(member.node_id) for member in ctx.topology.layout.members],
            ctx.topology.layout.cluster_id,
            scale_intervals(ctx.config.heartbeat_interval_ms),
            ctx.runtime.random,
            self._send,
            ctx.runtime.now.mono_ms,
            # The persisted bound covers a wall clock that was set back during the restart.
            start_sequence=max(ctx.runtime.now.wall_ms, ctx.store.persisted.hlc_upper_bound_ms),
        )
        self._members = dict.fromkeys(ctx.peers.ids)
        ctx.topology.subscribe(self._on_layout_change)
        self._timer_ms = -1  # The time of the next timer, or -1 if none is set.
        self._requests_per_s = 0
        # The time of the last measurement of the load, and the number of requests until then.
        self._measured_ms, self._measured_requests = ctx.runtime.now.mono_ms, 0
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._measure_load)
        self._set_timer()

    def _on_layout_change(self) -> None:
        """Add and remove gossip members to match the new layout, and announce its epoch."""
        peers = dict.fromkeys(self._ctx.peers.ids)
        for gone in [peer for peer in self._members if peer not in peers]:
            self._swim.remove_member(gone)
        for peer in peers:
            self._swim.add_member(peer)
        self._members = peers
        self._publish_stats()
        self._swim.announce(self._ctx.runtime.now.mono_ms)
        self._after_step()

    def handle_request(
        self, sender: str, request: GossipRequest, respond: Callable[[PeerResponse], None]
    ) -> None:
        """Handle a peer's gossip request. `respond` is called once, possibly later."""

        def on_response(response: GossipResponse) -> None:
            respond(
                PeerFailure(FailureReason.CLUSTER_MISMATCH)
                if isinstance(response, NotAMember)
                else response
            )

        self._swim.handle_request(sender, request, self._ctx.runtime.now.mono_ms, on_response)
        self._after_step()

    def states(self) -> dict[str, Liveness]:
        """Return the gossip state of each peer."""
        return self._swim.states()

    def reports(self) -> dict[str, StatsReport]:
        """Return by node ID the newest known statistics of the members, including this node."""
        reports = self._swim.stats.reports(self._ctx.runtime.now.mono_ms)
        return {report.node_id: report for report in reports}

    def leave(self) -> None:
        """Announce that this node is shutting down to a few peers, which spread the news."""
        self._swim.tick(self._ctx.runtime.now.mono_ms)
        self._swim.leave()
        self._after_step()

    def _send(
        self, to: str, request: GossipRequest, timeout_ms: int, callback: ResponseCallback
    ) -> None:
        ctx = self._ctx

        def on_response(response: object) -> None:
            known = isinstance(response, Ack | PingReqAck | PushPull)
            callback(response if known else None, ctx.runtime.now.mono_ms)  # type: ignore[arg-type]
            self._after_step()

        ctx.runtime.send_request(
            NodeId(to), request, ctx.runtime.now.mono_ms + timeout_ms, on_response, timed=False
        )

    def _after_step(self) -> None:
        """Log the state changes that the state machine has made, and set its next timer."""
        for node_id, state in self._swim.take_changes():
            self._ctx.runtime.log_event("peer_" + state.value, peer=node_id, reason="gossip")
        self._set_timer()

    def _set_timer(self) -> None:
        due_ms = self._swim.wake_at()
        if self._timer_ms < 0 or due_ms < self._timer_ms:
            self._timer_ms = due_ms
            self._ctx.runtime.call_at(due_ms, self._on_timer)

    def _on_timer(self) -> None:
        now_ms = self._ctx.runtime.now.mono_ms
        if now_ms < self._timer_ms:
            return  # An earlier timer replaced this one, and has already set the next.
        self._timer_ms = -1
        self._swim.tick(now_ms)
        self._after_step()

    def _measure_load(self) -> None:
        """Publish new statistics once per heartbeat interval, with the load of that interval."""
        ctx = self._ctx
        now_ms, requests = ctx.runtime.now.mono_ms, ctx.metrics.gets + ctx.metrics.puts
        ctx.runtime.call_at(now_ms + ctx.config.heartbeat_interval_ms, self._measure_load)
        elapsed_ms = max(1, now_ms - self._measured_ms)
        self._requests_per_s = round((requests - self._measured_requests) * 1000 / elapsed_ms)
        self._measured_ms, self._measured_requests = now_ms, requests
        self._publish_stats()

    def _publish_stats(self) -> None:
        ctx, disk = self._ctx, self._ctx.store.disk_space
        stats = NodeStats(
            ctx.topology.layout.epoch,
            self._requests_per_s,
            disk.used_bytes,
            # Some file systems report more free than total space, which peers would reject.
            min(disk.free_bytes, disk.total_bytes),
            disk.total_bytes,
        )
        self._swim.stats.publish(stats, ctx.runtime.now.mono_ms)


def scale_intervals(heartbeat_interval_ms: int) -> GossipIntervals:
    """Return the gossip intervals, scaled in proportion to the given heartbeat interval."""
    defaults = _DEFAULT_INTERVALS

    def scale(ms: int) -> int:
        return max(1, ms * heartbeat_interval_ms // defaults.probe_ms)

    return GossipIntervals(
        probe_ms=scale(defaults.probe_ms),
        probe_timeout_ms=scale(defaults.probe_timeout_ms),
        suspicion_min_ms=scale(defaults.suspicion_min_ms),
        suspicion_max_ms=scale(defaults.suspicion_max_ms),
        gossip_ms=scale(defaults.gossip_ms),
        push_pull_ms=scale(defaults.push_pull_ms),
        pause_ms=defaults.pause_ms,
    )
