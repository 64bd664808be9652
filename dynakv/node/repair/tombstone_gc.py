"""Tombstone GC: establishes when tombstones and expired records can be purged safely.

The replica with the smallest node ID coordinates the GC of a shard group (token range). In each
round, a node scans the groups that it coordinates one after the other, and skips those in which
nothing is old enough to purge. For each other group, it picks a *GC cutoff* S that is `gc_grace_ms`
in the past. In the following steps, a write is *old* if its timestamp is at or below S.

1. Raise the *GC fence* to S (`node/replica/gc_fence.py`). Every replica then durably rejects old
   writes that it does not have, unless they come from a replica with at least its own GC watermark.
   From now on, every old write that can still be stored already exists on some replica.
2. Repair twice (`AntiEntropy.repair_group`). The first pass over the other replicas brings all old
   writes to this node, and the second pass takes them from here to all replicas. One pass is not
   enough, because the first replica would lack the records that came from the last one.
3. Raise the *GC watermark* to S on all replicas. Each one then purges the tombstones and expired
   records up to S (`node/replica/purge.py`). A replica that misses this message learns the
   watermark from a peer later, and can adopt it because steps 1 and 2 have made it safe.

All replicas must take part in steps 1 and 2. The attempt ends if one is down, is recovering or
rejects a request. That only costs time: the fences stay, and the next attempt uses a later cutoff.
Tombstones therefore accumulate while a node is down. `TombstoneGC.waits_for` reports that node, and
`TombstoneGC.tombstones_waiting` the number of records. Only the fences of an unfinished attempt
survive a restart.

Scylla's repair-based tombstone GC has no fence, and resurrected deleted data that was replayed
after the repair (scylladb#23712, #24415). Step 1 prevents that.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import is_purgeable
from dynakv.core.store.operations import ScanRecords, ScanRecordsResult
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.repair import (
    GCFenceRequest,
    GCFenceResponse,
    GCWatermarkRequest,
    GCWatermarkResponse,
)
from dynakv.node.repair.session import RepairOutcome, RepairResult
from dynakv.node.replica.gc_fence import GCFenceService
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement

_REPAIR_PASSES = 2


class RepairFunction(Protocol):
    """A function that repairs a shard group with a peer, such as `AntiEntropy.repair_group`."""

    def __call__(
        self, keyspace_id: int, group: int, peer: NodeId, callback: Callable[[RepairResult], None]
    ) -> None:
        """Start the repair. `callback` is called exactly once, possibly before this returns."""


class TombstoneGC:
    """Periodically establishes which old tombstones all replicas may purge.

    A node coordinates this for each shard group in which it is the replica with the smallest ID.
    """

    def __init__(
        self, ctx: Context, gc_fence: GCFenceService, repair_group: RepairFunction
    ) -> None:
        """Schedule the first round at a random time within `gc_interval_ms`; 0 disables GC."""
        self._ctx = ctx
        self._gc_fence = gc_fence
        self._repair_group = repair_group
        # The results of the latest attempt, by (keyspace ID, group).
        self._tombstones_waiting: dict[tuple[int, int], int] = {}  # Purgeable records that remain.
        self._blockers: dict[tuple[int, int], NodeId] = {}  # The replica that blocked the attempt.
        interval_ms = ctx.config.gc_interval_ms
        if interval_ms:
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + 1 + ctx.runtime.random.randrange(interval_ms),
                self._start_round,
            )

    def tombstones_waiting(self) -> dict[int, int]:
        """Return by keyspace ID how many tombstones and expired records are overdue for purging.

        The counts cover the shard groups whose GC this node coordinates, as of their latest scans.
        """
        counts: dict[int, int] = {}
        for (keyspace, _), count in self._tombstones_waiting.items():
            counts[keyspace] = counts.get(keyspace, 0) + count
        return counts

    def waits_for(self) -> dict[NodeId, int]:
        """Return for each node the number of shard groups whose tombstone GC is waiting for it."""
        counts: dict[NodeId, int] = {}
        for node_id in self._blockers.values():
            counts[node_id] = counts.get(node_id, 0) + 1
        return counts

    # --- rounds ------------------------------------------------------------------------------

    def _start_round(self) -> None:
        """Attempt GC for each group that this node coordinates, then schedule the next round."""
        ctx = self._ctx
        coordinated = [
            (placement.keyspace_id, group)
            for placement in ctx.topology.by_id.values()
            if placement.keyspace.staging is None  # A GC fence would reject restored records.
            for group, replicas in enumerate(placement.replicas)
            if replicas[0] == ctx.node_id  # Replicas are sorted by node ID.
        ]
        known = dict.fromkeys(coordinated)
        for results in (self._tombstones_waiting, self._blockers):
            for group_id in [group_id for group_id in results if group_id not in known]:
                del results[group_id]
        next_round_ms = ctx.runtime.now.mono_ms + ctx.config.gc_interval_ms
        self._next_group(coordinated, 0, next_round_ms)

    def _next_group(
        self, coordinated: list[tuple[int, int]], index: int, next_round_ms: int
    ) -> None:
        ctx = self._ctx
        if index == len(coordinated):
            ctx.runtime.call_at(
                max(next_round_ms, ctx.runtime.now.mono_ms + ctx.config.gc_pause_ms),
                self._start_round,
            )
            return
        keyspace, group = coordinated[index]
        next_group = partial(self._next_group, coordinated, index + 1, next_round_ms)
        _GCAttempt(self, ctx, keyspace, group, partial(self._after_pause, next_group)).start()

    def _after_pause(self, callback: Callable[[], None]) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.gc_pause_ms, callback
        )

    # --- used by `_GCAttempt` ----------------------------------------------------------------

    def record_tombstones_waiting(self, keyspace: int, group: int, count: int) -> None:
        """Record the number of purgeable records in a group."""
        self._tombstones_waiting[keyspace, group] = count

    def record_blocker(self, keyspace: int, group: int, member: NodeId | None) -> None:
        """Record the replica that kept a shard group's tombstone GC from finishing, or None."""
        if member is None:
            self._blockers.pop((keyspace, group), None)
        else:
            self._blockers[keyspace, group] = member

    def repair_group(
        self, keyspace: int, group: int, peer: NodeId, callback: Callable[[RepairResult], None]
    ) -> None:
        """Repair a group between this node and a peer."""
        self._repair_group(keyspace, group, peer, callback)

    def send(
        self,
        to: NodeId,
        message: GCFenceRequest | GCWatermarkRequest,
        callback: Callable[[object], None],
    ) -> None:
        """Send a request to a replica, which may be this node."""
        ctx = self._ctx
        if to != ctx.node_id:
            ctx.runtime.send_request(
                to, message, ctx.runtime.deadline(limits.repair.GC_REQUEST_TIMEOUT_MS), callback
            )
        elif isinstance(message, GCFenceRequest):
            self._gc_fence.raise_fences(message, callback)
        else:
            self._gc_fence.raise_watermarks(message, callback)


