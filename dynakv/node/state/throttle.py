"""Requests go first: how long work in the background rests, while clients are served.

Comparing replicas, bringing new ones up to date and handing over what a node has left is done in
pieces, a page each. Where requests come meanwhile, a piece is followed by a rest in proportion to
the time that it took. So such work has a fixed share of the time, however busy the machines are:
what slows the requests down slows it down as well. Where nobody asks for anything there is no rest.

Work of which a node does one piece at a time; a few wait for their turn.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from dynakv import limits

WorkUnit = tuple[int, int]  # when it began, and how many requests had come by then

_PERCENT: Final = 100
_S_MS: Final = 1_000


class BackgroundThrottle:
    """What one node knows of its requests. Times in monotonic milliseconds."""

    __slots__ = ("_share_percent", "requests")

    def __init__(self, duty_cycle_percent: int) -> None:
        """Let one piece after the other have this share of the time: 1 to 100."""
        self._share_percent = duty_cycle_percent
        self.requests = 0  # messages of clients, and of other nodes on behalf of theirs

    def count_request(self) -> None:
        """Record a request from a client, or from a peer on behalf of a client."""
        self.requests += 1

    def begin(self, now_ms: int) -> WorkUnit:
        """Begin a piece of work."""
        return now_ms, self.requests

    def pause_ms(self, piece: WorkUnit, now_ms: int) -> int:
        """Return how long to rest after a piece that ends now."""
        since_ms, requests = piece
        took_ms = now_ms - since_ms
        if (self.requests - requests) * _S_MS <= took_ms * limits.repair.IDLE_REQUESTS_PER_S:
            return 0
        rest_ms = took_ms * (_PERCENT - self._share_percent) // self._share_percent
        return min(rest_ms, limits.repair.THROTTLE_PAUSE_MS_MAX)


class SerialQueue:
    """Counts on disk: each keeps one of the readers busy."""

    __slots__ = ("_busy", "_waiting")

    def __init__(self) -> None:
        """Begin with nothing to do."""
        self._busy = False
        self._waiting: deque[Callable[[], object]] = deque()

    def submit(self, work: Callable[[], object]) -> bool:
        """Begin `work` now or when its turn comes; False where too much waits. It ends in `finish`."""
        if self._busy:
            if len(self._waiting) >= limits.coordinator.COUNTS_WAITING_MAX:
                return False
            self._waiting.append(work)
            return True
        self._busy = True
        work()
        return True

    def finish(self) -> None:
        """Let the next one begin."""
        self._busy = bool(self._waiting)
        if self._waiting:
            self._waiting.popleft()()
