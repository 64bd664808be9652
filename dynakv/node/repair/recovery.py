"""Groups of which this node has forgotten what it acknowledged, and how it makes up for that.

A directory that was set back to a snapshot, or that was away for longer than the horizon, may lack
records that this node had confirmed, and may hold some that were deleted since and forgotten
everywhere. Such a group is marked as recovering, durably (`core.facts.RECOVERING`). It takes what
is saved to it, but answers no read, list, comparison or fence: its coordinators count it as lost.

It recovers by merging max(rq, n - wq + 1) other replicas completely. Of the wq that confirmed a
write at least wq - 1 are others, so at most n - wq others lack it: one of those merged has it. What
it holds and a peer has forgotten under its floor is void and dropped (`core/gc_watermark.py`); that
is what `node/repair/session.py` does for such a group. Those who are on their way to the group come
last: what they lack is no sign of anything, and what is void here they might take for good.

What this node acknowledged in its former life, others may still be counting: a write that one
replica more will confirm, when that one has been merged already. So only comparisons count that
begin `recover_after_ms` after the start of this life, when every request of that time is over.
(What anti-entropy ships before that is merged all the same.)

Where too few others can answer the group stays as it is, until they return or an operator accepts
what may be lost.

Shows operators how far the recovery of forgotten groups is (`node/repair/recovery.py`), as a task.

It only looks, now and then, at which groups are still marked: whoever marks and whoever ends a
recovery need not know that somebody counts.
"""

from collections.abc import Container
from functools import partial

from dynakv import limits
from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.repair.anti_entropy import AntiEntropy
from dynakv.node.repair.session import Ending, Synced
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.tasks import Task, TaskKind

_Where = tuple[int, int]  # keyspace id, group


