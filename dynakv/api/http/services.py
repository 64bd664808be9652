"""The parts of a running node that the HTTP routes use."""

from dataclasses import dataclass

from dynakv.interfaces import NodeAdmin, NodeHandle, SnapshotManager


@dataclass(frozen=True, slots=True)
class Services:
    """Everything that a route may call. Use it only in the node's event loop."""

    node: NodeHandle
    admin: NodeAdmin
    snapshots: SnapshotManager
