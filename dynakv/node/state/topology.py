"""The cluster layout that this node currently uses, with lookup tables for its keyspaces.

The layout lists the cluster's members, its keyspaces and their replicas. Its version number is
called the epoch. `node/topology/sync.py` decides when the layout changes. All other subsystems only
read it.
"""

from collections.abc import Callable

from dynakv.core.topology.layout import Keyspace, Layout, NodeId, encode
from dynakv.node.state.placement import Placement


class Topology:
    """The cluster layout (members, keyspaces and replica placement) that one node uses.

    It also records what the node knows about newer layouts. A layout's version is its epoch.

    Attributes:
        layout: The current layout. It is always durable on this node.
        encoded_layout: `layout` with its digest, as the node sends it to peers.
        layout_digest: The digest of `layout`.
        by_id: The placement of every keyspace by its ID, including the meta group's keyspace.
        by_name: The placement of every keyspace that clients can use, by its name.
        newest_epoch: The highest epoch that this node has seen anywhere in the cluster.
        restored: True while the node may have lost a layout that it once had, because it was
            restored or rolled back. The lost layout may have had keyspaces that `layout` lacks.
    """

    def __init__(self, layout: Layout, node_id: NodeId, *, restored: bool) -> None:
        """Start with the layout that was read from the data directory of node `node_id`."""
        self._node_id = node_id
        self.layout = layout
        self.encoded_layout = encode(layout)
        self.layout_digest = layout.digest()
        self.newest_epoch = layout.epoch
        self.restored = restored
        self.by_id: dict[int, Placement] = {}
        self.by_name: dict[str, Placement] = {}
        # The oldest accepted epoch of each keyspace in the layout that is being written to disk.
        self._next_oldest_epochs: dict[int, int] = {}
        self._listeners: list[Callable[[], None]] = []
        self._build_placements()

    def peer_ids(self) -> list[NodeId]:
        """Return the IDs of all other members, in the order of the layout."""
        return [m.node_id for m in self.layout.members if m.node_id != self._node_id]

    def leaderless_groups(self) -> list[tuple[int, int]]:
        """Return (keyspace ID, group) of every leaderless shard group that this node replicates."""
        return [
            (keyspace, group)
            for keyspace, placement in self.by_id.items()
            for group, is_replica in enumerate(placement.is_leaderless_replica)
            if is_replica
        ]

    def is_meta(self, keyspace_id: int) -> bool:
        """Return whether a keyspace is the internal one that stores the cluster's metadata."""
        return keyspace_id == self.layout.meta.keyspace_id

    def oldest_accepted_epoch(self, placement: Placement) -> int:
        """Return the oldest layout version (epoch) under which a peer may access this keyspace.

        A new layout raises this limit as soon as it is being written to disk, before it is applied.
        """
        upcoming = self._next_oldest_epochs.get(placement.keyspace_id, 0)
        return max(placement.oldest_accepted_epoch, upcoming)

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` after each new layout has been applied, in the order of subscription."""
        self._listeners.append(listener)

    # --- changes -----------------------------------------------------------------------------

    def observe_epoch(self, epoch: int) -> None:
        """Record that another node has this version of the cluster layout, which may be newer."""
        self.newest_epoch = max(self.newest_epoch, epoch)

    def reset_newest_epoch(self, newest_peer_epoch: int) -> None:
        """Recompute the highest known layout version after a peer's layout was rejected.

        `newest_peer_epoch` is the highest version among the remaining peers.
        """
        self.newest_epoch = max(self.layout.epoch, newest_peer_epoch)

    def set_restored(self, *, restored: bool) -> None:
        """Record whether a restore or rollback may have left this node with an outdated layout."""
        self.restored = restored

    def prepare_layout(self, layout: Layout) -> None:
        """Start rejecting the peer requests that will be outdated under a new cluster layout.

        This is called when the layout is submitted to the disk, before it is applied.
        """
        self._next_oldest_epochs = {
            int(keyspace.keyspace_id): keyspace.oldest_accepted_epoch
            for keyspace in layout.keyspaces
        }

    def set_layout(self, layout: Layout) -> None:
        """Replace the layout. Use `Context.apply_layout`, which also updates the other state."""
        assert layout.epoch > self.layout.epoch
        self.layout = layout
        self.encoded_layout = encode(layout)
        self.layout_digest = layout.digest()
        self.observe_epoch(layout.epoch)
        self._build_placements()

    def notify_listeners(self) -> None:
        """Call all subscribers, once the rest of the shared state matches the new layout."""
        for listener in self._listeners:
            listener()

    def _build_placements(self) -> None:
        placements = [self._placement_of(keyspace) for keyspace in self.layout.all_keyspaces]
        self.by_id = {placement.keyspace_id: placement for placement in placements}
        # The meta group's keyspace comes last and is hidden from clients.
        visible = placements[: len(self.layout.keyspaces)]
        self.by_name = {placement.name: placement for placement in visible}

    def _placement_of(self, keyspace: Keyspace) -> Placement:
        """Return the placement of a keyspace, reusing the existing object if nothing changed."""
        existing = self.by_id.get(int(keyspace.keyspace_id))
        if existing is not None and existing.keyspace == keyspace:
            return existing
        return Placement(keyspace, self._node_id)
