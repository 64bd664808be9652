"""Streaming: a new replica of a leaderless shard group copies the data from the other replicas.

A shard group (token range) changes its replicas one at a time. `core/topology/transition.py`
determines which replicas must *catch up* before the next such change. A replica has caught up when
it has merged the data of enough other replicas to form a majority with them, or of all of them
after an unsafe recovery. Each merge is a repair session (`node/repair/session.py`).

A session counts only if it began after the group got its current replicas, and after they started
to reject coordinators that know only the previous ones. That is the case when the local cluster
metadata accepts no older epoch for the group, and the peer's messages show that it has this
metadata too.

A new replica serves requests from the start. It responds to reads with the rows that it has, which
is safe because reads go to a majority.

Deleted rows must not return through a new replica after the other replicas have purged their
tombstones. It therefore has a *GC fence* from the start, a timestamp at or below which it rejects
writes (`node/topology/sync.py`). It also adopts the other replicas' *GC watermarks*, the timestamps
up to which they were proven equal (`node/state/gc_watermarks.py`). That is safe because those
watermarks were established before the replicas changed. Any valid row at or below them can only
have come from a replica that took part in establishing them.

No progress is persisted. A restarted node compares the replicas again, which is cheap if they are
already equal.
"""

from collections.abc import Iterable
from functools import partial

from dynakv import limits
from dynakv.core.topology.layout import NodeId, ReplicaTransition, majority
from dynakv.core.topology.transition import replicas_to_catch_up
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.session import RepairOutcome, RepairResult
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import Task, TaskKind

_GroupId = tuple[int, int]  # (keyspace ID, shard group number)


class _CatchUpProgress:
    """The peers from which this node streamed one shard group since its replicas last changed."""

    __slots__ = ("caught_up", "in_session", "merged", "order", "since_epoch")

    def __init__(self, since_epoch: int, replicas: Iterable[NodeId]) -> None:
        self.since_epoch = since_epoch
        # The order in which to try the peers. A peer whose session fails moves to the end.
        self.order = list(replicas)
        self.merged: dict[NodeId, None] = {}
        self.in_session = False
        self.caught_up = False


class Streaming:
    """Copies data to this node for shard groups whose replicas are changing, a few at a time."""

    def __init__(self, ctx: Context, anti_entropy: AntiEntropy) -> None:
        """Watch for ring changes, and start with the shard groups that are already moving here."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self._groups: dict[_GroupId, _CatchUpProgress] = {}
        self._polling = False
        self._task: Task | None = None
        ctx.topology.subscribe(self._on_layout_change)
        self._on_layout_change()

    def caught_up_groups(self) -> list[_GroupId]:
        """Return the (keyspace ID, group) of each shard group that this node finished streaming.

        A group counts only once this node has also adopted the peers' GC watermark, the timestamp
        up to which they may have purged tombstones. Otherwise it could accept rows that were
        deleted.
        """
        caught_up = [group_id for group_id, progress in self._groups.items() if progress.caught_up]
        return [
            group_id
            for group_id in caught_up
            if not self._ctx.store.gc_watermarks.is_update_pending(*group_id)
        ]

    def _on_layout_change(self) -> None:
        """Update the shard groups to stream after the cluster metadata has changed.

        A group whose replicas have changed again starts over.
        """
        groups: dict[_GroupId, _CatchUpProgress] = {}
        for group_id, transition in self._local_transitions():
            progress = self._groups.get(group_id)
            is_same_step = progress is not None and progress.since_epoch == transition.since_epoch
            if progress is None or not is_same_step:
                progress = _CatchUpProgress(
                    transition.since_epoch,
                    self._ctx.topology.by_id[group_id[0]].replicas[group_id[1]],
                )
            groups[group_id] = progress
        self._groups = groups
        if groups and not self._polling:
            self._polling = True
            self._ctx.runtime.call_at(self._ctx.runtime.now.mono_ms, self._poll)

    def _local_transitions(self) -> list[tuple[_GroupId, ReplicaTransition]]:
        """Return shard groups that this node must stream and can start now, with transitions."""
        return [
            ((keyspace, group), transition)
            for keyspace, placement in self._ctx.topology.by_id.items()
            for group, transition in placement.transitions.items()
            if placement.is_leaderless_replica[group]
            and placement.oldest_accepted_epoch >= transition.since_epoch
            and self._ctx.node_id
            in replicas_to_catch_up(transition, placement.keyspace.placement[group])
        ]

    def _poll(self) -> None:
        ctx = self._ctx
        unfinished = {
            group_id: progress
            for group_id, progress in self._groups.items()
            if not progress.caught_up
        }
        self._update_task(len(unfinished))
        if not unfinished:
            self._polling = False
            return
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + limits.topology.STREAMING_POLL_MS, self._poll)
        free_slots = limits.topology.STREAMING_GROUPS_MAX - sum(
            progress.in_session for progress in unfinished.values()
        )
        for group_id, progress in unfinished.items():
            if free_slots <= 0:
                return
            if not progress.in_session and self._start_session(group_id, progress):
                free_slots -= 1

    def _start_session(self, group_id: _GroupId, progress: _CatchUpProgress) -> bool:
        """Start to stream a shard group from its next replica, by a repair session.

        Return False if no session can start now.
        """
        ctx, (keyspace, group) = self._ctx, group_id
        if group_id in ctx.store.recovering or not ctx.store.trees.is_known(keyspace, group):
            return False
        for peer in progress.order:
            ready = (
                ctx.peers.is_up(peer) and (ctx.peers[peer].epoch or 0) >= ctx.topology.layout.epoch
            )
            if ready and peer not in progress.merged:
                progress.in_session = True
                callback = partial(self._on_session_done, group_id, progress, peer)
                self._anti_entropy.repair_group(keyspace, group, peer, callback)
                return True
        return False

    def _on_session_done(
        self, group_id: _GroupId, progress: _CatchUpProgress, peer: NodeId, result: RepairResult
    ) -> None:
        progress.in_session = False
        if self._task is not None:
            self._task.bytes += result.bytes_in
        if result.outcome is not RepairOutcome.DONE:
            progress.order.remove(peer)
            progress.order.append(peer)
            return
        if self._groups.get(group_id) is not progress:
            return
        progress.merged[peer] = None
        placement = self._ctx.topology.by_id[group_id[0]]
        size = len(placement.replicas[group_id[1]])
        needed = majority(size) if placement.transitions[group_id[1]].previous_replicas else size
        if len(progress.merged) + 1 >= needed:
            progress.caught_up = True
            self._ctx.metrics.groups_streamed += 1

    def _update_task(self, remaining: int) -> None:
        """Update the progress of the streaming task that operators see."""
        ctx, task = self._ctx, self._task
        if remaining and task is None:
            subject = "shard groups that are moving to this node"
            task = self._task = ctx.tasks.begin(
                TaskKind.STREAMING, subject, 0, ctx.runtime.now.mono_ms
            )
        if task is not None:
            task.total = max(task.total, len(self._groups))
            task.done = task.total - remaining
            if not remaining:
                ctx.tasks.end(task, ctx.runtime.now.mono_ms)
                self._task = None
