"""Virtual time: the event queue of a simulation, and the clocks of its machines.

Nothing in a simulation sleeps. Code that needs to act later schedules an event. Events with the
same time run in the order in which they were scheduled, so a run depends only on its seed. Times
are whole microseconds since the start of the simulation.

The event queue defines true time. Both clocks of a machine drift at the same rate. The wall clock
also has an offset and can jump, but the monotonic clock never jumps.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

from dynakv.node.messages.effects import Now

MS = 1_000
SECOND = 1_000_000


class EventQueue:
    """The event loop and the true clock of a simulation."""

    __slots__ = ("_events", "_sequence", "now_us")

    def __init__(self) -> None:
        """Start at time 0 with no events."""
        self.now_us = 0
        self._events: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = 0

    def after(self, delay_us: int, action: Callable[..., None], *arguments: object) -> None:
        """Schedule `action(*arguments)` to run `delay_us` from now."""
        assert delay_us >= 0
        self._sequence += 1
        heappush(self._events, (self.now_us + delay_us, self._sequence, action, arguments))

    def run_until(self, end_us: int) -> None:
        """Run all events that are scheduled before `end_us`, and advance the time to `end_us`."""
        events = self._events
        while events and events[0][0] < end_us:
            self.now_us, _, action, arguments = heappop(events)
            action(*arguments)
        self.now_us = end_us


EPOCH_MS = 1_800_000_000_000  # true wall-clock time at the start of a simulation
_MONO_START_MS = 5_000
_MILLION = 1_000_000


def true_wall_ms(now_us: int) -> int:
    """Convert a simulation time to true wall-clock time, in ms since the Unix epoch."""
    return EPOCH_MS + now_us // MS


class MachineClock:
    """The wall clock and the monotonic clock of one machine, including their errors."""

    __slots__ = ("_events", "drift_ppm", "jump_ms", "offset_ms")

    def __init__(self, events: EventQueue, offset_ms: int = 0, drift_ppm: int = 0) -> None:
        """Create clocks that run `drift_ppm` parts per million fast.

        The wall clock also starts `offset_ms` ahead of true time.
        """
        self._events = events
        self.offset_ms = offset_ms
        self.drift_ppm = drift_ppm
        self.jump_ms = 0

    def now(self) -> Now:
        """Read both clocks."""
        elapsed_ms = self._elapsed_us() // MS
        return Now(
            EPOCH_MS + elapsed_ms + self.offset_ms + self.jump_ms, _MONO_START_MS + elapsed_ms
        )

    def delay_until_us(self, mono_ms: int) -> int:
        """Return the true time until the monotonic clock reaches `mono_ms`, at least 0."""
        missing_us = (mono_ms - _MONO_START_MS) * MS - self._elapsed_us()
        if missing_us <= 0:
            return 0
        return missing_us * _MILLION // (_MILLION + self.drift_ppm) + 1

    def correct(self) -> None:
        """Set the wall clock to true time, as an operator would. The drift continues."""
        self.jump_ms = 0
        self.offset_ms = (self._events.now_us - self._elapsed_us()) // MS

    def _elapsed_us(self) -> int:
        now_us = self._events.now_us
        return now_us + now_us * self.drift_ppm // _MILLION
