"""Members of Raft groups find out that they are out, and what they held goes.

A node that the layout has taken a group from goes on taking part in it, for the others may need its
vote until they have removed it, and know it: of two members the one that stays may forget in a
crash that the removal was decided, and needs the other to find out. So its own log does not count,
but another member that has applied at least as much, durably, and does not list it: ids are never
used again, so who was a member and is none at a later index was removed. One such member is enough,
even if its directory was set back: up to an index all have applied the same, and one that was set
back to before this member came has not applied as much. Then its rows of the group are removed, and
only then may the group come back (`core/topology/transition.py` waits for that).

Whoever was away while the others were replaced by members under new ids learns of these as well.

A member that was removed although its node is a replica, by a leader that knew an older layout,
finds out in the same way and joins again under another id. It may sleep, and miss nobody; so every
group asks now and then, a few at a time.
"""

from functools import partial

from dynakv import limits
from dynakv.core.raft.confchange import members_of
from dynakv.core.raft.messages import MemberId
from dynakv.core.statemachine.schema import (
    Replacement,
    blank_state,
    hidden_keyspaces,
    state_keyspace,
)
from dynakv.core.statemachine.write_batch import GroupWrite, RaftWrite
from dynakv.core.store import metadata
from dynakv.core.store.operations import Remember
from dynakv.core.topology.layout import NodeId
from dynakv.node.consensus import Consensus
from dynakv.node.context import Context
from dynakv.node.messages import STORE
from dynakv.node.raft_group import Group, Where
from dynakv.node.raft_joining import RaftJoining
from dynakv.node.raft_messages import RaftJoin, RaftJoined

_NOBODY_ANY_MORE = MemberId(1)  # stands on disk while the rows of a group are being removed


