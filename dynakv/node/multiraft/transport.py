"""What the Raft groups of a node have to say to others: one message a peer and turn, or a few.

Whose votes count in a node's name: the incarnation of each peer's data directory, per keyspace.

A member that lost its directory comes back empty and would take part as if it had never voted. So
each node binds a peer to the incarnation that it first hears of, durably and before it uses
anything that this peer says; what another incarnation says later is as good as lost. Whoever comes
back without its directory is therefore no member any more, for as long as nobody replaces it.

What this does not cover: a directory that is lost before a peer has ever heard of it, which is a
matter of seconds: peers are bound by their heartbeats as well.
"""

from collections.abc import Callable, Mapping
from functools import partial

from dynakv import limits
from dynakv.core.raft.member import Role
from dynakv.core.raft.messages import MemberId, Message, MessageType
from dynakv.core.store.metadata import RAFT_PEER
from dynakv.core.store.operations import PutMetadata
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import PeerFailure
from dynakv.node.messages.raft import (
    OutgoingMessages,
    RaftBatchRequest,
    RaftBatchResponse,
    split_into_batches,
)
from dynakv.node.multiraft.group import Group, Where
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.runtime import Runtime

Strangers = list[tuple[int, int, MemberId]]


class RaftFrames:
    """Gathers messages by the node that has the receiver."""

    __slots__ = (
        "_busy",
        "_config",
        "_groups",
        "_outbox",
        "_runtime",
        "_sleeping",
        "_store",
        "_strangers",
    )

    def __init__(
        self,
        runtime: Runtime,
        store: LocalStore,
        config: NodeConfig,
        groups: Mapping[Where, Group],
        busy: Callable[[Where], None],
        strangers: Callable[[Strangers, str], None],
    ) -> None:
        """Send for these groups; `strangers` gets members that a peer does not know as such."""
        self._runtime = runtime
        self._store = store
        self._config = config
        self._groups = groups
        self._busy = busy
        self._strangers = strangers
        self._outbox: dict[NodeId, OutgoingMessages] = {}
        self._sleeping: dict[NodeId, list[tuple[int, int, int]]] = {}

    def send(self, group: Group, messages: tuple[Message, ...]) -> None:
        """Let messages leave with the end of the turn."""
        for message in messages:
            peer = group.nodes.get(message.to)
            if peer not in (None, self._config.node_id):  # who this node was is gone
                self._outbox.setdefault(peer, []).append((group.where, message))

    def sleep(self, group: Group) -> None:
        """Tell the other members that nothing is going on in their group."""
        for peer in group.nodes.values():
            if peer != self._config.node_id:
                told = (*group.where, group.raft.member.term)
                self._sleeping.setdefault(peer, []).append(told)

    def flush(self) -> None:
        """Ask each peer to take what is for it."""
        if not (self._outbox or self._sleeping):
            return
        outbox, self._outbox = self._outbox, {}
        sleeping, self._sleeping = self._sleeping, {}
        for peer in outbox | sleeping:
            parts = split_into_batches(outbox.get(peer, []))
            asleep = sleeping.get(peer, [])
            for part in parts[:-1]:
                self._ask(peer, part, [])
            self._ask(peer, parts[-1], asleep)

    def _ask(
        self, peer: NodeId, part: OutgoingMessages, asleep: list[tuple[int, int, int]]
    ) -> None:
        step = RaftBatchRequest(
            [where[0] for where, _ in part],
            [where[1] for where, _ in part],
            [message for _, message in part],
            asleep,
            self._store.persisted.incarnation,
        )

        def stepped(reply: object) -> None:
            if isinstance(reply, PeerFailure):
                self._unreachable(part)
            elif isinstance(reply, RaftBatchResponse) and reply.stale_members:
                self._strangers(reply.stale_members, "its directory was lost")

        election_ms = limits.raft.ELECTION_TICKS * self._config.raft_tick_ms
        # The reply may wait for others to travel with, and so says nothing of the peer's pace.
        self._runtime.send_request(
            peer, step, self._runtime.now.mono_ms + election_ms, stepped, timed=False
        )

    def _unreachable(self, part: OutgoingMessages) -> None:
        """Let the leaders among the senders stop sending ahead to a peer that hears nothing."""
        for where, message in part:
            group = self._groups.get(where)
            if group is None or group.raft.member.role is not Role.LEADER:
                continue
            if message.kind is MessageType.SNAPSHOT:
                offer = group.offers.get(message.to)
                if offer is None or not (offer.pages or offer.reading):
                    group.raft.report_snapshot(message.to, failed=True)
                    self._busy(where)  # else it is being fetched: only the answer was lost
            elif message.kind is MessageType.APPEND:
                group.raft.report_unreachable(message.to)


