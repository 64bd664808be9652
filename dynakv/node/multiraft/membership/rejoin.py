"""Adding a member to a Raft group: a new replica, or one that has lost its state.

A member that may have lost its votes or acknowledged entries is stopped. It returns as follows, and
a new replica joins in the same way:

1. The node generates a new member ID and repeatedly asks the group's leader to admit it.
2. The leader adds the new ID as a learner.
3. The node deletes its rows of the group and receives the leader's state. It waits for step 2
   before it deletes anything, because that step proves that a majority works without it. If the
   group is marked as recovering, the mark is removed as soon as the old rows are gone.
4. When the learner has caught up, one joint configuration change promotes it to voter and
   removes the old member.

The procedure can restart at any point, because the leader decides each step from the configuration
alone. A node that restarts in the middle generates another ID, and the leader replaces the earlier
learner with it. Without a majority of the group, nothing happens until an operator accepts the loss
(`node/multiraft/repair/restart.py`).

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014), sections 4.2.1 and 4.3.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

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
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerResponse
from dynakv.node.messages.raft import RaftJoinRequest, RaftJoinResponse, RaftJoinResult
from dynakv.node.multiraft.group import GroupId, RaftGroup, encode_replacement
from dynakv.node.multiraft.host import RaftHost
from dynakv.node.multiraft.snapshot_transfer import GenerationCleanup
from dynakv.node.state.context import Context
from dynakv.node.state.tasks import RecoveryTask

_NOT_ADMITTED: Final = RaftJoinResult(admitted=False, replacements=())


class _JoinAttempt(Struct):
    """The progress of this node's attempt to join or rejoin one Raft group."""

    member: MemberId
    generation: int = 0  # The generation of the previous member's rows on disk.
    # The leader has added the new member. Until then, the old rows are kept.
    admitted: bool = False
    # The disk records that the previous member will never vote again.
    old_id_retired: bool = False


