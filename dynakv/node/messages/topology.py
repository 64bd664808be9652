"""How the layout travels: a change on its way to the member that makes it, and what it made.

Part of the language of `node/messages/__init__.py`, apart only for its size.
"""

from msgspec import Struct

from dynakv.core.topology.changes import LayoutChange
from dynakv.errors import Failure


class ChangeResponse(Struct, frozen=True, gc=False):
    """To a client: the members that are up have the change. It answers as the one entry 0."""

    entries: list[int]
    epoch: int  # of the layout that has it
    keyspace_id: int


class ProposeLayoutRequest(Struct, frozen=True, gc=False):
    """Make this change; only the member that makes layouts does (`node/topology/meta_group.py`)."""

    change: LayoutChange


class ProposeLayoutResponse(Struct, frozen=True, gc=False):
    """What became of a change: its epoch and the keyspace's id, or why it failed."""

    epoch: int
    keyspace_id: int
    failure: Failure | None = None


class PushLayoutRequest(Struct, frozen=True, gc=False):
    """Make this layout durable and put it in force, unless yours is newer."""

    layout: bytes  # core.layout.encode


class PushLayoutResponse(Struct, frozen=True, gc=False):
    """The epoch of the layout that is in force here now: that of the ask, or a newer one."""

    epoch: int


class FetchLayoutRequest(Struct, frozen=True, gc=False):
    """Say which layout is in force at yours."""


class FetchLayoutResponse(Struct, frozen=True, gc=False):
    """The layout in force here."""

    layout: bytes


class RebalanceStatusRequest(Struct, frozen=True, gc=False):
    """Say how far you are with the shard groups that come to you and that have left you."""


class RebalanceStatusResponse(Struct, frozen=True, gc=False):
    """How far a node is under the layout of this epoch; keyspace ids and groups in pairs.

    Epoch 0: it doubts its clock or recovers groups, and takes no part until that is over.
    """

    epoch: int
    caught_up_keyspaces: list[int]
    caught_up_groups: list[
        int
    ]  # this replica holds all that it has to (`node/topology/streaming.py`)
    handoff_keyspaces: list[int]
    handoff_groups: list[int]  # it is no replica any more, and has still to give away what it held
    # the meta group, as a new member: who it was has forgotten and votes no more
    new_meta_member: int = 0
    corrupt_keyspaces: list[int] = []
    corrupt_groups: list[int] = []  # this replica has rows in them that others have to heal
