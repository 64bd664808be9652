"""What a node can still say of the groups that it has left.

A group that has just gone down to two replicas may need what this node held to heal one of them
(`node/healer.py`). As long as rows are left they are shown. When they are gone, that nothing is
here is an answer too: both replicas were seen to cover each row before it was removed
(`node/handover.py`). It is none where this node had forgotten something of the group when it left,
where it had to remove a row that it could not read, or after a restart, which forgets what was
emptied before: then an operator may have to accept the loss.
"""

from collections.abc import Container, Mapping

from dynakv.core.store import metadata
from dynakv.node.placement import Placement

_Where = tuple[int, int]  # keyspace id, group


class LeftGroups:
    """The groups of one node that are to be emptied, or were in this life."""

    __slots__ = ("_emptied", "_recovering", "leaving")

    def __init__(self, recovering: Container[_Where]) -> None:
        """Begin with none; `recovering` are the groups that forgot what they held."""
        self._recovering = recovering
        self.leaving: dict[_Where, bytes] = {}  # not yet empty; with the values of LEFT
        self._emptied: dict[_Where, None] = {}  # those of which nothing was lost

    def fact(self, where: _Where) -> bytes:
        """Return what is to be known of a group that this node leaves now: the value of LEFT."""
        return metadata.FORGETFUL if where in self._recovering else b""

    def emptied(self, where: _Where) -> None:
        """Take note that nothing is left of a group."""
        if self.leaving.pop(where, None) == b"":
            self._emptied[where] = None

    def follow(self, placements: Mapping[int, Placement]) -> None:
        """Forget the groups about which nobody asks any more."""
        for where in list(self._emptied):
            placement = placements.get(where[0])
            if placement is None or not placement.shrunk(where[1]):
                del self._emptied[where]

    def known(self, placement: Placement, group: int) -> bool:
        """Say whether what lies here of a group, or does not, says what this node held of it."""
        where = placement.keyspace_id, group
        return self.leaving.get(where) == b"" or (
            where in self._emptied and placement.shrunk(group)
        )
