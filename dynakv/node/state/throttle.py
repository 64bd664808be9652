"""Limits on background work, so that it does not slow down client requests.

Anti-entropy, streaming and handoff process one page of rows at a time. Such a page is a unit of
work. If client requests arrive during a unit, `BackgroundThrottle` follows it with a pause that is
proportional to its duration. Background work therefore gets a fixed share of the time, however busy
the machines are: whatever slows down the requests also slows down the background work. A node with
few requests does not pause, and a single pause has an upper limit.

`SerialQueue` runs expensive jobs one at a time.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from dynakv import limits

WorkUnit = tuple[int, int]  # The start time of a unit of work, and the request count at that time.

_PERCENT: Final = 100
_MS_PER_S: Final = 1_000


class BackgroundThrottle:
    """Computes the pauses of background work from the rate of client requests.

    All times are monotonic milliseconds.
    """

    __slots__ = ("_duty_cycle_percent", "requests")

    def __init__(self, duty_cycle_percent: int) -> None:
        """Let background work run for this percentage of the time under load, from 1 to 100."""
        self._duty_cycle_percent = duty_cycle_percent
        self.requests = 0  # The number of calls of `count_request`.

    def count_request(self) -> None:
        """Record a request from a client, or from a peer on behalf of a client."""
        self.requests += 1

    def begin(self, now_ms: int) -> WorkUnit:
        """Start timing one page of background work. Pass the result to `pause_ms` afterwards."""
        return now_ms, self.requests

    def pause_ms(self, unit: WorkUnit, now_ms: int) -> int:
        """Return how long background work should pause after the page that it has just finished.

        `unit` is the result of `begin` for that page. The pause is 0 if the node served almost no
        client requests in the meantime.
        """
        started_ms, requests = unit
        duration_ms = now_ms - started_ms
        if (
            self.requests - requests
        ) * _MS_PER_S <= duration_ms * limits.repair.IDLE_REQUESTS_PER_S:
            return 0
        pause_ms = duration_ms * (_PERCENT - self._duty_cycle_percent) // self._duty_cycle_percent
        return min(pause_ms, limits.repair.THROTTLE_PAUSE_MS_MAX)


class SerialQueue:
    """A bounded queue of jobs that run one at a time.

    It is used for key counts, each of which occupies one of the disk's reader threads.
    """

    __slots__ = ("_busy", "_waiting")

    def __init__(self) -> None:
        """Start without jobs."""
        self._busy = False
        self._waiting: deque[Callable[[], object]] = deque()

    def submit(self, work: Callable[[], object]) -> bool:
        """Run `work` now, or after the jobs before it. Return False if the queue is full.

        The job must call `finish` when it is done.
        """
        if self._busy:
            if len(self._waiting) >= limits.coordinator.COUNTS_WAITING_MAX:
                return False
            self._waiting.append(work)
            return True
        self._busy = True
        work()
        return True

    def finish(self) -> None:
        """End the running job and start the next one, if there is one."""
        self._busy = bool(self._waiting)
        if self._waiting:
            self._waiting.popleft()()