class RaftPeers:
    """The bound incarnations, by keyspace and node."""

    def __init__(self, ctx: Context) -> None:
        """Take up what the data directory remembers."""
        self._ctx = ctx
        self._bound = _bound_in(ctx.store.persisted.metadata)
        self._binding: dict[str, list[Callable[[], None]]] = {}
        self._strangers: dict[str, None] = {}
        self._misspoke: dict[str, None] = {}

    def when_known(
        self, keyspace: int, node: str, incarnation: int, then: Callable[[], None]
    ) -> None:
        """Call `then` if this incarnation's word counts: now, or once it is bound; else never."""
        name = f"{RAFT_PEER}/{keyspace:016x}/{node}"
        bound = self._bound.get(name)
        if bound == incarnation:
            then()
        elif bound is not None:
            if name not in self._strangers:
                self._strangers[name] = None
                self._ctx.runtime.log_event(
                    "raft_member_forgot", peer=node, incarnation=f"{incarnation:016x}"
                )
        elif name in self._binding:
            if len(self._binding[name]) < limits.raft.UNBOUND_MESSAGES_MAX:
                self._binding[name].append(partial(self._again, name, incarnation, then))
        else:
            self._binding[name] = [then]
            fact = PutMetadata({name: incarnation.to_bytes(8, "big")})
            self._ctx.runtime.send_request(
                STORE, fact, 0, partial(self._durable, name, incarnation)
            )

    def known(self, keyspace: int, node: str, incarnation: int) -> bool:
        """Say whether this incarnation's word is known to count."""
        return self._bound.get(f"{RAFT_PEER}/{keyspace:016x}/{node}") == incarnation

    def bind_heard(self) -> None:
        """Bind peers that were heard of, though no Raft group has had a word from them yet."""
        ctx = self._ctx
        for keyspace, placement in ctx.topology.by_id.items():
            if not placement.raft:
                continue
            for node in dict.fromkeys(node for nodes in placement.replicas for node in nodes):
                incarnation = ctx.peers[node].incarnation
                if incarnation and f"{RAFT_PEER}/{keyspace:016x}/{node}" not in self._bound:
                    self.when_known(keyspace, node, incarnation, _nothing)

    def stranger(self, keyspace: int, node: str, incarnation: int) -> bool:
        """Say whether another incarnation of the node's directory is the one that counts."""
        bound = self._bound.get(f"{RAFT_PEER}/{keyspace:016x}/{node}")
        return bound is not None and bound != incarnation

    def misspoke(self, node: str) -> None:
        """Report, once, that a peer's member said what no member can: one of the two is defect."""
        if node not in self._misspoke:
            self._misspoke[node] = None
            self._ctx.runtime.log_event("raft_message_impossible", peer=node)

    def forget_dropped(self) -> None:
        """Forget the peers of keyspaces that the layout does not have any more."""
        kept = {f"{keyspace:016x}" for keyspace in self._ctx.topology.by_id}
        gone = [name for name in self._bound if name.split("/")[1] not in kept]
        for name in gone:
            del self._bound[name]
        if gone:
            self._ctx.runtime.send_request(STORE, PutMetadata(dict.fromkeys(gone)), 0, _ignored)

    def _durable(self, name: str, incarnation: int, _: object) -> None:
        self._bound[name] = incarnation
        for then in self._binding.pop(name):
            then()

    def _again(self, name: str, incarnation: int, then: Callable[[], None]) -> None:
        if self._bound[name] == incarnation:
            then()


def lost_entries(group: Group, message: Message) -> bool:
    """Say whether a leader knows of entries here that are gone: this member's log was lost.

    A heartbeat tells no commit beyond what this member is known to hold.
    """
    member = group.raft.member
    held = member.log.last
    return (
        message.kind is MessageType.HEARTBEAT
        and message.term >= member.term
        and message.commit > held
    )


def _nothing() -> None:
    """All that was wanted is that it is bound."""


def _ignored(_: object) -> None:
    """Nobody waits for it."""


def _bound_in(facts: Mapping[str, bytes]) -> dict[str, int]:
    return {
        name: int.from_bytes(fact, "big")
        for name, fact in facts.items()
        if name.startswith(f"{RAFT_PEER}/")
    }
