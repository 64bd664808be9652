"""Leaving a Raft group: the node confirms its removal, and then deletes the group's rows.

After the layout (the cluster metadata) has moved a group away from this node, the local member
keeps participating. The remaining members may need its vote until they have durably applied its
removal. For example, in a group of two, the remaining member can lose the commit index of the
removal in a crash, and needs the other member to commit it again.

The member's own log is therefore no proof of its removal. The node sends a *removal query* to the
group's replicas instead. The proof is another member that has durably applied at least as many log
entries and does not list this member. Member IDs are never reused, so a member that is missing at a
later index was removed.

One such response is enough, even from a node whose data directory was rolled back. All members
apply the same entries up to any given index, and a node that was rolled back to before this member
joined has applied too few entries to qualify.

The node then deletes its rows of the group. Only after that may the group be placed on the node
again, and `core/topology/transition.py` waits for it.

The removal query has two more uses. A member that was down while the other members were replaced
learns their new IDs from it. A member that was wrongly removed by a leader with an older layout
learns of its removal, and rejoins under a new ID. That member may be idle with its timers stopped,
and would notice nothing, so all groups send the query periodically, a few at a time.
"""

from functools import partial

from dynakv import limits
from dynakv.core.raft.confchange import members_of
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
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.raft import RaftJoinRequest, RaftJoinResponse
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.membership.reconciler import has_raft_groups
from dynakv.node.multiraft.membership.rejoin import MemberRejoin
from dynakv.node.state.context import Context
from dynakv.node.state.topology import Topology

# The member ID in the state row while a group's rows are being deleted.
_PLACEHOLDER_MEMBER = MemberId(1)


