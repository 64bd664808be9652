"""What the Raft groups of a node have to say to others: one message a peer and turn, or a few."""

from collections.abc import Callable, Mapping

from dynakv import limits
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import Kind, MemberId, Message
from dynakv.core.topology.layout import NodeId
from dynakv.node.context import Context
from dynakv.node.messages import Failed
from dynakv.node.raft_group import Group, Where
from dynakv.node.raft_messages import Outgoing, RaftStep, RaftStepped, parts_of

Strangers = list[tuple[int, int, MemberId]]


class RaftFrames:
    """Gathers messages by the node that has the receiver."""

    __slots__ = ("_busy", "_ctx", "_groups", "_outbox", "_sleeping", "_strangers")

    def __init__(
        self,
        ctx: Context,
        groups: Mapping[Where, Group],
        busy: Callable[[Where], None],
        strangers: Callable[[Strangers, str], None],
    ) -> None:
        """Send for these groups; `strangers` gets members that a peer does not know as such."""
        self._ctx = ctx
        self._groups = groups
        self._busy = busy
        self._strangers = strangers
        self._outbox: dict[NodeId, Outgoing] = {}
        self._sleeping: dict[NodeId, list[tuple[int, int, int]]] = {}

    def send(self, group: Group, messages: tuple[Message, ...]) -> None:
        """Let messages leave with the end of the turn."""
        for message in messages:
            peer = group.nodes.get(message.to)
            if peer not in (None, self._ctx.node_id):  # who this node was is gone
                self._outbox.setdefault(peer, []).append((group.where, message))

    def sleep(self, group: Group) -> None:
        """Tell the other members that nothing is going on in their group."""
        for peer in group.nodes.values():
            if peer != self._ctx.node_id:
                told = (*group.where, group.raft.member.term)
                self._sleeping.setdefault(peer, []).append(told)

    def flush(self) -> None:
        """Ask each peer to take what is for it."""
        if not (self._outbox or self._sleeping):
            return
        outbox, self._outbox = self._outbox, {}
        sleeping, self._sleeping = self._sleeping, {}
        for peer in outbox | sleeping:
            parts = parts_of(outbox.get(peer, []))
            asleep = sleeping.get(peer, [])
            for part in parts[:-1]:
                self._ask(peer, part, [])
            self._ask(peer, parts[-1], asleep)

    def _ask(self, peer: NodeId, part: Outgoing, asleep: list[tuple[int, int, int]]) -> None:
        ctx = self._ctx
        step = RaftStep(
            [where[0] for where, _ in part],
            [where[1] for where, _ in part],
            [message for _, message in part],
            asleep,
            ctx.remembered.incarnation,
        )

        def stepped(reply: object) -> None:
            if isinstance(reply, Failed):
                self._unreachable(part)
            elif isinstance(reply, RaftStepped) and reply.strangers:
                self._strangers(reply.strangers, "its directory was lost")

        election_ms = limits.RAFT_ELECTION_TICKS * ctx.config.raft_tick_ms
        # The reply may wait for others to travel with, and so says nothing of the peer's pace.
        ctx.ask(peer, step, ctx.now.mono_ms + election_ms, stepped, paced=False)

    def _unreachable(self, part: Outgoing) -> None:
        """Let the leaders among the senders stop sending ahead to a peer that hears nothing."""
        for where, message in part:
            group = self._groups.get(where)
            if group is None or group.raft.member.role is not Role.LEADER:
                continue
            if message.kind is Kind.SNAPSHOT:
                offer = group.offers.get(message.to)
                if offer is None or not (offer.pages or offer.reading):
                    group.raft.report_snapshot(message.to, failed=True)
                    self._busy(where)  # else it is being fetched: only the answer was lost
            elif message.kind is Kind.APPEND:
                group.raft.report_unreachable(message.to)
