"""Delivery of Raft messages to peers, and protection against peers that lost their data.

`RaftTransport` collects the outgoing messages of all groups during one iteration of the event loop.
It sends them in one batch per peer, or in a few batches if they are large.

`PeerIncarnations` decides whose votes count. A node that lost its data directory restarts empty,
and would act as if it had never voted. To detect this, each data directory has a random ID, its
*incarnation*. Each node *binds* each peer, per keyspace, to the first incarnation that it sees. It
persists the binding before it processes any Raft message from that peer, and drops the messages of
every other incarnation. A node that returns without its directory is thus excluded from its Raft
groups until it rejoins them under new member IDs (`node/multiraft/membership/rejoin.py`).

This does not detect a directory that is lost before any peer has seen its incarnation. That is
possible only in the first seconds, because peer heartbeats also create bindings.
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
from dynakv.node.multiraft.group import GroupId, RaftGroup
from dynakv.node.state.config import NodeConfig
from dynakv.node.state.context import Context
from dynakv.node.state.local_store import LocalStore
from dynakv.node.state.runtime import Runtime

StaleMembers = list[tuple[int, int, MemberId]]  # (keyspace ID, group, member ID)


class RaftTransport:
    """Collects outgoing Raft messages by destination node, and sends them in batches."""

    __slots__ = (
        "_config",
        "_groups",
        "_on_stale_members",
        "_outbox",
        "_quiesce_outbox",
        "_runtime",
        "_schedule",
        "_store",
    )

    def __init__(
        self,
        runtime: Runtime,
        store: LocalStore,
        config: NodeConfig,
        groups: Mapping[GroupId, RaftGroup],
        schedule: Callable[[GroupId], None],
        on_stale_members: Callable[[StaleMembers, str], None],
    ) -> None:
        """Create the transport.

        Args:
            runtime: Sends the requests to peers.
            store: Supplies the ID (incarnation) of this node's data directory, which each batch
                carries.
            config: The node's configuration.
            groups: The node's Raft groups. `RaftHost` keeps this mapping up to date.
            schedule: Tells `RaftHost` that a group has work to do.
            on_stale_members: Called with the local Raft members that a peer no longer accepts, and
                the reason.
        """
        self._runtime = runtime
        self._store = store
        self._config = config
        self._groups = groups
        self._schedule = schedule
        self._on_stale_members = on_stale_members
        self._outbox: dict[NodeId, OutgoingMessages] = {}
        self._quiesce_outbox: dict[NodeId, list[tuple[int, int, int]]] = {}

    def send(self, group: RaftGroup, messages: tuple[Message, ...]) -> None:
        """Queue a Raft group's outgoing messages until the next `flush`."""
        for message in messages:
            peer = group.nodes.get(message.to)
            # An earlier member on this node no longer exists, so messages to it are dropped.
            if peer not in (None, self._config.node_id):
                self._outbox.setdefault(peer, []).append((group.id, message))

    def announce_quiesce(self, group: RaftGroup) -> None:
        """Queue a notice to followers that the group is idle and its leader stops heartbeats."""
        for peer in group.nodes.values():
            if peer != self._config.node_id:
                notification = (*group.id, group.raft.member.term)
                self._quiesce_outbox.setdefault(peer, []).append(notification)

    def flush(self) -> None:
        """Send all queued Raft messages and notices of idle groups, batched by peer."""
        if not (self._outbox or self._quiesce_outbox):
            return
        outbox, self._outbox = self._outbox, {}
        quiesce_outbox, self._quiesce_outbox = self._quiesce_outbox, {}
        for peer in outbox | quiesce_outbox:
            batches = split_into_batches(outbox.get(peer, []))
            quiesced = quiesce_outbox.get(peer, [])
            for batch in batches[:-1]:
                self._send_batch(peer, batch, [])
            self._send_batch(peer, batches[-1], quiesced)

    def _send_batch(
        self, peer: NodeId, batch: OutgoingMessages, quiesced: list[tuple[int, int, int]]
    ) -> None:
        request = RaftBatchRequest(
            [group_id[0] for group_id, _ in batch],
            [group_id[1] for group_id, _ in batch],
            [message for _, message in batch],
            quiesced,
            self._store.persisted.incarnation,
        )

        def on_response(response: object) -> None:
            if isinstance(response, PeerFailure):
                self._report_unreachable(batch)
            elif isinstance(response, RaftBatchResponse) and response.stale_members:
                self._on_stale_members(
                    response.stale_members,
                    "a peer reports that this replica was removed from the Raft group, or that"
                    " it was created in an earlier data directory",
                )

        election_ms = limits.raft.ELECTION_TICKS * self._config.raft_tick_ms
        # The peer may delay its response to send it with other messages, so the round-trip time is
        # not a measure of the peer's latency.
        self._runtime.send_request(
            peer, request, self._runtime.now.mono_ms + election_ms, on_response, timed=False
        )

    def _report_unreachable(self, batch: OutgoingMessages) -> None:
        """Tell local Raft leaders which messages were not delivered, so that they stop pipelining.

        A snapshot that the follower has started to fetch is not failed, because in that case only
        the response was lost.
        """
        for group_id, message in batch:
            group = self._groups.get(group_id)
            if group is None or group.raft.member.role is not Role.LEADER:
                continue
            if message.kind is MessageType.SNAPSHOT:
                snapshot = group.outgoing_snapshots.get(message.to)
                if snapshot is None or not (snapshot.chunks_sent or snapshot.reading):
                    group.raft.report_snapshot(message.to, failed=True)
                    self._schedule(group_id)
            elif message.kind is MessageType.APPEND:
                group.raft.report_unreachable(message.to)