class Recovery:
    """Recovers the marked groups of one node, a few at a time."""

    def __init__(self, ctx: Context, anti_entropy: AntiEntropy) -> None:
        """Go on with the groups that the data directory marks."""
        self._ctx = ctx
        self._anti_entropy = anti_entropy
        self._busy: dict[_Where, None] = {}  # are being compared
        self._ending: dict[_Where, None] = {}  # their marks are being removed
        self._from_ms = ctx.runtime.now.mono_ms + ctx.config.recover_after_ms
        self._looking = False
        self._what_to_do = (
            "let the others run: it merges them and answers then (dynakv-admin status); if too few"
            f" will ever return: dynakv-admin recover --accept-loss --node {ctx.node_id}"
        )
        if ctx.store.recovering:
            ctx.runtime.log_event(
                "recovering", groups=len(ctx.store.recovering), what_to_do=self._what_to_do
            )
            self._begin_to_look()

    def mark(self, groups: list[tuple[int, int]], why: str) -> None:
        """Mark groups (keyspace id, group) whose rows here are not to be trusted; durably."""
        ctx = self._ctx
        known = ctx.store.recovering.keys() - self._ending.keys()
        marked = [where for where in groups if where not in known]
        if not marked:
            return
        for where in marked:
            ctx.store.start_recovery(where)
            self._ending.pop(where, None)
        self._begin_to_look()
        ctx.runtime.log_event(
            "recovering", groups=len(ctx.store.recovering), why=why, what_to_do=self._what_to_do
        )
        names: dict[str, bytes | None] = {_name(where): why.encode() for where in marked}
        ctx.runtime.send_request(STORE, PutMetadata(names), 0, _kept)

    def accept_loss(self, keyspace_id: int | None = None) -> int:
        """Let groups answer with what they hold (None: of all keyspaces); return how many."""
        wanted = [w for w in self._ctx.store.recovering if keyspace_id in (None, w[0])]
        for where in wanted:
            self._end(where)
        if wanted:
            self._ctx.runtime.log_event("loss_accepted", groups=len(wanted))
        return len(wanted)

    def accept_damage(self, keyspace_id: int | None = None) -> int:
        """Let damaged rows be healed from whoever is up (None: of all keyspaces); how many."""
        up = frozenset(peer for peer in self._ctx.peers.ids if self._ctx.peers.is_up(peer))
        rows = self._ctx.store.corrupt_rows.accept_loss(keyspace_id, up)
        if rows:
            self._ctx.runtime.log_event("loss_accepted", rows=rows)
        return rows

    def _begin_to_look(self) -> None:
        if not self._looking:
            self._looking = True
            self._ctx.runtime.call_at(max(self._from_ms, self._ctx.runtime.now.mono_ms), self._look)

    def _look(self) -> None:
        ctx = self._ctx
        if not ctx.store.recovering:
            self._looking = False
            return
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.recover_pause_ms, self._look)
        room = limits.repair.RECOVERY_SESSIONS_MAX - len(self._busy)
        for where in list(ctx.store.recovering):
            if room <= 0:
                return
            if where not in self._busy and where not in self._ending and self._begin(where):
                room -= 1

    def _begin(self, where: _Where) -> bool:
        """Merge the next replica of a group; False where none can be asked now."""
        ctx = self._ctx
        keyspace, group = where
        placement = ctx.topology.by_id.get(keyspace)
        if placement is None or not placement.replicates(group):
            self._end(where)
            return False
        merged = ctx.store.recovering[where]
        if not ctx.store.trees.is_known(keyspace, group):
            return False
        if _enough(merged, placement, group):  # the group has fewer replicas now
            self._end(where)
            return False
        for peer in sorted(placement.replicas[group], key=partial(placement.is_joining, group)):
            if peer != ctx.node_id and peer not in merged and ctx.peers.is_up(peer):
                self._busy[where] = None
                then = partial(self._synced, where, merged, peer)
                self._anti_entropy.sync(keyspace, group, peer, then)
                return True
        return False

    def _synced(
        self, where: _Where, merged: dict[NodeId, None], peer: NodeId, synced: Synced
    ) -> None:
        ctx = self._ctx
        del self._busy[where]
        placement = ctx.topology.by_id.get(where[0])
        marked_anew = ctx.store.recovering.get(where) is not merged
        if marked_anew or placement is None or where in self._ending:
            return
        if synced.ending is not Ending.DONE:
            # Behind the others, so that one that cannot be merged does not hold them up.
            ctx.store.postpone_recovery(where)
            return
        merged[peer] = None
        if _enough(merged, placement, where[1]):
            self._end(where)

    def _end(self, where: _Where) -> None:
        """Make durable that the group answers again; only then does it."""
        ctx = self._ctx
        self._ending[where] = None

        def durable(_: object) -> None:
            if where in self._ending:  # else it was marked again meanwhile
                del self._ending[where]
                ctx.store.finish_recovery(where)
                if not ctx.store.recovering:
                    ctx.runtime.log_event("recovered")

        ctx.runtime.send_request(STORE, PutMetadata({_name(where): None}), 0, durable)


def _enough(merged: Container[NodeId], placement: Placement, group: int) -> bool:
    """Say whether those of the group's replicas that were merged hold all that counts."""
    present = sum(peer in merged for peer in placement.replicas[group])
    return present >= placement.quorums_of(group).repair_sources


def _name(where: _Where) -> str:
    return metadata.group_key(metadata.RECOVERING, *where)


def _kept(_: object) -> None:
    """Nobody waits for the mark: it holds in memory from the moment it was asked for."""


class RecoveryTask:
    """The task of one node: begun with the first group that recovers, ended after the last."""

    def __init__(self, ctx: Context) -> None:
        """Create the progress report. It does nothing until `start` is called."""
        self._ctx = ctx
        self._task: Task | None = None
        self._left: dict[tuple[int, int], None] = {}

    def start(self) -> None:
        """Start checking periodically which groups are still recovering."""
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms, self._look)

    def _look(self) -> None:
        ctx = self._ctx
        now_ms = ctx.runtime.now.mono_ms
        ctx.runtime.call_at(now_ms + ctx.config.repair_poll_ms, self._look)
        left = dict.fromkeys(ctx.store.recovering)
        if left and self._task is None:
            self._task = ctx.tasks.begin(TaskKind.RECOVERY, "groups it forgot", 0, now_ms)
        task = self._task
        if task is None:
            return
        task.done += sum(where not in left for where in self._left)
        task.total = task.done + len(left)
        self._left = left
        if not left:
            ctx.tasks.end(task, now_ms)
            self._task = None
