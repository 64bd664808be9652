"""What clients and nodes say to count keys; part of the language of `node/messages.py`.

CountKeys    answered by KeysCounted, Refused     a client asks a node
CountGroups  answered by LiveCounted, Failed      a node asks replicas (`core/store/operations.py`)
"""

from msgspec import Struct


class CountKeys(Struct, frozen=True, gc=False):
    """Count the live keys of a keyspace, some shard groups at a time. It answers as entry 0."""

    keyspace: str
    first: int = 0  # the group to begin with: the `next` of the answer before
    timeout_ms: int = 0


class KeysCounted(Struct, frozen=True, gc=False):
    """How many keys there are in the groups whose replicas agree; `unlike` names the others.

    `next` None: these were the last groups; else go on with that one.
    """

    entries: list[int]
    keys: int
    unlike: list[int]
    next: int | None
