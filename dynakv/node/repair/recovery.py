"""Replica recovery: rebuilds the shard groups in which this node may have lost acknowledged data.

A data directory that was restored from a snapshot, or that was offline for longer than the maximum
downtime, may lack records that this node acknowledged. It may also contain records that have since
been deleted and purged everywhere else. The same holds for the groups that a salvage could not copy
completely (`core/store/salvage.py`), and for those in which a scrub found lost writes (`scrub.py`).
Each affected group is durably marked as *recovering* (`RECOVERING` in `core/store/metadata.py`). It
still accepts writes, but it serves no reads, scans, Merkle comparisons or GC fence requests, so
coordinators treat the replica as failed.

A group recovers by *merging* max(R, N - W + 1) other replicas, that is, by completing a repair
session with each. At least W - 1 of the W replicas that acknowledged a write are other nodes. At
most N - W others therefore lack the write, so one of the merged replicas has it.

A local row is obsolete if a peer has already purged its tombstone (`core/gc_watermark.py`), and
`node/repair/session.py` removes such rows. Replicas that are still joining the group are merged
last. A row that they lack is not necessarily obsolete, and they could accept obsolete rows from
this node as valid.

A coordinator may still be counting an acknowledgement from before this node's restart. The write
could then reach its quorum on a replica that has already been merged. Only sessions that start at
least `recover_after_ms` after this node's startup therefore count, because all such requests have
ended by then. After a scrub has found lost writes, the delay starts again. Records that
anti-entropy transfers earlier are still stored.

If too few other replicas are available, the group stays in recovery until they return or an
operator accepts the possible data loss.
"""

from collections.abc import Container
from functools import partial

from dynakv import limits
from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.session import RepairOutcome, RepairResult
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.tasks import RecoveryTask

_GroupId = tuple[int, int]  # The keyspace ID and the shard group.


