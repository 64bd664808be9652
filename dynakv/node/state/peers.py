"""This node's view of the other members of the cluster.

The heartbeat, the rollback detector and the layout synchronisation record what they learn about a
peer here. The other subsystems read it to choose replicas and to decide which responses count.
"""

from collections import defaultdict
from typing import Final

from msgspec import Struct

from dynakv.core.gossip.reachability import Reachability
from dynakv.core.store.disk_space import DiskUsage
from dynakv.core.topology.layout import NodeId
from dynakv.node.messages.effects import STORE
from dynakv.node.messages.peer import REPLICA_DATA_RESPONSES, FailureReason, PeerFailure
from dynakv.node.state.runtime import Runtime


class PeerState(Struct, gc=False):
    """The information about one peer that this node has collected since its process started."""

    answered_heartbeat: bool = False
    client_address: str = ""  # The address at which clients reach the peer.
    disk_usage: DiskUsage = DiskUsage.NORMAL
    incompatibility: str = ""  # The reason why this node cannot work with the peer, if any.
    # The peer has restarted and has not yet confirmed that it still has the data it acknowledged.
    suspected_rollback: bool = False
    epoch: int | None = None  # The epoch of the peer's layout, or None if it is not known.
    incarnation: int = 0  # The data directory that reported `epoch`, or 0 if it is not known.
    newest_version: int = 0  # The newest protocol version that it supports, or 0 if not known.


_UNKNOWN_PEER: Final = PeerState()


class Peers:
    """The other members of the cluster, with one `PeerState` for each.

    `peers[node_id]` returns the state of a peer for reading; only the methods of this class change
    it. The state of a member that was removed from the layout is kept until the node restarts.

    Attributes:
        ids: The IDs of all other members in the current layout.
        reachability: The failure detector that decides which peers are up.
        is_up: Returns whether a peer is currently considered reachable.
    """

    def __init__(self, ids: list[NodeId], runtime: Runtime, suspect_timeout_ms: int) -> None:
        """Start without information. A peer that is silent for `suspect_timeout_ms` is down."""
        self.ids = ids
        self.reachability = Reachability(ids, runtime.now.mono_ms, suspect_timeout_ms)
        self.is_up = self.reachability.is_up
        self._runtime = runtime
        self._states: defaultdict[str, PeerState] = defaultdict(PeerState)
        self._full_disks = 0  # The number of peers whose disk usage is not NORMAL.

    def __getitem__(self, peer: str) -> PeerState:
        """Return the state of a peer, or default values if nothing is known about it."""
        return self._states.get(peer, _UNKNOWN_PEER)

    __iter__ = None  # Without this, Python would iterate by calling `__getitem__` for ever.

    def set_ids(self, ids: list[NodeId]) -> None:
        """Replace the list of peers after the members of the layout have changed."""
        self.ids = ids
        self.reachability.set_peers(ids, self._runtime.now.mono_ms)

    # --- responses ---------------------------------------------------------------------------

    def handle_response(self, call_id: int, response: object) -> None:
        """Pass a response to the callback of its request, and update the sender's reachability.

        A response to a cancelled or unknown request is dropped. If the peer is suspected of a
        rollback, a response that describes its data is replaced by a failure, because it must not
        count towards a quorum.
        """
        request = self._runtime.finish_request(call_id)
        if request is None:
            return
        on_response, peer = request
        if peer == STORE:
            on_response(response)
            return
        suspected = self._states.get(peer, _UNKNOWN_PEER).suspected_rollback
        if suspected and isinstance(response, REPLICA_DATA_RESPONSES):
            response = PeerFailure(FailureReason.RECOVERING)
        if isinstance(response, PeerFailure):
            if response.reason is FailureReason.UNREACHABLE and self.reachability.mark_down(peer):
                self._runtime.log_event("peer_down", peer=peer, reason="unreachable")
            on_response(response)
            return
        on_response(response)
        if not self.is_up(peer):
            self.record_response(peer)

    def record_response(self, peer: str) -> None:
        """Mark a peer as up because it has answered a request, unless it is incompatible."""
        if self[peer].incompatibility:
            return
        if self.reachability.record_response(peer, self._runtime.now.mono_ms):
            self._runtime.log_event("peer_up", peer=peer)

    # --- heartbeats --------------------------------------------------------------------------

    def set_client_address(self, peer: str, client_address: str) -> None:
        """Record the address at which clients reach a peer."""
        self._states[peer].client_address = client_address

    def record_heartbeat(self, peer: str, client_address: str, disk_usage: DiskUsage) -> None:
        """Record that a peer has answered a heartbeat, with its client address and disk usage."""
        state = self._states[peer]
        was_low_on_space = state.disk_usage is not DiskUsage.NORMAL
        self._full_disks += (disk_usage is not DiskUsage.NORMAL) - was_low_on_space
        state.answered_heartbeat = True
        state.client_address = client_address
        state.disk_usage = disk_usage

    def without_heartbeat(self) -> list[NodeId]:
        """Return the peers that have not answered a heartbeat since this node started."""
        return [peer for peer in self.ids if not self[peer].answered_heartbeat]

    def any_disk_full(self) -> bool:
        """Return whether any peer has reported that its disk is full or almost full."""
        return self._full_disks > 0

    def mark_incompatible(self, peer: str, reason: str) -> bool:
        """Mark a peer as down because this node cannot work with it, for the given reason.

        Returns True if the reason differs from the recorded one, so that the caller logs it only
        once.
        """
        self.reachability.mark_down(peer)
        state = self._states[peer]
        is_new = state.incompatibility != reason
        state.incompatibility = reason
        return is_new

    def record_version(self, peer: str, newest_version: int) -> None:
        """Record the newest protocol version that a peer supports, according to its last frame."""
        self._states[peer].newest_version = newest_version

    def mark_compatible(self, peer: str) -> None:
        """Record that a peer belongs to the same cluster as this node."""
        self._states[peer].incompatibility = ""

    # --- rollback detection ------------------------------------------------------------------

    def suspect_rollback(self, peer: str) -> bool:
        """Stop counting a peer's reads in quorums, because it has restarted and may have lost data.

        Returns True if the peer was not already suspected.
        """
        state = self._states[peer]
        is_new = not state.suspected_rollback
        state.suspected_rollback = True
        return is_new

    def clear_rollback_suspicion(self, peer: str) -> None:
        """Count a peer's reads in quorums again, as it is no longer suspected of data loss."""
        self._states[peer].suspected_rollback = False

    # --- layout epochs -----------------------------------------------------------------------

    def record_epoch(self, peer: str, incarnation: int, epoch: int) -> bool:
        """Record the version (epoch) of a peer's cluster layout. Return True if it changed.

        `incarnation` is the ID of the peer's data directory. A lower epoch from the same directory
        is ignored, because it comes from a message that a newer one has overtaken. A peer with a
        new or restored directory may start again with a lower epoch.
        """
        state = self._states[peer]
        if state.epoch is not None and state.incarnation == incarnation and state.epoch >= epoch:
            return False
        state.incarnation, state.epoch = incarnation, epoch
        return True

    def clear_epoch(self, peer: str) -> None:
        """Discard the recorded layout version of a peer whose cluster layout this node rejected."""
        state = self._states[peer]
        state.incarnation, state.epoch = 0, None

    def newest_epoch(self) -> int:
        """Return the highest cluster layout version (epoch) that any peer has reported, or 0."""
        return max((state.epoch or 0 for state in self._states.values()), default=0)
