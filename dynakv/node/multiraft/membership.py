"""The leader of a group sees to it that the members are the replicas that the layout names.

New replicas ask to be admitted (`node/multiraft/membership.py`). Who is a replica no more is
removed here: a learner at once, a voter only when every present replica has a vote, and when a
majority of those who stay were seen to hold an entry that was made for the purpose. Without that
look a group could be left with members that have forgotten or are gone, and never decide anything
again. A leader whose own node has to go hands over first, and its successor removes it.

In any keyspace a learner goes whose node does not need it: another process may have asked for it in
the node's name, on a copy of its directory, and ended since.

None of this is needed for safety, which rests on the membership alone: two leaders with different
layouts in mind can only undo each other's work. Else keyspaces that never moved are left alone.

Members that forgot come back: as learners under a new id, then in place of who they were.

A member that cannot know any more what it has voted or acknowledged takes part in nothing. Its node
draws a new id and asks, again and again, whoever leads the group to admit it. The leader adds it as
a learner; only then, when a majority is known to work without it, the node empties what it has of
the group and takes what the leader sends. Once the learner has caught up, one joint change makes it
a voter and removes the member that forgot (Ongaro's dissertation, 4.2.1 and 4.3).

All of it can begin anew at any moment: the leader decides by the membership alone, and a node that
ends in between draws another id, in whose favour the learner before it is removed. Without a
majority nothing happens.

Members of Raft groups find out that they are out, and what they held goes.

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

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from dynakv import limits
from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType, members_of
from dynakv.core.raft.messages import MemberId
from dynakv.core.statemachine.schema import (
    ReplacementMember,
    state_keyspace,
    system_keyspaces,
    uninitialized_state,
)
from dynakv.core.statemachine.write_batch import GroupWrite, RaftWrite
from dynakv.core.store import metadata
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import NodeId, majority
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerResponse
from dynakv.node.messages.raft import RaftJoinRequest, RaftJoinResponse, RaftJoinResult
from dynakv.node.multiraft.group import GroupId, RaftGroup, encode_replacement
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.snapshot_transfer import RaftClearing
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.topology import Topology

_Replicas = tuple[NodeId, ...]


class RaftFollowing:
    """Looks at the groups that this node leads, more often while the ring is being changed."""

    def __init__(
        self, runtime: Runtime, topology: Topology, config: NodeConfig, consensus: RaftHost
    ) -> None:
        """Begin where the layout has Raft groups."""
        self._runtime = runtime
        self._topology = topology
        self._config = config
        self._consensus = consensus
        self._looking = False
        # Term and index of the entries that those who stay have to hold before somebody goes.
        self._marks: dict[GroupId, tuple[int, int]] = {}
        topology.subscribe(self._follow)
        self._follow()

    def settled(self) -> list[GroupId]:
        """Return the groups led here whose members are exactly the replicas in the layout."""
        return [
            group.id
            for group, placement in self._led()
            if group.raft.member.committed_in_term and _are(group, placement.replicas[group.id[1]])
        ]

    def _led(self) -> list[tuple[RaftGroup, Placement]]:
        by_id = self._topology.by_id
        groups = [group for group in self._consensus.groups.values() if group.is_leader]
        return [(group, by_id[group.id[0]]) for group in groups if group.id[0] in by_id]

    def _follow(self) -> None:
        if not self._looking and _has_groups(self._topology):
            self._looking = True
            self._later()

    def _later(self) -> None:
        # Two looks for each check of the quorum, after which nobody counts as heard for a moment.
        ticks = (
            limits.raft.POLL_TICKS
            if self._topology.layout.change is None
            else limits.raft.RECONCILE_TICKS
        )
        self._runtime.call_at(
            self._runtime.now.mono_ms + ticks * self._config.raft_tick_ms, self._look
        )

    def _look(self) -> None:
        if not _has_groups(self._topology):
            self._looking = False
            return
        self._later()
        for group, placement in self._led():
            unneeded = _unneeded(group)
            if unneeded is not None:
                self._remove(group, unneeded)
            elif placement.keyspace.initial_members:
                self._lead(group, placement.replicas[group.id[1]])

    def _lead(self, group: RaftGroup, replicas: _Replicas) -> None:
        if self._config.node_id not in replicas:
            self._consensus.leadership.transfer_to_any(group, replicas)
            return
        leaver = _leaver(group, replicas)
        if leaver is None:
            self._marks.pop(group.id, None)
        elif leaver in group.state.membership.learners or self._others_hold(group, leaver):
            self._remove(group, leaver)

    def _remove(self, group: RaftGroup, leaver: MemberId) -> None:
        self._consensus.schedule(group.id)
        change = ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, leaver),))
        if group.raft.propose_conf_change(change) is None:
            node = group.nodes.get(leaver, NodeId(""))
            self._runtime.log_event("raft_member_removed", group=group.id[1], node=node)

    def _others_hold(self, group: RaftGroup, leaver: MemberId) -> bool:
        """Say whether a majority of those who stay hold an entry made for the purpose."""
        member = group.raft.member
        term, index = self._marks.get(group.id, (0, 0))
        if term != member.term:
            self._consensus.schedule(group.id)
            if group.raft.propose([b""]) is None:
                self._marks[group.id] = (member.term, member.log.last)
            return False
        staying = [voter for voter in group.state.membership.voters if voter != leaver]
        progress = member.tracker.progress
        holding = sum(voter in progress and progress[voter].match >= index for voter in staying)
        return holding >= majority(len(staying))


def _has_groups(topology: Topology) -> bool:
    return any(placement.raft for placement in topology.by_id.values())


def _are(group: RaftGroup, replicas: _Replicas) -> bool:
    """Say whether a group's members are these replicas.

    A voter's node may have another member as a learner, having forgotten: both go when it goes.
    """
    membership = group.state.membership
    nodes = sorted(group.nodes.get(member, NodeId("")) for member in membership.voters)
    coming = any(group.nodes.get(member) not in nodes for member in membership.learners)
    return not (membership.joint or coming) and nodes == sorted(replicas)


def _unneeded(group: RaftGroup) -> MemberId | None:
    """Return a learner that is silent while its node answers as a voter, None if there is none.

    The voter of a node that really forgot is silent before the learner is admitted, and a new
    learner counts as heard until the next check of the quorum, which forgets the voter as well.
    """
    membership = group.state.membership
    if membership.joint or not membership.learners:
        return None
    heard = [m for m, p in group.raft.member.tracker.progress.items() if p.recently_active]
    voting = [group.nodes.get(member) for member in membership.voters if member in heard]
    silent = [member for member in membership.learners if member not in heard]
    return next((member for member in silent if group.nodes.get(member) in voting), None)


def _leaver(group: RaftGroup, replicas: _Replicas) -> MemberId | None:
    """Return the member that is to be removed next, None if none is, or not yet."""
    membership = group.state.membership
    gone = [m for m in members_of(membership) if group.nodes.get(m) not in replicas]
    if not gone or membership.joint:
        return None
    learners = [member for member in gone if member in membership.learners]
    if learners:
        return learners[0]
    voting = {group.nodes.get(member) for member in membership.voters}
    if any(node not in voting for node in replicas):
        return None
    progress = group.raft.member.tracker.progress
    return min(gone, key=lambda member: progress[member].match if member in progress else 0)


class _Joining(Struct):
    """A group that this node wants to take part in again."""

    member: MemberId
    generation: int = 0  # of what lies here from before
    begun: bool = False  # as a blank member; before, nothing of the group is touched
    forgot: bool = False  # who it was never votes again: that is durable


class RaftJoining:
    """Asks for admission to the groups that stopped here, and admits others to those led here."""

    def __init__(self, ctx: Context, consensus: RaftHost) -> None:
        """Look after the groups of `consensus`."""
        self._ctx = ctx
        self._consensus = consensus
        self.clearing = RaftClearing(ctx)
        self._joining: dict[GroupId, _Joining] = {}
        self._asking = False
        consensus.on_stopped = self._stopped
        consensus.on_learner = self._goes_on

    # --- who wants to join -------------------------------------------------------------------

    def give_up(self, where: GroupId) -> None:
        """Want no part in a group any more: the layout has taken it from this node."""
        self._joining.pop(where, None)

    def wants_in(self, where: GroupId) -> int:
        """Return the id under which this node waits to be admitted, having forgotten; 0: no."""
        joining = self._joining.get(where)
        waits = joining is not None and joining.forgot and not joining.begun
        return joining.member if joining is not None and waits else 0

    def _stopped(self, where: GroupId, forgot: bool, generation: int) -> None:
        joining = _Joining(MemberId(1 + self._ctx.runtime.random.getrandbits(63)), generation)
        self._joining[where] = joining

        def ended(_: object) -> None:
            joining.forgot = True

        if forgot:  # whoever it was must not vote again, not even if nobody ever admits it
            self._write_blank(where, joining, ended)
        self._ask_later()

    def _write_blank(
        self, where: GroupId, joining: _Joining, then: Callable[[object], None]
    ) -> None:
        incarnation = self._ctx.store.persisted.incarnation
        state = uninitialized_state(incarnation, joining.member, joining.generation)
        self._ctx.runtime.send_request(STORE, RaftWrite([GroupWrite(*where, state)]), 0, then)

    def _goes_on(self, group: RaftGroup) -> None:
        """Take note of a learner that a former life of this node had begun to be."""
        self._joining[group.id] = _Joining(group.raft.member.id, begun=True)
        self._ask_later()

    def _ask_later(self) -> None:
        if not self._asking:
            self._asking = True
            ctx = self._ctx
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + limits.raft.REJOIN_RETRY_TICKS * ctx.config.raft_tick_ms,
                self._ask,
            )

    def _ask(self) -> None:
        """Ask the other nodes of some groups; who is a voter has what it wanted.

        A group that the layout has taken from this node waits to be emptied, or to come back.
        """
        ctx, self._asking = self._ctx, False
        wanted: list[GroupId] = []
        for where, joining in list(self._joining.items()):
            group = self._consensus.groups.get(where)
            whole = group is not None and joining.begun and _takes_part(group)
            placement = self._consensus.placement(where[0])
            if whole or placement is None:
                del self._joining[where]
                self._consensus.stopped.pop(where, None)
            elif placement.is_replica[where[1]]:
                wanted.append(where)
        # Those that come need their turn until they are there, the others one after the other: some
        # may wait for nodes that never return.
        begun = [where for where in wanted if self._joining[where].begun]
        others = [where for where in wanted if not self._joining[where].begun]
        others = others[: max(1, limits.raft.REJOINS_MAX - len(begun))]
        for where in others:
            self._joining[where] = self._joining.pop(where)
        by_peer: dict[NodeId, list[GroupId]] = {}
        for where in begun + others:
            for node in ctx.topology.by_id[where[0]].replicas[where[1]]:
                if node != ctx.node_id and ctx.peers.is_up(node):
                    by_peer.setdefault(node, []).append(where)
        for node, wheres in by_peer.items():
            members = [self._joining[where].member for where in wheres]
            join = RaftJoinRequest(
                [keyspace for keyspace, _ in wheres],
                [group for _, group in wheres],
                members,
                ctx.store.persisted.incarnation,
            )
            until_ms = ctx.runtime.now.mono_ms + ctx.config.raft_request_timeout_ms
            ctx.runtime.send_request(node, join, until_ms, partial(self._answered, wheres, members))
        if self._joining:
            self._ask_later()

    def _answered(self, wheres: list[GroupId], members: list[MemberId], reply: object) -> None:
        if not isinstance(reply, RaftJoinResponse):
            return
        for where, member, outcome in zip(wheres, members, reply.results, strict=True):
            joining = self._joining.get(where)
            if joining is None or joining.member != member or not outcome.admitted:
                continue
            group = self._consensus.groups.get(where)
            if not joining.begun:
                joining.begun = True
                self._empty(where, joining, outcome.replacements)
            elif group is not None and group.state.uninitialized:
                group.update_members(outcome.replacements)

    def _empty(
        self, where: GroupId, joining: _Joining, told: tuple[ReplacementMember, ...]
    ) -> None:
        """Make the new id durable, which ends the old one, then remove what the group has here."""
        keyspace, group = where

        def written(_: object) -> None:
            places = [place for place in system_keyspaces(keyspace) if place != states]
            self.clearing.clear([keyspace, *places], group, begin)

        def begin() -> None:
            if self._joining.get(where) is joining:
                made = self._consensus.start_uninitialized(where, joining.member)
                if made is not None:
                    made.bypass_cache = True
                    made.update_members(told)

        states = state_keyspace(keyspace)
        self._write_blank(where, joining, written)

    # --- who admits --------------------------------------------------------------------------

    def asked(
        self, sender: str, message: RaftJoinRequest, reply: Callable[[PeerResponse], None]
    ) -> None:
        """Take a step towards the admission of each member, where this node leads."""
        outcomes = []
        applied = message.applied or [0] * len(message.groups)
        columns = zip(message.keyspaces, message.groups, message.members, applied, strict=True)
        for keyspace, number, member, known in columns:
            placement = self._ctx.topology.by_id.get(keyspace)  # None: dropped in this very turn
            group = self._consensus.groups.get((keyspace, number)) if placement else None
            if known:
                removed = group is not None and _removed(group, member, known)
                newer = group is not None and group.state.applied > known
                told = group.state.replacements if group is not None and newer else ()
                outcomes.append(RaftJoinResult(admitted=False, replacements=told, removed=removed))
                continue
            if group is not None and group.leader in (None, sender) and not group.is_leader:
                self._find_leader(group)
            elif group is not None and placement is not None and placement.keyspace.initial_members:
                self._consensus.activate(group.id)  # else a lost leader may not be missed
            if placement is None or group is None or not group.is_leader:
                outcomes.append(RaftJoinResult(admitted=False, replacements=()))
                continue
            wanted = ReplacementMember(member, sender, message.incarnation)
            if (
                sender in placement.replicas[number]
                and not self._ctx.peers[sender].suspected_rollback
            ):
                self._admit(group, wanted)
            admitted = member in members_of(group.state.membership)
            outcomes.append(RaftJoinResult(admitted, group.state.replacements))
        reply(RaftJoinResponse(outcomes))

    def _find_leader(self, group: RaftGroup) -> None:
        """Let time go on in a group that may sleep in the belief that the newcomer leads it."""
        self._consensus.activate(group.id)
        group.raft.forget_leader()

    def _admit(self, group: RaftGroup, wanted: ReplacementMember) -> None:
        """Propose what is due; where something is pending the core refuses, and is asked again."""
        change = _next_change(group, wanted)
        if change is not None:
            self._consensus.schedule(group.id)
            if group.raft.propose_conf_change(change) is None:
                self._ctx.runtime.log_event(
                    "raft_member_replaced", group=group.id[1], node=wanted.node
                )


def _next_change(group: RaftGroup, wanted: ReplacementMember) -> ConfChange | None:
    """Return the change that is due for a member that wants to take part; None: none, or not yet.

    A node has one voter at any time, and whatever else it had goes with the same change.
    """
    membership = group.state.membership
    if membership.joint:
        return None
    own, node = wanted.member, wanted.node
    former = [m for m in members_of(membership) if group.nodes.get(m) == node and m != own]
    if own not in members_of(membership):
        learners = [
            ConfChangeSingle(ConfChangeType.REMOVE, m) for m in former if m in membership.learners
        ]
        added = ConfChangeSingle(ConfChangeType.ADD_LEARNER, own)
        return ConfChange((*learners, added), context=encode_replacement(wanted))
    if own in membership.voters:
        return None
    member = group.raft.member
    progress = member.tracker.progress.get(own)
    held = 0 if progress is None else progress.match
    if not held or held + limits.raft.CAUGHT_UP_LAG_MAX < member.log.last:
        return None
    removed = [ConfChangeSingle(ConfChangeType.REMOVE, m) for m in former]
    return ConfChange((ConfChangeSingle(ConfChangeType.ADD_VOTER, own), *removed))


def _removed(group: RaftGroup, member: MemberId, applied: int) -> bool:
    """Say whether one who was a member at the index `applied` is none any more."""
    state = group.state
    return state.applied >= applied and member not in members_of(state.membership)


def _takes_part(group: RaftGroup) -> bool:
    membership = group.state.membership
    return group.raft.member.id in membership.voters and not membership.joint


_NOBODY_ANY_MORE = MemberId(1)  # stands on disk while the rows of a group are being removed


class RaftLeaving:
    """The groups that this node has left, until nothing of them is here."""

    def __init__(self, ctx: Context, consensus: RaftHost, joining: RaftJoining) -> None:
        """Go on with what a former life had left."""
        self._ctx = ctx
        self._consensus = consensus
        self._joining = joining
        self.left: dict[GroupId, None] = {
            (keyspace, group): None
            for keyspace, group, _ in metadata.group_entries(
                ctx.store.persisted.metadata, metadata.FORMER_GROUP
            )
            if keyspace in ctx.topology.by_id and ctx.topology.by_id[keyspace].raft
        }
        self._emptying: dict[GroupId, None] = {}
        self._mine = _groups_of(ctx.topology)
        self._looking = False
        self._turn = 0  # of the groups that ask without having a reason
        ctx.topology.subscribe(self._follow)
        self._follow()

    def _follow(self) -> None:
        """Take note of the groups that the layout in force has taken from this node.

        A directory that was set back may say so of groups to which the node has come back. What it
        holds of those stays until their leader has admitted it again
        (`node/multiraft/membership.py`).
        """
        ctx = self._ctx
        mine, before = _groups_of(ctx.topology), self._mine
        self._mine = mine
        self.left |= {where: None for where in before if where not in mine}
        self.left = {
            where: None
            for where in self.left
            if where[0] in ctx.topology.by_id and (where not in mine or where in self._emptying)
        }
        for keyspace, group in self.left:
            if (keyspace, group) not in self._emptying:
                self._consensus.loader.load(ctx.topology.by_id[keyspace], [group])
        if not self._looking and _has_groups(ctx.topology):
            self._looking = True
            self._later()

    def _later(self) -> None:
        ctx = self._ctx
        soon_ms = limits.raft.REJOIN_RETRY_TICKS * ctx.config.raft_tick_ms
        busy = self.left or ctx.topology.layout.change is not None
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + (soon_ms if busy else ctx.config.raft_balance_ms), self._look
        )

    def _look(self) -> None:
        if not _has_groups(self._ctx.topology):
            self._looking = False
            return
        self._later()
        groups = self._consensus.groups
        for where in [w for w in self.left if w not in self._emptying]:
            # One that stopped is of no use to the others, if it has not come back meanwhile; what
            # is in neither is being loaded.
            group = groups.get(where)
            if where in self._consensus.stopped if group is None else group.state.uninitialized:
                self._empty(where)
        known = [group for group in groups.values() if not group.state.uninitialized]
        doubtful = [g for g in known if g.leader is None or g.id in self.left or _is_out(g)]
        self._ask(self._next(doubtful or known))

    def _next(self, groups: list[RaftGroup]) -> list[RaftGroup]:
        """Return the groups whose turn it is."""
        start = self._turn if self._turn < len(groups) else 0
        self._turn = start + limits.raft.REJOINS_MAX
        return groups[start : self._turn]

    def _ask(self, groups: list[RaftGroup]) -> None:
        """Ask the replicas of some groups whether the members here were removed."""
        ctx = self._ctx
        by_peer: dict[NodeId, list[RaftGroup]] = {}
        for group in groups:
            placement = ctx.topology.by_id.get(group.id[0])
            if placement is None or not (
                placement.keyspace.initial_members or group.leader is None
            ):
                continue
            for node in placement.replicas[group.id[1]]:
                if node != ctx.node_id and ctx.peers.is_up(node):
                    by_peer.setdefault(node, []).append(group)
        for node, some in by_peer.items():
            ask = RaftJoinRequest(
                [group.id[0] for group in some],
                [group.id[1] for group in some],
                [group.raft.member.id for group in some],
                ctx.store.persisted.incarnation,
                [group.state.applied for group in some],
            )
            until_ms = ctx.runtime.now.mono_ms + ctx.config.raft_request_timeout_ms
            ctx.runtime.send_request(node, ask, until_ms, partial(self._answered, ask))

    def _answered(self, ask: RaftJoinRequest, reply: object) -> None:
        if isinstance(reply, RaftJoinResponse):
            columns = zip(ask.keyspaces, ask.groups, ask.members, reply.results, strict=True)
            for keyspace, group, member, outcome in columns:
                if outcome.removed:
                    self._out((keyspace, group), member)
                else:
                    self._meet((keyspace, group), member, outcome.replacements)

    def _meet(self, where: GroupId, member: MemberId, told: tuple[ReplacementMember, ...]) -> None:
        """Learn who the others are now: a leader whom this member does not know is not heard."""
        group = self._consensus.groups.get(where)
        if told and group is not None and group.leader is None and group.raft.member.id == member:
            group.update_members((*group.state.replacements, *told))

    def _out(self, where: GroupId, member: MemberId) -> None:
        """Take note that a member of this node is none any more."""
        group = self._consensus.groups.get(where)
        if group is None or group.raft.member.id != member or where in self._emptying:
            return
        if where in self.left:
            self._empty(where)
        else:
            self._consensus.stop_stale_members([(*where, member)], "it was removed")

    def _empty(self, where: GroupId) -> None:
        """Remove all that is here of a group; a node that ends in between does it again."""
        if self._ctx.topology.newest_epoch > self._ctx.topology.layout.epoch:
            return  # the group may have come back; the next look knows
        keyspace, group = where
        self._emptying[where] = None
        self._joining.give_up(where)
        self._consensus.remove_group(where)
        states = state_keyspace(keyspace)
        others = [place for place in system_keyspaces(keyspace) if place != states]

        def ended(_: object) -> None:
            places = [keyspace, *others, states]
            self._joining.clearing.clear(places, group, partial(self._emptied, where))

        state = uninitialized_state(self._ctx.store.persisted.incarnation, _NOBODY_ANY_MORE)
        self._ctx.runtime.send_request(STORE, RaftWrite([GroupWrite(*where, state)]), 0, ended)

    def _emptied(self, where: GroupId) -> None:
        ctx = self._ctx

        def forgotten(_: object) -> None:
            del self._emptying[where]
            self.left.pop(where, None)
            self._consensus.loader.allow_reload(where)  # not before: nothing may begin in between
            ctx.metrics.groups_handed_off += 1
            if where in _groups_of(ctx.topology):  # it came back meanwhile
                self._consensus.loader.load(ctx.topology.by_id[where[0]], [where[1]])

        ctx.runtime.send_request(
            STORE,
            PutMetadata({metadata.group_key(metadata.FORMER_GROUP, *where): None}),
            0,
            forgotten,
        )


def _is_out(group: RaftGroup) -> bool:
    """Say whether a member has applied its own removal."""
    return group.raft.member.id not in members_of(group.state.membership)


def _groups_of(topology: Topology) -> dict[GroupId, None]:
    return {
        (keyspace, group): None
        for keyspace, placement in topology.by_id.items()
        for group in placement.raft_groups
    }
