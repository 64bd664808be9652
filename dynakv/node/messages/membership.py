"""The heartbeat messages, and the unions that combine them with the gossip messages.

The gossip messages are defined in `core/gossip/messages.py`. `node/membership/handler.py` serves
both kinds.
"""

from msgspec import Struct

from dynakv.core.gossip.messages import Ack, GossipRequest, PingReqAck, PushPull
from dynakv.core.store.disk_space import DiskUsage


class PeerHeartbeatRequest(Struct, frozen=True, gc=False):
    """A heartbeat to a peer, with the sender's cluster ID, metadata version and wall clock."""

    cluster_id: int
    layout_digest: int
    wall_ms: int
    client_address: str = ""
    epoch: int = 1  # The epoch of the sender's layout.
    # The latest run (process lifetime) of the receiver that the sender knows of, and the highest
    # commit sequence number that it saw from that run. The receiver uses them to detect that it has
    # lost data.
    known_run_id: int = 0
    known_sequence: int = 0
    # The settings that must be equal on all nodes. They are sent until a heartbeat is answered.
    shared_settings: dict[str, int] = {}


class PeerHeartbeatResponse(Struct, frozen=True, gc=False):
    """A heartbeat response, with the responder's cluster ID, metadata version and wall clock."""

    cluster_id: int
    layout_digest: int
    wall_ms: int
    client_address: str = ""
    last_alive_ms: int = 0  # The Unix time at which its previous run ended, or 0 if there was none.
    uptime_ms: int = 0  # The time since its current run started.
    epoch: int = 1  # The epoch of its layout.
    run_id: int = 0
    # The same as in `PeerHeartbeatRequest`, but about the sender of the heartbeat.
    known_run_id: int = 0
    known_sequence: int = 0
    disk_usage: DiskUsage = DiskUsage.NORMAL


GossipResponse = Ack | PingReqAck | PushPull
MembershipRequest = PeerHeartbeatRequest | GossipRequest
MembershipResponse = PeerHeartbeatResponse | GossipResponse