class _GCAttempt:
    """One attempt to make a shard group's old tombstones purgeable on all its replicas.

    It blocks old writes on all replicas, repairs the replicas, and then allows them to purge. It
    ends with exactly one call of `on_end`.
    """

    def __init__(
        self,
        gc: TombstoneGC,
        ctx: Context,
        keyspace: int,
        group: int,
        on_end: Callable[[], None],
    ) -> None:
        self._gc = gc
        self._ctx = ctx
        self._keyspace = keyspace
        self._group = group
        self._on_end = on_end
        self._cutoff = make_timestamp(ctx.clock.wall_now_ms() - ctx.config.gc_grace_ms)
        self._purgeable_count = 0
        self._in_flight = 0
        self._blocker: NodeId | None = None
        # All three steps must involve the same replicas, so the attempt ends if the epoch changes.
        self._epoch = (
            0 if keyspace not in ctx.topology.by_id else ctx.topology.by_id[keyspace].epoch
        )

    def start(self) -> None:
        """Start by counting the purgeable records in the local replica."""
        if self._placement() is None or not self._ctx.clock.monitor.in_sync:
            self._on_end()
        else:
            self._scan_page(None)

    def _placement(self) -> Placement | None:
        """Return the keyspace's replica placement, or None if this GC attempt must be abandoned.

        That is the case if the keyspace or its replicas have changed, or if the local replica is
        recovering from data loss.
        """
        placement = self._ctx.topology.by_id.get(self._keyspace)
        if placement is None or (self._keyspace, self._group) in self._ctx.store.recovering:
            return None
        if self._group in placement.transitions or placement.epoch != self._epoch:
            return None
        replicas = placement.replicas
        coordinated = self._group < len(replicas) and replicas[self._group][0] == self._ctx.node_id
        return placement if coordinated else None

    def _scan_page(self, after: bytes | None) -> None:
        rows, size = limits.storage.PAGE_ROWS_MAX, limits.storage.PAGE_BYTES_MAX
        scan = ScanRecords(
            self._keyspace, [self._group], b"", after, None, rows, size, keys_only=True
        )
        self._ctx.runtime.send_request(STORE, scan, 0, self._on_page)

    def _on_page(self, page: object) -> None:
        assert isinstance(page, ScanRecordsResult)
        self._purgeable_count += sum(is_purgeable(r, self._cutoff) for r in page.rows)
        if page.next is not None:
            ctx = self._ctx
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + ctx.config.gc_pause_ms,
                partial(self._scan_page, page.next),
            )
            return
        self._gc.record_tombstones_waiting(self._keyspace, self._group, self._purgeable_count)
        if self._purgeable_count:
            self._raise_fence()
        else:
            self._end(None)

    def _raise_fence(self) -> None:
        """Step 1: make all replicas reject writes up to the GC cutoff, if all of them are up."""
        placement = self._placement()
        if placement is None:
            self._on_end()
            return
        for member in placement.replicas[self._group]:
            if member != self._ctx.node_id and not self._ctx.peers.is_up(member):
                self._end(member)
                return
        fence = GCFenceRequest(self._keyspace, placement.epoch, [self._group], self._cutoff)
        self._send_to_all(placement, fence, partial(self._repair, 0))

    def _repair(self, sessions_done: int) -> None:
        """Step 2: repair with the next replica. After two passes, let all replicas purge (step 3).

        `sessions_done` is the number of repair sessions that this attempt has completed.
        """
        placement = self._placement()
        if placement is None:
            self._on_end()
            return
        others = [r for r in placement.replicas[self._group] if r != self._ctx.node_id]
        if sessions_done == _REPAIR_PASSES * len(others):
            request = GCWatermarkRequest(
                self._keyspace, placement.epoch, [self._group], self._cutoff
            )
            self._send_to_all(placement, request, self._on_success)
            return
        peer = others[sessions_done % len(others)]

        def on_repaired(result: RepairResult) -> None:
            if result.outcome is RepairOutcome.DONE:
                self._repair(sessions_done + 1)
            else:
                self._end(peer)

        self._gc.repair_group(self._keyspace, self._group, peer, on_repaired)

    def _send_to_all(
        self,
        placement: Placement,
        message: GCFenceRequest | GCWatermarkRequest,
        callback: Callable[[], None],
    ) -> None:
        """Send a request to every replica. Call `callback` if all accept, else end the attempt."""
        replicas = placement.replicas[self._group]
        self._in_flight = len(replicas)

        def on_response(replica: NodeId, response: object) -> None:
            self._in_flight -= 1
            if not (
                isinstance(response, GCFenceResponse | GCWatermarkResponse)
                and all(response.accepted)
            ):
                self._blocker = replica
            if not self._in_flight:
                if self._blocker is None:
                    callback()
                else:
                    self._end(self._blocker)

        for replica in replicas:
            self._gc.send(replica, message, partial(on_response, replica))

    def _on_success(self) -> None:
        self._ctx.metrics.gc_groups += 1
        self._gc.record_tombstones_waiting(self._keyspace, self._group, 0)
        self._end(None)

    def _end(self, blocker: NodeId | None) -> None:
        self._gc.record_blocker(self._keyspace, self._group, blocker)
        self._on_end()
