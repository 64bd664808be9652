"""A buffer for results that did not fit in a response and are fetched by a later request.

Each stored item gets a serial number. The owner expires items by passing a serial number from a
timer, so this module needs no clock and the timer holds no reference to the results. If the total
size exceeds its limit, the oldest items are evicted.
"""

from collections.abc import Hashable
from typing import Generic, TypeVar

from dynakv import limits

KeyT = TypeVar("KeyT", bound=Hashable)
ResultsT = TypeVar("ResultsT")


class OverflowResults(Generic[KeyT, ResultsT]):
    """Holds results that did not fit in a response, until a later request fetches them."""

    __slots__ = ("_bytes", "_items", "last_serial")

    def __init__(self) -> None:
        """Create an empty buffer."""
        # Each value is (serial number, size in bytes, results). The oldest item comes first.
        self._items: dict[KeyT, tuple[int, int, ResultsT]] = {}
        self._bytes = 0
        self.last_serial = 0  # the serial number of the newest item

    def __len__(self) -> int:
        """Return the number of buffered items."""
        return len(self._items)

    def put(self, key: KeyT, results: ResultsT, size_bytes: int) -> None:
        """Store results under `key`, replacing earlier ones. Evict old items above the limit."""
        self.take(key)
        self.last_serial += 1
        self._items[key] = self.last_serial, size_bytes, results
        self._bytes += size_bytes
        while self._bytes > limits.raft.OVERFLOW_RESULT_BYTES_MAX:
            self.take(next(iter(self._items)))

    def take(self, key: KeyT) -> ResultsT | None:
        """Remove and return the results stored under `key`, or None if there are none."""
        item = self._items.pop(key, None)
        if item is None:
            return None
        _, size_bytes, results = item
        self._bytes -= size_bytes
        return results

    def expire_up_to(self, serial: int) -> None:
        """Remove all items with a serial number up to `serial`. This scans the whole buffer."""
        for key in [key for key, item in self._items.items() if item[0] <= serial]:
            self.take(key)
