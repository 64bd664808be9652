"""A meta group most of whose members have forgotten is made anew: it can never decide again.

That is so in a cluster that was restored from snapshots as a whole, and in one of a single node. A
member that forgot (`raft_joining.py`) never votes again as who it was, and nobody can admit it
without a majority. So where too few are left, no layout is decided any more, and none can have been
since; the layout in force on the members is all there is. Then the replica with the smallest id
makes a layout with another meta group, of an epoch so high that none of those stands for it that
the old group may have decided and nobody remembers.

The members must have forgotten at one and the same time: one may have been admitted again before
the next one forgot. So they are asked twice, and count if they say the same both times: who is
admitted wants to come in under that id no more.

And everybody must answer, also who is no part of the group: one that is away may be the only one
that remembers a keyspace, and would delete it for the sake of a higher epoch. A change is
acknowledged when a majority of all members has it, so in a large cluster of which few have
forgotten somewhat fewer would do; that is not worth a rule of its own. Who is gone for good is
started anew, with an empty directory.
"""

from functools import partial

from dynakv.core.topology import meta_group
from dynakv.core.topology.layout import Keyspace, KeyspaceId, NodeId, majority
from dynakv.node.context import Context
from dynakv.node.layout_messages import MovesTold, TellMoves
from dynakv.node.layouts import Layouts
from dynakv.node.raft import Raft


class Refounding:
    """Looks now and then whether the meta group is lost for good."""

    def __init__(self, ctx: Context, raft: Raft, layouts: Layouts) -> None:
        """Look after the meta group of the layout in force."""
        self._ctx = ctx
        self._raft = raft
        self._layouts = layouts
        self._looking = False
        self._before: dict[NodeId, int] = {}  # what was said the last time
        self._said: dict[NodeId, int] = {}
        self._out = 0
        ctx.on_layout.append(self._follow)
        self._follow()

    def _follow(self) -> None:
        if self._ctx.layout.meta is not None and not self._looking:
            self._looking = True
            self._later()

    def _later(self) -> None:
        self._ctx.at(self._ctx.now.mono_ms + self._ctx.config.raft_balance_ms, self._look)

    def _look(self) -> None:
        ctx = self._ctx
        self._later()
        group = ctx.layout.meta
        if group is None or not self._is_due(group):
            self._before = {}
            return
        self._said, self._out = {ctx.node_id: self._raft.wants_in()}, len(ctx.peers)
        if not ctx.peers:
            self._judge(group)
        deadline_ms = ctx.deadline(ctx.config.heartbeat_ms)
        for node in ctx.peers:
            ctx.ask(node, TellMoves(), deadline_ms, partial(self._heard, group, node))

    def _is_due(self, group: Keyspace) -> bool:
        """Say whether this node would make the group anew, and nobody seems to lead it."""
        ctx = self._ctx
        if min(group.placement[0]) != ctx.node_id:
            return False
        member = self._raft.consensus.groups.get((int(group.keyspace_id), 0))
        led = member is not None and member.leader is not None
        newest = ctx.newest_epoch == ctx.layout.epoch and not ctx.restored
        return newest and not led

    def _heard(self, group: Keyspace, node: NodeId, reply: object) -> None:
        if isinstance(reply, MovesTold):
            self._said[node] = reply.wants_in
        self._out -= 1
        if not self._out:
            self._judge(group)

    def _judge(self, group: Keyspace) -> None:
        """Make the group anew if too few are left of it, and were the last time as well."""
        ctx, before = self._ctx, self._before
        self._before = {node: member for node, member in self._said.items() if member}
        gone = [node for node, member in before.items() if member == self._said.get(node)]
        if len(self._said) <= len(ctx.peers) or ctx.layout.meta != group:
            return
        # While it moves, either its present or its former replicas may be who decides.
        for members in (group.placement[0], *(move.before for move in group.moves)):
            if sum(node not in gone for node in members) >= majority(len(members)):
                return
        if self._is_due(group) and not self._layouts.keeping:
            layout = meta_group.refounded(ctx.layout, KeyspaceId(1 + ctx.random.getrandbits(63)))
            ctx.note("meta_group_made_anew", epoch=layout.epoch, forgot=", ".join(gone))
            self._layouts.keep(layout, _nothing)


def _nothing() -> None:
    """Who hears of the epoch fetches the layout."""
