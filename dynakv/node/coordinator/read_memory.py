"""The large values that one quorum read holds while it waits for other replicas.

The size of a value is not known before it has been read, so admission control cannot bound these
values. All reads of a node share `Context.read_budget` instead. While it is used up, a read
discards the large values that arrive for further keys, and requests them again later. A value that
adds to earlier responses for its key is always accepted, because it lets the read report that key
and free its memory.
"""

from typing import Final

from dynakv import limits
from dynakv.core.record import Record
from dynakv.node.coordinator.digests import select_entries
from dynakv.node.coordinator.read_repair import ReadResolver
from dynakv.node.messages.replica import ReplicaReadResponse
from dynakv.node.state.context import ReadBudget

_SMALL_BYTES_MAX: Final = limits.coordinator.UNCHARGED_VALUE_BYTES_MAX


class ReadMemory:
    """One quorum read's share of the node's `ReadBudget`. An *entry* is the index of a key."""

    __slots__ = ("_budget", "_charged", "_freed", "_resolver")

    def __init__(self, budget: ReadBudget, resolver: ReadResolver) -> None:
        """Start without values."""
        self._budget = budget
        self._resolver = resolver
        self._charged: dict[int, int] = {}  # bytes by entry
        self._freed: set[int] = set()  # reported entries whose values were dropped

    def can_accept(self, i: int) -> bool:
        """Return True if a large value for entry `i` would be accepted now."""
        return not self._budget.is_used_up or self._resolver.response_counts[i] > 0

    def admit(
        self, entries: list[int], response: ReplicaReadResponse
    ) -> tuple[list[int], ReplicaReadResponse, list[int]]:
        """Charge the large values of a replica's response for the keys `entries`.

        Returns:
            The entries that are to be processed, the response reduced to them, and the entries
            whose values did not fit.
        """
        entries, response = self.without_freed(entries, response)
        large = [
            (position, record)
            for position, record in enumerate(response.records)
            if record is not None and record.value and len(record.value) > _SMALL_BYTES_MAX
        ]
        rejected: dict[int, int] = {}
        accepted: dict[bytes, Record] = {}
        for position, record in large:
            i = entries[position]
            # Many gets of one cached key share a single record, which is charged only once.
            is_shared = accepted.get(record.key) is record
            if is_shared or self.can_accept(i):
                size = 0 if is_shared else len(record.value or b"")
                accepted[record.key] = record
                self._charged[i] = self._charged.get(i, 0) + size
                self._budget.used_bytes += size
            else:
                rejected[position] = i
        if rejected:
            kept = [position for position in range(len(entries)) if position not in rejected]
            entries, response = select_entries(entries, response, kept)
        return entries, response, list(rejected.values())

    def without_freed(
        self, entries: list[int], response: ReplicaReadResponse
    ) -> tuple[list[int], ReplicaReadResponse]:
        """Reduce a response to the keys whose values the read has not dropped."""
        if not self._freed:
            return entries, response
        kept = [position for position, i in enumerate(entries) if i not in self._freed]
        return select_entries(entries, response, kept)

    def reported_entries(self) -> list[int]:
        """Return the reported entries whose values should be dropped now.

        They are kept while the budget is at most half used, so that a late response can still
        reveal a stale replica.
        """
        if not (self._charged and self._budget.is_half_used):
            return []
        return [i for i in self._charged if self._resolver.reported[i]]

    def free(self, entries: list[int]) -> None:
        """Drop the values of these reported entries. Later responses for them are ignored."""
        for i in entries:
            self._budget.used_bytes -= self._charged.pop(i)
            self._resolver.winners[i] = None
        self._freed.update(entries)

    def release(self) -> None:
        """Return everything to the budget, because the read has ended."""
        self._budget.used_bytes -= sum(self._charged.values())
        self._charged = {}
