"""The trace of a simulation: a running hash of all events, and the last few as text.

Two simulations with the same trace hash had the same events. The tests use this to check
determinism.
"""

from collections import deque

from xxhash import xxh3_64

from dynakv.sim.env.time import EventQueue

LINES_KEPT = 50


class Trace:
    """Records the events of one simulation."""

    __slots__ = ("_events", "_hash", "last")

    def __init__(self, events: EventQueue, lines_kept: int = LINES_KEPT) -> None:
        """Create an empty trace that keeps the text of the last `lines_kept` events."""
        self._hash = xxh3_64()
        self._events = events
        self.last: deque[str] = deque(maxlen=lines_kept)

    def add(self, description: str) -> None:
        """Record an event at the current virtual time."""
        line = f"{self._events.now_us} {description}"
        self._hash.update(line.encode())
        self.last.append(line)

    def hexdigest(self) -> str:
        """Return the hash over all events so far, in hexadecimal."""
        return self._hash.hexdigest()
