"""Membership changes of Raft groups: adding, replacing and removing members.

The layout says which nodes should be the replicas of a group. Three classes make the group's Raft
configuration match it, and each documents its own protocol:

* `MembershipReconciler` runs on the leader and removes members whose node is no longer a replica.
* `MemberRejoin` adds a new replica, or replaces a member that lost its state. It implements both
  the joining node's side and the leader's side.
* `MemberRemoval` runs on the removed node. It confirms the removal and deletes the group's rows.

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), sections 4.2.1 and 4.3.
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
from dynakv.node.multiraft.snapshot_transfer import GenerationCleanup
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.state.runtime import Runtime
from dynakv.node.state.topology import Topology

_Replicas = tuple[NodeId, ...]


class MembershipReconciler:
    """Removes members that the layout no longer lists from the groups that this node leads.

    A learner whose node is not a replica is removed immediately. A voter is removed only when every
    current replica is a voter, and a majority of the remaining voters have stored an empty entry
    that the leader proposed for this check. Without the check, the group could be left with members
    that are down or have lost their state, and could never commit again. A leader that has to be
    removed transfers leadership first, and its successor removes it.

    Keyspaces whose groups have never moved are skipped, with one exception. In every keyspace, the
    leader removes a learner that its node does not need. Another process may have requested that
    learner under the node's name, running on a copy of its directory, and exited since.

    Safety does not depend on this class, only on the Raft configuration. Two successive leaders
    with different layouts can at worst undo each other's changes.
    """

    def __init__(
        self, runtime: Runtime, topology: Topology, config: NodeConfig, host: RaftHost
    ) -> None:
        """Start polling if there are Raft groups. Polls are more frequent in a ring change."""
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
        """Return the groups that this node leads and whose members match the layout's replicas."""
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
        if not self._polling and _has_groups(self._topology):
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
        if not _has_groups(self._topology):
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
        """Return True if a majority of the remaining voters have stored the probe entry.

        If there is no probe entry from the current term, propose one and return False.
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


def _has_groups(topology: Topology) -> bool:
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
    """Return an inactive learner whose node still responds as a voter, or None if there is none.

    This never matches a real rejoin. If a node really lost its state, its voter was already
    inactive before the learner was added. A new learner counts as active until the next quorum
    check, and that check also clears the voter's activity flag.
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
    """Return the member to remove next, or None if no member can be removed at the moment."""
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


class _JoinAttempt(Struct):
    """The progress of this node's attempt to join or rejoin one group."""

    member: MemberId
    generation: int = 0  # The generation of the previous member's rows on disk.
    # The leader has added the new member. Until then, the old rows are kept.
    admitted: bool = False
    # It is recorded on disk that the previous member will never vote again.
    old_id_retired: bool = False


