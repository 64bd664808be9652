"""The messages of the gossip protocol, named as in the SWIM paper and in HashiCorp's memberlist.

Each request gets one response or times out. Every message carries the cluster ID. A node of another
cluster gets no information and is treated as if it had not responded.
"""

from msgspec import Struct

from dynakv.core.gossip.rumors import Rumor
from dynakv.core.gossip.stats import StatsReport
from dynakv.core.gossip.suspicion import MemberState


class Ping(Struct, frozen=True, array_like=True, tag=True, gc=False):
    """A direct probe, which checks that the receiver is alive and carries member updates to it."""

    cluster_id: int
    rumors: tuple[Rumor, ...]
    reports: tuple[StatsReport, ...] = ()


class PingReq(Struct, frozen=True, array_like=True, tag=True, gc=False):
    """An indirect probe, which asks the receiver to ping `target` on behalf of the sender."""

    cluster_id: int
    target: str
    rumors: tuple[Rumor, ...]


class PushPull(Struct, frozen=True, array_like=True, tag=True, gc=False):
    """A full state exchange: the ID, state and statistics of every member that the sender knows.

    The receiver responds with a `PushPull` of its own.
    """

    cluster_id: int
    members: tuple[tuple[str, MemberState], ...]
    reports: tuple[StatsReport, ...] = ()


class Ack(Struct, frozen=True, array_like=True, tag=True, gc=False):
    """The response to a `Ping`."""

    cluster_id: int
    rumors: tuple[Rumor, ...]
    reports: tuple[StatsReport, ...] = ()


class PingReqAck(Struct, frozen=True, array_like=True, tag=True, gc=False):
    """The response to a `PingReq`. `reached` is True if the target acknowledged the ping."""

    cluster_id: int
    reached: bool
    rumors: tuple[Rumor, ...]


class NotAMember(Struct, frozen=True, array_like=True, tag=True, gc=False):
    """The response to a sender that belongs to another cluster or is not a known member."""

    cluster_id: int


GossipRequest = Ping | PingReq | PushPull
GossipResponse = Ack | PingReqAck | PushPull | NotAMember
