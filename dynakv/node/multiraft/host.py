"""The Raft groups of one node: their turns, their ticks, their frames, their one transaction.

A turn ends with `flush`: each busy group hands its commands and reads to its core, takes a Ready,
and all writes of the turn are one `RaftWrite`, so one fsync serves every group. What may leave
before that leaves at once; votes and answers of followers wait for the reply of STORE ("persisted
before sent"). Everything for one peer is one message a turn, in columns, whatever groups it is of.

Only groups in which something goes on are ticked (`_awake`). A leader whose group has been idle for
a while tells its followers, and those who hold everything as well stop counting with it. Whoever
hears anything of a sleeping group wakes it, and so does the loss of its leader's node.
"""

from collections.abc import Callable
from functools import partial

from dynakv import limits
from dynakv.core.hlc import make_timestamp
from dynakv.core.raft.messages import MemberId, Message, MessageType, Refusal
from dynakv.core.statemachine.schema import data_keyspace
from dynakv.core.statemachine.write_batch import GroupWrite, RaftWrite, RaftWriteResult
from dynakv.core.topology.layout import Layout, NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import FailureReason, PeerFailure
from dynakv.node.messages.raft import RaftBatchRequest, RaftBatchResponse, RaftResponse, TermAck
from dynakv.node.multiraft.flow_control import RaftLogs, RaftWaves, affordable
from dynakv.node.multiraft.group import Group, Where
from dynakv.node.multiraft.leadership import GossipStates, RaftLeadership, in_turn
from dynakv.node.multiraft.snapshot import outdated
from dynakv.node.multiraft.startup import FIRST_INDEX, NEWCOMER, RaftLoading
from dynakv.node.multiraft.transport import RaftFrames, RaftPeers, Strangers, lost_entries
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class Consensus:
    """The members that this node has, by (keyspace id, group)."""

    def __init__(self, ctx: Context, gossip_states: GossipStates) -> None:
        """Begin to load the groups that the layout gives this node."""
        self._ctx = ctx
        self.groups: dict[Where, Group] = {}
        self.stopped: dict[Where, str] = {}  # members that take part no more, and why
        self.on_leader: Callable[[Where], None] = _nobody
        self.on_snapshot: Callable[[str, Group, Message], None] = _nobody
        self.on_installed: Callable[[Group], None] = _nobody
        # With whether it forgot, or met damage, and the generation of what it holds.
        self.on_stopped: Callable[[Where, bool, int], None] = _nobody
        self.on_loaded: Callable[[Group], None] = _nobody  # of groups that hold something
        self.on_learner: Callable[[Group], None] = _nobody  # of a former life of this node
        self._leaders: dict[Where, NodeId | None] = {}
        self._busy: dict[Where, None] = {}
        self._awake: dict[Where, None] = {}
        self._frames = RaftFrames(
            ctx.runtime, ctx.store, ctx.config, self.groups, self.busy, self.end_members
        )
        self._told_to_sleep: dict[Where, tuple[str, int]] = {}  # in this turn, by whom and its term
        self._ticking = False
        self.loading = RaftLoading(ctx, self._loaded, self._stays_out)
        self._peers = RaftPeers(ctx)
        self._commands = RaftWaves(
            ctx.runtime, ctx.config, self.groups, lambda group: group.commands_under_way
        )
        self._reads = RaftWaves(
            ctx.runtime, ctx.config, self.groups, lambda group: group.reads_under_way
        )
        self._logs = RaftLogs(ctx, self.groups)
        self._looking = False
        self._balance_at_ms = ctx.runtime.now.mono_ms + ctx.config.raft_balance_ms
        self.leadership = RaftLeadership(ctx, gossip_states, self.groups, self.busy)
        self._layout: Layout | None = None
        self._follow_layout()

    def loaded(self) -> bool:
        """Say whether it is settled what this node is in all groups of the layout in force."""
        return self._layout is self._ctx.topology.layout and not self.loading.under_way

    def placement(self, keyspace: int) -> Placement | None:
        """Return the Raft keyspace of that id."""
        placement = self._ctx.topology.by_id.get(keyspace)
        return placement if placement is not None and placement.raft else None

    def busy(self, where: Where) -> None:
        """Take note that a group has something to do at the end of the turn."""
        if where in self.groups:
            self._busy[where] = None
            self.wake(where)

    def wake(self, where: Where) -> None:
        """Let time go on in a group."""
        if where in self._awake:
            return
        group = self.groups[where]
        if not group.broken:
            group.raft.unquiesce()
            group.idle_ticks = 0
            self._awake[where] = None
            self._tick_later()

    def asleep(self, where: Where) -> bool:
        """Say whether the group's ticks have stopped."""
        return where not in self._awake

    def _loaded(self, group: Group) -> None:
        where = group.where
        self.groups[where] = group
        self._awake[where] = None
        self._tick_later()
        member = group.raft.member
        if member.log.last > FIRST_INDEX:
            self.on_loaded(group)
        if member.id in group.state.membership.learners:
            self.on_learner(group)
        first = member.log.last == FIRST_INDEX and member.id == in_turn(group)[0]
        if first or (len(group.nodes) == 1 and not group.state.uninitialized):
            group.raft.campaign()  # a new group need not wait for its first timeout
        self._busy[where] = None

    # --- peers -------------------------------------------------------------------------------

    def step(
        self,
        sender: str,
        step: RaftBatchRequest,
        reply: Callable[[RaftResponse | PeerFailure], None],
    ) -> None:
        """Take a peer's messages for all groups of this node."""
        if self._ctx.peers[sender].suspected_rollback:
            reply(PeerFailure(FailureReason.RECOVERING))
            return
        founding, strangers = self._sort_out(sender, step)
        for keyspace, places in founding.items():
            if self._peers.stranger(keyspace, sender, step.incarnation):
                strangers += places
            take = partial(self._take, sender, step, places)
            self._peers.when_known(keyspace, sender, step.incarnation, take)
        for keyspace, number, term in step.quiesced:
            self._told_to_sleep[keyspace, number] = (sender, term)
        told = [(step.keyspaces[i], step.groups[i], step.messages[i].sender) for i in strangers]
        reply(RaftBatchResponse(told))

    def _sort_out(
        self, sender: str, step: RaftBatchRequest
    ) -> tuple[dict[int, list[int]], list[int]]:
        """Take what replacements say; return what founders say, by keyspace, and who was one."""
        founding: dict[int, list[int]] = {}
        replaced: list[int] = []
        former: list[int] = []
        for place, where in enumerate(zip(step.keyspaces, step.groups, strict=True)):
            group = self.groups.get(where)
            member = step.messages[place].sender
            if group is None or group.nodes.get(member) != sender:
                if group is not None and group.founders.get(member) == sender:
                    former.append(place)
                continue  # still being loaded, or never ours: as if it had been lost
            if member not in group.incarnations:
                founding.setdefault(where[0], []).append(place)
            elif group.incarnations[member] == step.incarnation:
                replaced.append(place)
        self._take(sender, step, replaced)
        return founding, former

    def vouch(self, where: Where) -> TermAck | None:
        """Return what this node can say of a group's term, None where it has no member of it."""
        group = self.groups.get(where)
        if group is None or group.broken:
            return None
        member = group.raft.member
        return TermAck(member.id, member.term, self._ctx.store.persisted.incarnation)

    def believes(self, sender: str, group: Group, vouch: TermAck) -> bool:
        """Say whether a node has that member, and has not forgotten what it voted."""
        if group.nodes.get(vouch.member) != sender or self._ctx.peers[sender].suspected_rollback:
            return False
        if vouch.member in group.incarnations:
            return group.incarnations[vouch.member] == vouch.incarnation
        return self._peers.known(group.where[0], sender, vouch.incarnation)

    def _take(self, sender: str, step: RaftBatchRequest, places: list[int]) -> None:
        """Take some of the messages."""
        for place in places:
            group = self.groups.get((step.keyspaces[place], step.groups[place]))
            message = step.messages[place]
            if group is None or group.nodes.get(message.sender) != sender:
                continue  # no more, since the sender's incarnation was made known
            if message.to == group.raft.member.id:
                if lost_entries(group, message):
                    self._stop(group, "its log was lost", forgot=True)
                    continue
                message = affordable(self._ctx, group, message)
                self.busy(group.where)
                if message.snapshot is not None and message.kind is MessageType.SNAPSHOT:
                    self.on_snapshot(sender, group, message)
                elif group.raft.step(message) is Refusal.INVALID_MESSAGE:
                    self._peers.misspoke(sender)

    def _sleep(self, where: Where, leader: str, term: int) -> None:
        """Stop the ticks of a group whose leader says that it sleeps, if nothing is missing."""
        group = self.groups.get(where)
        if group is None:
            return
        if group.leader == leader and group.raft.member.term == term and group.raft.can_quiesce():
            self._awake.pop(where, None)

    # --- the end of a turn -------------------------------------------------------------------

    def flush(self) -> None:
        """Let every busy group do what it can, write for all of them at once, send the frames."""
        if self._ctx.topology.layout is not self._layout:
            self._follow_layout()
        self._busy |= self._commands.begin() | self._reads.begin()
        if self._busy:
            self._take_turns()
        if self._told_to_sleep:
            told, self._told_to_sleep = self._told_to_sleep, {}
            for where, (leader, term) in told.items():
                self._sleep(where, leader, term)
        self._frames.flush()

    def _take_turns(self) -> None:
        ctx = self._ctx
        time = make_timestamp(ctx.clock.wall_now_ms()) if ctx.clock.monitor.ever_in_sync else 0
        writes: dict[Where, GroupWrite] = {}
        while self._busy:
            busy, self._busy = self._busy, {}
            for where in busy:
                group = self.groups[where]
                self._take_wave(group, time)
                write = group.next_ready(self._frames.send)
                if write is not None:
                    assert where not in writes
                    writes[where] = write
                self._see_leader(group)
        if writes:
            written = partial(self._written, list(writes))
            ctx.runtime.send_request(STORE, RaftWrite(list(writes.values())), 0, written)

    def _take_wave(self, group: Group, time: int) -> None:
        """Hand what a group was asked to its core, or let it wait for the others."""
        if group.commands_wait:
            if self._commands.open or not group.leads:
                group.propose_pending(time, self._ctx.clock.writer)
                if group.commands_under_way:
                    self._commands.leave(group.where)
            else:
                self._commands.wait(group.where)
        if group.reads_wait:
            if self._reads.open or not group.leads:
                group.ask_round()
                if group.reads_under_way:
                    self._reads.leave(group.where)
            else:
                self._reads.wait(group.where)

    def _written(self, wheres: list[Where], reply: object) -> None:
        assert isinstance(reply, RaftWriteResult)
        for where, outcome in zip(wheres, reply.groups, strict=True):
            group = self.groups.get(where)
            if group is None:
                continue  # its keyspace was dropped meanwhile
            if not group.uncached:
                place = data_keyspace(where[0], outcome.state.generation)
                for key, row in outcome.rows.items():
                    self._ctx.store.cache.apply_write(place, key, row)
            generation = group.state.generation
            group.written(outcome, self._frames.send)
            if group.state.generation != generation:
                self.on_installed(group)
            if outcome.corrupt_key is not None:
                self._stop(
                    group, f"the row of key {outcome.corrupt_key!r} is damaged", forgot=False
                )
                continue
            self._logs.compact(group)
            self._busy[where] = None

    def _stop(self, group: Group, why: str, *, forgot: bool) -> None:
        """Let a member take part in nothing: it does not know all that it has acknowledged."""
        self._let_go(group.where)
        self._stays_out(group.where, why, group.state.generation, forgot=forgot)

    def _stays_out(self, where: Where, why: str, held: int = 0, *, forgot: bool = True) -> None:
        self.stopped[where] = why
        if why != NEWCOMER:
            self._ctx.runtime.log_event("raft_group_stopped", group=where[1], why=why)
        self.on_stopped(where, forgot, held)

    def forget(self, why: str) -> None:
        """Let no member take part that has acknowledged what this disk does not have."""
        for where in self.loading.give_up():
            self._stays_out(where, why)
        for group in list(self.groups.values()):
            if not group.state.uninitialized:
                self._stop(group, why, forgot=True)

    def begin_blank(self, where: Where, member: MemberId) -> Group | None:
        """Take part in a group again, as a member that knows nothing; None: it is no more."""
        self.loading.begin_blank(where, member)
        return self.groups.get(where)

    def leave(self, where: Where) -> None:
        """Let go of a group that has moved away, and is now to be emptied."""
        self._let_go(where)
        self.stopped.pop(where, None)

    def _let_go(self, where: Where) -> None:
        group = self.groups.pop(where, None)
        if group is not None:
            group.drop()
        self._awake.pop(where, None)
        self._busy.pop(where, None)
        self._leaders.pop(where, None)
        self.leadership.forget(where)

    def _see_leader(self, group: Group) -> None:
        leader = group.leader
        if self._leaders.get(group.where) != leader:
            self._leaders[group.where] = leader
            self.leadership.changed(group)
            if leader is not None:
                self.on_leader(group.where)

    def end_members(self, strangers: Strangers, why: str) -> None:
        """Stop members that others know of a former directory, or replaced since."""
        for keyspace, number, member in strangers:
            group = self.groups.get((keyspace, number))
            if group is not None and group.raft.member.id == member:
                self._stop(group, why, forgot=True)

    # --- time --------------------------------------------------------------------------------

    def _tick_later(self) -> None:
        if not self._ticking:
            self._ticking = True
            ctx = self._ctx
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.raft_tick_ms, self._tick)

    def _tick(self) -> None:
        self._ticking = False
        for where in list(self._awake):
            group = self.groups[where]
            if group.leads and group.idle and group.raft.can_quiesce():
                group.idle_ticks += 1
                if group.idle_ticks >= limits.raft.QUIESCE_TICKS:
                    self._put_to_sleep(group)
                    continue
            group.raft.tick()
            if self.leadership.seeks(group):
                group.raft.campaign()
            self._busy[where] = None
        self._busy |= dict.fromkeys(self._logs.weigh())
        offers = {(w, to): o for w in self._awake for to, o in self.groups[w].offers.items()}
        ticks_ms = limits.raft.SNAPSHOT_IDLE_TICKS * self._ctx.config.raft_tick_ms
        for where, member in outdated(offers, self._ctx.runtime.now.mono_ms - ticks_ms):
            self.groups[where].end_offer(member, failed=True)
        if self._awake:
            self._tick_later()

    def _put_to_sleep(self, group: Group) -> None:
        group.offers = {}  # everybody has everything
        del self._awake[group.where]
        self._frames.sleep(group)

    def _look_around_later(self) -> None:
        if not self._looking:
            self._looking = True
            ctx = self._ctx
            soon_ms = limits.raft.POLL_TICKS * ctx.config.raft_tick_ms
            wait_ms = min(soon_ms, ctx.config.raft_balance_ms)
            ctx.runtime.call_at(ctx.runtime.now.mono_ms + wait_ms, self._look_around)

    def _look_around(self) -> None:
        """Wake the groups whose leader's node seems lost; now and then balance."""
        ctx = self._ctx
        self._looking = False
        if any(placement.raft for placement in ctx.topology.by_id.values()):
            self._look_around_later()
        if not all(ctx.peers.is_up(peer) for peer in ctx.peers.ids):
            for where, group in self.groups.items():
                leader = group.leader
                if leader != ctx.node_id and not (leader and ctx.peers.is_up(leader)):
                    self.wake(where)
        if ctx.runtime.now.mono_ms >= self._balance_at_ms:
            self._balance_at_ms = ctx.runtime.now.mono_ms + ctx.config.raft_balance_ms
            self._peers.bind_heard()
            self.leadership.balance()

    # --- layout ------------------------------------------------------------------------------

    def _follow_layout(self) -> None:
        """Let go of the groups of dropped keyspaces, load those of new ones."""
        ctx = self._ctx
        self._layout = ctx.topology.layout
        for where in [w for w in self.groups if self.placement(w[0]) is None]:
            self._let_go(where)
        self._peers.forget_dropped()
        for placement in list(ctx.topology.by_id.values()):
            if placement.raft:
                self.loading.load(placement, placement.raft_groups)
                self._look_around_later()


def _nobody(*_: object) -> None:
    """Stand for whoever will want to hear of it."""
