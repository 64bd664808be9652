"""Rumors: updates about members that are piggybacked on other gossip messages.

As in SWIM (section 4.1), a node retransmits each rumor a number of times that grows with the
logarithm of the cluster size. A message carries as many rumors as fit in its size limit, starting
with those that were sent least often. An update thus reaches all members with high probability,
and the traffic of each node does not grow with the cluster.
"""

from collections.abc import Iterable

from msgspec import Struct

from dynakv import limits
from dynakv.core.gossip.suspicion import MemberState


class Rumor(Struct, frozen=True, array_like=True):
    """An update about a member's state, and the node that reported it.

    A suspicion is confirmed when different nodes report it.
    """

    node_id: str
    state: MemberState
    reporter: str

    @property
    def size_bytes(self) -> int:
        """The approximate number of bytes that this rumor adds to a message."""
        return len(self.node_id) + len(self.reporter) + limits.membership.RUMOR_OVERHEAD_BYTES


class RumorQueue:
    """The gossip updates ("rumors") that this node still has to spread, one per member at most."""

    __slots__ = ("_queue",)

    def __init__(self) -> None:
        """Create an empty queue."""
        self._queue: dict[str, tuple[Rumor, int]] = {}  # node ID -> (rumor, times sent)

    def __len__(self) -> int:
        """Return the number of queued rumors."""
        return len(self._queue)

    def add(self, rumor: Rumor) -> None:
        """Queue a rumor, replacing any earlier rumor about the same member."""
        self._queue.pop(rumor.node_id, None)
        self._queue[rumor.node_id] = (rumor, 0)

    def remove(self, node_id: str) -> None:
        """Remove the queued rumor about a member, if there is one."""
        self._queue.pop(node_id, None)

    def take(self, member_count: int, first: Iterable[Rumor] = ()) -> tuple[Rumor, ...]:
        """Select the rumors for the next message, up to the size limit of a message.

        The rumors in `first` come first, followed by the queued rumors that were sent least often.
        A rumor leaves the queue once it has been sent often enough for a cluster of `member_count`
        nodes. The cost is O(n log n) in the number of queued rumors.
        """
        selected = list(first)
        if not self._queue:
            return tuple(selected)
        remaining_bytes = limits.membership.RUMOR_BYTES_MAX - sum(
            rumor.size_bytes for rumor in selected
        )
        included_ids = [rumor.node_id for rumor in selected]
        transmits_max = limits.membership.RETRANSMIT_MULTIPLIER * member_count.bit_length()
        # The sort is stable, so older rumors go first among those sent equally often.
        for rumor, transmits in sorted(self._queue.values(), key=lambda item: item[1]):
            if rumor.size_bytes > remaining_bytes:
                break
            if rumor.node_id in included_ids:
                continue
            selected.append(rumor)
            remaining_bytes -= rumor.size_bytes
            if transmits + 1 >= transmits_max:
                del self._queue[rumor.node_id]
            else:
                self._queue[rumor.node_id] = (rumor, transmits + 1)
        return tuple(selected)
