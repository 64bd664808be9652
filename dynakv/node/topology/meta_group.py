"""Which node makes the next layout, and that what it makes is decided before anybody hears of it.

That is the node whose member leads the meta group (`core/topology/meta_group.py`), once it has in
force whatever the group decided before: a layout whose maker died at once is adopted here and, by
the epoch that heads every frame, by everybody. Others find the leader as requests to Raft groups
do. Without a majority of the group nothing is decided, and nothing else is affected.

A meta group most of whose members have forgotten is made anew: it can never decide again.

That is so in a cluster that was restored from snapshots as a whole, and in one of a single node. A
member that forgot (`node/multiraft/membership.py`) never votes again as who it was, and nobody can
admit it without a majority. So where too few are left, no layout is decided any more, and none can
have been since; the layout in force on the members is all there is. Then the replica with the
smallest id makes a layout with another meta group, of an epoch so high that none of those stands
for it that the old group may have decided and nobody remembers.

The members must have forgotten at one and the same time: one may have been admitted again before
the next one forgot. So they are asked twice, and count if they say the same both times: who is
admitted wants to come in under that id no more.

And everybody must answer, also who is no part of the group: one that is away may be the only one
that remembers a keyspace, and would delete it for the sake of a higher epoch. A change is
acknowledged when a majority of all members has it, so in a large cluster of which few have
forgotten somewhat fewer would do; that is not worth a rule of its own. Who is gone for good is
started anew, with an empty directory.
"""

from collections.abc import Callable
from functools import partial

from dynakv.core.raft.member import Role
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Applied, OperationResult, RaftCommand
from dynakv.core.topology import meta_group
from dynakv.core.topology.layout import Keyspace, KeyspaceId, Layout, NodeId, decode, majority
from dynakv.errors import ErrorKind, Failure
from dynakv.node.messages.raft import ForwardReadRequest, ForwardReadResponse, RaftResult
from dynakv.node.messages.topology import RebalanceStatusRequest, RebalanceStatusResponse
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.multiraft.router import AttemptCallback, LeaderRequest, RequestIds
from dynakv.node.multiraft.service import MultiRaft
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement
from dynakv.node.topology.sync import Layouts

_Term = tuple[int, int]  # of a meta group: keyspace id, term