class MemberRejoin:
    """Handles both sides of joining a Raft group under a new member ID.

    It sends join requests for this node's new or damaged replicas, and admits other nodes to the
    groups that this node leads.
    """

    def __init__(self, ctx: Context, host: RaftHost) -> None:
        """Register with `host` to be notified of stopped members and of loaded learners."""
        self._ctx = ctx
        self._host = host
        self.cleanup = GenerationCleanup(ctx)
        self._attempts: dict[GroupId, _JoinAttempt] = {}
        self._retry_scheduled = False
        self._progress = RecoveryTask(ctx.tasks, "Raft groups that may have lost data")
        host.on_stopped = self._on_member_stopped
        host.on_learner = self._resume_learner

    # --- the joining node's side -------------------------------------------------------------

    def cancel(self, group_id: GroupId) -> None:
        """Stop trying to join a Raft group of which this node is no longer a replica."""
        self._attempts.pop(group_id, None)

    def pending_member_id(self, group_id: GroupId) -> int:
        """Return the new Raft member ID under which this node is waiting to rejoin a group, or 0.

        The result is 0 unless the previous member lost its state and the leader has not added the
        new one yet.
        """
        attempt = self._attempts.get(group_id)
        is_waiting = attempt is not None and attempt.old_id_retired and not attempt.admitted
        return attempt.member if attempt is not None and is_waiting else 0

    def old_generation(self, group_id: GroupId) -> int:
        """Return the generation in which a stopped member has its rows, or 0 if it is not known."""
        attempt = self._attempts.get(group_id)
        return 0 if attempt is None else attempt.generation

    def wait_as(self, group_id: GroupId, member: MemberId, callback: Callable[[], None]) -> None:
        """Make a stopped member join under the given ID. Call back when its old ID is retired."""
        attempt = self._attempts[group_id] = _JoinAttempt(member, self.old_generation(group_id))

        def on_written(_: object) -> None:
            attempt.old_id_retired = True
            callback()

        self._write_uninitialized_state(group_id, attempt, on_written)
        self._schedule_join_requests()

    def update_progress(self) -> None:
        """Update the task that shows the members that are recovering from a loss of data."""
        reasons = self._host.recovering()
        self._progress.update(
            reasons, next(iter(reasons.values()), ""), self._ctx.runtime.now.mono_ms
        )

    def _on_member_stopped(self, group_id: GroupId, generation: int) -> None:
        attempt = _JoinAttempt(MemberId(1 + self._ctx.runtime.random.getrandbits(63)), generation)
        self._attempts[group_id] = attempt
        if not self._retry_scheduled:
            self.update_progress()

        def on_written(_: object) -> None:
            attempt.old_id_retired = True

        # The old member must never vote again, even if the new one is never admitted.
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
        """Continue to join a Raft group in which this node became a learner before it restarted."""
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
        """Send join requests for a bounded number of Raft groups, and stop tracking finished joins.

        A group of which this node is no longer a replica is skipped until its rows are deleted or
        it is assigned here again.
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
        self.update_progress()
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
                self._host.waiting_peers.pop(group_id, None)
                self._reset_group(group_id, attempt, outcome.replacements)
            elif group is not None and group.state.uninitialized:
                group.update_members(outcome.replacements)

    def _reset_group(
        self, group_id: GroupId, attempt: _JoinAttempt, replacements: tuple[ReplacementMember, ...]
    ) -> None:
        """Persist this node's new Raft member ID, delete the old rows, and start the member.

        Once the new ID is on disk, the node can never vote under the old one again.
        """
        keyspace, group = group_id

        def on_written(_: object) -> None:
            keyspaces = [
                system_keyspace
                for system_keyspace in system_keyspaces(keyspace)
                if system_keyspace != state_keyspace_id
            ]
            self.cleanup.clear([keyspace, *keyspaces], group, start_member)

        def start_member() -> None:
            if self._attempts.get(group_id) is attempt:
                # The state row now prevents a start from local rows, and those rows are gone.
                self._ctx.store.unmark_raft_group(group_id)
                new_group = self._host.start_uninitialized(group_id, attempt.member)
                if new_group is not None:
                    new_group.bypass_cache = True
                    new_group.update_members(replacements)

        state_keyspace_id = state_keyspace(keyspace)
        self._write_uninitialized_state(group_id, attempt, on_written)

    # --- the leader's side -------------------------------------------------------------------

    def handle_join_request(
        self, sender: str, message: RaftJoinRequest, respond: Callable[[PeerResponse], None]
    ) -> None:
        """Serve a request to join Raft groups, or its query whether it was removed from them.

        For each group that this node leads, a join request causes the next configuration change:
        adding the sender as a learner, or promoting it.

        A request that includes applied indexes is a query from `MemberRemoval`. The response then
        says whether each member has been removed. Any member of the group can answer that.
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
            candidate = ReplacementMember(member, sender, message.incarnation)
            outcomes.append(self._handle_candidate((keyspace, number), candidate))
        respond(RaftJoinResponse(outcomes))

    def _handle_candidate(self, group_id: GroupId, candidate: ReplacementMember) -> RaftJoinResult:
        placement, group = self._host.placement(group_id[0]), self._host.groups.get(group_id)
        if placement is None:
            return _NOT_ADMITTED
        node = candidate.node
        is_replica = (
            group_id[1] < len(placement.replicas) and node in placement.replicas[group_id[1]]
        )
        if group is not None and group.is_leader:
            if is_replica and not self._ctx.peers[node].suspected_rollback:
                self._admit(group, candidate)
            admitted = candidate.member in members_of(group.state.membership)
            return RaftJoinResult(admitted, group.state.replacements)
        if group is not None and candidate.member in group.state.membership.voters:
            # A restarted group cannot elect a leader until its new voters have started.
            return RaftJoinResult(admitted=True, replacements=group.state.replacements)
        if is_replica and (group is None or group.leader is None):
            self._host.waiting_peers.setdefault(group_id, {})[node] = None
        return _NOT_ADMITTED

    def _reset_leader(self, group: RaftGroup) -> None:
        """Wake an idle Raft group and clear its leader, so that it can elect a new one.

        The group may still record the joining node as its leader, although that node has lost its
        state.
        """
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
