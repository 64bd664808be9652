"""The definitions that all messages between nodes share: the frame header, failures and unions.

A frame is one transmission to a peer, which consists of a header and any number of messages. Every
request to a peer ends with exactly one response, which is either the matching response type or a
`PeerFailure`.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Final

from msgspec import Struct

from dynakv.core.gossip.messages import Ping, PingReq, PushPull
from dynakv.core.store.operations import CountLiveResult
from dynakv.core.versions import PROTOCOL_VERSION
from dynakv.node.messages.membership import (
    MembershipRequest,
    MembershipResponse,
    PeerHeartbeatRequest,
)
from dynakv.node.messages.raft import RaftRequest, RaftResponse
from dynakv.node.messages.repair import (
    GCFenceResponse,
    GCWatermarkResponse,
    KeyDigestsResponse,
    MerkleCompareResponse,
    RepairRequest,
    RepairResponse,
)
from dynakv.node.messages.replica import (
    ReplicaReadResponse,
    ReplicaRequest,
    ReplicaResponse,
    ReplicaScanResponse,
)
from dynakv.node.messages.topology import TopologyRequest, TopologyResponse


class Header(Struct, frozen=True, gc=False):
    """The sender's identity and current state, which precede each batch of messages to a peer."""

    version: int  # The protocol version of the frame, which is the sender's cluster version.
    node_id: str
    cluster_id: int
    incarnation: int  # Identifies the sender's data directory.
    commit_sequence: int  # The number of transactions that the sender's disk has committed.
    epoch: int  # The epoch of the sender's layout.
    hlc: int  # The sender's latest HLC timestamp.
    run_id: int = 0  # Changes every time the sender starts.
    newest_version: int = PROTOCOL_VERSION  # The newest version that the sender supports.


class FailureReason(IntEnum):
    """The reason why a whole request to a peer or to the local disk failed."""

    UNREACHABLE = 0  # The connection is down, and the request was never sent.
    # The connection broke or the request timed out. The request may have been executed.
    CONNECTION_LOST = 1
    WRONG_EPOCH = 2
    UNKNOWN_KEYSPACE = 3
    # The peer's admission control rejected the request, or its deadline passed before it was sent.
    OVERLOADED = 4
    UNSUPPORTED = 5
    # The peer belongs to another cluster, or has a different layout with the same epoch.
    CLUSTER_MISMATCH = 6
    NO_SPACE = 7  # The disk is almost full.
    RECOVERING = 9  # The node may have lost data of a requested group.


# After a failure with one of these reasons, it is certain that the request had no effect.
NOT_EXECUTED_REASONS: Final = frozenset(set(FailureReason) - {FailureReason.CONNECTION_LOST})


class PeerFailure(Struct, frozen=True, gc=False):
    """The response to a request to a peer or to the local disk that failed as a whole."""

    reason: FailureReason


PeerRequest = ReplicaRequest | MembershipRequest | RepairRequest | TopologyRequest | RaftRequest
PeerResponse = (
    ReplicaResponse
    | MembershipResponse
    | RepairResponse
    | TopologyResponse
    | RaftResponse
    | PeerFailure
)
Respond = Callable[[PeerResponse], None]  # Sends the response to a peer's request.

# The responses that describe a replica's data. They are discarded if that replica may have been
# rolled back.
REPLICA_DATA_RESPONSES: Final = (
    ReplicaReadResponse,
    ReplicaScanResponse,
    CountLiveResult,
    MerkleCompareResponse,
    KeyDigestsResponse,
    GCFenceResponse,
    GCWatermarkResponse,
)

# The requests of the failure detectors. They are few and small, and they bypass the queue limits,
# so that a busy node is not mistaken for a dead one.
CONTROL_REQUESTS: Final = (PeerHeartbeatRequest, Ping, PingReq, PushPull)