class ReplicaRecovery:
    """Repairs the shard groups in which this node may have lost data, from other replicas.

    These groups are marked as recovering on disk, and serve no reads until the repair is complete.
    A few of them are repaired at a time.
    """

    def __init__(self, ctx: Context, anti_entropy: AntiEntropy) -> None:
        """Resume the repair of the shard groups that are marked on disk as having lost data."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self._in_session: dict[_GroupId, None] = {}  # Groups with a repair session in progress.
        self._finishing: dict[_GroupId, None] = {}  # Groups whose mark is being removed from disk.
        self._failures: dict[_GroupId, int] = {}  # The failed sessions of each recovering group.
        self._earliest_start_ms = ctx.runtime.now.mono_ms + ctx.config.recover_after_ms
        self._polling = False
        self._advice = (
            "keep the other nodes running; this node copies their data and then serves reads again"
            " (see `dynakv-admin status`). If too few of them will ever return, run"
            f" `dynakv-admin accept-data-loss --node {ctx.node_id}`"
        )
        if ctx.store.recovering:
            ctx.runtime.log_event(
                "recovering",
                groups=len(ctx.store.recovering),
                reason=ctx.store.recovery_reason,
                what_to_do=self._advice,
            )
            self._start_polling()

    def mark_recovering(self, groups: list[tuple[int, int]], reason: str) -> None:
        """Mark shard groups, given as (keyspace ID, group), as recovering from data loss.

        The mark takes effect at once. Its write to disk is queued, and this method does not wait
        for it.
        """
        ctx = self._ctx
        known = ctx.store.recovering.keys() - self._finishing.keys()
        marked = [group_id for group_id in groups if group_id not in known]
        if not marked:
            return
        ctx.store.recovery_reason = reason
        for group_id in marked:
            ctx.store.start_recovery(group_id)
            self._finishing.pop(group_id, None)
        self._start_polling()
        ctx.runtime.log_event(
            "recovering", groups=len(ctx.store.recovering), reason=reason, what_to_do=self._advice
        )
        entries: dict[str, bytes | None] = {
            _metadata_key(group_id): reason.encode() for group_id in marked
        }
        ctx.runtime.send_request(STORE, PutMetadata(entries), 0, _ignore)

    def handle_lost_writes(self, group_id: _GroupId) -> None:
        """Recover a shard group whose disk has lost confirmed writes while the node was running."""
        ctx = self._ctx
        self._earliest_start_ms = ctx.runtime.now.mono_ms + ctx.config.recover_after_ms
        self.mark_recovering([group_id], "a scrub found that the disk has lost or reverted writes")
        # If the group was already recovering, the lost writes may include the merged records.
        ctx.store.start_recovery(group_id)

    def accept_loss(self, keyspace_id: int | None = None) -> int:
        """Accept possible data loss: let recovering shard groups serve reads with what they have.

        This applies to one keyspace, or to all if `keyspace_id` is None. The result is the number
        of groups.
        """
        selected = [
            group_id
            for group_id in self._ctx.store.recovering
            if keyspace_id in (None, group_id[0])
        ]
        for group_id in selected:
            self._finish(group_id)
        if selected:
            self._ctx.runtime.log_event("loss_accepted", groups=len(selected))
        return len(selected)

    def _start_polling(self) -> None:
        if not self._polling:
            self._polling = True
            self._ctx.runtime.call_at(
                max(self._earliest_start_ms, self._ctx.runtime.now.mono_ms), self._poll
            )

    def _poll(self) -> None:
        ctx = self._ctx
        if not ctx.store.recovering:
            self._polling = False
            return
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.recover_pause_ms, self._poll)
        if ctx.runtime.now.mono_ms < self._earliest_start_ms:
            return
        free_slots = limits.repair.RECOVERY_SESSIONS_MAX - len(self._in_session)
        for group_id in list(ctx.store.recovering):
            if free_slots <= 0:
                return
            if (
                group_id not in self._in_session
                and group_id not in self._finishing
                and self._merge_next_replica(group_id)
            ):
                free_slots -= 1

    def _merge_next_replica(self, group_id: _GroupId) -> bool:
        """Start repairing a recovering shard group from one more replica, if one is available.

        Returns False if no repair session was started. The recovery ends here if the group needs no
        further replica, or if this node no longer replicates it.
        """
        ctx = self._ctx
        keyspace, group = group_id
        placement = ctx.topology.by_id.get(keyspace)
        if placement is None or not placement.replicates(group):
            self._finish(group_id)
            return False
        merged = ctx.store.recovering[group_id]
        if not ctx.store.trees.is_known(keyspace, group):
            return False
        # The group has shrunk since the last session.
        if _has_merged_enough(merged, placement, group):
            self._finish(group_id)
            return False
        available = [
            peer
            for peer in placement.replicas[group]
            if peer != ctx.node_id and peer not in merged and ctx.peers.is_up(peer)
        ]
        peers = [peer for peer in available if not placement.is_joining(group, peer)] or available
        if not peers:
            return False
        # A failed session moves on to the next peer, because the last one may be recovering too.
        peer = peers[self._failures.get(group_id, 0) % len(peers)]
        self._in_session[group_id] = None
        callback = partial(self._on_session_end, group_id, merged, peer)
        self._anti_entropy.repair_group(keyspace, group, peer, callback)
        return True

    def _on_session_end(
        self, group_id: _GroupId, merged: dict[NodeId, None], peer: NodeId, result: RepairResult
    ) -> None:
        ctx = self._ctx
        del self._in_session[group_id]
        placement = ctx.topology.by_id.get(group_id[0])
        marked_again = ctx.store.recovering.get(group_id) is not merged
        if marked_again or placement is None or group_id in self._finishing:
            return
        if result.outcome is not RepairOutcome.DONE:
            # Move it to the end of the queue, so that a failing group does not block the others.
            ctx.store.postpone_recovery(group_id)
            self._failures[group_id] = self._failures.get(group_id, 0) + 1
            return
        merged[peer] = None
        if _has_merged_enough(merged, placement, group_id[1]):
            self._finish(group_id)

    def _finish(self, group_id: _GroupId) -> None:
        """End a shard group's recovery on disk. It serves reads again only once that is durable."""
        ctx = self._ctx
        self._finishing[group_id] = None
        self._failures.pop(group_id, None)

        def on_durable(_: object) -> None:
            if group_id in self._finishing:  # Otherwise it was marked again in the meantime.
                del self._finishing[group_id]
                ctx.store.finish_recovery(group_id)
                if not ctx.store.recovering:
                    ctx.runtime.log_event("recovered")

        ctx.runtime.send_request(STORE, PutMetadata({_metadata_key(group_id): None}), 0, on_durable)


def _has_merged_enough(merged: Container[NodeId], placement: Placement, group: int) -> bool:
    """Return True if a recovering shard group has been repaired from enough other replicas.

    There are enough if at least one of the replicas in `merged` must have each acknowledged write.
    """
    replicas, transition = placement.replicas[group], placement.transitions.get(group)
    present = sum(peer in merged for peer in replicas)
    if transition is not None and len(replicas) == 2 and len(transition.previous_replicas) <= 2:
        # Every write has needed all replicas, so a peer that was a replica before has each one. If
        # the group has shrunk from three replicas, only the former replica may have a write.
        return any(peer in merged for peer in transition.previous_replicas if peer in replicas)
    return present >= placement.quorums_of(group).repair_sources


def _metadata_key(group_id: _GroupId) -> str:
    return metadata.group_key(metadata.RECOVERING, *group_id)


def _ignore(_: object) -> None:
    """Ignore the disk's result. A group stops serving reads at once, so nothing waits for it."""


class RecoveryProgress:
    """Shows operators how far this node is in repairing the shard groups that may have lost data.

    This class polls the set of recovering groups, so the code that changes the set need not notify
    it.
    """

    def __init__(self, ctx: Context) -> None:
        """Create the progress report. It does nothing until `start` is called."""
        self._ctx = ctx
        self._task = RecoveryTask(ctx.tasks, "groups that may have lost data")

    def start(self) -> None:
        """Start checking periodically which groups are still recovering."""
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._poll)

    def _poll(self) -> None:
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        ctx.runtime.call_at(now_ms + ctx.config.repair_poll_ms, self._poll)
        self._task.update(ctx.store.recovering, ctx.store.recovery_reason, now_ms)
