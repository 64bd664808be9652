"""The node and the cluster for which a gRPC call is meant.

An address does not identify a node. It can be reassigned, and a loopback or private address leads
to a different machine from every network. A caller therefore names the recipient in the call's
metadata, and every other node rejects the call (`api/grpc/access/recipient.py`).
"""

from typing import Final, NamedTuple

# A rejection has this key in its trailing metadata too, with the ID of the node that was reached.
NODE_ID_HEADER: Final = "dynakv-node-id"
CLUSTER_ID_HEADER: Final = "dynakv-cluster-id"


class Recipient(NamedTuple):
    """The intended recipient of a call.

    An empty `node_id` matches every node, and a `cluster_id` of 0 matches every cluster.
    """

    node_id: str = ""
    cluster_id: int = 0

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """Return the gRPC metadata that names this recipient."""
        node = ((NODE_ID_HEADER, self.node_id),) if self.node_id else ()
        cluster = ((CLUSTER_ID_HEADER, f"{self.cluster_id:016x}"),) if self.cluster_id else ()
        return (*node, *cluster)
