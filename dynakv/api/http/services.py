"""The parts of a running node that the HTTP routes use."""

from dataclasses import dataclass, field

from dynakv.interfaces import NodeAdmin, NodeHandle, SnapshotManager
from dynakv.transport.admin_client import AdminClient


@dataclass(frozen=True, slots=True)
class Services:
    """Everything that a route may call. Use it only in the node's event loop."""

    node: NodeHandle
    admin: NodeAdmin
    snapshots: SnapshotManager
    # Calls the members of the cluster. The default has no addresses, so its calls fail.
    admin_client: AdminClient = field(default_factory=lambda: AdminClient(dict))
