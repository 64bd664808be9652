"""The limit on the time that HTTP connections take from one iteration of the event loop.

One request costs a few milliseconds at most, but thousands of connections can become ready in the
same iteration. Serving them all at once would delay the node's heartbeats by seconds.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable

from dynakv import limits


class TimeSlicer:
    """Gives one kind of work `TIME_SLICE_MS` in each iteration, and queues the rest."""

    def __init__(self) -> None:
        """Create a slicer for the running event loop."""
        self._loop = asyncio.get_running_loop()
        self._end_s = 0.0  # 0 until a slice begins.
        self._is_end_scheduled = False
        self._deferred: deque[Callable[[], object]] = deque()

    def has_time(self) -> bool:
        """Return True if more work may start in this iteration. The first call starts the slice."""
        if self._end_s:
            return time.monotonic() < self._end_s
        self._end_s = time.monotonic() + limits.http.TIME_SLICE_MS / 1000
        self._schedule_end()
        return True

    def defer(self, callback: Callable[[], object]) -> None:
        """Run a callback in a later iteration. The callback must check `has_time` again."""
        self._deferred.append(callback)
        self._schedule_end()

    async def wait_for_time(self) -> None:
        """Return in an iteration in which more work may start."""
        while not self.has_time():
            resumed = asyncio.Event()
            self.defer(resumed.set)
            await resumed.wait()

    def _schedule_end(self) -> None:
        if not self._is_end_scheduled:
            self._is_end_scheduled = True
            self._loop.call_soon(self._end_slice)

    def _end_slice(self) -> None:
        self._end_s, self._is_end_scheduled = 0.0, False
        for _ in range(min(len(self._deferred), limits.http.RESUMED_CONNECTIONS_MAX)):
            self._deferred.popleft()()
            if self._end_s and not self.has_time():
                break
        if self._deferred:
            self._schedule_end()
