"""Heartbeats: signs of life, clock samples, and the check that both nodes mean the same cluster."""

from dynakv import limits
from dynakv.core.topology.layout import NodeId, encode
from dynakv.node.membership.max_downtime import Horizon
from dynakv.node.membership.rollback_detection import Lives
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import (
    PROTOCOL_VERSION,
    FailureReason,
    Header,
    PeerFailure,
    PeerResponse,
)
from dynakv.node.messages.topology import PushLayoutRequest
from dynakv.node.state.context import Context


class Heartbeat:
    """Asks every peer once per interval; more often while it is down or this clock is doubted."""

    def __init__(self, ctx: Context, horizon: Horizon, lives: Lives) -> None:
        """Begin at the first tick; `horizon` hears how long the peers have been running."""
        self._ctx = ctx
        self._horizon = horizon
        self._lives = lives
        lives.on_unsure = self._ask_soon
        self._due_ms = dict.fromkeys(ctx.peers.ids, 0)
        self._settings: dict[tuple[str, str], int] = {}  # by peer and name, where once not alike
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._round)

    def hurry(self) -> None:
        """Ask every peer at the next look: this node's clock leapt."""
        self._due_ms = dict.fromkeys(self._due_ms, 0)

    def _ask_soon(self, peer: str) -> None:
        self._due_ms[NodeId(peer)] = 0

    def answer(self, sender: str, beat: PeerHeartbeatRequest) -> PeerResponse:
        """Reply to a peer's heartbeat."""
        ctx = self._ctx
        if not self._same(sender, beat):
            return PeerFailure(FailureReason.CLUSTER_MISMATCH)
        if not self._lives.whole(sender, (beat.known_run_id, beat.known_sequence), beat.epoch):
            return PeerFailure(FailureReason.RECOVERING)
        ctx.peers.set_client_address(sender, beat.client_address)
        if beat.shared_settings:
            self._compare(sender, beat.shared_settings)
        return PeerHeartbeatResponse(
            ctx.topology.layout.cluster_id,
            ctx.topology.layout_digest,
            ctx.runtime.now.wall_ms,
            ctx.config.client_address,
            ctx.store.persisted.hlc_upper_bound_ms,
            self._horizon.up_ms(),
            ctx.topology.layout.epoch,
            self._lives.life,
            *self._lives.claim(sender),
            disk_usage=ctx.store.disk_usage,
        )

    def _compare(self, peer: str, settings: dict[str, int]) -> None:
        """Say once where a peer has another value of what has to be the same on all nodes."""
        for setting, here in self._ctx.config.shared_settings.items():
            there = settings.get(setting, here)
            if there != self._settings.get((peer, setting), here):
                self._settings[peer, setting] = there
                if there != here:
                    self._ctx.runtime.log_event(
                        "setting_differs", setting=setting, here=here, peer=peer, there=there
                    )

    def _round(self) -> None:
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        interval_ms = ctx.config.heartbeat_interval_ms
        ctx.runtime.call_at(
            now_ms + interval_ms // limits.membership.CHECKS_PER_HEARTBEAT, self._round
        )
        for silent in ctx.peers.reachability.tick(now_ms):
            ctx.runtime.log_event("peer_down", peer=silent, why="silent")
        for peer in ctx.peers.ids:
            if now_ms >= self._due_ms.get(peer, 0):
                self._beat(peer)

    def _beat(self, peer: NodeId) -> None:
        ctx = self._ctx
        interval_ms = ctx.config.heartbeat_interval_ms
        asked_ms = ctx.runtime.now.mono_ms
        self._due_ms[peer] = asked_ms + interval_ms
        claim = self._lives.claim(peer)
        beat = PeerHeartbeatRequest(
            ctx.topology.layout.cluster_id,
            ctx.topology.layout_digest,
            ctx.runtime.now.wall_ms,
            ctx.config.client_address,
            ctx.topology.layout.epoch,
            *claim,
            shared_settings={}
            if ctx.peers[peer].answered_heartbeat
            else ctx.config.shared_settings,
        )

        def beaten(reply: object) -> None:
            if not (ctx.peers.is_up(peer) and ctx.clock.monitor.in_sync):
                self._due_ms[peer] = (
                    ctx.runtime.now.mono_ms + interval_ms // limits.membership.CHECKS_PER_HEARTBEAT
                )
            if isinstance(reply, PeerFailure):
                if reply.reason is FailureReason.CLUSTER_MISMATCH:
                    self._bring_layout(peer)
                    self._distrust(peer)
            elif isinstance(reply, PeerHeartbeatResponse) and self._same(peer, reply):
                self._lives.answered(peer, claim, reply.run_id)
                # Before this node believes its clock, and so before it serves anybody, a majority
                # has said what it knows of it.
                if self._lives.whole(peer, (reply.known_run_id, reply.known_sequence), reply.epoch):
                    self._beaten(peer, reply, asked_ms)

        ctx.runtime.send_request(peer, beat, asked_ms + interval_ms, beaten)

    def _bring_layout(self, peer: NodeId) -> None:
        """Tell a member its layout that has none with this node: it asks nobody whom it has not.

        So it is after a restore from a time before the others came. Not at the first refusal: where
        the layout has only just changed everybody hears of it anyway.
        """
        ctx = self._ctx
        if (
            ctx.peers[peer].incompatibility
            and (ctx.peers[peer].epoch or ctx.topology.layout.epoch) < ctx.topology.layout.epoch
        ):
            until_ms = ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms
            ctx.runtime.send_request(
                peer, PushLayoutRequest(encode(ctx.topology.layout)), until_ms, lambda _: None
            )

    def _beaten(self, peer: NodeId, reply: PeerHeartbeatResponse, asked_ms: int) -> None:
        ctx = self._ctx
        ctx.peers.record_heartbeat(peer, reply.client_address, reply.disk_usage)
        self._horizon.heard(peer, reply)
        ctx.peers.record_response(peer)
        if ctx.clock.monitor.add_sample(peer, reply.wall_ms, asked_ms, ctx.runtime.now.mono_ms):
            event = "clock_in_sync" if ctx.clock.monitor.in_sync else "clock_doubted"
            ctx.runtime.log_event(
                event, peer=peer, offset_ms=ctx.clock.monitor.peer_offset_ms(peer) or 0
            )

    def _same(self, peer: str, theirs: PeerHeartbeatRequest | PeerHeartbeatResponse) -> bool:
        """Say whether a peer means the same cluster, be its layout older or newer than this one."""
        layout = self._ctx.topology.layout
        same = theirs.cluster_id == layout.cluster_id
        if same and theirs.epoch == layout.epoch:
            same = theirs.layout_digest == self._ctx.topology.layout_digest
        if same:
            self._ctx.peers.mark_compatible(peer)
        else:
            self._distrust(peer)
        return same

    def heard_stranger(self, header: Header) -> None:
        """Say of a member that speaks another version why nothing is taken from it.

        Not while the member answers as it should: then somebody else goes by its name.
        """
        ctx, peer = self._ctx, header.node_id
        theirs, ours = header.version, PROTOCOL_VERSION
        is_member = header.cluster_id == ctx.topology.layout.cluster_id and peer in ctx.peers.ids
        if (
            is_member
            and theirs != ours
            and not (ctx.peers[peer].answered_heartbeat and ctx.peers.is_up(peer))
        ):
            why = f"it speaks version {theirs} of the nodes' protocol and this node version {ours}"
            self._distrust(peer, f"{why}: run the same DynaKV on all nodes")

    def _distrust(self, peer: str, why: str = "its members or keyspaces differ") -> None:
        """Say once why a peer cannot be worked with; it serves nobody here."""
        if self._ctx.peers.mark_incompatible(peer, why):
            self._ctx.runtime.log_event("peer_foreign", peer=peer, why=why)
