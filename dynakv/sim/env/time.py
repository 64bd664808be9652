"""Virtual time: a heap of events ordered by (moment, sequence).

Nothing in a simulation waits; whoever wants to act later says when. Two events of one moment run in
the order in which they were planned, so that a run depends on its seed alone. Moments are whole
microseconds since the run began.

The clocks of one simulated machine.

True time is the timeline's. A machine's oscillator drifts, which both of its clocks show; its wall
clock also stands off by an offset and may leap. The monotonic clock never jumps.
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

from dynakv.node.messages.effects import Now

MS = 1_000
SECOND = 1_000_000


class EventQueue:
    """The only clock of a simulation, and the only loop."""

    __slots__ = ("_events", "_sequence", "now_us")

    def __init__(self) -> None:
        """Begin at moment 0 with nothing planned."""
        self.now_us = 0
        self._events: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._sequence = 0

    def after(self, delay_us: int, action: Callable[..., None], *arguments: object) -> None:
        """Plan `act(*arguments)` for `delay_us` from now. O(log events)."""
        assert delay_us >= 0
        self._sequence += 1
        heappush(self._events, (self.now_us + delay_us, self._sequence, action, arguments))

    def run_until(self, end_us: int) -> None:
        """Run every event planned for a moment before `end_us`, then stand at `end_us`."""
        events = self._events
        while events and events[0][0] < end_us:
            self.now_us, _, action, arguments = heappop(events)
            action(*arguments)
        self.now_us = end_us


EPOCH_MS = 1_800_000_000_000  # where true wall-clock time stands when a run begins
_MONO_START_MS = 5_000
_MILLION = 1_000_000


def true_wall_ms(now_us: int) -> int:
    """Return the wall clock of a machine without any error."""
    return EPOCH_MS + now_us // MS


class MachineClock:
    """Wall and monotonic clock with their errors; `drift_ppm` in parts per million."""

    __slots__ = ("_events", "drift_ppm", "jump_ms", "offset_ms")

    def __init__(self, events: EventQueue, offset_ms: int = 0, drift_ppm: int = 0) -> None:
        """Stand `offset_ms` ahead of true time and run `drift_ppm` too fast."""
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
        """Return how long true time takes until the monotonic clock shows `mono_ms`; 0 if past."""
        missing_us = (mono_ms - _MONO_START_MS) * MS - self._elapsed_us()
        if missing_us <= 0:
            return 0
        return missing_us * _MILLION // (_MILLION + self.drift_ppm) + 1

    def correct(self) -> None:
        """End every error of the wall clock that exists by now, as an operator would."""
        self.jump_ms = 0
        self.offset_ms = (self._events.now_us - self._elapsed_us()) // MS

    def _elapsed_us(self) -> int:
        now_us = self._events.now_us
        return now_us + now_us * self.drift_ppm // _MILLION
