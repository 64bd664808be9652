"""Heartbeats between nodes: failure detection, clock samples and compatibility checks.

Each node sends a heartbeat to every peer. The exchange shows that the peer is reachable, samples
its clock, and verifies that both nodes belong to the same cluster and have the same shared
settings. It also carries the data for `node/membership/rollback_detection.py` and
`node/membership/max_downtime.py`.
"""

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.membership.max_downtime import DowntimeCheck
from dynakv.node.membership.rollback_detection import RollbackDetector
from dynakv.node.messages.membership import PeerHeartbeatRequest, PeerHeartbeatResponse
from dynakv.node.messages.peer import (
    FailureReason,
    Header,
    PeerFailure,
    PeerResponse,
)
from dynakv.node.messages.topology import PushLayoutRequest
from dynakv.node.state.context import Context


class Heartbeat:
    """Sends heartbeats to all peers and responds to theirs.

    Each peer gets one heartbeat per interval. It gets them more often while it is down or while
    this node's clock is out of sync.
    """

    def __init__(
        self, ctx: Context, downtime_check: DowntimeCheck, rollback_detector: RollbackDetector
    ) -> None:
        """Schedule the first heartbeats. The peers' uptimes are passed to `downtime_check`."""
        self._ctx = ctx
        self._downtime_check = downtime_check
        self._rollback_detector = rollback_detector
        rollback_detector.on_suspected_rollback = self._send_soon
        self._due_ms = dict.fromkeys(ctx.peers.ids, 0)
        # By peer and setting, the last value seen if it has ever differed.
        self._settings: dict[tuple[str, str], int] = {}
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._tick)

    def send_all_soon(self) -> None:
        """Send a heartbeat to every peer at the next check, because this node's clock jumped."""
        self._due_ms = dict.fromkeys(self._due_ms, 0)

    def _send_soon(self, peer: str) -> None:
        self._due_ms[NodeId(peer)] = 0

    def handle_request(self, sender: str, request: PeerHeartbeatRequest) -> PeerResponse:
        """Return the response to a peer's heartbeat."""
        ctx = self._ctx
        if not self._check_cluster(sender, request):
            return PeerFailure(FailureReason.CLUSTER_MISMATCH)
        if not self._rollback_detector.check_last_seen(
            sender, (request.known_run_id, request.known_sequence), request.epoch
        ):
            return PeerFailure(FailureReason.RECOVERING)
        ctx.peers.set_client_address(sender, request.client_address)
        if request.shared_settings:
            self._check_shared_settings(sender, request.shared_settings)
        return PeerHeartbeatResponse(
            ctx.topology.layout.cluster_id,
            ctx.topology.layout_digest,
            ctx.runtime.now.wall_ms,
            ctx.config.client_address,
            ctx.store.persisted.hlc_upper_bound_ms,
            self._downtime_check.uptime_ms(),
            ctx.topology.layout.epoch,
            self._rollback_detector.run_id,
            *self._rollback_detector.last_seen_of(sender),
            disk_usage=ctx.store.disk_usage,
        )

    def _check_shared_settings(self, peer: str, settings: dict[str, int]) -> None:
        """Log once if a peer has a different value for a setting that must match on all nodes."""
        for setting, local_value in self._ctx.config.shared_settings.items():
            peer_value = settings.get(setting, local_value)
            if peer_value != self._settings.get((peer, setting), local_value):
                self._settings[peer, setting] = peer_value
                if peer_value != local_value:
                    self._ctx.runtime.log_event(
                        "config_mismatch",
                        setting=setting,
                        here=local_value,
                        peer=peer,
                        there=peer_value,
                    )

    def _tick(self) -> None:
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        interval_ms = ctx.config.heartbeat_interval_ms
        ctx.runtime.call_at(
            now_ms + interval_ms // limits.membership.CHECKS_PER_HEARTBEAT, self._tick
        )
        for silent in ctx.peers.reachability.tick(now_ms):
            ctx.runtime.log_event("peer_down", peer=silent, reason="silent")
        for peer in ctx.peers.ids:
            if now_ms >= self._due_ms.get(peer, 0):
                self._send(peer)

    def _send(self, peer: NodeId) -> None:
        ctx = self._ctx
        interval_ms = ctx.config.heartbeat_interval_ms
        sent_ms = ctx.runtime.now.mono_ms
        self._due_ms[peer] = sent_ms + interval_ms
        last_seen = self._rollback_detector.last_seen_of(peer)
        request = PeerHeartbeatRequest(
            ctx.topology.layout.cluster_id,
            ctx.topology.layout_digest,
            ctx.runtime.now.wall_ms,
            ctx.config.client_address,
            ctx.topology.layout.epoch,
            *last_seen,
            shared_settings={}
            if ctx.peers[peer].answered_heartbeat
            else ctx.config.shared_settings,
        )

        def on_response(response: object) -> None:
            if not (ctx.peers.is_up(peer) and ctx.clock.monitor.in_sync):
                self._due_ms[peer] = (
                    ctx.runtime.now.mono_ms + interval_ms // limits.membership.CHECKS_PER_HEARTBEAT
                )
            if isinstance(response, PeerFailure):
                if response.reason is FailureReason.CLUSTER_MISMATCH:
                    self._push_layout(peer)
                    self._mark_incompatible(peer)
            elif isinstance(response, PeerHeartbeatResponse) and self._check_cluster(
                peer, response
            ):
                self._rollback_detector.record_confirmation(peer, last_seen, response.run_id)
                # The clock counts as in sync only after samples from a majority, and the node
                # serves no clients before that. So by then, a majority has also checked it for a
                # rollback.
                if self._rollback_detector.check_last_seen(
                    peer, (response.known_run_id, response.known_sequence), response.epoch
                ):
                    self._record_response(peer, response, sent_ms)

        ctx.runtime.send_request(peer, request, sent_ms + interval_ms, on_response)

    def _push_layout(self, peer: NodeId) -> None:
        """Send the current cluster layout to a peer whose older copy does not list this node.

        Such a peer would never request the layout, because it contacts only the members that it
        knows. This happens if the peer was restored from a backup made before this node joined.
        Nothing is sent after the peer's first rejected heartbeat, because a layout that has only
        just changed reaches all nodes anyway.
        """
        ctx = self._ctx
        if (
            ctx.peers[peer].incompatibility
            and (ctx.peers[peer].epoch or ctx.topology.layout.epoch) < ctx.topology.layout.epoch
        ):
            until_ms = ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms
            ctx.runtime.send_request(
                peer, PushLayoutRequest(ctx.topology.encoded_layout), until_ms, lambda _: None
            )

    def _record_response(self, peer: NodeId, response: PeerHeartbeatResponse, sent_ms: int) -> None:
        ctx = self._ctx
        ctx.peers.record_heartbeat(peer, response.client_address, response.disk_usage)
        self._downtime_check.handle_heartbeat(peer, response)
        ctx.peers.record_response(peer)
        if ctx.clock.monitor.add_sample(peer, response.wall_ms, sent_ms, ctx.runtime.now.mono_ms):
            event = "clock_in_sync" if ctx.clock.monitor.in_sync else "clock_out_of_sync"
            ctx.runtime.log_event(
                event, peer=peer, offset_ms=ctx.clock.monitor.peer_offset_ms(peer) or 0
            )

    def _check_cluster(
        self, peer: str, message: PeerHeartbeatRequest | PeerHeartbeatResponse
    ) -> bool:
        """Return True if a peer belongs to this cluster, and mark it as compatible or incompatible.

        The peer may have an older or newer version of the cluster layout. It is incompatible if it
        has another cluster ID, or a different layout with the same version.
        """
        layout = self._ctx.topology.layout
        same = message.cluster_id == layout.cluster_id
        if same and message.epoch == layout.epoch:
            same = message.layout_digest == self._ctx.topology.layout_digest
        if same:
            self._ctx.peers.mark_compatible(peer)
        else:
            self._mark_incompatible(peer)
        return same

    def is_version_compatible(self, header: Header) -> bool:
        """Return True if this node and the sender of a frame can read each other's frames.

        Their frames may have different versions, because they apply a new cluster version at
        different times.
        """
        ctx = self._ctx
        return (
            header.version in ctx.config.versions
            and header.newest_version >= ctx.topology.layout.cluster_version
        )

    def handle_rejected_header(self, header: Header) -> None:
        """Mark a peer as incompatible if its messages were rejected for their protocol version.

        This does nothing while the peer responds normally, because the rejected messages must then
        come from another process that uses its node ID.
        """
        ctx, peer = self._ctx, header.node_id
        is_member = header.cluster_id == ctx.topology.layout.cluster_id and peer in ctx.peers.ids
        if not is_member or (ctx.peers[peer].answered_heartbeat and ctx.peers.is_up(peer)):
            return
        reason = (
            f"it uses protocol version {header.version} and supports at most version"
            f" {header.newest_version}, but this node uses version"
            f" {ctx.topology.layout.cluster_version} and supports {ctx.config.versions}. Run the"
            " release of the other members. An upgrade cannot skip a release, and a cluster cannot"
            " be downgraded after its version has risen."
        )
        self._mark_incompatible(peer, reason)

    def _mark_incompatible(
        self,
        peer: str,
        reason: str = "it has another cluster ID, member list, keyspaces or storage engine",
    ) -> None:
        """Stop using a peer for requests, and log the reason once."""
        if self._ctx.peers.mark_incompatible(peer, reason):
            self._ctx.runtime.log_event("peer_incompatible", peer=peer, reason=reason)
