"""A replica's part in tombstone GC: it raises its GC fences and GC watermarks durably.

Each shard group (token range) has both timestamps. The replica rejects new writes at or below the
GC fence, and may purge tombstones at or below the GC watermark. This module serves `GCFenceRequest`
and `GCWatermarkRequest`, which are steps 1 and 3 of `node/repair/tombstone_gc.py`. It also adopts
higher watermarks that peers report.

A new fence is rejected if it is more recent than half of this node's GC grace period. In that case
the sender's clock or settings are wrong, and the fence would block recent writes. A new watermark
is rejected if this replica's fence is below it, because the replica then did not take part in the
GC attempt that established the watermark.

A node that gains a shard group sets the group's fence from its own clock (`node/topology/sync.py`),
possibly before the peers have confirmed that clock. Once they have, the node lowers any fence that
lies in the future, because such a fence would reject every write.
"""

from collections.abc import Callable

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import Respond
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
)
from dynakv.node.replica.replica import placement_for
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.placement import Placement
from dynakv.node.state.runtime import Runtime


class GCFenceService:
    """Durably raises the two tombstone GC timestamps of this node's shard groups.

    The replica rejects new writes at or below a group's GC fence, and may purge tombstones at or
    below its GC watermark.
    """

    def __init__(self, ctx: Context, on_watermark_raised: Callable[[int, int], None]) -> None:
        """Create the service. It reports each raised GC watermark to `on_watermark_raised`.

        The callback receives the keyspace ID and the shard group, whose tombstones can then be
        purged.
        """
        self._ctx = ctx
        self._on_watermark_raised = on_watermark_raised
        ctx.store.gc_watermarks.subscribe(self._schedule_adoption)
        self._lower_future_fences()

    def _lower_future_fences(self) -> None:
        ctx = self._ctx
        if not ctx.clock.monitor.ever_in_sync:
            retry_ms = ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms
            ctx.runtime.call_at(retry_ms, self._lower_future_fences)
            return
        entries = ctx.store.gc_watermarks.lower_fences(ctx.clock.is_in_future, gc_cutoff_max(ctx))
        if entries:
            ctx.runtime.log_event("gc_fence_lowered", groups=len(entries))
            ctx.runtime.send_request(STORE, PutMetadata(entries), 0, lambda _: None)

    def raise_fences(self, message: GCFenceRequest, respond: Respond) -> None:
        """Make shard groups reject new writes at or below the request's cutoff, for tombstone GC.

        The writes are rejected immediately. The response is sent once the new GC fence is durable.
        """
        ctx = self._ctx
        placement = placement_for(
            ctx.topology, message.keyspace, message.epoch, respond, exact=True
        )
        if placement is None:
            return
        keyspace = placement.keyspace_id
        cutoff_max = gc_cutoff_max(ctx)
        accepted: list[bool] = []
        changed: dict[str, bytes | None] = {}
        for group in message.groups:
            acceptable = self._can_participate(placement, group) and message.cutoff <= cutoff_max
            accepted.append(acceptable)
            encoded = (
                ctx.store.gc_watermarks.raise_fence(keyspace, group, message.cutoff)
                if acceptable
                else None
            )
            if encoded is not None:
                changed[metadata.group_key(metadata.GC_STATE, keyspace, group)] = encoded
        # Wait for the disk even if nothing changed, because an earlier request may have raised the
        # fence without it being durable yet.
        self._persist(changed, lambda: respond(GCFenceResponse(accepted)))

    def raise_watermarks(self, message: GCWatermarkRequest, respond: Respond) -> None:
        """Allow shard groups to purge tombstones up to the request's watermark timestamp.

        The response is sent once the new GC watermark is durable.
        """
        ctx = self._ctx
        placement = placement_for(
            ctx.topology, message.keyspace, message.epoch, respond, exact=True
        )
        if placement is None:
            return
        keyspace, watermark = placement.keyspace_id, message.watermark
        accepted = [
            self._can_participate(placement, group)
            and ctx.store.gc_watermarks.fence(keyspace, group) >= watermark
            for group in message.groups
        ]
        raised = [
            group for group, acceptable in zip(message.groups, accepted, strict=True) if acceptable
        ]
        self._raise(keyspace, raised, watermark, lambda: respond(GCWatermarkResponse(accepted)))

    def _raise(
        self, keyspace: int, groups: list[int], watermark: int, callback: Callable[[], None]
    ) -> None:
        ctx = self._ctx
        changed: dict[str, bytes | None] = {}
        for group in groups:
            encoded = ctx.store.gc_watermarks.request_watermark(keyspace, group, watermark)
            if encoded is not None:
                changed[metadata.group_key(metadata.GC_STATE, keyspace, group)] = encoded

        def on_durable() -> None:
            for group in groups:
                ctx.store.gc_watermarks.activate_watermark(keyspace, group, watermark)
                self._on_watermark_raised(keyspace, group)
            callback()

        self._persist(changed, on_durable)

    def _persist(self, changed: dict[str, bytes | None], callback: Callable[[], None]) -> None:
        """Persist metadata entries, wait for all earlier writes to finish, then call `callback`."""
        ctx = self._ctx
        ctx.runtime.send_request(
            STORE,
            PutMetadata(changed),
            0,
            lambda _: ctx.store.pending_writes.after_pending(callback),
        )

    def adopt_for_recovery(
        self, placement: Placement, group: int, watermark: int, callback: Callable[[], None]
    ) -> None:
        """Copy a peer's tombstone GC timestamp to a shard group that is recovering from data loss.

        The group's GC fence and GC watermark are both raised to `watermark`, and then `callback` is
        called. This is safe although the group lacks data, because it serves no reads while it
        recovers.

        Nothing is raised if the recovery has ended, or if this node no longer replicates the group.
        In the second case, the state would never be cleaned up.
        """
        ctx, keyspace = self._ctx, placement.keyspace_id
        current = ctx.topology.by_id.get(keyspace)
        is_replica = current is not None and current.replicates(group)
        if not is_replica or (keyspace, group) not in ctx.store.recovering:
            # An operator may have ended the recovery.
            callback()
            return
        encoded = ctx.store.gc_watermarks.raise_fence(keyspace, group, watermark)
        if encoded is not None:
            name = metadata.group_key(metadata.GC_STATE, keyspace, group)
            ctx.runtime.send_request(STORE, PutMetadata({name: encoded}), 0, lambda _: None)
        self._raise(keyspace, [group], watermark, callback)

    def _schedule_adoption(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + limits.repair.GC_WATERMARK_ADOPT_DELAY_MS,
            self._adopt_peer_watermarks,
        )

    def _adopt_peer_watermarks(self) -> None:
        """Raise the GC watermarks of some shard groups to the higher ones that peers reported."""
        ctx = self._ctx
        watermarks = ctx.store.gc_watermarks
        for (keyspace, group), watermark in watermarks.take_peer_watermarks(
            limits.repair.GC_WATERMARK_BATCH_MAX
        ):
            placement = ctx.topology.by_id.get(keyspace)
            if placement is not None and self._can_participate(placement, group):
                ctx.metrics.gc_watermark_updates += 1
                self._raise(keyspace, [group], watermark, lambda: None)
        if watermarks.peer_watermarks:
            self._schedule_adoption()

    def _can_participate(self, placement: Placement, group: int) -> bool:
        ctx = self._ctx
        is_replica = placement.replicates(group)
        return is_replica and (placement.keyspace_id, group) not in ctx.store.recovering


def gc_cutoff_max(ctx: Context) -> int:
    """Return the highest GC fence that this node accepts now, as an HLC timestamp."""
    return make_timestamp(ctx.clock.wall_now_ms() - ctx.config.gc_grace_ms // 2)


def push_watermark(
    runtime: Runtime,
    store: LocalStore,
    config: NodeConfig,
    placement: Placement,
    group: int,
    peer: NodeId,
) -> None:
    """Tell a peer up to which timestamp it may purge a shard group's tombstones.

    This is called when the peer has a lower GC watermark than this node. The peer's unpurged
    tombstones make the Merkle trees differ, and repair does not transfer them. Without this
    message, the peer would learn the watermark only from a request of its own.
    """
    keyspace = placement.keyspace_id
    message = GCWatermarkRequest(
        keyspace, placement.epoch, [group], store.gc_watermarks.watermark(keyspace, group)
    )
    runtime.send_request(peer, message, runtime.deadline(config.repair_timeout_ms), lambda _: None)
