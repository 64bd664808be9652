"""The Raft leader's removal of members whose node is no longer a replica of the group.

The layout (the cluster metadata) lists the replicas. A learner whose node is not a replica is
removed immediately. A voter is removed only when every current replica is a voter, and a majority
of the remaining voters have stored an empty *probe entry* that the leader appended to the log.
Without the probe, the group could be left with members that are down or have lost their state, and
could never commit again. A leader that has to be removed transfers leadership first, and its
successor removes it.

Keyspaces whose groups have never moved are skipped, with one exception. In every keyspace, the
leader removes an inactive learner whose node is also an active voter. Such a learner is left behind
if a second process ran under the node's name on a copy of its data directory, asked to rejoin, and
then exited.

Safety does not depend on this module, only on the Raft configuration. Two successive leaders with
different layouts can at worst undo each other's changes.
"""

from dynakv import limits
from dynakv.core.raft.confchange import ConfChange, ConfChangeSingle, ConfChangeType, members_of
from dynakv.core.raft.messages import MemberId
from dynakv.core.topology.layout import NodeId, majority
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.placement import Placement
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.topology import Topology

_Replicas = tuple[NodeId, ...]


class MembershipReconciler:
    """Removes Raft members whose node is no longer a replica, in groups that this node leads."""

    def __init__(
        self, runtime: Runtime, topology: Topology, config: NodeConfig, host: RaftHost
    ) -> None:
        """Start to check periodically for Raft members to remove, more often in a ring change."""
        self._runtime = runtime
        self._topology = topology
        self._config = config
        self._host = host
        self._polling = False
        # The term and index of each group's probe entry, which the remaining voters must store
        # before a voter is removed.
        self._probe_entries: dict[GroupId, tuple[int, int]] = {}
        topology.subscribe(self._on_layout_change)
        self._on_layout_change()

    def reconciled_groups(self) -> list[GroupId]:
        """Return the Raft groups led by this node whose voters are their assigned replicas."""
        return [
            group.id
            for group, placement in self._led_groups()
            if group.raft.member.committed_in_term
            and _members_match(group, placement.replicas[group.id[1]])
        ]

    def _led_groups(self) -> list[tuple[RaftGroup, Placement]]:
        by_id = self._topology.by_id
        groups = [group for group in self._host.groups.values() if group.is_leader]
        return [(group, by_id[group.id[0]]) for group in groups if group.id[0] in by_id]

    def _on_layout_change(self) -> None:
        if not self._polling and has_raft_groups(self._topology):
            self._polling = True
            self._schedule_poll()

    def _schedule_poll(self) -> None:
        # Poll at least twice per check-quorum interval, because that check briefly marks all
        # followers as inactive.
        ticks = (
            limits.raft.POLL_TICKS
            if self._topology.layout.change is None
            else limits.raft.RECONCILE_TICKS
        )
        self._runtime.call_at(
            self._runtime.now.mono_ms + ticks * self._config.raft_tick_ms, self._poll
        )

    def _poll(self) -> None:
        if not has_raft_groups(self._topology):
            self._polling = False
            return
        self._schedule_poll()
        for group, placement in self._led_groups():
            unneeded = _abandoned_learner(group)
            if unneeded is not None:
                self._propose_removal(group, unneeded)
            elif placement.keyspace.initial_members:
                self._reconcile(group, placement.replicas[group.id[1]])

    def _reconcile(self, group: RaftGroup, replicas: _Replicas) -> None:
        if self._config.node_id not in replicas:
            self._host.leadership.transfer_to_any(group, replicas)
            return
        outgoing = _next_member_to_remove(group, replicas)
        if outgoing is None:
            self._probe_entries.pop(group.id, None)
        elif outgoing in group.state.membership.learners or self._remaining_voters_have_quorum(
            group, outgoing
        ):
            self._propose_removal(group, outgoing)

    def _propose_removal(self, group: RaftGroup, outgoing: MemberId) -> None:
        self._host.schedule(group.id)
        change = ConfChange((ConfChangeSingle(ConfChangeType.REMOVE, outgoing),))
        if group.raft.propose_conf_change(change) is None:
            node = group.nodes.get(outgoing, NodeId(""))
            self._runtime.log_event("raft_member_removed", group=group.id[1], node=node)

    def _remaining_voters_have_quorum(self, group: RaftGroup, outgoing: MemberId) -> bool:
        """Return True if a majority of the voters other than `outgoing` are known to be working.

        The proof is that they have stored an empty probe entry, which the leader appended to the
        Raft log. If there is no probe entry from the current term, propose one and return False.
        """
        member = group.raft.member
        term, index = self._probe_entries.get(group.id, (0, 0))
        if term != member.term:
            self._host.schedule(group.id)
            if group.raft.propose([b""]) is None:
                self._probe_entries[group.id] = (member.term, member.log.last)
            return False
        staying = [voter for voter in group.state.membership.voters if voter != outgoing]
        progress = member.tracker.progress
        matching = sum(voter in progress and progress[voter].match >= index for voter in staying)
        return matching >= majority(len(staying))


def has_raft_groups(topology: Topology) -> bool:
    """Return True if the cluster has at least one Raft keyspace."""
    return any(placement.raft for placement in topology.by_id.values())


def _members_match(group: RaftGroup, replicas: _Replicas) -> bool:
    """Return True if the group's voters are exactly these replicas, and no other node is joining.

    A voter's node may also have a learner, if the voter lost its state. That does not count as a
    difference, because both members are removed when the node leaves the group.
    """
    membership = group.state.membership
    nodes = sorted(group.nodes.get(member, NodeId("")) for member in membership.voters)
    has_new_learner = any(group.nodes.get(member) not in nodes for member in membership.learners)
    return not (membership.joint or has_new_learner) and nodes == sorted(replicas)


def _abandoned_learner(group: RaftGroup) -> MemberId | None:
    """Return an inactive learner whose node is also an active voter, or None if there is none.

    The node does not need such a learner. A node that really lost its state and is rejoining is
    never matched, because its voter was already inactive before the learner was added. A new
    learner counts as active until the leader's next check-quorum round, and that round also marks
    the voter as inactive.
    """
    membership = group.state.membership
    if membership.joint or not membership.learners:
        return None
    active = [m for m, p in group.raft.member.tracker.progress.items() if p.recently_active]
    active_voter_nodes = [
        group.nodes.get(member) for member in membership.voters if member in active
    ]
    inactive = [member for member in membership.learners if member not in active]
    return next(
        (member for member in inactive if group.nodes.get(member) in active_voter_nodes), None
    )


def _next_member_to_remove(group: RaftGroup, replicas: _Replicas) -> MemberId | None:
    """Return a Raft member whose node is not in `replicas` and that can be removed now, or None.

    Learners go first. A voter can be removed only when every node in `replicas` is a voter.
    """
    membership = group.state.membership
    surplus = [m for m in members_of(membership) if group.nodes.get(m) not in replicas]
    if not surplus or membership.joint:
        return None
    learners = [member for member in surplus if member in membership.learners]
    if learners:
        return learners[0]
    voter_nodes = {group.nodes.get(member) for member in membership.voters}
    if any(node not in voter_nodes for node in replicas):
        return None
    progress = group.raft.member.tracker.progress
    return min(surplus, key=lambda member: progress[member].match if member in progress else 0)
