"""Serves Fence and RaiseFloor, and adopts the floors that peers stand under; all of it durably.

A fence is refused (`taken` False) where it would be younger than half of the age at which this node
cuts: then the asker's clock or knobs are wrong, and fresh writes would be refused. A floor is
refused where the own fence is below it: then this replica was no part of the proof.
"""

from collections.abc import Callable

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
)
from dynakv.node.replica.replica import Reply, placement_for
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.placement import Placement
from dynakv.node.state.runtime import Runtime


class Fencing:
    """Raises the fences and floors of this node's groups."""

    def __init__(self, ctx: Context, raised: Callable[[int, int], None]) -> None:
        """Serve on the node of this context; `raised(keyspace id, group)` hears of each floor."""
        self._ctx = ctx
        self._raised = raised
        ctx.store.gc_watermarks.subscribe(self._plan_to_adopt)

    def fence(self, message: GCFenceRequest, reply: Reply) -> None:
        """Raise fences, then reply; they stop registers at once, before they are durable."""
        ctx = self._ctx
        placement = placement_for(ctx.topology, message.keyspace, message.epoch, reply, exact=True)
        if placement is None:
            return
        keyspace = placement.keyspace_id
        newest = make_timestamp(ctx.clock.wall_now_ms() - ctx.config.gc_grace_ms // 2)
        taken: list[bool] = []
        changed: dict[str, bytes | None] = {}
        for group in message.groups:
            able = self._able(placement, group) and message.cutoff <= newest
            taken.append(able)
            fact = (
                ctx.store.gc_watermarks.raise_fence(keyspace, group, message.cutoff)
                if able
                else None
            )
            if fact is not None:
                changed[metadata.group_key(metadata.GC_STATE, keyspace, group)] = fact
        # Also where nothing changed: the fact may have been asked for and not be durable yet.
        self._keep(changed, lambda: reply(GCFenceResponse(taken)))

    def raise_floor(self, message: GCWatermarkRequest, reply: Reply) -> None:
        """Raise floors, then reply."""
        ctx = self._ctx
        placement = placement_for(ctx.topology, message.keyspace, message.epoch, reply, exact=True)
        if placement is None:
            return
        keyspace, floor = placement.keyspace_id, message.watermark
        taken = [
            self._able(placement, group) and ctx.store.gc_watermarks.fence(keyspace, group) >= floor
            for group in message.groups
        ]
        raised = [group for group, able in zip(message.groups, taken, strict=True) if able]
        self._raise(keyspace, raised, floor, lambda: reply(GCWatermarkResponse(taken)))

    def _raise(
        self, keyspace: int, groups: list[int], floor: int, then: Callable[[], None]
    ) -> None:
        ctx = self._ctx
        changed: dict[str, bytes | None] = {}
        for group in groups:
            fact = ctx.store.gc_watermarks.request_watermark(keyspace, group, floor)
            if fact is not None:
                changed[metadata.group_key(metadata.GC_STATE, keyspace, group)] = fact

        def durable() -> None:
            for group in groups:
                ctx.store.gc_watermarks.activate_watermark(keyspace, group, floor)
                self._raised(keyspace, group)
            then()

        self._keep(changed, durable)

    def _keep(self, changed: dict[str, bytes | None], then: Callable[[], None]) -> None:
        """Make facts durable, then call `then`: what was taken before them is on disk by then."""
        ctx = self._ctx
        ctx.runtime.send_request(
            STORE, PutMetadata(changed), 0, lambda _: ctx.store.pending_writes.after_pending(then)
        )

    def follow(
        self, placement: Placement, group: int, floor: int, then: Callable[[], None]
    ) -> None:
        """Put a recovering group under the floor of a replica that it merges, then call `then`.

        It answers nothing meanwhile, so nobody relies on what it does not hold yet. A group that
        this node has left meanwhile gets no floor: nobody would forget it again.
        """
        ctx, keyspace = self._ctx, placement.keyspace_id
        today = ctx.topology.by_id.get(keyspace)
        held = today is not None and today.replicates(group)
        if (
            not held or (keyspace, group) not in ctx.store.recovering
        ):  # an operator may have ended it
            then()
            return
        fact = ctx.store.gc_watermarks.raise_fence(keyspace, group, floor)
        if fact is not None:
            name = metadata.group_key(metadata.GC_STATE, keyspace, group)
            ctx.runtime.send_request(STORE, PutMetadata({name: fact}), 0, lambda _: None)
        self._raise(keyspace, [group], floor, then)

    def _plan_to_adopt(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + limits.repair.GC_WATERMARK_ADOPT_DELAY_MS, self._adopt
        )

    def _adopt(self) -> None:
        """Put in force what peers were heard to stand under."""
        ctx = self._ctx
        watermarks = ctx.store.gc_watermarks
        for (keyspace, group), floor in watermarks.take_peer_watermarks(
            limits.repair.GC_WATERMARK_BATCH_MAX
        ):
            placement = ctx.topology.by_id.get(keyspace)
            if placement is not None and self._able(placement, group):
                ctx.metrics.gc_watermark_updates += 1
                self._raise(keyspace, [group], floor, lambda: None)
        if watermarks.peer_watermarks:
            self._plan_to_adopt()

    def _able(self, placement: Placement, group: int) -> bool:
        ctx = self._ctx
        held = placement.replicates(group)
        return held and (placement.keyspace_id, group) not in ctx.store.recovering


def tell_floor(
    runtime: Runtime,
    store: LocalStore,
    config: NodeConfig,
    placement: Placement,
    group: int,
    peer: NodeId,
) -> None:
    """Let a peer that has missed it raise its floor to the own one.

    What it has yet to drop makes the trees differ, and who compares with it ships nothing of that;
    by itself it learns the floor only when it asks.
    """
    keyspace = placement.keyspace_id
    message = GCWatermarkRequest(
        keyspace, placement.epoch, [group], store.gc_watermarks.watermark(keyspace, group)
    )
    runtime.send_request(peer, message, runtime.deadline(config.repair_timeout_ms), lambda _: None)
