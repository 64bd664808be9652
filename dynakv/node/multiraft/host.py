"""The driver of all Raft groups on a node. They share ticks, peer messages and disk writes.

Each iteration of the node's event loop ends with `RaftHost.flush`. Every group that has work
proposes its queued commands, starts a ReadIndex round for its queued reads, and produces a `Ready`
(its pending work, as in etcd). The writes of all groups are combined into one `RaftWrite`, so one
fsync serves them all. Messages that may be sent before that write are sent immediately. Votes and
followers' responses wait until the write is durable, because Raft requires state to be persisted
before it is reported. The messages of all groups for one peer are sent as one batch per iteration.

Only active groups are ticked. A leader whose group has been idle for a while *quiesces* it, as in
CockroachDB: the leader stops its timers and notifies its followers, and the followers that are up
to date stop their timers too. A quiesced group becomes active again when it receives a message, or
when its leader's node appears to be down. A leader does not stay quiesced while a majority of its
voters appears to be down, so it steps down as an active leader would.
"""

from collections import Counter
from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.raft.messages import MemberId, Message, MessageType, Refusal
from dynakv.core.statemachine.schema import data_keyspace
from dynakv.core.statemachine.state_hash import StateHash
from dynakv.core.statemachine.write_batch import GroupWrite, RaftWrite, RaftWriteResult
from dynakv.core.topology.layout import Layout, NodeId, majority
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.raft import RaftBatchRequest, RaftBatchResponse, RaftResponse, TermAck
from dynakv.node.multiraft.batching import ProposalBatcher
from dynakv.node.multiraft.compaction import LogCompaction
from dynakv.node.multiraft.full_disks import strip_entries_if_disk_full
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.leadership import GossipStates, LeaderBalancer, preferred_leaders
from dynakv.node.multiraft.snapshot import snapshots_to_abort
from dynakv.node.multiraft.startup import FIRST_INDEX, JOINING_REASON, GroupLoader
from dynakv.node.multiraft.transport import (
    PeerIncarnations,
    RaftTransport,
    StaleMembers,
    has_lost_entries,
)
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class RaftHost:
    """Runs this node's replica (member) of each Raft group: its ticks, messages and disk writes."""

    def __init__(self, ctx: Context, gossip_states: GossipStates) -> None:
        """Create the host, and start to load the Raft groups of which this node is a replica."""
        self._ctx = ctx
        self.groups: dict[GroupId, RaftGroup] = {}
        # The members that have stopped, each with the reason.
        self.stopped: dict[GroupId, str] = {}
        # The peers that wait to be admitted to each group, recorded while no leader is known.
        self.waiting_peers: dict[GroupId, dict[str, None]] = {}
        # The next two count events since the process started, by keyspace ID.
        self.elections_won: Counter[int] = Counter()
        self.leader_changes: Counter[int] = Counter()
        self.on_leader_change: Callable[[GroupId], None] = _do_nothing
        # Called with the sender, the group and the message when a leader announces a snapshot.
        self.on_snapshot: Callable[[str, RaftGroup, Message], None] = _do_nothing
        self.on_snapshot_installed: Callable[[RaftGroup], None] = _do_nothing
        # Called with the group of a stopped member, and with the generation of its rows on disk.
        self.on_stopped: Callable[[GroupId, int], None] = _do_nothing
        # Called for each loaded group whose log is not empty.
        self.on_loaded: Callable[[RaftGroup], None] = _do_nothing
        # Called for each loaded member that became a learner in an earlier run of this node.
        self.on_learner: Callable[[RaftGroup], None] = _do_nothing
        # Called when a member has applied the command that starts a consistency check.
        self.on_check: Callable[[RaftGroup, StateHash], None] = _do_nothing
        self._leaders: dict[GroupId, NodeId | None] = {}
        self._scheduled: dict[GroupId, None] = {}
        self._active: dict[GroupId, None] = {}
        self._transport = RaftTransport(
            ctx.runtime, ctx.store, ctx.config, self.groups, self.schedule, self.stop_stale_members
        )
        # The quiesce notifications of this iteration, each with the sending node and its term.
        self._quiesce_requests: dict[GroupId, tuple[str, int]] = {}
        self._tick_scheduled = False
        self.loader = GroupLoader(ctx, self._add_group, self._record_stopped)
        self._incarnations = PeerIncarnations(ctx)
        self.batcher = ProposalBatcher(ctx.runtime, ctx.config, self.groups)
        self.compaction = LogCompaction(ctx, self.groups)
        self._poll_scheduled = False
        self._balance_at_ms = ctx.runtime.now.mono_ms + ctx.config.raft_balance_ms
        self.leadership = LeaderBalancer(ctx, gossip_states, self.groups, self.schedule)
        self._layout: Layout | None = None
        self._apply_layout()

    def is_loaded(self) -> bool:
        """Return True if no Raft group assigned to this node is still to be loaded from disk.

        A group that could not be started counts as loaded.
        """
        return self._layout is self._ctx.topology.layout and not self.loader.in_progress

    def recovering(self) -> dict[GroupId, str]:
        """Return the groups for which `is_recovering` is true, each with the reason."""
        reasons = self.stopped | self._ctx.store.raft_recovering
        return {key: reason for key, reason in reasons.items() if self.is_recovering(key)}

    def is_recovering(self, group_id: GroupId) -> bool:
        """Return True if this replica of a group may have lost data, and is not a voter again yet.

        A replica that a ring change adds or removes has lost nothing.
        """
        placement, group = self.placement(group_id[0]), self.groups.get(group_id)
        reason = self._ctx.store.raft_recovering.get(group_id, self.stopped.get(group_id))
        if reason is None or placement is None or not placement.is_replica[group_id[1]]:
            return False
        if group is not None and group.raft.member.id in group.state.membership.voters:
            return False
        return not placement.is_joining(group_id[1], self._ctx.node_id)

    def placement(self, keyspace: int) -> Placement | None:
        """Return the placement of the Raft keyspace with this ID, or None if there is none."""
        placement = self._ctx.topology.by_id.get(keyspace)
        return placement if placement is not None and placement.raft else None

    def schedule(self, group_id: GroupId) -> None:
        """Mark a Raft group as having work for the next `flush`, and wake it if it is quiesced."""
        if group_id in self.groups:
            self._scheduled[group_id] = None
            self.activate(group_id)

    def process(self, group_id: GroupId) -> None:
        """Mark a Raft group as having work for the next `flush`, but do not resume its timers."""
        if group_id in self.groups:
            self._scheduled[group_id] = None

    def activate(self, group_id: GroupId) -> None:
        """Resume the heartbeat and election timers of a Raft group that stopped them while idle."""
        if group_id in self._active:
            return
        group = self.groups[group_id]
        if not group.failed:
            group.raft.unquiesce()
            group.idle_ticks = 0
            self._active[group_id] = None
            self._schedule_tick()

    def is_quiesced(self, group_id: GroupId) -> bool:
        """Return True if a Raft group's timers are stopped, as it is idle or not running here."""
        return group_id not in self._active

    def _add_group(self, group: RaftGroup) -> None:
        group_id = group.id
        self.groups[group_id] = group
        self._active[group_id] = None
        self._schedule_tick()
        member = group.raft.member
        if member.log.last > FIRST_INDEX:
            self.on_loaded(group)
        if member.id in group.state.membership.learners:
            self.on_learner(group)
        campaigns_first = (
            member.log.last == FIRST_INDEX
            and member.id == preferred_leaders(group, self._ctx.topology)[0]
        )
        if campaigns_first or (len(group.nodes) == 1 and not group.state.uninitialized):
            group.raft.campaign()  # A new group need not wait for an election timeout.
        self._scheduled[group_id] = None

    # --- peers -------------------------------------------------------------------------------

    def handle_batch(
        self,
        sender: str,
        batch: RaftBatchRequest,
        respond: Callable[[RaftResponse | PeerFailure], None],
    ) -> None:
        """Deliver a peer's batch of Raft messages to the local members, and acknowledge it."""
        if self._ctx.peers[sender].suspected_rollback:
            respond(PeerFailure(FailureReason.RECOVERING))
            return
        from_initial, stale = self._classify_senders(sender, batch)
        for keyspace, positions in from_initial.items():
            if self._incarnations.is_stale(keyspace, sender, batch.incarnation):
                stale += positions
            deliver = partial(self._deliver, sender, batch, positions)
            self._incarnations.run_if_bound(keyspace, sender, batch.incarnation, deliver)
        for keyspace, number, term in batch.quiesced:
            self._quiesce_requests[keyspace, number] = (sender, term)
        stale_members = [
            (batch.keyspaces[i], batch.groups[i], batch.messages[i].sender) for i in stale
        ]
        respond(RaftBatchResponse(stale_members))

    def _classify_senders(
        self, sender: str, batch: RaftBatchRequest
    ) -> tuple[dict[int, list[int]], list[int]]:
        """Sort a peer's Raft messages by the kind of member that sent them, and deliver one kind.

        A message counts only if its sender still has the data directory (incarnation) in which it
        stored its votes. For a member that joined after the group was created, the group's state
        records that incarnation, so its messages are checked and delivered here. For an initial
        member, the caller has to check it with `PeerIncarnations`.

        Returns:
            The positions in `batch` of the messages from initial members, by keyspace, and the
            positions of the messages from initial members that have been removed.
        """
        from_initial: dict[int, list[int]] = {}
        from_replacements: list[int] = []
        from_removed: list[int] = []
        for position, group_id in enumerate(zip(batch.keyspaces, batch.groups, strict=True)):
            group = self.groups.get(group_id)
            member = batch.messages[position].sender
            if group is None or group.nodes.get(member) != sender:
                if group is not None and group.initial_members.get(member) == sender:
                    from_removed.append(position)
                elif group is not None and batch.messages[position].term > group.raft.member.term:
                    self.activate(group_id)  # The group may have been restarted without this node.
                # Drop the message. The group is not loaded, or the sender is not a member.
                continue
            if member not in group.incarnations:
                from_initial.setdefault(group_id[0], []).append(position)
            elif group.incarnations[member] == batch.incarnation:
                from_replacements.append(position)
        self._deliver(sender, batch, from_replacements)
        return from_initial, from_removed

    def term_ack(self, group_id: GroupId) -> TermAck | None:
        """Return the current Raft term and the ID of this node's member of a group, or None.

        The node attaches this acknowledgement to a read that it forwards, and the leader counts it
        like a heartbeat response. The result is None if no member of the group is running here.
        """
        group = self.groups.get(group_id)
        if group is None or group.failed:
            return None
        member = group.raft.member
        return TermAck(member.id, member.term, self._ctx.store.persisted.incarnation)

    def is_valid_term_ack(self, sender: str, group: RaftGroup, term_ack: TermAck) -> bool:
        """Return True if the Raft term attached to a forwarded read may count towards a quorum.

        The sending node must host the member that acknowledged the term, and must still have the
        data directory in which that member stored its votes.
        """
        if group.nodes.get(term_ack.member) != sender or self._ctx.peers[sender].suspected_rollback:
            return False
        if term_ack.member in group.incarnations:
            return group.incarnations[term_ack.member] == term_ack.incarnation
        return self._incarnations.is_bound(group.id[0], sender, term_ack.incarnation)

    def _deliver(self, sender: str, batch: RaftBatchRequest, positions: list[int]) -> None:
        """Pass the Raft messages at the given positions of a peer's batch to their groups."""
        for position in positions:
            group = self.groups.get((batch.keyspaces[position], batch.groups[position]))
            message = batch.messages[position]
            if group is None or group.nodes.get(message.sender) != sender:
                continue  # The group changed while the sender's incarnation was being persisted.
            if message.to == group.raft.member.id:
                if has_lost_entries(group, message):
                    self._stop_member(
                        group, "this replica is missing log entries that it had acknowledged"
                    )
                    continue
                message = strip_entries_if_disk_full(self._ctx, group, message)
                self.schedule(group.id)
                if message.snapshot is not None and message.kind is MessageType.SNAPSHOT:
                    self.on_snapshot(sender, group, message)
                elif group.raft.step(message) is Refusal.INVALID_MESSAGE:
                    self._incarnations.log_invalid_message(sender)

    def _quiesce_follower(self, group_id: GroupId, leader: str, term: int) -> None:
        """Stop an idle follower's election timer at its leader's request, if it is up to date."""
        group = self.groups.get(group_id)
        if group is None:
            return
        if group.leader == leader and group.raft.member.term == term and group.raft.can_quiesce():
            self._active.pop(group_id, None)

    # --- the end of an iteration -------------------------------------------------------------

    def flush(self) -> None:
        """Process all Raft groups that have work, combine their disk writes, and send messages.

        The node calls this at the end of each iteration of its event loop.
        """
        if self._ctx.topology.layout is not self._layout:
            self._apply_layout()
        self._scheduled |= self.batcher.begin_iteration()
        if self._scheduled:
            self._process_scheduled()
        if self._quiesce_requests:
            requests, self._quiesce_requests = self._quiesce_requests, {}
            for group_id, (leader, term) in requests.items():
                self._quiesce_follower(group_id, leader, term)
        self._transport.flush()

    def _process_scheduled(self) -> None:
        ctx = self._ctx
        time = make_timestamp(ctx.clock.wall_now_ms()) if ctx.clock.monitor.ever_in_sync else 0
        writes: dict[GroupId, GroupWrite] = {}
        while self._scheduled:
            scheduled, self._scheduled = self._scheduled, {}
            for group_id in scheduled:
                group = self.groups[group_id]
                self._submit_queued(group, time)
                write = group.process_readies(self._transport.send)
                if write is not None:
                    assert group_id not in writes
                    writes[group_id] = write
                self._check_leader_change(group)
        if writes:
            on_written = partial(self._on_written, list(writes))
            ctx.runtime.send_request(STORE, RaftWrite(list(writes.values())), 0, on_written)

    def _submit_queued(self, group: RaftGroup, time: int) -> None:
        """Submit a group's queued reads to Raft, and its commands unless they have to wait."""
        if group.has_queued_commands:
            if self.batcher.is_open or not group.is_leader:
                group.propose_queued(time, self._ctx.clock.writer)
                if group.has_commands_in_flight:
                    self.batcher.add_to_batch(group.id)
            else:
                self.batcher.defer(group.id)
        if group.has_queued_reads:
            group.start_read_round()

    def _on_written(self, group_ids: list[GroupId], response: object) -> None:
        assert isinstance(response, RaftWriteResult)
        for group_id, outcome in zip(group_ids, response.groups, strict=True):
            group = self.groups.get(group_id)
            if group is None:
                continue  # The keyspace was dropped during the write.
            if not group.bypass_cache:
                keyspace = data_keyspace(group_id[0], outcome.state.generation)
                for key, row in outcome.rows.items():
                    self._ctx.store.cache.apply_write(keyspace, key, row)
            generation, state_hash = group.state.generation, group.state_hash
            group.handle_write_result(outcome, self._transport.send)
            if group.state.generation != generation:
                self.on_snapshot_installed(group)
            if group.state_hash is not state_hash and group.state_hash is not None:
                self.on_check(group, group.state_hash)
            self.compaction.compact(group)
            self._scheduled[group_id] = None

    def _stop_member(self, group: RaftGroup, reason: str) -> None:
        """Stop a local Raft member that has lost state or has been removed."""
        self._unload(group.id)
        self._record_stopped(group.id, reason, group.state.generation)

    def _record_stopped(self, group_id: GroupId, reason: str, generation: int = 0) -> None:
        self.stopped[group_id] = reason
        if reason != JOINING_REASON:
            self._ctx.runtime.log_event("raft_group_stopped", group=group_id[1], reason=reason)
        self.on_stopped(group_id, generation)

    def handle_data_loss(self, reason: str) -> None:
        """Stop the local Raft members, because this node's disk has lost acknowledged writes.

        Members that have not received any state yet keep running, because they had nothing to lose.
        """
        for group_id in self.loader.cancel_all():
            self._record_stopped(group_id, reason)
        for group in list(self.groups.values()):
            if not group.state.uninitialized:
                self._stop_member(group, reason)

    def mark_recovering(self, group: RaftGroup, reason: str) -> None:
        """Stop a member whose rows cannot be trusted, so that it rejoins with a new copy."""
        self._ctx.store.mark_raft_group(group.id, reason)
        self._stop_member(group, reason)

    def start_uninitialized(self, group_id: GroupId, member: MemberId) -> RaftGroup | None:
        """Start an empty Raft member that will get its state from the leader, and return it.

        Return None if the keyspace was dropped.
        """
        self.loader.start_uninitialized(group_id, member)
        return self.groups.get(group_id)

    def remove_group(self, group_id: GroupId) -> None:
        """Unload a group that has moved to other nodes, so that its rows can be deleted."""
        self._unload(group_id)
        self.stopped.pop(group_id, None)
        self.waiting_peers.pop(group_id, None)

    def _unload(self, group_id: GroupId) -> None:
        group = self.groups.pop(group_id, None)
        if group is not None:
            group.stop()
        self._active.pop(group_id, None)
        self._scheduled.pop(group_id, None)
        self._leaders.pop(group_id, None)
        self.leadership.remove_group(group_id)

    def _check_leader_change(self, group: RaftGroup) -> None:
        leader = group.leader
        if self._leaders.get(group.id) != leader:
            self._leaders[group.id] = leader
            self.leadership.handle_leader_change(group)
            if leader is not None:
                self.leader_changes[group.id[0]] += 1
                self.elections_won[group.id[0]] += leader == self._ctx.node_id
                self.waiting_peers.pop(group.id, None)
                self.on_leader_change(group.id)

    def stop_stale_members(self, stale: StaleMembers, reason: str) -> None:
        """Stop local Raft members that a peer reports as removed or as having lost their data.

        A removal is expected if the group has moved to other nodes, and `MemberRemoval` then
        deletes the member. A node with an outdated layout cannot tell whether the group has moved,
        so it waits for the peer to repeat the report. The peer drops its messages meanwhile.
        """
        topology = self._ctx.topology
        if topology.newest_epoch > topology.layout.epoch:
            return
        for keyspace, number, member in stale:
            group, placement = self.groups.get((keyspace, number)), self.placement(keyspace)
            if group is None or placement is None or not placement.is_replica[number]:
                continue
            if group.raft.member.id == member:
                self._stop_member(group, reason)

    # --- time --------------------------------------------------------------------------------

    def _schedule_tick(self) -> None:
        if not self._tick_scheduled:
            self._tick_scheduled = True
            ctx = self._ctx
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.raft_tick_ms, self._tick)

    def _tick(self) -> None:
        self._tick_scheduled = False
        for group_id in list(self._active):
            group = self.groups[group_id]
            if group.is_leader and group.is_idle and group.raft.can_quiesce():
                group.idle_ticks += 1
                if group.idle_ticks >= limits.raft.QUIESCE_TICKS and self._is_quorum_up(group):
                    self._quiesce_leader(group)
                    continue
            group.raft.tick()
            if self.leadership.should_campaign_early(group):
                group.raft.campaign()
            self._scheduled[group_id] = None
        snapshots = {
            (active_id, to): snapshot
            for active_id in self._active
            for to, snapshot in self.groups[active_id].outgoing_snapshots.items()
        }
        idle_ms_max = limits.raft.SNAPSHOT_IDLE_TICKS * self._ctx.config.raft_tick_ms
        bytes_max = int(self._ctx.config.raft_memory_bytes_max * limits.raft.SNAPSHOTS_MEMORY_SHARE)
        for group_id, member in snapshots_to_abort(
            snapshots, self._ctx.runtime.now.mono_ms - idle_ms_max, bytes_max
        ):
            self.groups[group_id].end_outgoing_snapshot(member, failed=True)
        self._scheduled |= dict.fromkeys(self.compaction.enforce_total_limit())
        if self._active:
            self._schedule_tick()

    def _is_quorum_up(self, group: RaftGroup) -> bool:
        ctx, voters = self._ctx, group.state.membership.voters
        nodes = (group.nodes.get(voter, "") for voter in voters)
        up = sum(node == ctx.node_id or ctx.peers.is_up(node) for node in nodes)
        return up >= majority(len(voters))

    def _quiesce_leader(self, group: RaftGroup) -> None:
        group.outgoing_snapshots = {}  # All followers are up to date.
        del self._active[group.id]
        self._transport.announce_quiesce(group)

    def _schedule_poll(self) -> None:
        if not self._poll_scheduled:
            self._poll_scheduled = True
            ctx = self._ctx
            poll_ms = limits.raft.POLL_TICKS * ctx.config.raft_tick_ms
            wait_ms = min(poll_ms, ctx.config.raft_balance_ms)
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + wait_ms, self._poll)

    def _poll(self) -> None:
        """Wake idle groups whose leader or quorum is down, compact logs and balance leaders."""
        ctx = self._ctx
        self._poll_scheduled = False
        if any(placement.raft for placement in ctx.topology.by_id.values()):
            self._schedule_poll()
        if not all(ctx.peers.is_up(peer) for peer in ctx.peers.ids):
            for group_id, group in self.groups.items():
                leader = group.leader
                if leader == ctx.node_id:
                    if not self._is_quorum_up(group):
                        self.activate(group_id)
                elif not (leader and ctx.peers.is_up(leader)):
                    self.activate(group_id)
        self._scheduled |= dict.fromkeys(self.compaction.discard_old_entries())
        # Followers send each other no Raft messages, so they bind each other only here.
        self._incarnations.bind_known_peers()
        if ctx.runtime.now.mono_ms >= self._balance_at_ms:
            self._balance_at_ms = ctx.runtime.now.mono_ms + ctx.config.raft_balance_ms
            self.leadership.balance()

    # --- layout ------------------------------------------------------------------------------

    def _apply_layout(self) -> None:
        """Unload the groups of dropped keyspaces, and load the groups that are new to this node."""
        ctx = self._ctx
        self._layout = ctx.topology.layout
        for group_id in [
            loaded_id for loaded_id in self.groups if self.placement(loaded_id[0]) is None
        ]:
            self._unload(group_id)
        for group_id in [key for key in self.waiting_peers if self.placement(key[0]) is None]:
            del self.waiting_peers[group_id]
        for keyspace in [key for key in self.leader_changes if self.placement(key) is None]:
            del self.leader_changes[keyspace], self.elections_won[keyspace]
        self._incarnations.remove_dropped_keyspaces()
        for placement in list(ctx.topology.by_id.values()):
            if placement.raft:
                self.loader.load(placement, placement.raft_groups)
                self._schedule_poll()


def _do_nothing(*_: object) -> None:
    """Do nothing. This is the default for a callback that has not been set."""
