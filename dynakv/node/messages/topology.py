"""The messages that change and distribute the cluster layout, and report rebalancing progress.

The layout is the cluster's metadata: its members, its keyspaces and the placement of their
replicas. Its version number is called the epoch. `node/topology/handler.py` serves these requests.
"""

from msgspec import Struct

from dynakv.core.topology.changes import LayoutChange
from dynakv.errors import Failure


class ProposeLayoutRequest(Struct, frozen=True, gc=False):
    """A client's change of members or keyspaces, forwarded to the node that can commit it.

    That node leads the Raft group that stores the cluster layout (`node/topology/meta_group.py`).
    """

    change: LayoutChange


class ProposeLayoutResponse(Struct, frozen=True, gc=False):
    """The result of a `ProposeLayoutRequest`: the new version and keyspace ID, or a failure."""

    epoch: int
    keyspace_id: int
    failure: Failure | None = None


class PushLayoutRequest(Struct, frozen=True, gc=False):
    """A request to store and apply a cluster layout (members, keyspaces and replica placement).

    The receiver ignores the layout if it already has a newer one.
    """

    layout: bytes  # Encoded with `encode` from `core/topology/layout.py`.


class PushLayoutResponse(Struct, frozen=True, gc=False):
    """The version (epoch) of the cluster layout that a node has after a `PushLayoutRequest`."""

    epoch: int


class FetchLayoutRequest(Struct, frozen=True, gc=False):
    """A request for the receiver's cluster layout: the members, keyspaces and replica placement."""


class FetchLayoutResponse(Struct, frozen=True, gc=False):
    """The responding node's cluster layout (members, keyspaces and replica placement), encoded."""

    layout: bytes


class RebalanceStatusRequest(Struct, frozen=True, gc=False):
    """A request for a node's progress in moving data after a change of the ring."""


class RebalanceStatusResponse(Struct, frozen=True, gc=False):
    """A node's progress in receiving and handing off token ranges after a ring change.

    `epoch` is the version of the cluster layout that the report refers to. Each `*_keyspaces` list
    holds keyspace IDs and is parallel to the list of shard groups (token ranges) after it.
    """

    # The epoch is 0 while the node's clock is out of sync or some of its groups are recovering. The
    # node does not take part in rebalancing until that is over.
    epoch: int
    # The groups for which this replica has all the data it needs (`node/topology/streaming.py`).
    caught_up_keyspaces: list[int]
    caught_up_groups: list[int]
    # The groups that the node no longer replicates, but whose rows it still has to hand off.
    handoff_keyspaces: list[int]
    handoff_groups: list[int]
    # If the node has lost its Raft state of the meta group and can no longer vote there, this is
    # the new member ID under which it is waiting to rejoin. Otherwise it is 0.
    new_meta_member: int = 0


TopologyRequest = (
    ProposeLayoutRequest | PushLayoutRequest | FetchLayoutRequest | RebalanceStatusRequest
)
TopologyResponse = (
    ProposeLayoutResponse | PushLayoutResponse | FetchLayoutResponse | RebalanceStatusResponse
)