class Deciding:
    """Knows whether this node may make layouts, and has them decided."""

    def __init__(self, ctx: Context, raft: MultiRaft, layouts: Layouts) -> None:
        """Look at what was decided whenever this node comes to lead the meta group."""
        self._ctx = ctx
        self._raft = raft
        self._layouts = layouts
        self._ids = RequestIds(ctx.runtime.run_id)
        self._known: _Term = (0, 0)  # in which all that was decided before is in force here
        self._decided = 0  # epoch of the last layout that was decided, as far as this node knows
        self._reading = False
        self.ready: Callable[[], None] = _nobody_waits  # this node may make layouts from now on
        raft.leader_listeners.append(self._leader_changed)

    @property
    def _placement(self) -> Placement:
        return self._ctx.topology.by_id[int(self._ctx.topology.layout.meta.keyspace_id)]

    @property
    def _group(self) -> RaftGroup | None:
        """The member of this node, if it leads."""
        group = self._raft.host.groups.get((self._placement.keyspace_id, 0))
        return group if group is not None and group.is_leader else None

    @property
    def here(self) -> bool:
        """Whether this node may make the next layout now."""
        group = self._group
        return group is not None and _term_of(group) == self._known

    @property
    def leads(self) -> bool:
        """Whether this node makes layouts, or will as soon as it knows the last one."""
        return self._group is not None

    def find(
        self, deadline_ms: int, found: Callable[[NodeId], None], failed: Callable[[str], None]
    ) -> None:
        """Call `found` with the node that makes layouts, or `failed` with why it is not known."""
        search = _Search(self._ctx.node_id, self._placement, deadline_ms, found, failed)
        self._raft.router.submit(search)

    # --- deciding ----------------------------------------------------------------------------

    def decide(self, layout: Layout, then: Callable[[Failure | None], None]) -> None:
        """Have a layout decided, only where `here`: `then(None)`, else why it was not, or may be.

        It takes as long as this node leads. Whoever leads next finds out what became of it, so it
        must not be handed on to another leader, who would not know of it.
        """
        ctx, group = self._ctx, self._group
        assert group is not None
        client, sequence, settled_below = self._ids.allocate()
        operations = meta_group.commit_operations(layout, self._decided)
        issued_ms = self._raft.router.future_group_time_ms(group.id) or ctx.clock.wall_now_ms()
        command = RaftCommand(
            0, ctx.clock.writer, operations, client, sequence, settled_below, issued_ms, False
        )

        def ended(outcome: tuple[OperationResult, ...] | RaftResult) -> None:
            self._ids.release(client, sequence)
            if isinstance(outcome, tuple) and all(isinstance(one, Applied) for one in outcome):
                self._decided = layout.epoch
                then(None)
                return
            self._known = (0, 0)  # what is decided has to be looked at before anything else is
            self._look_later()
            then(_failure(outcome))

        group.propose(command, ended)
        self._raft.host.schedule(group.id)

    # --- what was decided before -------------------------------------------------------------

    def _leader_changed(self, where: GroupId) -> None:
        if where == (self._placement.keyspace_id, 0):
            self._look()

    def _look(self) -> None:
        """Read what was decided before this node came to lead, if that is not known yet."""
        group = self._raft.host.groups.get((self._placement.keyspace_id, 0))
        if group is None or group.raft.member.role is not Role.LEADER or self._reading:
            return
        if not group.is_leader:  # it hands over to another member, which may come to nothing
            self._look_later()
        elif _term_of(group) != self._known:
            self._reading = True
            then = partial(self._found, _term_of(group))
            self._raft.reads.read(group, [meta_group.LAYOUT_KEY], then)

    def _look_later(self) -> None:
        ctx = self._ctx
        ctx.runtime.call_at(ctx.runtime.now.mono_ms + ctx.config.heartbeat_interval_ms, self._look)

    def _found(self, term: _Term, verdict: RaftResult, records: list[Record | None]) -> None:
        if verdict is not RaftResult.OK:
            self._reading = False
            self._look_later()
            return
        (record,) = records
        raw = None if record is None else record.value
        if raw is None:
            self._caught_up(term, 0)
        else:
            epoch = decode(raw).epoch
            self._layouts.take(raw, lambda _: self._caught_up(term, epoch))

    def _caught_up(self, term: _Term, epoch: int) -> None:
        self._reading = False
        if self._ctx.topology.layout.epoch < epoch:
            self._look_later()
            return
        self._known, self._decided = term, epoch
        self.ready()
        self._look()  # it may have been elected again meanwhile


def _term_of(group: RaftGroup) -> _Term:
    return group.id[0], group.raft.member.term


def _failure(outcome: tuple[OperationResult, ...] | RaftResult) -> Failure:
    if outcome is RaftResult.UNKNOWN or outcome is RaftResult.CORRUPT:
        why = (
            "this node ceased to lead those who decide layouts; the layout shows what became of it"
        )
        return Failure(ErrorKind.UNKNOWN, f"the change may have happened or happen still: {why}")
    return Failure(
        ErrorKind.UNAVAILABLE, "nothing was done: somebody else decides layouts; try again"
    )


class _Search(LeaderRequest):
    """Looks for the leader of the meta group: whoever proves to lead it by a read."""

    __slots__ = ("_failed", "_found", "_node_id")

    def __init__(
        self,
        node_id: NodeId,
        placement: Placement,
        deadline_ms: int,
        found: Callable[[NodeId], None],
        failed: Callable[[str], None],
    ) -> None:
        super().__init__(placement, 0, deadline_ms)
        self._node_id = node_id
        self._found = found
        self._failed = failed

    def run_locally(self, group: RaftGroup, on_done: AttemptCallback) -> None:
        def confirmed(verdict: RaftResult) -> None:
            late = self.finished
            on_done(verdict)
            if verdict is RaftResult.OK and not late:
                self._found(self._node_id)

        group.confirm_read(confirmed)

    def build_message(self) -> ForwardReadRequest:
        keyspace, group = self.group_id
        return ForwardReadRequest(keyspace, self.placement.epoch, group, [meta_group.EPOCH_KEY])

    def handle_response(self, response: object) -> tuple[RaftResult, str]:
        assert isinstance(response, ForwardReadResponse)
        if response.status is RaftResult.OK and not response.leader:
            return RaftResult.NOT_LEADER, ""  # it ceased to lead while it read
        if response.status is RaftResult.OK and not self.finished:
            self._found(NodeId(response.leader))
        return response.status, response.leader

    def fail(self, leader: str) -> None:
        del leader
        nodes = ", ".join(self.placement.replicas[0])
        self._failed(
            f"no majority of the members that decide layouts answered: {nodes}; if most of them are"
            " lost for good go on without them ('dynakv unsafe-recover')"
        )