class MemberRemoval:
    """Detects that this node has been removed from Raft groups, and then deletes their rows."""

    def __init__(self, ctx: Context, host: RaftHost, rejoin: MemberRejoin) -> None:
        """Load the Raft groups that moved away before a restart and still have rows here."""
        self._ctx = ctx
        self._host = host
        self._rejoin = rejoin
        self.former_groups: dict[GroupId, None] = {
            (keyspace, group): None
            for keyspace, group, _ in metadata.group_entries(
                ctx.store.persisted.metadata, metadata.FORMER_GROUP
            )
            if keyspace in ctx.topology.by_id and ctx.topology.by_id[keyspace].raft
        }
        self._deleting: dict[GroupId, None] = {}
        self._assigned = _assigned_groups(ctx.topology)
        self._polling = False
        self._rotation = 0  # The position in the rotation of groups that send a removal query.
        ctx.topology.subscribe(self._on_layout_change)
        self._on_layout_change()

    def _on_layout_change(self) -> None:
        """Record the Raft groups that new cluster metadata has moved away from this node.

        A data directory that was rolled back may list a group as moved away although the node is a
        replica again. The rows of such a group are kept until its leader has readmitted the node
        (`MemberRejoin`).
        """
        ctx = self._ctx
        assigned, before = _assigned_groups(ctx.topology), self._assigned
        self._assigned = assigned
        self.former_groups |= {group_id: None for group_id in before if group_id not in assigned}
        self.former_groups = {
            group_id: None
            for group_id in self.former_groups
            if group_id[0] in ctx.topology.by_id
            and (group_id not in assigned or group_id in self._deleting)
        }
        for keyspace, group in self.former_groups:
            if (keyspace, group) not in self._deleting:
                self._host.loader.load(ctx.topology.by_id[keyspace], [group])
        if not self._polling and has_raft_groups(ctx.topology):
            self._polling = True
            self._schedule_poll()

    def _schedule_poll(self) -> None:
        ctx = self._ctx
        retry_ms = limits.raft.REJOIN_RETRY_TICKS * ctx.config.raft_tick_ms
        urgent = self.former_groups or ctx.topology.layout.change is not None
        ctx.runtime.call_at(
            ctx.runtime.now.mono_ms + (retry_ms if urgent else ctx.config.raft_balance_ms),
            self._poll,
        )

    def _poll(self) -> None:
        if not has_raft_groups(self._ctx.topology):
            self._polling = False
            return
        self._schedule_poll()
        groups = self._host.groups
        for group_id in [
            former_id for former_id in self.former_groups if former_id not in self._deleting
        ]:
            # The other members have no use for a stopped or uninitialized member, so its rows can
            # be deleted without a query. A group that is neither running nor stopped is still being
            # loaded.
            group = groups.get(group_id)
            if group_id in self._host.stopped if group is None else group.state.uninitialized:
                self._delete_group(group_id)
        initialized = [group for group in groups.values() if not group.state.uninitialized]
        possibly_removed = [
            g
            for g in initialized
            if g.leader is None or g.id in self.former_groups or _has_applied_own_removal(g)
        ]
        self._send_removal_queries(self._next_in_rotation(possibly_removed or initialized))

    def _next_in_rotation(self, groups: list[RaftGroup]) -> list[RaftGroup]:
        """Return the next few of `groups`, so that repeated calls cycle through all of them."""
        start = self._rotation if self._rotation < len(groups) else 0
        self._rotation = start + limits.raft.REJOINS_MAX
        return groups[start : self._rotation]

    def _send_removal_queries(self, groups: list[RaftGroup]) -> None:
        """Ask the replicas of these Raft groups whether this node has been removed from them."""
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
        for node, peer_groups in by_peer.items():
            request = RaftJoinRequest(
                [group.id[0] for group in peer_groups],
                [group.id[1] for group in peer_groups],
                [group.raft.member.id for group in peer_groups],
                ctx.store.persisted.incarnation,
                [group.state.applied for group in peer_groups],
            )
            until_ms = ctx.runtime.now.mono_ms + ctx.config.raft_request_timeout_ms
            ctx.runtime.send_request(
                node, request, until_ms, partial(self._on_query_response, request)
            )

    def _on_query_response(self, request: RaftJoinRequest, response: object) -> None:
        if isinstance(response, RaftJoinResponse):
            columns = zip(
                request.keyspaces, request.groups, request.members, response.results, strict=True
            )
            for keyspace, group, member, outcome in columns:
                if outcome.removed:
                    self._handle_removal((keyspace, group), member)
                else:
                    self._learn_members((keyspace, group), member, outcome.replacements)

    def _learn_members(
        self, group_id: GroupId, member: MemberId, replacements: tuple[ReplacementMember, ...]
    ) -> None:
        """Record the Raft member IDs that a peer reported, if the group has no known leader.

        Messages from unknown IDs are dropped, so this node could otherwise never hear from a leader
        that joined while it was down.
        """
        group = self._host.groups.get(group_id)
        if (
            replacements
            and group is not None
            and group.leader is None
            and group.raft.member.id == member
        ):
            group.update_members((*group.state.replacements, *replacements))

    def _handle_removal(self, group_id: GroupId, member: MemberId) -> None:
        """Handle removal from a Raft group: delete its rows, or rejoin if still a replica."""
        group = self._host.groups.get(group_id)
        if group is None or group.raft.member.id != member or group_id in self._deleting:
            return
        if group_id in self.former_groups:
            self._delete_group(group_id)
        else:
            self._host.stop_stale_members(
                [(*group_id, member)], "this replica was removed from the Raft group"
            )

    def _delete_group(self, group_id: GroupId) -> None:
        """Delete all local rows of a group. If the node restarts in the middle, it starts over."""
        if self._ctx.topology.newest_epoch > self._ctx.topology.layout.epoch:
            return  # A newer layout may have moved the group back. The next poll checks again.
        keyspace, group = group_id
        self._deleting[group_id] = None
        self._rejoin.cancel(group_id)
        self._host.remove_group(group_id)
        state_keyspace_id = state_keyspace(keyspace)
        other_keyspaces = [
            system_keyspace
            for system_keyspace in system_keyspaces(keyspace)
            if system_keyspace != state_keyspace_id
        ]

        def on_written(_: object) -> None:
            keyspaces = [keyspace, *other_keyspaces, state_keyspace_id]
            self._rejoin.cleanup.clear(keyspaces, group, partial(self._on_rows_deleted, group_id))

        state = uninitialized_state(self._ctx.store.persisted.incarnation, _PLACEHOLDER_MEMBER)
        self._ctx.runtime.send_request(
            STORE, RaftWrite([GroupWrite(*group_id, state)]), 0, on_written
        )

    def _on_rows_deleted(self, group_id: GroupId) -> None:
        ctx = self._ctx
        ctx.store.unmark_raft_group(group_id)

        def on_marker_deleted(_: object) -> None:
            del self._deleting[group_id]
            self.former_groups.pop(group_id, None)
            # Allow this only now, so that the group cannot start while its rows are being deleted.
            self._host.loader.allow_reload(group_id)
            ctx.metrics.groups_handed_off += 1
            # The group has moved back in the meantime.
            if group_id in _assigned_groups(ctx.topology):
                self._host.loader.load(ctx.topology.by_id[group_id[0]], [group_id[1]])

        ctx.runtime.send_request(
            STORE,
            PutMetadata({metadata.group_key(metadata.FORMER_GROUP, *group_id): None}),
            0,
            on_marker_deleted,
        )


def _has_applied_own_removal(group: RaftGroup) -> bool:
    """Return True if the local Raft member is missing from its own applied configuration."""
    return group.raft.member.id not in members_of(group.state.membership)


def _assigned_groups(topology: Topology) -> dict[GroupId, None]:
    return {
        (keyspace, group): None
        for keyspace, placement in topology.by_id.items()
        for group in placement.raft_groups
    }
