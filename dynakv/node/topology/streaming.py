"""Groups on the move: their new replicas merge the others, and say when they have.

`core/topology/transition.py` says who has to be settled before a group takes its next step. A
replica is settled when, itself included, a majority of the group is merged, or all of it where
others were lost for good: it made itself equal with so many others (`node/repair/session.py`) since
the group has these replicas, and since all of them refuse whoever knows only the former ones. The
latter is so when the layout in force here accepts no older epoch, and the other has it as well,
which its frames say.

A new replica takes part from the first moment: it answers reads with what it has, which is right
because a majority is asked. It has a fence from then on (`node/topology/sync.py`): what the others
have deleted and forgotten must not come in by it. The floors that they stand under it adopts when
it hears them (`node/state/gc_watermarks.py`): the proof behind them is older than the move, and
what counts at or below them it can only have from who was part of that.

Nothing is remembered: who is started again compares again, which costs little where all is equal.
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

_Where = tuple[int, int]  # keyspace id, group


class _Merging:
    """What a group has merged since it has its present replicas."""

    __slots__ = ("busy", "merged", "order", "settled", "since")

    def __init__(self, since: int, others: Iterable[NodeId]) -> None:
        self.since = since
        self.order = list(others)  # in which to try them; who could not be merged goes to the end
        self.merged: dict[NodeId, None] = {}
        self.busy = False
        self.settled = False


class Settling:
    """Settles the groups of one node, a few at a time."""

    def __init__(self, ctx: Context, anti_entropy: AntiEntropy) -> None:
        """Begin with the groups that are on the move to this node."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self._groups: dict[_Where, _Merging] = {}
        self._looking = False
        self._task: Task | None = None
        ctx.topology.subscribe(self._follow)
        self._follow()

    def settled(self) -> list[_Where]:
        """Return the groups (keyspace id, group) in which this replica is settled.

        It has to stand under the floor of those whom it merged, or it would take from others what
        is forgotten there.
        """
        settled = [where for where, merging in self._groups.items() if merging.settled]
        return [
            where
            for where in settled
            if not self._ctx.store.gc_watermarks.is_update_pending(*where)
        ]

    def _follow(self) -> None:
        """Take up the groups of the layout in force; what was merged for a former step is void."""
        wanted: dict[_Where, _Merging] = {}
        for where, move in self._mine():
            known = self._groups.get(where)
            same = known is not None and known.since == move.since_epoch
            if known is None or not same:
                known = _Merging(
                    move.since_epoch, self._ctx.topology.by_id[where[0]].replicas[where[1]]
                )
            wanted[where] = known
        self._groups = wanted
        if wanted and not self._looking:
            self._looking = True
            self._ctx.runtime.call_at(self._ctx.runtime.now.mono_ms, self._look)

    def _mine(self) -> list[tuple[_Where, ReplicaTransition]]:
        """Return the moves in which this node has to be settled, as far as that can begin."""
        return [
            ((keyspace, group), move)
            for keyspace, placement in self._ctx.topology.by_id.items()
            for group, move in placement.transitions.items()
            if placement.is_leaderless_replica[group]
            and placement.oldest_accepted_epoch >= move.since_epoch
            and self._ctx.node_id in replicas_to_catch_up(move, placement.keyspace.placement[group])
        ]

    def _look(self) -> None:
        ctx = self._ctx
        open_ones = {w: m for w, m in self._groups.items() if not m.settled}
        self._show(len(open_ones))
        if not open_ones:
            self._looking = False
            return
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + limits.topology.STREAMING_POLL_MS, self._look)
        room = limits.topology.STREAMING_GROUPS_MAX - sum(
            merging.busy for merging in open_ones.values()
        )
        for where, merging in open_ones.items():
            if room <= 0:
                return
            if not merging.busy and self._begin(where, merging):
                room -= 1

    def _begin(self, where: _Where, merging: _Merging) -> bool:
        """Merge the next replica of a group; False where none can be asked now."""
        ctx, (keyspace, group) = self._ctx, where
        if where in ctx.store.recovering or not ctx.store.trees.is_known(keyspace, group):
            return False
        for peer in merging.order:
            ready = (
                ctx.peers.is_up(peer) and (ctx.peers[peer].epoch or 0) >= ctx.topology.layout.epoch
            )
            if ready and peer not in merging.merged:
                merging.busy = True
                then = partial(self._synced, where, merging, peer)
                self._anti_entropy.sync(keyspace, group, peer, then)
                return True
        return False

    def _synced(self, where: _Where, merging: _Merging, peer: NodeId, synced: RepairResult) -> None:
        merging.busy = False
        if self._task is not None:
            self._task.bytes += synced.bytes_in
        if synced.outcome is not RepairOutcome.DONE:
            merging.order.remove(peer)
            merging.order.append(peer)
            return
        if self._groups.get(where) is not merging:
            return
        merging.merged[peer] = None
        placement = self._ctx.topology.by_id[where[0]]
        size = len(placement.replicas[where[1]])
        needed = majority(size) if placement.transitions[where[1]].previous_replicas else size
        if len(merging.merged) + 1 >= needed:
            merging.settled = True
            self._ctx.metrics.groups_streamed += 1

    def _show(self, left: int) -> None:
        """Show operators how far it is."""
        ctx, task = self._ctx, self._task
        if left and task is None:
            about = "groups that come to this node"
            task = self._task = ctx.tasks.begin(
                TaskKind.STREAMING, about, 0, ctx.runtime.now.mono_ms
            )
        if task is not None:
            task.total = max(task.total, len(self._groups))
            task.done = task.total - left
            if not left:
                ctx.tasks.end(task, ctx.runtime.now.mono_ms)
                self._task = None
