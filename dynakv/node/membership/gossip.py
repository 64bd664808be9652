"""Gossip as a part of the node: what `core/gossip/swim.py` asks goes to peers, what they ask comes
back.

It stands beside the heartbeats (`node/membership/heartbeat.py`). Those sample clocks, compare
layouts and say within a second who can be reached from here, which decides whom to ask first.
Gossip says what the cluster as a whole believes of a member, at a cost that does not grow with the
members; operators see it. Neither is ever counted towards a quorum.
"""

from collections.abc import Callable
from typing import Final

from dynakv.core.gossip.messages import (
    Ack,
    GossipRequest,
    GossipResponse,
    NodeMeta,
    NotAMember,
    PingReqAck,
    PushPull,
)
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.gossip.swim import GossipIntervals, ResponseCallback, Swim
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.peer import FailureReason, PeerFailure, PeerResponse
from dynakv.node.state.context import Context
from dynakv.version import __version__

# The times of gossip at the product's heartbeat; other heartbeats scale them.
_TIMES: Final = GossipIntervals()


class Gossiping:
    """One node's voice and ears."""

    def __init__(self, ctx: Context) -> None:
        """Begin with every peer alive until shown otherwise."""
        self._ctx = ctx
        self._machine = Swim(
            ctx.node_id,
            [str(member.node_id) for member in ctx.topology.layout.members],
            ctx.topology.layout.cluster_id,
            scaled(ctx.config.heartbeat_interval_ms),
            ctx.runtime.random,
            self._ask,
            ctx.runtime.now.mono_ms,
        )
        self._members = dict.fromkeys(ctx.peers.ids)
        ctx.topology.subscribe(self._follow)
        self._wakes_ms = -1  # the next timer set
        self._described_ms = ctx.runtime.now.mono_ms
        self._describe()
        self._sleep()

    def _follow(self) -> None:
        """Count members in and out, as the layout says."""
        peers = dict.fromkeys(self._ctx.peers.ids)
        for gone in [peer for peer in self._members if peer not in peers]:
            self._machine.remove_member(gone)
        for peer in peers:
            self._machine.add_member(peer)
        self._members = peers

    def asked(
        self, sender: str, question: GossipRequest, reply: Callable[[PeerResponse], None]
    ) -> None:
        """Take a peer's message; it is answered once, perhaps later."""

        def answer(found: GossipResponse) -> None:
            reply(
                PeerFailure(FailureReason.CLUSTER_MISMATCH)
                if isinstance(found, NotAMember)
                else found
            )

        self._machine.handle_request(sender, question, self._ctx.runtime.now.mono_ms, answer)
        self._done()

    def states(self) -> dict[str, Liveness]:
        """Return the gossip state of each peer."""
        return self._machine.states()

    def leave(self) -> None:
        """Tell some peers now, and by them all, that this node stops."""
        self._wake()
        self._machine.leave()
        self._done()

    def _ask(
        self, to: str, question: GossipRequest, timeout_ms: int, then: ResponseCallback
    ) -> None:
        ctx = self._ctx

        def answered(reply: object) -> None:
            known = isinstance(reply, Ack | PingReqAck | PushPull)
            then(reply if known else None, ctx.runtime.now.mono_ms)  # type: ignore[arg-type]
            self._done()

        ctx.runtime.send_request(
            NodeId(to), question, ctx.runtime.now.mono_ms + timeout_ms, answered, timed=False
        )

    def _done(self) -> None:
        """End a turn of the machine: report what it changed its mind about, and sleep."""
        for node_id, state in self._machine.take_changes():
            self._ctx.runtime.log_event("peer_" + state.value, peer=node_id, why="gossip")
        self._sleep()

    def _sleep(self) -> None:
        due_ms = self._machine.wake_at()
        if self._wakes_ms < 0 or due_ms < self._wakes_ms:
            self._wakes_ms = due_ms
            self._ctx.runtime.call_at(due_ms, self._wake)

    def _wake(self) -> None:
        now_ms = self._ctx.runtime.now.mono_ms
        self._wakes_ms = -1
        if now_ms - self._described_ms >= self._ctx.config.heartbeat_interval_ms:
            self._described_ms = now_ms
            self._describe()
        self._machine.tick(now_ms)
        self._done()

    def _describe(self) -> None:
        """Say how this node is: its clock against the median of its peers' clocks."""
        ctx = self._ctx
        offsets = [ctx.clock.monitor.peer_offset_ms(peer) for peer in ctx.peers.ids]
        known = [offset for offset in offsets if offset is not None]
        median_ms = sorted(known)[len(known) // 2] if known else 0
        self._machine.set_meta(NodeMeta(version=__version__, clock_offset_ms=-median_ms))


def scaled(heartbeat_interval_ms: int) -> GossipIntervals:
    """Return the intervals of gossip for such a heartbeat: all of them in proportion."""
    t = _TIMES

    def scale(ms: int) -> int:
        return max(1, ms * heartbeat_interval_ms // t.probe_ms)

    return GossipIntervals(
        probe_ms=scale(t.probe_ms),
        probe_timeout_ms=scale(t.probe_timeout_ms),
        suspicion_min_ms=scale(t.suspicion_min_ms),
        suspicion_max_ms=scale(t.suspicion_max_ms),
        gossip_ms=scale(t.gossip_ms),
        push_pull_ms=scale(t.push_pull_ms),
        pause_ms=t.pause_ms,
    )
