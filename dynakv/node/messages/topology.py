"""The messages that propose layout changes, distribute layouts and report rebalancing progress.

`node/topology/handler.py` serves these requests.
"""

from msgspec import Struct

from dynakv.core.topology.changes import LayoutChange
from dynakv.errors import Failure


class ProposeLayoutRequest(Struct, frozen=True, gc=False):
    """A client's layout change, forwarded to the meta leader (`node/topology/meta_group.py`)."""

    change: LayoutChange


class ProposeLayoutResponse(Struct, frozen=True, gc=False):
    """The result of a layout change: the new epoch and the keyspace's ID, or a failure."""

    epoch: int
    keyspace_id: int
    failure: Failure | None = None


class PushLayoutRequest(Struct, frozen=True, gc=False):
    """A request to store a layout durably and apply it, unless the receiver has a newer one."""

    layout: bytes  # Encoded with `encode` from `core/topology/layout.py`.


class PushLayoutResponse(Struct, frozen=True, gc=False):
    """The epoch of the receiver's current layout, which is the pushed one or a newer one."""

    epoch: int


class FetchLayoutRequest(Struct, frozen=True, gc=False):
    """A request for the receiver's current layout."""


class FetchLayoutResponse(Struct, frozen=True, gc=False):
    """The encoded current layout of the responding node."""

    layout: bytes


class RebalanceStatusRequest(Struct, frozen=True, gc=False):
    """A request for a node's progress with the shard groups that it is joining or has left."""


class RebalanceStatusResponse(Struct, frozen=True, gc=False):
    """A node's rebalancing progress under the layout with the given epoch.

    Each `*_keyspaces` list holds keyspace IDs and is parallel to the `*_groups` list after it.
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
    # The groups in which this replica has corrupt rows that must be repaired from other replicas.
    corrupt_keyspaces: list[int] = []
    corrupt_groups: list[int] = []


TopologyRequest = (
    ProposeLayoutRequest | PushLayoutRequest | FetchLayoutRequest | RebalanceStatusRequest
)
TopologyResponse = (
    ProposeLayoutResponse | PushLayoutResponse | FetchLayoutResponse | RebalanceStatusResponse
)
