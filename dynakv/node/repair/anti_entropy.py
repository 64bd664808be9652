"""Anti-entropy: replicas compare their Merkle trees and transfer the records that differ.

`AntiEntropy.repair_group` repairs one shard group (token range) between this node and one peer.
Periodic repair, tombstone GC, streaming and replica recovery all use it. It runs a limited number
of repair sessions (`node/repair/session.py`) at a time, in the order in which they were requested.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.topology.layout import NodeId
from dynakv.node.repair.session import (
    AdoptWatermark,
    RepairDiff,
    RepairOutcome,
    RepairResult,
    RepairSession,
)
from dynakv.node.replica.replica import Replica
from dynakv.node.state.context import Context

RepairCallback = Callable[[RepairResult], None]
_SessionKey = tuple[int, int, NodeId]  # The keyspace ID, the shard group and the peer.


class AntiEntropy:
    """Queues and runs repair sessions, each of which repairs one shard group with one peer."""

    def __init__(
        self,
        ctx: Context,
        replica: Replica,
        on_diff: Callable[[RepairDiff], None],
        adopt_watermark: AdoptWatermark,
    ) -> None:
        """Start with an empty queue. See `RepairSession` for `on_diff` and `adopt_watermark`."""
        self._ctx = ctx
        self._replica = replica
        self._on_diff = on_diff
        self._adopt_watermark = adopt_watermark
        # The queued sessions, each with its differing leaves (if known) and its callbacks.
        self._queued: dict[_SessionKey, tuple[dict[int, None] | None, list[RepairCallback]]] = {}
        self._running = 0
        self._starting = False

    def pending(self) -> int:
        """Return the number of running and queued sessions."""
        return self._running + len(self._queued)

    def repair_group(
        self,
        keyspace_id: int,
        group: int,
        peer: NodeId,
        callback: RepairCallback,
        leaves: dict[int, None] | None = None,
    ) -> None:
        """Repair a shard group between this node and a peer. Both must be replicas of it.

        Args:
            keyspace_id: The ID of the group's keyspace.
            group: The shard group.
            peer: The other replica.
            callback: Called exactly once with the result, possibly before this method returns.
            leaves: The Merkle leaves that an earlier comparison found to differ. Without them, the
                trees are compared after this call, so the repair covers all writes made before it.
        """
        ctx = self._ctx
        placement = ctx.topology.by_id.get(keyspace_id)
        if placement is None or group >= len(placement.replicas):
            callback(
                RepairResult(
                    RepairOutcome.FAILED,
                    f"there is no shard group {group} in the keyspace with ID {keyspace_id:x}",
                )
            )
        elif not {ctx.node_id, peer} <= set(placement.replicas[group]) or peer == ctx.node_id:
            reason = f"shard group {group} is not replicated on both {ctx.node_id} and {peer}"
            callback(RepairResult(RepairOutcome.FAILED, reason))
        elif not ctx.peers.is_up(peer):
            callback(RepairResult(RepairOutcome.FAILED, f"{peer} is down"))
        elif len(self._queued) >= limits.repair.QUEUED_SESSIONS_MAX:
            reason = f"the repair queue is full ({len(self._queued)} sessions)"
            callback(RepairResult(RepairOutcome.FAILED, reason))
        else:
            # A caller can share a queued session, because it has not started yet. The shared
            # session compares the trees again, since leaves found earlier may be outdated for the
            # new caller.
            key = (keyspace_id, group, peer)
            _, callbacks = self._queued.get(key, (None, []))
            known_leaves = leaves if not callbacks else None
            self._queued[key] = (known_leaves, [*callbacks, callback])
            self._start_queued()

    def _start_queued(self) -> None:
        if self._starting:  # Avoid recursion when a session ends immediately.
            return
        self._starting = True
        while self._queued and self._running < self._ctx.config.repair_sessions:
            key = next(iter(self._queued))
            leaves, callbacks = self._queued.pop(key)
            keyspace_id, group, peer = key
            placement = self._ctx.topology.by_id.get(keyspace_id)
            self._running += 1
            if placement is None:
                self._on_session_end(
                    callbacks, RepairResult(RepairOutcome.FAILED, "the keyspace was dropped")
                )
                continue
            on_end = partial(self._on_session_end, callbacks)
            merged = self._ctx.store.recovering.get((keyspace_id, group))
            adopt_watermark = None if merged is None else self._adopt_watermark
            if adopt_watermark is not None and placement.is_joining(group, peer):
                if not merged:
                    reason = (
                        f"this node is recovering from data loss and cannot repair from {peer} "
                        "yet, because that replica is still joining the shard group"
                    )
                    self._on_session_end(callbacks, RepairResult(RepairOutcome.NOT_READY, reason))
                    continue
                adopt_watermark = None  # A row that a joining replica lacks is not obsolete.
            session = RepairSession(
                self._ctx,
                self._replica,
                self._on_diff,
                placement,
                group,
                peer,
                on_end,
                adopt_watermark,
            )
            # A recovering replica always compares the roots, to learn the peer's GC watermark.
            session.start(leaves if adopt_watermark is None else None)
        self._starting = False

    def _on_session_end(self, callbacks: list[RepairCallback], result: RepairResult) -> None:
        self._running -= 1
        metrics = self._ctx.metrics
        metrics.groups_compared += result.outcome is RepairOutcome.DONE
        metrics.groups_differing += result.differed
        metrics.repair_keys_listed += result.keys_listed
        metrics.repair_records_in += result.records_in
        metrics.repair_records_out += result.records_out
        metrics.repair_bytes_in += result.bytes_in
        metrics.repair_bytes_out += result.bytes_out
        metrics.repairs_failed += result.outcome is RepairOutcome.FAILED
        for callback in callbacks:
            callback(result)
        self._start_queued()
