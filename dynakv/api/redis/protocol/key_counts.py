"""The key counts that INFO reports, which all connections of a node share.

DynaKV keeps no running count of its keys, and counting them takes time in proportion to their
number. Monitoring tools send INFO every few seconds, and some clients send it on every connection.
INFO therefore waits only briefly for a count. If the count takes longer, INFO reports the previous
result, and the next count starts only after a pause.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from dynakv import limits
from dynakv.api.redis.protocol.batching import BatchScheduler
from dynakv.core.caller import INTERNAL_CALLER
from dynakv.core.store.operations import count_expiring
from dynakv.node.messages.client import ClientResponse, CountResponse, ListResponse
from dynakv.node.request.count_progress import CountProgress


class KeyCount(NamedTuple):
    """The number of keys in a keyspace, and how many of them have an expiry."""

    keys: int
    expiring: int
    started_ms: int  # the Unix time at which the count began


class KeyCounts:
    """The latest key count of each keyspace. At most one count runs at a time.

    Attributes:
        latest: The result of the last successful count, by the name of the keyspace.
    """

    def __init__(self, scheduler: BatchScheduler, wall_ms: Callable[[], int]) -> None:
        """Create an object that has no counts yet."""
        self.latest: dict[str, KeyCount] = {}
        self._scheduler = scheduler
        self._wall_ms = wall_ms
        self._is_busy = False  # a count or the pause after it is in progress
        self._started_ms = 0
        self._remaining: list[str] = []
        # The callbacks that wait for the current count, or None if INFO does not wait for it.
        self._waiting: list[Callable[[], None]] | None = None

    def refresh(self, keyspaces: Iterable[str], callback: Callable[[], None]) -> None:
        """Update `latest` if a count is due, and call `callback` within `INFO_COUNT_WAIT_MS`."""
        if self._waiting is not None:
            self._waiting.append(callback)
        elif self._is_busy:
            callback()
        else:
            self._is_busy, self._started_ms = True, self._wall_ms()
            self._remaining = list(keyspaces)
            self.latest = {k: v for k, v in self.latest.items() if k in self._remaining}
            waiting = self._waiting = [callback]
            wait_s = limits.redis.INFO_COUNT_WAIT_MS / 1000
            self._scheduler.call_later(wait_s, lambda: self._release(waiting))
            self._count_next_keyspace()

    def _release(self, waiting: list[Callable[[], None]]) -> None:
        if self._waiting is waiting:
            self._waiting = None
            for callback in waiting:
                callback()

    def _count_next_keyspace(self) -> None:
        if self._remaining:
            self._request(self._remaining.pop(), CountProgress(), KeyCount(0, 0, self._wall_ms()))
        elif self._waiting is not None:
            self._is_busy = False
            self._release(self._waiting)
        else:
            pause_ms = (self._wall_ms() - self._started_ms) * limits.redis.INFO_COUNT_PAUSE_FACTOR
            pause_ms = min(max(pause_ms, 0), limits.redis.INFO_COUNT_PAUSE_MS_MAX)
            self._scheduler.call_later(pause_ms / 1000, self._end_pause)

    def _end_pause(self) -> None:
        self._is_busy = False

    def _request(self, keyspace: str, progress: CountProgress, so_far: KeyCount) -> None:
        """Send the next request of a count. If it fails, the keyspace keeps its previous count."""

        def on_response(response: ClientResponse) -> None:
            if isinstance(response, CountResponse):
                expiring = response.expiring
            elif isinstance(response, ListResponse):
                expiring = count_expiring(response.records)
            else:
                self._count_next_keyspace()
                return
            keys = so_far.keys + progress.advance(response)
            count = KeyCount(keys, so_far.expiring + expiring, so_far.started_ms)
            if progress.is_complete:
                self.latest[keyspace] = count
                self._count_next_keyspace()
            else:
                self._request(keyspace, progress, count)

        # The node is the caller, because all users with the permission for INFO share the result.
        message = progress.next_request(keyspace)
        if not self._scheduler.submit(message, INTERNAL_CALLER, on_response, self._end_pause):
            self._count_next_keyspace()
