"""Leader balancing and leadership transfer for the Raft groups of a node.

Each group has a *preferred leader* (see `preferred_leaders`). A node periodically transfers the
groups for which it is not the preferred leader.

A leadership that an operator transferred to a node is *pinned*. It stays there until the node loses
it or the operator requests a rebalance. A node whose disk is fuller than the other replicas' disks
is never preferred, and it also gives up pinned leaderships.
"""

from collections.abc import Callable, Mapping

from dynakv import limits
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import NO_MEMBER, MemberId
from dynakv.core.topology.layout import NodeId
from dynakv.node.multiraft.full_disks import node_disk_usage
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.state.context import Context
from dynakv.node.state.topology import Topology

GossipStates = Callable[[], Mapping[str, Liveness]]  # Returns the gossip state of each peer.


class LeaderBalancer:
    """Moves Raft groups to their preferred leaders, and transfers them on request or shutdown."""

    def __init__(
        self,
        ctx: Context,
        gossip_states: GossipStates,
        groups: Mapping[GroupId, RaftGroup],
        schedule: Callable[[GroupId], None],
    ) -> None:
        """Balance the leaders of `groups`. `schedule` tells `RaftHost` that a group has work."""
        self._ctx = ctx
        self._gossip_states = gossip_states
        self._groups = groups
        self._schedule = schedule
        # The groups that an operator asked this node to lead.
        self._pinned: dict[GroupId, None] = {}
        self._resigned = False  # The node is shutting down and should lead no group.
        # The members to which this node has tried to transfer each group since it resigned.
        self._tried: dict[GroupId, list[MemberId]] = {}

    def balance(self) -> int:
        """Start leadership transfers for groups that another node should lead. Return how many."""
        led = [group for group in self._groups.values() if group.is_leader]
        return sum(map(self._balance_group, led))

    def rebalance(self, keyspace: int | None) -> int:
        """Drop the operator's manual choices of leader in a keyspace, and then call `balance`.

        None means all keyspaces. Return the number of leadership transfers that started.
        """
        for group_id in [pinned for pinned in self._pinned if keyspace in (None, pinned[0])]:
            del self._pinned[group_id]
        return self.balance()

    def request_leadership(self, group_id: GroupId) -> str:
        """Ask a Raft group's leader to transfer leadership to this node, exempt from balancing.

        The transfer succeeds only if the leader is up and this node's log is up to date. To see the
        result, check the group's leader later.

        Returns:
            An empty string if the request was sent, and otherwise the reason why it was not.
        """
        group = self._groups.get(group_id)
        if group is None:
            return "this node is not a member of the group, or its member has stopped"
        if group.leader is None:
            return "the group has no known leader that could transfer leadership"
        self._pinned[group_id] = None
        self._schedule(group_id)  # This request cancels any transfer that the leader has started.
        group.raft.transfer_leader(group.raft.member.id)
        return ""

    def should_campaign_early(self, group: RaftGroup) -> bool:
        """Return True if this node should start an election before its election timeout expires.

        This shortens the time without a leader after a restart. To avoid split votes, only one node
        does it: the first one in `preferred_leaders` that is up.
        """
        member, is_up = group.raft.member, self._ctx.peers.is_up
        if member.lead != NO_MEMBER or member.role is Role.CANDIDATE or self._resigned:
            return False
        if (
            not member.election_elapsed
            or member.election_elapsed % limits.raft.CAMPAIGN_RETRY_TICKS
        ):
            return False
        preferred = preferred_leaders(group, self._ctx.topology)
        candidates = (m for m in preferred if m == member.id or is_up(group.nodes.get(m, "")))
        return next(candidates, NO_MEMBER) == member.id

    def resign(self) -> None:
        """Before shutdown, transfer each Raft leadership to a follower that is up and caught up.

        The attempt is repeated at every tick, because a follower may catch up, a transfer may time
        out, and this node may still win an election. Each follower is tried only once, because a
        group accepts no writes during a transfer, and a follower with a hung disk never takes over.
        """
        self._resigned = True
        self.balance()
        runtime = self._ctx.runtime
        runtime.call_at(runtime.now.mono_ms + self._ctx.config.raft_tick_ms, self.resign)

    def count_transferable(self) -> int:
        """Count the groups that this node still leads although another voter could take over."""
        states = self._gossip_states()
        return sum(
            group.raft.member.role is Role.LEADER
            and not group.failed
            and any(
                self._is_staying(group.nodes.get(voter, ""), states)
                for voter in group.state.membership.voters
                if voter != group.raft.member.id
                and (voter == group.raft.member.transferee or not self._was_tried(group, voter))
            )
            for group in self._groups.values()
        )

    def _was_tried(self, group: RaftGroup, member: MemberId) -> bool:
        return member in self._tried.get(group.id, ())

    def _is_staying(self, node: str, gossip_states: Mapping[str, Liveness]) -> bool:
        # A node that has announced its shutdown still responds to peers, but not for long.
        return self._ctx.peers.is_up(node) and gossip_states.get(node) is not Liveness.LEFT

    def handle_leader_change(self, group: RaftGroup) -> None:
        """Drop the operator's choice of this node as a group's leader if another node leads it."""
        if group.leader not in (None, self._ctx.node_id):
            self.remove_group(group.id)

    def transfer_to_any(self, group: RaftGroup, nodes: tuple[NodeId, ...]) -> bool:
        """Transfer leadership to one of `nodes`, and return True if a transfer started.

        Nodes that responded recently are tried first, in order of the length of their log.
        """
        progress = group.raft.member.tracker.progress
        voters = group.state.membership.voters
        rank = {
            group.nodes.get(m): (p.recently_active, p.match)
            for m, p in progress.items()
            if m in voters
        }
        # Prefer members that responded recently, and then those with the longest log. A member that
        # lost its state does not respond, and one whose disk hangs falls behind.
        ranked = sorted(nodes, key=lambda node: rank.get(node, (False, 0)), reverse=True)
        return any(
            self._try_transfer(group, node, limits.raft.CAUGHT_UP_LAG_MAX) for node in ranked
        )

    def remove_group(self, group_id: GroupId) -> None:
        """Drop the operator's choice and the tried transfers of a group that is not led here."""
        self._pinned.pop(group_id, None)
        self._tried.pop(group_id, None)

    def _balance_group(self, group: RaftGroup) -> bool:
        """Move a group's leadership to a replica with more disk space, or to its preferred leader.

        Return True if a transfer started.
        """
        if self._resigned:
            return self.transfer_to_any(group, tuple(group.nodes.values()))
        ctx = self._ctx
        placement = ctx.topology.by_id.get(group.id[0])
        replicas = () if placement is None else placement.replicas[group.id[1]]
        nodes = [group.nodes.get(m, NodeId("")) for m in preferred_leaders(group, ctx.topology)]
        disks = {node: node_disk_usage(ctx, group, node) for node in nodes if node in replicas}
        own_usage = node_disk_usage(ctx, group, ctx.node_id)
        emptier = tuple(node for node, usage in disks.items() if usage < own_usage)
        if self.transfer_to_any(group, emptier):
            return True
        preferred = next((node for node, usage in disks.items() if usage is own_usage), ctx.node_id)
        # A transfer would abort the outgoing snapshots.
        if group.id in self._pinned or group.outgoing_snapshots:
            return False
        log = group.raft.member.log  # Under steady writes, some entries are always in flight.
        return self._try_transfer(group, preferred, log.last - log.committed)

    def _try_transfer(self, group: RaftGroup, node: NodeId, lag_max: int) -> bool:
        """Start to transfer a Raft group's leadership to a node, and return True if that started.

        The node must be a voter that is up, is not shutting down, and lags by at most `lag_max` log
        entries.
        """
        member = group.raft.member
        node_members = [m for m in member.tracker.progress if group.nodes.get(m) == node]
        target = next((m for m in node_members if m in group.state.membership.voters), None)
        if target is None or target == member.id or self._was_tried(group, target):
            return False
        if member.tracker.progress[target].match + lag_max < member.log.last:
            return False
        if not self._is_staying(node, self._gossip_states()):
            return False
        if self._resigned:
            self._tried.setdefault(group.id, []).append(target)
        self._schedule(group.id)
        group.raft.transfer_leader(target)
        return True


def preferred_leaders(group: RaftGroup, topology: Topology) -> list[MemberId]:
    """Return a Raft group's voters in order of preference for leadership.

    The order rotates from group to group, so each node comes first in an equal share of a
    keyspace's groups. The exception is a keyspace whose groups are all on the same nodes. Each of
    these nodes stores and applies every write, whichever of them leads. Several leaders would only
    multiply the frames and fsyncs, so all groups prefer the same one.
    """
    voters = group.state.membership.voters
    by_node = sorted(voters, key=lambda member: group.nodes.get(member, NodeId("")))
    # Adding the keyspace ID prevents one node from leading all keyspaces that have few groups.
    keyspace, number = group.id
    placement = topology.by_id.get(keyspace)
    if placement is not None and placement.has_one_replica_set:
        number = 0
    first = (keyspace + number) % max(1, len(by_node))
    return by_node[first:] + by_node[:first]
