"""The responses of a cluster's nodes, from which its status is derived."""

from typing import Final

from msgspec import Struct

from dynakv.v1.node_status_pb2 import GetNodeStatusResponse
from dynakv.v1.raft_pb2 import ListRaftGroupsResponse
from dynakv.v1.ring_pb2 import MODE_RAFT, GetRingStateResponse

NOT_A_CLIENT_PORT: Final = "this address does not serve clients"


class NodeReply(Struct, frozen=True):
    """One node's responses to the status queries. A field is None if its call failed or was
    skipped.
    """

    state: GetRingStateResponse | None = None
    status: GetNodeStatusResponse | None = None
    probe_ms: float | None = None  # Round-trip time of GetNodeStatus on an open connection.
    raft: ListRaftGroupsResponse | None = None
    error: str = ""  # The reason why a response is missing.
    needs_raft: bool = False  # `raft` is requested even if the cluster has no Raft keyspace.

    @property
    def complete(self) -> bool:
        """True if the node responded to all calls."""
        needs_raft = self.needs_raft or has_raft(self.state)
        return self.status is not None and (self.raft is not None or not needs_raft)


class ClusterReplies(Struct, frozen=True):
    """The responses of all nodes that were queried, by address."""

    endpoints: list[str]
    replies: dict[str, NodeReply]
    timeout_ms: int
    tls_problem: str = ""  # A TLS mistake that prevented the connection to some address.


def has_raft(state: GetRingStateResponse | None) -> bool:
    """Return True if the cluster has a Raft keyspace."""
    return state is not None and any(k.mode == MODE_RAFT for k in state.keyspaces)
