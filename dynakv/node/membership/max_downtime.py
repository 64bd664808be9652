"""The horizon: how long a member may be away before its old rows count as forgotten.

A node remembers when it was last alive: the durable ceiling of its clock (`core/hlc.py`) runs at
most a little ahead of it, and is raised now and then also where nothing is written. Every answer to
a heartbeat says when the answering node was last alive before its present life, and how long it has
been up. So a node that returns learns how long its peers ran without it; time in which nobody ran,
such as that of a cluster that was switched off, does not count. Wall clocks are compared for it,
which the clock bound makes good enough: a horizon is days.

Where max(rq, n - wq + 1) other replicas of a group ran without this node for longer than the
horizon, the group recovers (`node/repair/recovery.py`): that many are needed to do so. Nothing
wrong was answered before: as long as the layout has this member, nothing that it missed is
forgotten elsewhere (`node/repair/tombstone_gc.py` waits for it). The horizon is for operators: what
is older is rebuilt from others rather than believed. So nothing is lost where a node has run for
longer than the horizon before it hears a peer for the first time, and goes on: that peer was away
then, and two replicas that both recover would wait for each other for ever.
"""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.membership import PeerHeartbeatResponse
from dynakv.node.repair.recovery import Recovery
from dynakv.node.request.timestamps import TimestampAllocator
from dynakv.node.state.context import Context


class Horizon:
    """Judges, once per life and peer, how long this node was away; keeps its own mark young."""

    def __init__(self, ctx: Context, recovery: Recovery, stamper: TimestampAllocator) -> None:
        """Begin to hear from peers."""
        self._ctx = ctx
        self._recovery = recovery
        self._stamper = stamper
        self._began_ms = ctx.runtime.now.mono_ms
        self._ran_ms: dict[NodeId, int] = {}  # peer -> how long it ran without this node
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + self._mark_ms(), self._mark)

    def _mark_ms(self) -> int:
        wanted_ms = self._ctx.config.downtime_ms_max // limits.membership.ALIVE_MARKS_PER_DOWNTIME
        return min(
            max(wanted_ms, limits.defaults.HEARTBEAT_INTERVAL_MS // 2),
            limits.membership.ALIVE_MARK_INTERVAL_MS_MAX,
        )

    def _mark(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + self._mark_ms(), self._mark)
        self._stamper.keep_alive()

    def up_ms(self) -> int:
        """Return how long this life has lasted; 0 where others could not rebuild from this node."""
        return 0 if self._ctx.store.recovering else self._ctx.runtime.now.mono_ms - self._began_ms

    def heard(self, peer: NodeId, account: PeerHeartbeatResponse) -> None:
        """Take note of a peer's account: the end of its former life, and the age of this one."""
        ctx, up_ms, was_alive_ms = self._ctx, account.uptime_ms, account.last_alive_ms
        alive_ms = ctx.store.persisted.hlc_upper_bound_ms
        own_ms = ctx.runtime.now.mono_ms - self._began_ms
        if peer in self._ran_ms or not up_ms or not alive_ms:  # a new node was never away
            return
        if own_ms > ctx.config.downtime_ms_max:
            return  # the peer was away for as long since, and may have to rebuild from this node
        # Of both its lives only what lies between this node's last sign of life and its return.
        back_ms = account.wall_ms - own_ms
        before_ms = max(0, min(was_alive_ms, back_ms) - alive_ms)
        since_ms = max(0, back_ms - max(account.wall_ms - up_ms, alive_ms))
        self._ran_ms[peer] = before_ms + since_ms
        if self._ran_ms[peer] > ctx.config.downtime_ms_max:
            self._judge()

    def _judge(self) -> None:
        ctx = self._ctx
        long = {peer for peer, ms in self._ran_ms.items() if ms > ctx.config.downtime_ms_max}
        missed: list[tuple[int, int]] = []
        for keyspace_id, placement in ctx.topology.by_id.items():
            for group, held in enumerate(placement.is_leaderless_replica):
                others = sum(replica in long for replica in placement.replicas[group])
                if held and others >= placement.quorums_of(group).repair_sources:
                    missed.append((keyspace_id, group))
        longest_ms = max(self._ran_ms.values())
        why = (
            f"the others ran {longest_ms} ms without it, the horizon is "
            f"{ctx.config.downtime_ms_max}"
        )
        self._recovery.mark(missed, why)
