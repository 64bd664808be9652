"""How the layout travels: a change on its way to the member that makes it, and what it made.

Part of the language of `node/messages/__init__.py`, apart only for its size.
"""

from msgspec import Struct

from dynakv.core.topology.changes import LayoutChange
from dynakv.errors import Failure


class Changed(Struct, frozen=True, gc=False):
    """To a client: the members that are up have the change. It answers as the one entry 0."""

    entries: list[int]
    epoch: int  # of the layout that has it
    keyspace_id: int


class ChangeLayout(Struct, frozen=True, gc=False):
    """Make this change; only the member that makes layouts does (`node/topology/meta_group.py`)."""

    change: LayoutChange


class LayoutChanged(Struct, frozen=True, gc=False):
    """What became of a change: its epoch and the keyspace's id, or why it failed."""

    epoch: int
    keyspace_id: int
    failure: Failure | None = None


class AdoptLayout(Struct, frozen=True, gc=False):
    """Make this layout durable and put it in force, unless yours is newer."""

    layout: bytes  # core.layout.encode


class LayoutAdopted(Struct, frozen=True, gc=False):
    """The epoch of the layout that is in force here now: that of the ask, or a newer one."""

    epoch: int


class FetchLayout(Struct, frozen=True, gc=False):
    """Say which layout is in force at yours."""


class LayoutFetched(Struct, frozen=True, gc=False):
    """The layout in force here."""

    layout: bytes


class TellMoves(Struct, frozen=True, gc=False):
    """Say how far you are with the shard groups that come to you and that have left you."""


class MovesTold(Struct, frozen=True, gc=False):
    """How far a node is under the layout of this epoch; keyspace ids and groups in pairs.

    Epoch 0: it doubts its clock or recovers groups, and takes no part until that is over.
    """

    epoch: int
    settled_keyspaces: list[int]
    settled_groups: list[
        int
    ]  # this replica holds all that it has to (`node/topology/streaming.py`)
    left_keyspaces: list[int]
    left_groups: list[int]  # it is no replica any more, and has still to give away what it held
    wants_in: int = 0  # the meta group, as a new member: who it was has forgotten and votes no more
    damaged_keyspaces: list[int] = []
    damaged_groups: list[int] = []  # this replica has rows in them that others have to heal
