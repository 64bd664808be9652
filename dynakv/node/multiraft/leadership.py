"""Who leads the Raft groups: leaders spread evenly over the nodes, or as somebody asked for.

A group is led by the member whose turn it is: the groups of a keyspace go round its nodes. Leaders
hand over what is not theirs by themselves. What an operator gave to a node stays there until it
loses the leadership, or until somebody asks for balance. Whoever has a fuller disk than others has
no turn, and keeps nothing.
"""

from collections.abc import Callable, Mapping

from dynakv import limits
from dynakv.core.gossip.suspicion import Liveness
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import NO_MEMBER, MemberId
from dynakv.core.topology.layout import NodeId
from dynakv.node.multiraft.flow_control import disk_of
from dynakv.node.multiraft.group import Group, Where
from dynakv.node.state.context import Context

GossipStates = Callable[[], Mapping[str, Liveness]]  # Returns the gossip state of each peer.


class RaftLeadership:
    """The leaderships of one node: which it gives away, which it asks for."""

    def __init__(
        self,
        ctx: Context,
        gossip_states: GossipStates,
        groups: Mapping[Where, Group],
        busy: Callable[[Where], None],
    ) -> None:
        """Look after `groups`; `busy` is told of those that have something to do."""
        self._ctx = ctx
        self._gossip_states = gossip_states
        self._groups = groups
        self._busy = busy
        self._wanted: dict[Where, None] = {}  # somebody asked that this node leads them
        self._resigned = False  # the node is shutting down: others lead

    def balance(self) -> int:
        """Hand over what others should lead; return how many groups that are."""
        led = [group for group in self._groups.values() if group.leads]
        return sum(map(self._hand_over, led))

    def rebalance(self, keyspace: int | None) -> int:
        """Forget who was asked to lead (None: anywhere), then hand over; as `balance`."""
        for where in [w for w in self._wanted if keyspace in (None, w[0])]:
            del self._wanted[where]
        return self.balance()

    def take(self, where: Where) -> str:
        """Ask the leader of a group to hand over to this node; return why not, or nothing.

        Whether it did shows in who leads: it must be up, and this member up to date.
        """
        group = self._groups.get(where)
        if group is None:
            return "this node is no member of it, or takes part in nothing any more"
        if group.leader is None:
            return "no leader is known that could hand over"
        self._wanted[where] = None
        self._busy(where)  # a leader that is handing over already gives that up
        group.raft.transfer_leader(group.raft.member.id)
        return ""

    def seeks(self, group: Group) -> bool:
        """Say whether to ask for votes before the election timeout: after a start nobody leads.

        One member does: the first in turn whose node is up.
        """
        member, up = group.raft.member, self._ctx.peers.is_up
        if member.lead != NO_MEMBER or member.role is Role.CANDIDATE or self._resigned:
            return False
        if (
            not member.election_elapsed
            or member.election_elapsed % limits.raft.CAMPAIGN_RETRY_TICKS
        ):
            return False
        able = (m for m in in_turn(group) if m == member.id or up(group.nodes.get(m, "")))
        return next(able, NO_MEMBER) == member.id

    def resign(self) -> None:
        """Hand every group that this node leads to a member that is up and up to date."""
        self._resigned = True
        self.balance()

    def changed(self, group: Group) -> None:
        """Take note that another member leads a group, or nobody."""
        if group.leader not in (None, self._ctx.node_id) and group.where in self._wanted:
            del self._wanted[group.where]

    def hand_over(self, group: Group, nodes: tuple[NodeId, ...]) -> bool:
        """Let one of these nodes lead a group that has to leave this one; say whether one will."""
        progress = group.raft.member.tracker.progress
        voters = group.state.membership.voters
        held = {
            group.nodes.get(m): (p.recently_active, p.match)
            for m, p in progress.items()
            if m in voters
        }
        # One whose disk hangs falls behind; one that forgot which member it was says nothing.
        best = sorted(nodes, key=lambda node: held.get(node, (False, 0)), reverse=True)
        return any(self._give(group, node, limits.raft.CAUGHT_UP_LAG_MAX) for node in best)

    def forget(self, where: Where) -> None:
        """Let go of a group that is gone."""
        self._wanted.pop(where, None)

    def _hand_over(self, group: Group) -> bool:
        """Let a replica lead whose disk takes more, or else the one whose turn it is."""
        if self._resigned:
            return self.hand_over(group, tuple(group.nodes.values()))
        ctx = self._ctx
        placement = ctx.topology.by_id.get(group.where[0])
        replicas = () if placement is None else placement.replicas[group.where[1]]
        disks = {
            node: disk_of(ctx, group, node)
            for node in map(group.nodes.get, in_turn(group))
            if node in replicas
        }
        own = disk_of(ctx, group, ctx.node_id)
        if self.hand_over(group, tuple(node for node, full in disks.items() if full < own)):
            return True
        first = next((node for node, full in disks.items() if full is own), ctx.node_id)
        if group.where in self._wanted or group.offers:  # a snapshot on its way would end
            return False
        log = group.raft.member.log  # under steady writes something is always on its way
        return self._give(group, first, log.last - log.committed)

    def _give(self, group: Group, node: NodeId, behind_max: int) -> bool:
        """Hand a group to a node that is up, stays, and lacks at most so much; say whether."""
        member = group.raft.member
        mine = [m for m in member.tracker.progress if group.nodes.get(m) == node]
        to = next((m for m in mine if m in group.state.membership.voters), None)
        if to is None or to == member.id or not self._ctx.peers.is_up(node):
            return False
        if member.tracker.progress[to].match + behind_max < member.log.last:
            return False
        # it still serves peers, but not for long
        if self._gossip_states().get(node) is Liveness.LEFT:
            return False
        self._busy(group.where)
        group.raft.transfer_leader(to)
        return True


def in_turn(group: Group) -> list[MemberId]:
    """Return the voters in the order in which they should lead.

    Each of a keyspace's nodes is the first of its share of groups.
    """
    voters = group.state.membership.voters
    by_node = sorted(voters, key=lambda member: group.nodes.get(member, NodeId("")))
    keyspace, number = group.where  # with the id the first node does not lead all small keyspaces
    first = (keyspace + number) % max(1, len(by_node))
    return by_node[first:] + by_node[:first]
