"""Detects that this node was down for longer than the maximum downtime, and starts its recovery.

A node knows when it was last alive from the persisted upper bound of its clock (`core/hlc.py`).
That bound is only slightly ahead of the clock, and is raised periodically even without writes.
Every heartbeat response says when the responding node was last alive before its latest start, and
how long it has been up. A returning node can therefore compute how long each peer ran without it.
Time during which the peers were down too does not count, for example while the whole cluster was
switched off. The computation compares wall clocks. That is precise enough, because the clock offset
is bounded and the maximum downtime is days long.

A shard group starts to recover (`node/repair/recovery.py`) if max(R, N - W + 1) of its other
replicas ran without this node for longer than the maximum downtime. That is the number of replicas
that the recovery needs.

The check is a precaution for operators: very old data is rebuilt from other replicas instead of
being trusted. Correctness does not depend on it, because tombstone GC waits for every member in the
layout (`node/repair/tombstone_gc.py`), so reads served before the check are correct too. It is
therefore safe to ignore a peer that is first reached after this node has been up for longer than
the maximum downtime. That peer was the absent one, and two replicas that both recover would wait
for each other indefinitely.
"""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.membership import PeerHeartbeatResponse
from dynakv.node.repair.recovery import ReplicaRecovery
from dynakv.node.request.timestamps import TimestampAllocator
from dynakv.node.state.context import Context


class DowntimeCheck:
    """Detects after a restart that this node was down for too long to trust its own data.

    It computes once for each peer how long that peer ran while this node was down. It also keeps
    the persisted time at which this node was last alive up to date.
    """

    def __init__(
        self, ctx: Context, recovery: ReplicaRecovery, timestamps: TimestampAllocator
    ) -> None:
        """Schedule the periodic update of this node's last-alive time."""
        self._ctx = ctx
        self._recovery = recovery
        self._timestamps = timestamps
        self._started_ms = ctx.runtime.now.mono_ms
        self._missed_ms: dict[NodeId, int] = {}  # How long each peer ran while this node was down.
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + self._keep_alive_interval_ms(), self._keep_alive
        )

    def _keep_alive_interval_ms(self) -> int:
        interval_ms = self._ctx.config.downtime_ms_max // limits.membership.ALIVE_MARKS_PER_DOWNTIME
        return min(
            max(interval_ms, limits.defaults.HEARTBEAT_INTERVAL_MS // 2),
            limits.membership.ALIVE_MARK_INTERVAL_MS_MAX,
        )

    def _keep_alive(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + self._keep_alive_interval_ms(), self._keep_alive
        )
        self._timestamps.keep_alive()

    def uptime_ms(self) -> int:
        """Return the uptime that this node reports in heartbeats, or 0 while it is recovering.

        A peer uses the uptime to decide whether it must rebuild its data from this node. It must
        not do so while this node may itself have lost data.
        """
        return 0 if self._ctx.store.recovering else self._ctx.runtime.now.mono_ms - self._started_ms

    def handle_heartbeat(self, peer: NodeId, response: PeerHeartbeatResponse) -> None:
        """Compute from a peer's heartbeat response how long it ran while this node was down."""
        ctx, peer_uptime_ms, peer_last_alive_ms = (
            self._ctx,
            response.uptime_ms,
            response.last_alive_ms,
        )
        last_alive_ms = ctx.store.persisted.hlc_upper_bound_ms
        uptime_ms = ctx.runtime.now.mono_ms - self._started_ms
        # A new node has no last-alive time.
        if peer in self._missed_ms or not peer_uptime_ms or not last_alive_ms:
            return
        if uptime_ms > ctx.config.downtime_ms_max:
            # The peer was unreachable for that long, and may have to recover from this node.
            return
        # Of the peer's previous and current runs, count only the time between this node's
        # last-alive time and its restart.
        restarted_ms = response.wall_ms - uptime_ms
        previous_run_ms = max(0, min(peer_last_alive_ms, restarted_ms) - last_alive_ms)
        current_run_ms = max(
            0, restarted_ms - max(response.wall_ms - peer_uptime_ms, last_alive_ms)
        )
        self._missed_ms[peer] = previous_run_ms + current_run_ms
        if self._missed_ms[peer] > ctx.config.downtime_ms_max:
            self._recover_outdated_groups()

    def _recover_outdated_groups(self) -> None:
        ctx = self._ctx
        long_running_peers = {
            peer for peer, ms in self._missed_ms.items() if ms > ctx.config.downtime_ms_max
        }
        outdated: list[tuple[int, int]] = []
        for keyspace_id, placement in ctx.topology.by_id.items():
            for group, is_replica in enumerate(placement.is_leaderless_replica):
                others = sum(replica in long_running_peers for replica in placement.replicas[group])
                if is_replica and others >= placement.quorums_of(group).repair_sources:
                    outdated.append((keyspace_id, group))
        longest_ms = max(self._missed_ms.values())
        reason = (
            f"other nodes ran for {longest_ms} ms while this node was down;"
            f" the maximum downtime is {ctx.config.downtime_ms_max} ms"
        )
        self._recovery.mark_recovering(outdated, reason)
