"""Keeps this node's layout (its copy of the cluster metadata) up to date.

A node applies a layout only after it is on its disk. The header of every message between nodes
carries the sender's *epoch*, the version number of its layout. A node that sees a newer epoch
fetches that layout from the sender, or from another peer that has it if that fails. This also
completes any change whose distribution was interrupted. Gossip messages take each new epoch to the
nodes that the meta leader cannot reach (`node/membership/gossip.py`). New layouts are created in
`node/topology/changes.py`.

A received layout is rejected if it fails its digest or an invariant
(`core/topology/validation.py`), for example if it lacks a keyspace without recording a drop. The
epoch of a peer that cannot supply a valid layout for it is ignored for a while, so that one node's
wrong epoch does not make the others consider their layouts outdated.

A data directory that was restored from a backup may have lost a newer layout. The node therefore
stays marked as *restored* until enough cluster members have responded since it started, and none
has a newer layout. While it is marked, it does not assume that a keyspace that is new to it is
empty, and puts its shard groups of that keyspace into recovery (`node/repair/recovery.py`). A node
that is the only member of its layout has no peer to ask. It stays marked until an operator confirms
that its groups may serve the data that they have.

The layout in a restored directory may be so old that it lists none of the current members. They
still recognize the node, and send it their layout (`node/membership/heartbeat.py`). If the node
reached no member in time, it may have continued on its own with a new metadata Raft group
(`node/topology/meta_group.py`). Its layouts then conflict with the cluster's. However high their
epoch is, they are rejected by every node that has a layout which the restored node had lost.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.store import metadata, operations
from dynakv.core.topology import layout as topology_layout
from dynakv.core.topology import meta_group
from dynakv.core.topology.layout import Layout, NodeId
from dynakv.core.topology.validation import find_layout_defect
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, Header, PeerFailure, PeerResponse
from dynakv.node.messages.topology import (
    FetchLayoutRequest,
    FetchLayoutResponse,
    PushLayoutResponse,
)
from dynakv.node.state.context import Context
from dynakv.node.topology.cleanup import KeyspaceCleanup

_RESTORED_REASON: Final = "the node was restored and may have held data of this keyspace before"


class LayoutSync:
    """Persists and applies new layouts (cluster metadata), and tracks the version on each peer."""

    def __init__(
        self,
        ctx: Context,
        on_keyspace_dropped: Callable[[int], None],
        mark_recovering: Callable[[list[tuple[int, int]], str], None],
        raft_loaded: Callable[[], bool],
    ) -> None:
        """Start from the current layout.

        Args:
            ctx: The node's context.
            on_keyspace_dropped: Called with the ID of each keyspace that a new layout drops.
            mark_recovering: Called with the (keyspace ID, group) pairs for which this node may have
                lost data, and the reason.
            raft_loaded: Returns True if every Raft group of the current layout is loaded or
                stopped.
        """
        self._ctx = ctx
        self.cleanup = KeyspaceCleanup(ctx)
        self._on_keyspace_dropped = on_keyspace_dropped
        self._mark_recovering = mark_recovering
        self._raft_loaded = raft_loaded
        # Called when a peer is seen with a newer layout than before.
        self.on_peer_progress: Callable[[], None] = _no_listener
        # Layouts are persisted one at a time. The others are queued with their callbacks.
        self.is_persisting = False
        self._persist_queue: deque[tuple[Layout, Callable[[], None]]] = deque()
        # The highest epoch of the current layout and the queued ones.
        self._newest_epoch = ctx.topology.layout.epoch
        self._fetching = False
        # The incarnation of each peer whose layout conflicts with this node's.
        self._conflicting_peers: dict[str, int] = {}
        # For each peer that supplied no valid layout for its epoch: that epoch, and the monotonic
        # time until which it is ignored.
        self._ignored_epochs: dict[str, tuple[int, int]] = {}
        self._logged_rejection = ""
        if ctx.topology.restored:
            ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._poll_restored_single_node)

    def mark_restored(self) -> None:
        """Treat this node as restored from a backup, because peers showed that it has lost data.

        The node then no longer assumes that a keyspace that is new to it is empty.
        """
        if self._ctx.peers.ids and not self._ctx.topology.restored:
            self._ctx.topology.set_restored(restored=True)
            mark = operations.PutMetadata({metadata.RESTORED: b"detected by peers"})
            self._ctx.runtime.send_request(STORE, mark, 0, lambda _: None)

    # --- the layouts of peers ----------------------------------------------------------------

    def handle_header(self, header: Header) -> None:
        """Record the cluster metadata version in a peer's message, and fetch newer metadata."""
        ctx = self._ctx
        if self._has_rejected_layout(header):
            return
        progressed = ctx.peers.record_epoch(header.node_id, header.incarnation, header.epoch)
        if header.epoch > ctx.topology.layout.epoch:
            ctx.topology.observe_epoch(header.epoch)
        if self.peer_has_epoch(header.node_id, self._newest_epoch + 1):
            self._fetch_from(header.node_id)
        if progressed:
            self.on_peer_progress()
        if ctx.topology.restored:
            self._clear_restored_if_confirmed()

    def handle_unknown_peer(self, header: Header) -> None:
        """Record the metadata version (epoch) of a cluster node that is unknown to this node.

        If that epoch is newer, this node's metadata is outdated and no change may be based on it.
        The epoch is ignored if this node has already rejected that peer's metadata as conflicting.
        """
        if (
            header.cluster_id == self._ctx.topology.layout.cluster_id
            and not self._has_rejected_layout(header)
        ):
            self._ctx.topology.observe_epoch(header.epoch)

    def _has_rejected_layout(self, header: Header) -> bool:
        epoch, until_ms = self._ignored_epochs.get(header.node_id, (0, 0))
        if header.epoch == epoch and self._ctx.runtime.now.mono_ms < until_ms:
            return True
        return self._conflicting_peers.get(header.node_id) == header.incarnation

    def lagging_members(self) -> list[str]:
        """Return the sorted IDs of the peers not yet seen with the current cluster metadata."""
        return sorted(
            peer for peer in self._ctx.peers.ids if not self.peer_has_epoch(peer, self.epoch)
        )

    def _clear_restored_if_confirmed(self) -> None:
        """Stop treating this node as restored once peers confirm that its metadata is current.

        From then on, a keyspace that is new to this node is really new. A metadata change is not
        acknowledged until a majority of the members have it, so a majority of responses is enough,
        and a permanently lost member does not block this. This node does not count towards that
        majority, because it may have lost the change itself.

        Only responses to heartbeats that this process sent count, because other messages may be
        older. Raft groups that are still being loaded must be treated as restored, so the node also
        waits until they are loaded.
        """
        ctx = self._ctx
        silent = ctx.peers.without_heartbeat()
        enough = not silent or ctx.topology.layout.has_majority_without(
            [*silent, NodeId(ctx.node_id)]
        )
        has_newest_layout = ctx.topology.newest_epoch == self.epoch and not self.is_persisting
        if enough and has_newest_layout and self._raft_loaded():
            ctx.topology.set_restored(restored=False)
            ctx.runtime.send_request(
                STORE, operations.PutMetadata({metadata.RESTORED: None}), 0, lambda _: None
            )

    def _poll_restored_single_node(self) -> None:
        ctx = self._ctx
        if not ctx.topology.restored:
            return
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms,
            self._poll_restored_single_node,
        )
        # The meta group is re-bootstrapped only after this, so its mark does not count.
        marked = [*ctx.store.recovering, *ctx.store.raft_recovering]
        if not ctx.peers.ids and all(ctx.topology.is_meta(keyspace) for keyspace, _ in marked):
            self._clear_restored_if_confirmed()

    @property
    def epoch(self) -> int:
        """The version number of the cluster metadata that this node has applied."""
        return self._ctx.topology.layout.epoch

    def peer_has_epoch(self, peer: str, epoch: int) -> bool:
        """Return True if a peer was seen with this cluster metadata version or a newer one."""
        return (self._ctx.peers[peer].epoch or 0) >= epoch

    def _fetch_from(self, peer: str, failed: tuple[str, ...] = ()) -> None:
        """Fetch a peer's layout. If that fails, try each other peer that has a newer one once.

        Waiting for the next header instead is not enough. A peer that this node cannot reach may
        send so many messages that it would be chosen every time.
        """
        ctx = self._ctx
        if self._fetching:
            return
        self._fetching = True
        claimed_epoch = ctx.peers[peer].epoch or 0

        def on_response(response: object) -> None:
            self._fetching = False
            if isinstance(response, FetchLayoutResponse):
                self.receive(response.layout, partial(self._on_fetched, peer, claimed_epoch))
                return
            tried = (*failed, peer)
            for other in ctx.peers.ids:
                is_ahead = self.peer_has_epoch(other, self._newest_epoch + 1)
                if is_ahead and other not in tried and ctx.peers.is_up(other):
                    self._fetch_from(other, tried)
                    return

        ctx.runtime.send_request(
            peer,
            FetchLayoutRequest(),
            ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms,
            on_response,
        )

    def _on_fetched(self, peer: str, claimed_epoch: int, response: PeerResponse) -> None:
        """Discard the epoch that a peer has claimed, unless its layout has confirmed that epoch."""
        ctx = self._ctx
        if ctx.peers[peer].epoch is None or response == PeerFailure(FailureReason.OVERLOADED):
            return
        if response == PeerFailure(FailureReason.CLUSTER_MISMATCH):
            self._record_conflict(peer)
        elif self.epoch < claimed_epoch:
            until_ms = ctx.runtime.now.mono_ms + limits.topology.REJECTED_LAYOUT_RETRY_MS
            self._ignored_epochs[peer] = (claimed_epoch, until_ms)
        else:
            return
        ctx.peers.clear_epoch(peer)
        ctx.topology.reset_newest_epoch(ctx.peers.newest_epoch())

    def _record_conflict(self, peer: str) -> None:
        """Ignore a peer's epochs until its data directory is replaced or restored, and log that."""
        ctx = self._ctx
        self._conflicting_peers[peer] = ctx.peers[peer].incarnation
        ctx.runtime.log_event(
            "layout_conflict",
            peer=peer,
            reason=f"the peer's layout was created by nodes that had lost layout {self.epoch}",
            what_to_do="reset one of the two sets of nodes; see docs/operations/snapshots.md",
        )

    # --- applying layouts --------------------------------------------------------------------

    def receive(self, raw: bytes, respond: Callable[[PeerResponse], None]) -> None:
        """Validate encoded cluster metadata, persist and apply it if it is newer, then respond.

        The response is this node's resulting epoch, or a failure if the metadata was rejected.
        """
        ctx = self._ctx
        try:
            layout = topology_layout.decode(raw)
        except msgspec.DecodeError as error:
            self.log_rejection(str(error))
            respond(PeerFailure(FailureReason.UNSUPPORTED))
            return
        compatible = layout.cluster_id == ctx.topology.layout.cluster_id
        if compatible and layout.epoch == self.epoch:
            compatible = layout.digest() == ctx.topology.layout_digest
        if not compatible or (
            layout.epoch > self.epoch and meta_group.conflicts_with(layout, ctx.topology.layout)
        ):
            respond(PeerFailure(FailureReason.CLUSTER_MISMATCH))
        elif layout.epoch <= self.epoch:
            respond(PushLayoutResponse(self.epoch))
        elif (defect := self._find_defect(layout)) is not None:
            self.log_rejection(f"in layout {layout.epoch}, {defect}")
            respond(PeerFailure(FailureReason.UNSUPPORTED))
        elif len(self._persist_queue) >= limits.topology.QUEUED_CHANGES_MAX:
            respond(PeerFailure(FailureReason.OVERLOADED))
        else:
            self.install(layout, lambda: respond(PushLayoutResponse(self.epoch)))

    def _find_defect(self, layout: Layout) -> str | None:
        ctx = self._ctx
        mismatch = ctx.config.versions.find_mismatch(layout.cluster_version, "this node")
        return mismatch or find_layout_defect(layout, ctx.topology.layout)

    def log_rejection(self, reason: str) -> None:
        """Log that a received layout is invalid, unless the last one had the same defect."""
        if reason != self._logged_rejection:
            self._logged_rejection = reason
            self._ctx.runtime.log_event("layout_rejected", reason=reason)

    def install(self, layout: Layout, callback: Callable[[], None]) -> None:
        """Persist and apply new cluster metadata, unless it is outdated by then. Then call back."""
        self._newest_epoch = max(self._newest_epoch, layout.epoch)
        self._persist_queue.append((layout, callback))
        if not self.is_persisting:
            self._persist_next()

    def _persist_next(self) -> None:
        while self._persist_queue:
            layout, callback = self._persist_queue.popleft()
            if layout.epoch <= self.epoch:
                callback()
                continue
            self.is_persisting = True
            self._ctx.topology.prepare_layout(layout)
            suspect_groups = self._suspect_groups(layout)
            message = operations.PutMetadata(
                {
                    metadata.LAYOUT: topology_layout.encode(layout),
                    **dict.fromkeys(
                        _metadata_keys(metadata.RECOVERING, suspect_groups),
                        _RESTORED_REASON.encode(),
                    ),
                    **self.cleanup.record_keyspaces(layout),
                    **self._former_group_markers(layout),
                    **self._raise_gc_fences(layout),
                }
            )
            self._ctx.runtime.send_request(
                STORE, message, 0, partial(self._on_persisted, layout, suspect_groups, callback)
            )
            return

    def _suspect_groups(self, layout: Layout) -> list[tuple[int, int]]:
        """Return the (keyspace ID, group) pairs for which this restored node may have lost data.

        They are its groups in keyspaces that it does not know, and the groups that appear to be
        moving to it, because it may have held those under a layout that it has lost. Raft groups
        need no mark, because a restored node never bootstraps one (`node/multiraft/startup.py`).
        """
        if not self._ctx.topology.restored:
            return []
        by_id = self._ctx.topology.by_id
        return [
            (int(keyspace.keyspace_id), group)
            for keyspace in layout.keyspaces
            if keyspace.settings.mode is topology_layout.Mode.LEADERLESS
            for group, replicas in enumerate(keyspace.placement)
            if self._ctx.node_id in replicas
            and (
                (known := by_id.get(int(keyspace.keyspace_id))) is None
                or known.is_replicated_elsewhere(group)
            )
        ]

    def _raise_gc_fences(self, layout: Layout) -> dict[str, bytes | None]:
        """Make shard groups that move to this node reject writes older than tombstone GC allows.

        A delayed request may carry a row whose tombstone the other replicas have already purged.
        They reject such a row by their GC fence, a minimum timestamp for writes, and a new replica
        must do the same from the start. Its fence is set as late as any of their fences can be.

        Return the metadata entries that persist the new fences.
        """
        ctx = self._ctx
        fence = make_timestamp(ctx.clock.wall_now_ms() - ctx.config.gc_grace_ms * 3 // 4)
        entries: dict[str, bytes | None] = {}
        for keyspace in layout.keyspaces:
            keyspace_id = int(keyspace.keyspace_id)
            if keyspace.staging is not None:
                continue  # It has never purged a tombstone, and must accept old records.
            known = ctx.topology.by_id.get(keyspace_id)
            for transition in keyspace.transitions:
                is_replica = ctx.node_id in keyspace.placement[transition.group]
                if (
                    is_replica
                    and known is not None
                    and known.is_replicated_elsewhere(transition.group)
                ):
                    entry = ctx.store.gc_watermarks.raise_fence(
                        keyspace_id, transition.group, fence
                    )
                    if entry is not None:
                        entries[
                            metadata.group_key(metadata.GC_STATE, keyspace_id, transition.group)
                        ] = entry
        return entries

    def _former_group_markers(self, layout: Layout) -> dict[str, bytes | None]:
        """Return the cleanup markers for the shard groups that `layout` moves off this node."""
        former = [
            (int(keyspace.keyspace_id), group)
            for keyspace in layout.all_keyspaces
            if (known := self._ctx.topology.by_id.get(int(keyspace.keyspace_id))) is not None
            for group, replicas in enumerate(keyspace.placement)
            if known.is_replica[group] and self._ctx.node_id not in replicas
        ]
        return {
            metadata.group_key(
                metadata.FORMER_GROUP, *group_id
            ): self._ctx.store.former_groups.initial_marker(group_id)
            for group_id in former
        }

    def _on_persisted(
        self,
        layout: Layout,
        suspect_groups: list[tuple[int, int]],
        callback: Callable[[], None],
        response: object,
    ) -> None:
        """Apply new cluster metadata once the writes accepted under the old version are on disk.

        Those writes may need several transactions.
        """
        assert isinstance(response, operations.PutMetadataResult)
        self._ctx.store.pending_writes.after_pending(
            partial(self._apply, layout, suspect_groups, callback)
        )

    def _apply(
        self, layout: Layout, suspect_groups: list[tuple[int, int]], callback: Callable[[], None]
    ) -> None:
        ctx = self._ctx
        before = ctx.topology.by_id
        ctx.apply_layout(layout)
        self._mark_recovering(suspect_groups, _RESTORED_REASON)
        ctx.runtime.log_event("layout_applied", epoch=layout.epoch, keyspaces=len(layout.keyspaces))
        for keyspace, placement in before.items():
            if keyspace not in ctx.topology.by_id:
                self._on_keyspace_dropped(keyspace)
                self.cleanup.remove_keyspace(keyspace, len(placement.replicas))
        self.is_persisting = False
        callback()
        self._persist_next()


def _metadata_keys(kind: str, groups: list[tuple[int, int]]) -> list[str]:
    return [metadata.group_key(kind, *group_id) for group_id in groups]


def _no_listener() -> None:
    """Do nothing. This is the default until `LayoutChanges` sets its callback."""
