"""Which node makes the next layout, and that what it makes is decided before anybody hears of it.

That is the node whose member leads the meta group (`core/topology/meta_group.py`), once it has in force whatever
the group decided before: a layout whose maker died at once is adopted here and, by the epoch that
heads every frame, by everybody. Others find the leader as requests to Raft groups do. Without a
majority of the group nothing is decided, and nothing else is affected.

A layout from before there was a meta group has none: there the member with the smallest id decides
alone, which stops all changes while it is down.
"""

from collections.abc import Callable
from functools import partial

from dynakv.core.raft.member import Role
from dynakv.core.record import Record
from dynakv.core.statemachine.commands import Command, Done, Result
from dynakv.core.topology import meta_group
from dynakv.core.topology.changes import maker
from dynakv.core.topology.layout import Layout, NodeId, decode
from dynakv.errors import Failure, Kind
from dynakv.node.context import Context
from dynakv.node.layouts import Layouts
from dynakv.node.placement import Placement
from dynakv.node.raft import Raft
from dynakv.node.raft_group import Group, Where
from dynakv.node.raft_messages import ForwardRead, ReadForwarded, Verdict
from dynakv.node.raft_router import Ended, Errand
from dynakv.node.request_ids import RequestIds

_Term = tuple[int, int]  # of a meta group: keyspace id, term


class Deciding:
    """Knows whether this node may make layouts, and has them decided."""

    def __init__(self, ctx: Context, raft: Raft, layouts: Layouts) -> None:
        """Look at what was decided whenever this node comes to lead the meta group."""
        self._ctx = ctx
        self._raft = raft
        self._layouts = layouts
        self._ids = RequestIds(ctx.life)
        self._known: _Term = (0, 0)  # in which all that was decided before is in force here
        self._decided = 0  # epoch of the last layout that was decided, as far as this node knows
        self._reading = False
        self.ready: Callable[[], None] = _nobody_waits  # this node may make layouts from now on
        raft.on_leader.append(self._leader_changed)

    @property
    def _placement(self) -> Placement | None:
        keyspace = self._ctx.layout.meta
        return None if keyspace is None else self._ctx.by_id[int(keyspace.keyspace_id)]

    @property
    def _group(self) -> Group | None:
        """The member of this node, if it leads."""
        placement = self._placement
        assert placement is not None
        group = self._raft.consensus.groups.get((placement.keyspace_id, 0))
        return group if group is not None and group.leads else None

    @property
    def here(self) -> bool:
        """Whether this node may make the next layout now."""
        if self._placement is None:
            return maker(self._ctx.layout) == self._ctx.node_id
        group = self._group
        return group is not None and _term_of(group) == self._known

    @property
    def leads(self) -> bool:
        """Whether this node makes layouts, or will as soon as it knows the last one."""
        return self.here if self._placement is None else self._group is not None

    def find(
        self, deadline_ms: int, found: Callable[[NodeId], None], failed: Callable[[str], None]
    ) -> None:
        """Call `found` with the node that makes layouts, or `failed` with why it is not known."""
        placement = self._placement
        if placement is None:
            found(maker(self._ctx.layout))
            return
        self._raft.router.go(_Search(self._ctx.node_id, placement, deadline_ms, found, failed))

    # --- deciding ----------------------------------------------------------------------------

    def decide(self, layout: Layout, then: Callable[[Failure | None], None]) -> None:
        """Have a layout decided, only where `here`: `then(None)`, else why it was not, or may be.

        It takes as long as this node leads. Whoever leads next finds out what became of it, so it
        must not be handed on to another leader, who would not know of it.
        """
        if self._placement is None:
            then(None)
            return
        ctx, group = self._ctx, self._group
        assert group is not None
        client, sequence, settled_below = self._ids.take()
        operations = meta_group.decision(layout, self._decided)
        issued_ms = self._raft.router.ahead_ms(group.where) or ctx.believed_ms()
        command = Command(
            0, ctx.writer, operations, client, sequence, settled_below, issued_ms, False
        )

        def ended(outcome: tuple[Result, ...] | Verdict) -> None:
            self._ids.settle(client, sequence)
            if isinstance(outcome, tuple) and all(isinstance(one, Done) for one in outcome):
                self._decided = layout.epoch
                then(None)
                return
            self._known = (0, 0)  # what is decided has to be looked at before anything else is
            self._look_later()
            then(_failure(outcome))

        group.propose(command, ended)
        self._raft.consensus.busy(group.where)

    # --- what was decided before -------------------------------------------------------------

    def _leader_changed(self, where: Where) -> None:
        placement = self._placement
        if placement is not None and where == (placement.keyspace_id, 0):
            self._look()

    def _look(self) -> None:
        """Read what was decided before this node came to lead, if that is not known yet."""
        placement, groups = self._placement, self._raft.consensus.groups
        group = None if placement is None else groups.get((placement.keyspace_id, 0))
        if group is None or group.raft.member.role is not Role.LEADER or self._reading:
            return
        if not group.leads:  # it hands over to another member, which may come to nothing
            self._look_later()
        elif _term_of(group) != self._known:
            self._reading = True
            then = partial(self._found, _term_of(group))
            self._raft.reads.read(group, [meta_group.LAYOUT_KEY], then)

    def _look_later(self) -> None:
        ctx = self._ctx
        ctx.at(ctx.now.mono_ms + ctx.config.heartbeat_ms, self._look)

    def _found(self, term: _Term, verdict: Verdict, records: list[Record | None]) -> None:
        if verdict is not Verdict.DONE:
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
        if self._ctx.layout.epoch < epoch:
            self._look_later()
            return
        self._known, self._decided = term, epoch
        self.ready()
        self._look()  # it may have been elected again meanwhile


def _term_of(group: Group) -> _Term:
    return group.where[0], group.raft.member.term


def _failure(outcome: tuple[Result, ...] | Verdict) -> Failure:
    if outcome is Verdict.LOST or outcome is Verdict.DAMAGED:
        why = (
            "this node ceased to lead those who decide layouts; the layout shows what became of it"
        )
        return Failure(Kind.UNKNOWN, f"the change may have happened or happen still: {why}")
    return Failure(Kind.UNAVAILABLE, "nothing was done: somebody else decides layouts; try again")


class _Search(Errand):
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

    def run_here(self, group: Group, ended: Ended) -> None:
        def confirmed(verdict: Verdict) -> None:
            late = self.over
            ended(verdict)
            if verdict is Verdict.DONE and not late:
                self._found(self._node_id)

        group.confirm(confirmed)

    def message(self) -> ForwardRead:
        keyspace, group = self.where
        return ForwardRead(keyspace, self.placement.epoch, group, [meta_group.EPOCH_KEY])

    def took(self, reply: object) -> tuple[Verdict, str]:
        assert isinstance(reply, ReadForwarded)
        if reply.verdict is Verdict.DONE and not reply.leader:
            return Verdict.NOT_LEADER, ""  # it ceased to lead while it read
        if reply.verdict is Verdict.DONE and not self.over:
            self._found(NodeId(reply.leader))
        return reply.verdict, reply.leader

    def fail(self, leader: str) -> None:
        del leader
        nodes = ", ".join(self.placement.replicas[0])
        self._failed(
            f"no majority of the members that decide layouts answered: {nodes}; if most of them are"
            " lost for good go on without them ('dynakv recover')"
        )


def _nobody_waits() -> None:
    """Begin nothing, as long as nobody makes layouts."""
