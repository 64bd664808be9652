"""Raft keyspaces as one thing: what the node hands over where the modes part."""

from collections.abc import Callable
from typing import assert_never

from dynakv.node.messages.client import DataRequest
from dynakv.node.messages.peer import PeerResponse
from dynakv.node.messages.raft import (
    ForwardProposeRequest,
    ForwardReadRequest,
    ForwardScanRequest,
    RaftBatchRequest,
    RaftJoinRequest,
    RaftRequest,
    SnapshotChunkRequest,
)
from dynakv.node.multiraft.expiry import RaftSweep
from dynakv.node.multiraft.forwarded import RaftServing
from dynakv.node.multiraft.group import Where
from dynakv.node.multiraft.host import Consensus
from dynakv.node.multiraft.leadership import GossipStates
from dynakv.node.multiraft.membership import RaftFollowing, RaftJoining, RaftLeaving
from dynakv.node.multiraft.reads import RaftReads
from dynakv.node.multiraft.requests import RaftRequests
from dynakv.node.multiraft.router import Router
from dynakv.node.multiraft.snapshot_transfer import RaftReceiving, RaftSending
from dynakv.node.state.context import Context
from dynakv.node.state.placement import Placement


class Raft:
    """The groups of this node, and the requests of its clients and peers to them."""

    def __init__(self, ctx: Context, gossip_states: GossipStates) -> None:
        """Begin to load the groups of the layout."""
        self._ctx = ctx
        self.consensus = Consensus(ctx, gossip_states)
        self.reads = RaftReads(ctx, self.consensus)
        self.router = Router(ctx, self.consensus)
        # Each hears of a group (keyspace id, group) that has another leader now.
        self.on_leader: list[Callable[[Where], None]] = [self.router.leader_changed]
        self.consensus.on_leader = self._leader_changed
        self._requests = RaftRequests(ctx, self.router, self.reads)
        self._serving = RaftServing(ctx, self.consensus, self.reads)
        self._sending = RaftSending(ctx.runtime, ctx.config, self.consensus)
        self._snapshot_receiver = RaftReceiving(ctx, self.consensus)
        self._snapshot_receiver.start()
        self._sweep = RaftSweep(ctx, self.consensus)
        self._joining = RaftJoining(ctx, self.consensus)
        self._following = RaftFollowing(ctx.runtime, ctx.topology, ctx.config, self.consensus)
        self._leaving = RaftLeaving(ctx, self.consensus, self._joining)

    def _leader_changed(self, where: Where) -> None:
        for hear in self.on_leader:
            hear(where)

    def settled(self) -> list[Where]:
        """Return the groups led here whose members are exactly the replicas in the layout."""
        return self._following.settled()

    def wants_in(self) -> int:
        """Return the id under which this node waits for the meta group, having forgotten; 0: no."""
        return self._joining.wants_in((int(self._ctx.topology.layout.meta.keyspace_id), 0))

    def left(self) -> list[Where]:
        """Return the groups that have moved away and of which something is still here."""
        return list(self._leaving.left)

    def serve(
        self, call: int, message: DataRequest, placement: Placement, deadline_ms: int
    ) -> None:
        """Serve a client's valid message to a Raft keyspace."""
        self._requests.serve(call, message, placement, deadline_ms)

    def handle(
        self, sender: str, message: RaftRequest, reply: Callable[[PeerResponse], None]
    ) -> None:
        """Serve a peer."""
        match message:
            case RaftBatchRequest():
                self.consensus.step(sender, message, reply)
            case RaftJoinRequest():
                self._joining.asked(sender, message, reply)
            case ForwardProposeRequest():
                self._serving.forward(message, reply)
            case ForwardReadRequest():
                self._serving.read(sender, message, reply)
            case ForwardScanRequest():
                self._serving.scan(message, reply)
            case SnapshotChunkRequest():
                self._sending.fetch(sender, message, reply)
            case _:
                assert_never(message)

    def flush(self) -> None:
        """End a turn: let the groups do what they can, and read what may be read."""
        self._requests.flush()
        self.consensus.flush()
        self.reads.flush()
        self._sweep.begin()