class PeerIncarnations:
    """Detects Raft peers that lost their data directory, and with it their votes.

    Each data directory has a random ID, its incarnation. This class persists, per keyspace, the
    first incarnation that it sees from each peer. The peer is then *bound* to that incarnation.
    """

    def __init__(self, ctx: Context) -> None:
        """Load the data directory ID that this node has recorded for each peer and keyspace."""
        self._ctx = ctx
        self._bound = _load_bindings(ctx.store.persisted.metadata)
        self._pending_bindings: dict[str, list[Callable[[], None]]] = {}
        self._logged_mismatches: dict[str, None] = {}
        self._logged_invalid: dict[str, None] = {}

    def run_if_bound(
        self, keyspace: int, node: str, incarnation: int, callback: Callable[[], None]
    ) -> None:
        """Call `callback` only if `incarnation` is the data directory ID recorded for the peer.

        If no ID is recorded for the peer in this keyspace, this one is recorded first. The callback
        then runs when that write is durable.
        """
        name = f"{RAFT_PEER}/{keyspace:016x}/{node}"
        bound = self._bound.get(name)
        if bound == incarnation:
            callback()
        elif bound is not None:
            if name not in self._logged_mismatches:
                self._logged_mismatches[name] = None
                self._ctx.runtime.log_event(
                    "raft_member_lost_state", peer=node, incarnation=f"{incarnation:016x}"
                )
        elif name in self._pending_bindings:
            if len(self._pending_bindings[name]) < limits.raft.UNBOUND_MESSAGES_MAX:
                self._pending_bindings[name].append(
                    partial(self._run_if_matches, name, incarnation, callback)
                )
        else:
            self._pending_bindings[name] = [callback]
            write = PutMetadata({name: incarnation.to_bytes(8, "big")})
            self._ctx.runtime.send_request(
                STORE, write, 0, partial(self._on_binding_persisted, name, incarnation)
            )

    def is_bound(self, keyspace: int, node: str, incarnation: int) -> bool:
        """Return True if `incarnation` is the data directory ID that is recorded for the peer."""
        return self._bound.get(f"{RAFT_PEER}/{keyspace:016x}/{node}") == incarnation

    def bind_known_peers(self) -> None:
        """Record the data directory IDs that peers reported, even without a Raft message."""
        ctx = self._ctx
        for keyspace, placement in ctx.topology.by_id.items():
            if not placement.raft:
                continue
            for node in dict.fromkeys(node for nodes in placement.replicas for node in nodes):
                incarnation = ctx.peers[node].incarnation
                if incarnation and f"{RAFT_PEER}/{keyspace:016x}/{node}" not in self._bound:
                    self.run_if_bound(keyspace, node, incarnation, _do_nothing)

    def is_stale(self, keyspace: int, node: str, incarnation: int) -> bool:
        """Return True if the peer's data directory ID differs from the one recorded for it."""
        bound = self._bound.get(f"{RAFT_PEER}/{keyspace:016x}/{node}")
        return bound is not None and bound != incarnation

    def log_invalid_message(self, node: str) -> None:
        """Log a peer's first invalid Raft message, which shows that one of the nodes is faulty."""
        if node not in self._logged_invalid:
            self._logged_invalid[node] = None
            self._ctx.runtime.log_event("raft_invalid_message", peer=node)

    def remove_dropped_keyspaces(self) -> None:
        """Delete the peers' data directory IDs recorded for keyspaces that no longer exist."""
        existing = {f"{keyspace:016x}" for keyspace in self._ctx.topology.by_id}
        dropped = [name for name in self._bound if name.split("/")[1] not in existing]
        for name in dropped:
            del self._bound[name]
        if dropped:
            self._ctx.runtime.send_request(
                STORE, PutMetadata(dict.fromkeys(dropped)), 0, _ignore_result
            )

    def _on_binding_persisted(self, name: str, incarnation: int, _: object) -> None:
        self._bound[name] = incarnation
        for callback in self._pending_bindings.pop(name):
            callback()

    def _run_if_matches(self, name: str, incarnation: int, callback: Callable[[], None]) -> None:
        if self._bound[name] == incarnation:
            callback()


def has_lost_entries(group: RaftGroup, message: Message) -> bool:
    """Return True if a heartbeat shows that this member has lost log entries.

    The commit index in a heartbeat never exceeds the last index that the follower has acknowledged.
    If it exceeds the follower's log, acknowledged entries are missing.
    """
    member = group.raft.member
    last_index = member.log.last
    return (
        message.kind is MessageType.HEARTBEAT
        and message.term >= member.term
        and message.commit > last_index
    )


def _do_nothing() -> None:
    """Do nothing. This is the callback when a peer's directory ID only has to be recorded."""


def _ignore_result(_: object) -> None:
    """Ignore the result of a store operation."""


def _load_bindings(metadata: Mapping[str, bytes]) -> dict[str, int]:
    return {
        name: int.from_bytes(value, "big")
        for name, value in metadata.items()
        if name.startswith(f"{RAFT_PEER}/")
    }
