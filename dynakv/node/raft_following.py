"""The leader of a group sees to it that the members are the replicas that the layout names.

New replicas ask to be admitted (`raft_joining.py`). Who is a replica no more is removed here: a
learner at once, a voter only when every present replica has a vote, and when a majority of those
who stay were seen to hold an entry that was made for the purpose. Without that look a group could
be left with members that have forgotten or are gone, and never decide anything again. A leader
whose own node has to go hands over first, and its successor removes it.

In any keyspace a learner goes whose node does not need it: another process may have asked for it in
the node's name, on a copy of its directory, and ended since.

None of this is needed for safety, which rests on the membership alone: two leaders with different
layouts in mind can only undo each other's work. Else keyspaces that never moved are left alone.
"""

from dynakv import limits
from dynakv.core.raft.confchange import Change, ChangeKind, MemberChange, members_of
from dynakv.core.raft.messages import MemberId
from dynakv.core.topology.layout import NodeId, majority
from dynakv.node.consensus import Consensus
from dynakv.node.context import Context
from dynakv.node.placement import Placement
from dynakv.node.raft_group import Group, Where

_Replicas = tuple[NodeId, ...]


class RaftFollowing:
    """Looks at the groups that this node leads, more often while the ring is being changed."""

    def __init__(self, ctx: Context, consensus: Consensus) -> None:
        """Begin where the layout has Raft groups."""
        self._ctx = ctx
        self._consensus = consensus
        self._looking = False
        # Term and index of the entries that those who stay have to hold before somebody goes.
        self._marks: dict[Where, tuple[int, int]] = {}
        ctx.on_layout.append(self._follow)
        self._follow()

    def settled(self) -> list[Where]:
        """Return the groups led here whose members are exactly the replicas in the layout."""
        return [
            group.where
            for group, placement in self._led()
            if group.raft.member.committed_in_term
            and _are(group, placement.replicas[group.where[1]])
        ]

    def _led(self) -> list[tuple[Group, Placement]]:
        by_id = self._ctx.by_id
        groups = [group for group in self._consensus.groups.values() if group.leads]
        return [(group, by_id[group.where[0]]) for group in groups if group.where[0] in by_id]

    def _follow(self) -> None:
        if not self._looking and _has_groups(self._ctx):
            self._looking = True
            self._later()

    def _later(self) -> None:
        ctx = self._ctx
        # Two looks for each check of the quorum, after which nobody counts as heard for a moment.
        ticks = limits.RAFT_LOOK_TICKS if ctx.layout.change is None else limits.RAFT_FOLLOW_TICKS
        ctx.at(ctx.now.mono_ms + ticks * ctx.config.raft_tick_ms, self._look)

    def _look(self) -> None:
        if not _has_groups(self._ctx):
            self._looking = False
            return
        self._later()
        for group, placement in self._led():
            unneeded = _unneeded(group)
            if unneeded is not None:
                self._remove(group, unneeded)
            elif placement.keyspace.founders:
                self._lead(group, placement.replicas[group.where[1]])

    def _lead(self, group: Group, replicas: _Replicas) -> None:
        if self._ctx.node_id not in replicas:
            self._consensus.leadership.hand_over(group, replicas)
            return
        leaver = _leaver(group, replicas)
        if leaver is None:
            self._marks.pop(group.where, None)
        elif leaver in group.state.membership.learners or self._others_hold(group, leaver):
            self._remove(group, leaver)

    def _remove(self, group: Group, leaver: MemberId) -> None:
        self._consensus.busy(group.where)
        change = Change((MemberChange(ChangeKind.REMOVE, leaver),))
        if group.raft.propose_change(change) is None:
            node = group.nodes.get(leaver, NodeId(""))
            self._ctx.note("raft_member_removed", group=group.where[1], node=node)

    def _others_hold(self, group: Group, leaver: MemberId) -> bool:
        """Say whether a majority of those who stay hold an entry made for the purpose."""
        member = group.raft.member
        term, index = self._marks.get(group.where, (0, 0))
        if term != member.term:
            self._consensus.busy(group.where)
            if group.raft.propose([b""]) is None:
                self._marks[group.where] = (member.term, member.log.last)
            return False
        staying = [voter for voter in group.state.membership.voters if voter != leaver]
        progress = member.tracker.progress
        holding = sum(voter in progress and progress[voter].match >= index for voter in staying)
        return holding >= majority(len(staying))


def _has_groups(ctx: Context) -> bool:
    return any(placement.raft for placement in ctx.by_id.values())


def _are(group: Group, replicas: _Replicas) -> bool:
    """Say whether a group's members are these replicas.

    A voter's node may have another member as a learner, having forgotten: both go when it goes.
    """
    membership = group.state.membership
    nodes = sorted(group.nodes.get(member, NodeId("")) for member in membership.voters)
    coming = any(group.nodes.get(member) not in nodes for member in membership.learners)
    return not (membership.joint or coming) and nodes == sorted(replicas)


def _unneeded(group: Group) -> MemberId | None:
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


def _leaver(group: Group, replicas: _Replicas) -> MemberId | None:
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