class RaftLeaving:
    """The groups that this node has left, until nothing of them is here."""

    def __init__(self, ctx: Context, consensus: Consensus, joining: RaftJoining) -> None:
        """Go on with what a former life had left."""
        self._ctx = ctx
        self._consensus = consensus
        self._joining = joining
        self.left: dict[Where, None] = {
            (keyspace, group): None
            for keyspace, group, _ in metadata.about_groups(ctx.remembered.facts, metadata.LEFT)
            if keyspace in ctx.by_id and ctx.by_id[keyspace].raft
        }
        self._emptying: dict[Where, None] = {}
        self._mine = _groups_of(ctx)
        self._looking = False
        self._turn = 0  # of the groups that ask without having a reason
        ctx.on_layout.append(self._follow)
        self._follow()

    def _follow(self) -> None:
        """Take note of the groups that the layout in force has taken from this node.

        A directory that was set back may say so of groups to which the node has come back. What it
        holds of those stays until their leader has admitted it again (`raft_joining.py`).
        """
        ctx = self._ctx
        mine, before = _groups_of(ctx), self._mine
        self._mine = mine
        self.left |= {where: None for where in before if where not in mine}
        self.left = {
            where: None
            for where in self.left
            if where[0] in ctx.by_id and (where not in mine or where in self._emptying)
        }
        for keyspace, group in self.left:
            if (keyspace, group) not in self._emptying:
                self._consensus.loading.load(ctx.by_id[keyspace], [group])
        if not self._looking and _has_groups(ctx):
            self._looking = True
            self._later()

    def _later(self) -> None:
        ctx = self._ctx
        soon_ms = limits.RAFT_JOIN_TICKS * ctx.config.raft_tick_ms
        busy = self.left or ctx.layout.change is not None
        ctx.at(ctx.now.mono_ms + (soon_ms if busy else ctx.config.raft_balance_ms), self._look)

    def _look(self) -> None:
        if not _has_groups(self._ctx):
            self._looking = False
            return
        self._later()
        groups = self._consensus.groups
        for where in [w for w in self.left if w not in self._emptying]:
            # One that stopped is of no use to the others, if it has not come back meanwhile; what
            # is in neither is being loaded.
            group = groups.get(where)
            if where in self._consensus.stopped if group is None else group.state.blank:
                self._empty(where)
        known = [group for group in groups.values() if not group.state.blank]
        doubtful = [g for g in known if g.leader is None or g.where in self.left or _is_out(g)]
        self._ask(self._next(doubtful or known))

    def _next(self, groups: list[Group]) -> list[Group]:
        """Return the groups whose turn it is."""
        start = self._turn if self._turn < len(groups) else 0
        self._turn = start + limits.RAFT_JOINS_MAX
        return groups[start : self._turn]

    def _ask(self, groups: list[Group]) -> None:
        """Ask the replicas of some groups whether the members here were removed."""
        ctx = self._ctx
        by_peer: dict[NodeId, list[Group]] = {}
        for group in groups:
            placement = ctx.by_id.get(group.where[0])
            if placement is None or not (placement.keyspace.founders or group.leader is None):
                continue
            for node in placement.replicas[group.where[1]]:
                if node != ctx.node_id and ctx.members.up(node):
                    by_peer.setdefault(node, []).append(group)
        for node, some in by_peer.items():
            ask = RaftJoin(
                [group.where[0] for group in some],
                [group.where[1] for group in some],
                [group.raft.member.id for group in some],
                ctx.remembered.incarnation,
                [group.state.applied for group in some],
            )
            until_ms = ctx.now.mono_ms + ctx.config.raft_attempt_ms
            ctx.ask(node, ask, until_ms, partial(self._answered, ask))

    def _answered(self, ask: RaftJoin, reply: object) -> None:
        if isinstance(reply, RaftJoined):
            columns = zip(ask.keyspaces, ask.groups, ask.members, reply.outcomes, strict=True)
            for keyspace, group, member, outcome in columns:
                if outcome.removed:
                    self._out((keyspace, group), member)
                else:
                    self._meet((keyspace, group), member, outcome.replacements)

    def _meet(self, where: Where, member: MemberId, told: tuple[Replacement, ...]) -> None:
        """Learn who the others are now: a leader whom this member does not know is not heard."""
        group = self._consensus.groups.get(where)
        if told and group is not None and group.leader is None and group.raft.member.id == member:
            group.know((*group.state.replacements, *told))

    def _out(self, where: Where, member: MemberId) -> None:
        """Take note that a member of this node is none any more."""
        group = self._consensus.groups.get(where)
        if group is None or group.raft.member.id != member or where in self._emptying:
            return
        if where in self.left:
            self._empty(where)
        else:
            self._consensus.end_members([(*where, member)], "it was removed")

    def _empty(self, where: Where) -> None:
        """Remove all that is here of a group; a node that ends in between does it again."""
        if self._ctx.newest_epoch > self._ctx.layout.epoch:
            return  # the group may have come back; the next look knows
        keyspace, group = where
        self._emptying[where] = None
        self._joining.give_up(where)
        self._consensus.leave(where)
        states = state_keyspace(keyspace)
        others = [place for place in hidden_keyspaces(keyspace) if place != states]

        def ended(_: object) -> None:
            places = [keyspace, *others, states]
            self._joining.clearing.clear(places, group, partial(self._emptied, where))

        state = blank_state(self._ctx.remembered.incarnation, _NOBODY_ANY_MORE)
        self._ctx.ask(STORE, RaftWrite([GroupWrite(*where, state)]), 0, ended)

    def _emptied(self, where: Where) -> None:
        ctx = self._ctx

        def forgotten(_: object) -> None:
            del self._emptying[where]
            self.left.pop(where, None)
            self._consensus.loading.forget(where)  # not before: nothing may begin in between
            ctx.counters.groups_left += 1
            if where in _groups_of(ctx):  # it came back meanwhile
                self._consensus.loading.load(ctx.by_id[where[0]], [where[1]])

        ctx.ask(STORE, Remember({metadata.group_name(metadata.LEFT, *where): None}), 0, forgotten)


def _is_out(group: Group) -> bool:
    """Say whether a member has applied its own removal."""
    return group.raft.member.id not in members_of(group.state.membership)


def _groups_of(ctx: Context) -> dict[Where, None]:
    return {
        (keyspace, group): None
        for keyspace, placement in ctx.by_id.items()
        for group in placement.raft_groups
    }


def _has_groups(ctx: Context) -> bool:
    return any(placement.raft for placement in ctx.by_id.values())