class MemberRejoin:
    """Joins groups under a new member ID, and admits such members to the groups that it leads.

    A member that may have lost its votes or acknowledged entries is stopped. It returns as follows,
    and a new replica joins in the same way:

    1. The node generates a new member ID and repeatedly asks the group's leader to admit it.
    2. The leader adds the new ID as a learner.
    3. The node deletes its rows of the group and receives the leader's state. It waits for step 2
       before it deletes anything, because that step proves that a majority works without it.
    4. When the learner has caught up, one joint configuration change promotes it to voter and
       removes the old member.

    The procedure can restart at any point, because the leader decides each step from the
    configuration alone. A node that restarts in the middle generates another ID, and the leader
    replaces the earlier learner with it. Without a majority of the group, nothing happens.
    """

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Register with `host` to be notified of stopped members and of loaded learners."""
        self._ctx = ctx
        self._host = host
        self.cleanup = GenerationCleanup(ctx)
        self._attempts: dict[GroupId, _JoinAttempt] = {}
        self._retry_scheduled = False
        host.on_stopped = self._on_member_stopped
        host.on_learner = self._resume_learner

    # --- the joining node's side -------------------------------------------------------------

    def cancel(self, group_id: GroupId) -> None:
        """Stop trying to join a group that the layout no longer assigns to this node."""
        self._attempts.pop(group_id, None)

    def pending_member_id(self, group_id: GroupId) -> int:
        """Return the new member ID that is waiting for admission after a loss of state, or 0."""
        attempt = self._attempts.get(group_id)
        is_waiting = attempt is not None and attempt.old_id_retired and not attempt.admitted
        return attempt.member if attempt is not None and is_waiting else 0

    def _on_member_stopped(self, group_id: GroupId, lost_state: bool, generation: int) -> None:
        attempt = _JoinAttempt(MemberId(1 + self._ctx.runtime.random.getrandbits(63)), generation)
        self._attempts[group_id] = attempt

        def on_written(_: object) -> None:
            attempt.old_id_retired = True

        # The old member must never vote again, even if the new one is never admitted.
        if lost_state:
            self._write_uninitialized_state(group_id, attempt, on_written)
        self._schedule_join_requests()

    def _write_uninitialized_state(
        self, group_id: GroupId, attempt: _JoinAttempt, callback: Callable[[object], None]
    ) -> None:
        incarnation = self._ctx.store.persisted.incarnation
        state = uninitialized_state(incarnation, attempt.member, attempt.generation)
        self._ctx.runtime.send_request(
            STORE, RaftWrite([GroupWrite(*group_id, state)]), 0, callback
        )

    def _resume_learner(self, group: RaftGroup) -> None:
        """Resume the join of a member that became a learner in an earlier run of this node."""
        self._attempts[group.id] = _JoinAttempt(group.raft.member.id, admitted=True)
        self._schedule_join_requests()

    def _schedule_join_requests(self) -> None:
        if not self._retry_scheduled:
            self._retry_scheduled = True
            ctx = self._ctx
            ctx.runtime.call_at(
                ctx.runtime.now.mono_ms + limits.raft.REJOIN_RETRY_TICKS * ctx.config.raft_tick_ms,
                self._send_join_requests,
            )

    def _send_join_requests(self) -> None:
        """Send join requests for a bounded number of groups, and drop the joins that are complete.

        A group that the layout no longer assigns to this node is skipped until its rows are deleted
        or it is assigned here again.
        """
        ctx, self._retry_scheduled = self._ctx, False
        pending: list[GroupId] = []
        for group_id, attempt in list(self._attempts.items()):
            group = self._host.groups.get(group_id)
            is_complete = group is not None and attempt.admitted and _is_voter(group)
            placement = self._host.placement(group_id[0])
            if is_complete or placement is None:
                del self._attempts[group_id]
                self._host.stopped.pop(group_id, None)
            elif placement.is_replica[group_id[1]]:
                pending.append(group_id)
        # An admitted member is included every time until it is a voter. The other groups rotate,
        # because some of them may be waiting for nodes that never return.
        admitted = [group_id for group_id in pending if self._attempts[group_id].admitted]
        others = [group_id for group_id in pending if not self._attempts[group_id].admitted]
        others = others[: max(1, limits.raft.REJOINS_MAX - len(admitted))]
        for group_id in others:
            self._attempts[group_id] = self._attempts.pop(group_id)
        by_peer: dict[NodeId, list[GroupId]] = {}
        for group_id in admitted + others:
            for node in ctx.topology.by_id[group_id[0]].replicas[group_id[1]]:
                if node != ctx.node_id and ctx.peers.is_up(node):
                    by_peer.setdefault(node, []).append(group_id)
        for node, group_ids in by_peer.items():
            members = [self._attempts[group_id].member for group_id in group_ids]
            request = RaftJoinRequest(
                [keyspace for keyspace, _ in group_ids],
                [group for _, group in group_ids],
                members,
                ctx.store.persisted.incarnation,
            )
            until_ms = ctx.runtime.now.mono_ms + ctx.config.raft_request_timeout_ms
            ctx.runtime.send_request(
                node, request, until_ms, partial(self._on_join_response, group_ids, members)
            )
        if self._attempts:
            self._schedule_join_requests()

    def _on_join_response(
        self, group_ids: list[GroupId], members: list[MemberId], response: object
    ) -> None:
        if not isinstance(response, RaftJoinResponse):
            return
        for group_id, member, outcome in zip(group_ids, members, response.results, strict=True):
            attempt = self._attempts.get(group_id)
            if attempt is None or attempt.member != member or not outcome.admitted:
                continue
            group = self._host.groups.get(group_id)
            if not attempt.admitted:
                attempt.admitted = True
                self._reset_group(group_id, attempt, outcome.replacements)
            elif group is not None and group.state.uninitialized:
                group.update_members(outcome.replacements)

    def _reset_group(
        self, group_id: GroupId, attempt: _JoinAttempt, replacements: tuple[ReplacementMember, ...]
    ) -> None:
        """Persist the new member ID, delete the group's old rows, and start the new member.

        Persisting the new ID retires the old one.
        """
        keyspace, group = group_id

        def on_written(_: object) -> None:
            keyspaces = [
                system_keyspace
                for system_keyspace in system_keyspaces(keyspace)
                if system_keyspace != states
            ]
            self.cleanup.clear([keyspace, *keyspaces], group, start_member)

        def start_member() -> None:
            if self._attempts.get(group_id) is attempt:
                new_group = self._host.start_uninitialized(group_id, attempt.member)
                if new_group is not None:
                    new_group.bypass_cache = True
                    new_group.update_members(replacements)

        states = state_keyspace(keyspace)
        self._write_uninitialized_state(group_id, attempt, on_written)

    # --- the leader's side -------------------------------------------------------------------

    def handle_join_request(
        self, sender: str, message: RaftJoinRequest, respond: Callable[[PeerResponse], None]
    ) -> None:
        """Serve a join request: advance each member's admission in the groups that this node leads.

        If the request has applied indexes, it comes from `MemberRemoval`, and the response says
        whether each member has been removed. Any member of the group can answer that.
        """
        outcomes = []
        applied = message.applied or [0] * len(message.groups)
        columns = zip(message.keyspaces, message.groups, message.members, applied, strict=True)
        for keyspace, number, member, applied_index in columns:
            # None if the keyspace was dropped in this iteration.
            placement = self._ctx.topology.by_id.get(keyspace)
            group = self._host.groups.get((keyspace, number)) if placement else None
            if applied_index:
                removed = group is not None and _was_removed(group, member, applied_index)
                newer = group is not None and group.state.applied > applied_index
                replacements = group.state.replacements if group is not None and newer else ()
                outcomes.append(
                    RaftJoinResult(admitted=False, replacements=replacements, removed=removed)
                )
                continue
            if group is not None and group.leader in (None, sender) and not group.is_leader:
                self._reset_leader(group)
            elif group is not None and placement is not None and placement.keyspace.initial_members:
                # A quiesced group would not notice that its leader is gone.
                self._host.activate(group.id)
            if placement is None or group is None or not group.is_leader:
                outcomes.append(RaftJoinResult(admitted=False, replacements=()))
                continue
            candidate = ReplacementMember(member, sender, message.incarnation)
            if (
                sender in placement.replicas[number]
                and not self._ctx.peers[sender].suspected_rollback
            ):
                self._admit(group, candidate)
            admitted = member in members_of(group.state.membership)
            outcomes.append(RaftJoinResult(admitted, group.state.replacements))
        respond(RaftJoinResponse(outcomes))

    def _reset_leader(self, group: RaftGroup) -> None:
        """Activate a group that may be quiesced with the joining node recorded as its leader."""
        self._host.activate(group.id)
        group.raft.forget_leader()

    def _admit(self, group: RaftGroup, candidate: ReplacementMember) -> None:
        """Propose the next configuration change for a joining member.

        Raft rejects the proposal while another change is pending. The node's next request retries
        it.
        """
        change = _next_change(group, candidate)
        if change is not None:
            self._host.schedule(group.id)
            if group.raft.propose_conf_change(change) is None:
                self._ctx.runtime.log_event(
                    "raft_member_replaced", group=group.id[1], node=candidate.node
                )


def _next_change(group: RaftGroup, candidate: ReplacementMember) -> ConfChange | None:
    """Return the next configuration change for a joining member, or None if none is due.

    A node never has more than one voter. The change that promotes the new member also removes the
    node's other members.
    """
    membership = group.state.membership
    if membership.joint:
        return None
    new_id, node = candidate.member, candidate.node
    former = [m for m in members_of(membership) if group.nodes.get(m) == node and m != new_id]
    if new_id not in members_of(membership):
        learners = [
            ConfChangeSingle(ConfChangeType.REMOVE, m) for m in former if m in membership.learners
        ]
        added = ConfChangeSingle(ConfChangeType.ADD_LEARNER, new_id)
        return ConfChange((*learners, added), context=encode_replacement(candidate))
    if new_id in membership.voters:
        return None
    member = group.raft.member
    progress = member.tracker.progress.get(new_id)
    match_index = 0 if progress is None else progress.match
    if not match_index or match_index + limits.raft.CAUGHT_UP_LAG_MAX < member.log.last:
        return None
    removed = [ConfChangeSingle(ConfChangeType.REMOVE, m) for m in former]
    return ConfChange((ConfChangeSingle(ConfChangeType.ADD_VOTER, new_id), *removed))


def _was_removed(group: RaftGroup, member: MemberId, applied: int) -> bool:
    """Return True if a member that has applied the log up to `applied` has since been removed."""
    state = group.state
    return state.applied >= applied and member not in members_of(state.membership)


def _is_voter(group: RaftGroup) -> bool:
    membership = group.state.membership
    return group.raft.member.id in membership.voters and not membership.joint


# The member ID in the state row while a group's rows are being deleted.
_PLACEHOLDER_MEMBER = MemberId(1)


class MemberRemoval:
    """Detects that this node's members have been removed, and then deletes their groups' rows.

    After the layout has moved a group away, the local member keeps participating, because the
    others may need its vote until they have durably applied its removal. For example, in a group of
    two, the remaining member can lose the commit index of the removal in a crash, and needs the
    other member to commit it again.

    The member's own log is therefore no proof of its removal. The proof is another member that has
    durably applied at least as many entries and does not list this member. Member IDs are never
    reused, so a member that is missing at a later index was removed. One such response is enough,
    even from a node whose directory was rolled back: all members apply the same entries up to any
    given index, and a node that was rolled back to before this member joined has applied too few
    entries to qualify.

    The node then deletes its rows of the group. Only after that may the group be placed on the node
    again, and `core/topology/transition.py` waits for it.

    The same query has two more uses. A member that was down while the others were replaced learns
    their new IDs from it. A member that was wrongly removed by a leader with an older layout learns
    of its removal, and rejoins under a new ID. That member may be quiesced and would notice
    nothing, so all groups send the query periodically, a few at a time.
    """

    def __init__(self, ctx: Context, host: RaftHost, rejoin: MemberRejoin) -> None:
        """Load the list of former groups whose rows an earlier run had not deleted yet."""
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
        """Record the groups that the current layout has moved away from this node.

        A directory that was rolled back may list a group as former although the node is a replica
        again. The rows of such a group are kept until its leader has readmitted the node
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
        if not self._polling and _has_groups(ctx.topology):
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
        if not _has_groups(self._ctx.topology):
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
        """Return the next few groups of the rotation."""
        start = self._rotation if self._rotation < len(groups) else 0
        self._rotation = start + limits.raft.REJOINS_MAX
        return groups[start : self._rotation]

    def _send_removal_queries(self, groups: list[RaftGroup]) -> None:
        """Ask the replicas of these groups whether the local members have been removed."""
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
        """Learn the current members' IDs, because messages from unknown IDs are dropped."""
        group = self._host.groups.get(group_id)
        if (
            replacements
            and group is not None
            and group.leader is None
            and group.raft.member.id == member
        ):
            group.update_members((*group.state.replacements, *replacements))

    def _handle_removal(self, group_id: GroupId, member: MemberId) -> None:
        """Delete a removed member's rows, or rejoin if this node is still a replica."""
        group = self._host.groups.get(group_id)
        if group is None or group.raft.member.id != member or group_id in self._deleting:
            return
        if group_id in self.former_groups:
            self._delete_group(group_id)
        else:
            self._host.stop_stale_members([(*group_id, member)], "it was removed from the group")

    def _delete_group(self, group_id: GroupId) -> None:
        """Delete all local rows of a group. If the node restarts in the middle, it starts over."""
        if self._ctx.topology.newest_epoch > self._ctx.topology.layout.epoch:
            return  # A newer layout may have moved the group back. The next poll checks again.
        keyspace, group = group_id
        self._deleting[group_id] = None
        self._rejoin.cancel(group_id)
        self._host.remove_group(group_id)
        states = state_keyspace(keyspace)
        others = [
            system_keyspace
            for system_keyspace in system_keyspaces(keyspace)
            if system_keyspace != states
        ]

        def on_written(_: object) -> None:
            keyspaces = [keyspace, *others, states]
            self._rejoin.cleanup.clear(keyspaces, group, partial(self._on_rows_deleted, group_id))

        state = uninitialized_state(self._ctx.store.persisted.incarnation, _PLACEHOLDER_MEMBER)
        self._ctx.runtime.send_request(
            STORE, RaftWrite([GroupWrite(*group_id, state)]), 0, on_written
        )

    def _on_rows_deleted(self, group_id: GroupId) -> None:
        ctx = self._ctx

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
    """Return True if the member has applied its own removal."""
    return group.raft.member.id not in members_of(group.state.membership)


def _assigned_groups(topology: Topology) -> dict[GroupId, None]:
    return {
        (keyspace, group): None
        for keyspace, placement in topology.by_id.items()
        for group in placement.raft_groups
    }