def _nobody_waits() -> None:
    """Begin nothing, as long as nobody makes layouts."""


class Refounding:
    """Looks now and then whether the meta group is lost for good."""

    def __init__(self, ctx: Context, raft: MultiRaft, layouts: Layouts) -> None:
        """Create the check. It does nothing until `start` is called."""
        self._ctx = ctx
        self._raft = raft
        self._layouts = layouts
        self._before: dict[NodeId, int] = {}  # what was said the last time
        self._said: dict[NodeId, int] = {}
        self._out = 0

    def start(self) -> None:
        """Start checking periodically whether the meta group must be re-bootstrapped."""
        self._later()

    def _later(self) -> None:
        self._ctx.runtime.call_at(
            self._ctx.runtime.now.mono_ms + self._ctx.config.raft_balance_ms, self._look
        )

    def _look(self) -> None:
        ctx = self._ctx
        self._later()
        group = ctx.topology.layout.meta
        if not self._is_due(group):
            self._before = {}
            return
        self._said, self._out = (
            {ctx.node_id: self._raft.pending_meta_member_id()},
            len(ctx.peers.ids),
        )
        if not ctx.peers.ids:
            self._judge(group)
        deadline_ms = ctx.runtime.deadline(ctx.config.heartbeat_interval_ms)
        for node in ctx.peers.ids:
            ctx.runtime.send_request(
                node, RebalanceStatusRequest(), deadline_ms, partial(self._heard, group, node)
            )

    def _is_due(self, group: Keyspace) -> bool:
        """Say whether this node would make the group anew, and nobody seems to lead it."""
        ctx = self._ctx
        if min(group.placement[0]) != ctx.node_id:
            return False
        member = self._raft.host.groups.get((int(group.keyspace_id), 0))
        led = member is not None and member.leader is not None
        newest = (
            ctx.topology.newest_epoch == ctx.topology.layout.epoch and not ctx.topology.restored
        )
        return newest and not led

    def _heard(self, group: Keyspace, node: NodeId, reply: object) -> None:
        if isinstance(reply, RebalanceStatusResponse):
            self._said[node] = reply.new_meta_member
        self._out -= 1
        if not self._out:
            self._judge(group)

    def _judge(self, group: Keyspace) -> None:
        """Make the group anew if too few are left of it, and were the last time as well."""
        ctx, before = self._ctx, self._before
        self._before = {node: member for node, member in self._said.items() if member}
        gone = [node for node, member in before.items() if member == self._said.get(node)]
        if len(self._said) <= len(ctx.peers.ids) or ctx.topology.layout.meta != group:
            return
        # While it moves, either its present or its former replicas may be who decides.
        for members in (
            group.placement[0],
            *(move.previous_replicas for move in group.transitions),
        ):
            if sum(node not in gone for node in members) >= majority(len(members)):
                return
        if self._is_due(group) and not self._layouts.keeping:
            layout = meta_group.rebootstrap(
                ctx.topology.layout, KeyspaceId(1 + ctx.runtime.random.getrandbits(63))
            )
            ctx.runtime.log_event(
                "meta_group_made_anew", epoch=layout.epoch, forgot=", ".join(gone)
            )
            self._layouts.keep(layout, _nothing)


def _nothing() -> None:
    """Who hears of the epoch fetches the layout."""
