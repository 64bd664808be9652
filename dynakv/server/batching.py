"""Clients' requests of one kind on their way to the node: they leave in waves.

What a request costs is mostly what its messages cost: frames to the replicas and back, and on each
of them a transaction. A node that hands over each request as it comes pays that for a few keys at a
time. So while what left last is unanswered, requests wait, and leave together once it is: group
commit (DeWitt et al., "Implementation techniques for main memory database systems", 1984) for the
whole way, not for the disk alone, as Nagle's algorithm does it for TCP (RFC 896). A node that
is idle hands over at once; the slower it is, the more it hands over at a time.

Who was just answered mostly asks again at once. A wave that left in that very moment would just
miss him, and the clients would stay in two halves that take turns for ever. So it lingers until as
many keys wait as there were at the node before, for at most as long as answers take
(Iyer and Druschel, "Anticipatory scheduling", 2001). Who is alone and asks alike never waits.

Nothing waits for what left before it longer than twice as long as answers took of late, and never
longer than WAVE_HOLD_MS_MAX: a replica that is slow to answer one request must not be slow for all.
Nor does any request wait for more than a part of the time that it has.
A shorter wait would let waves fall apart where the answers come from several leaders, each of which
is done at another moment. And more than WAVE_KEYS_MIN keys need not wait, since a larger
wave is hardly cheaper per key: then several are under way.

Reads and writes wait apart. Who sends on one connection orders what must be ordered himself.
"""

from collections import deque
from math import inf
from typing import Generic, TypeVar

from dynakv import limits
from dynakv.server.admission import Admission

T = TypeVar("T")


class Waves(Generic[T]):
    """The requests of one kind: how many are let in, which of them wait, which are under way.

    Times are seconds of one monotonic clock. Invariant: `waiting_keys` is the sum over `queue`.
    """

    __slots__ = (
        "_costly",
        "_due_s",
        "_expected",
        "_hold_until_s",
        "_number",
        "_typical_s",
        "_under_way",
        "admission",
        "queue",
        "waiting_keys",
    )

    def __init__(self, now_ms: int, *, costly: bool = False) -> None:
        """Begin with nothing under way; `costly`: each wave costs fsyncs, so fewer are better."""
        self._costly = costly
        self.admission = Admission(now_ms)
        self.queue: deque[tuple[T, int]] = deque()  # with their keys
        self.waiting_keys = 0
        self._number = 0  # of the wave that left last
        self._under_way = 0  # its keys that are not answered yet
        self._expected = 0  # the most keys that were under way or waited, until it was answered
        self._hold_until_s = 0.0
        self._due_s = inf  # when the most urgent of the waiting requests has to leave
        self._typical_s = 0.0  # how long keys took to be answered, of late

    def append(self, request: T, keys: int, due_s: float = inf) -> None:
        """Let a request wait for the next wave, until `due_s` at most."""
        self._due_s = min(self._due_s, due_s) if self.queue else due_s
        self.queue.append((request, keys))
        self.waiting_keys += keys

    def held_s(self, now_s: float) -> float:
        """Return how long the next wave has to wait unless something is answered; 0: it may leave.

        Nothing else than a wait until then is needed where nothing is answered.
        """
        complete = not self._under_way and self.waiting_keys >= self._expected
        if complete or self.waiting_keys >= limits.server.BATCH_TARGET_KEYS:
            return 0.0
        return max(min(self._hold_until_s, self._due_s) - now_s, 0.0)

    def begin(self, now_s: float) -> int:
        """Begin a wave and return its number."""
        self._number += 1
        self._under_way = self._expected = 0
        hold_ms = max(2 * self._typical_s * 1000, limits.server.BATCH_HOLD_MS_MIN)
        self._hold_until_s = now_s + min(hold_ms, limits.server.BATCH_HOLD_MS_MAX) / 1000
        return self._number

    def take(self) -> T:
        """Take the oldest request into the wave that began last."""
        request, keys = self.queue.popleft()
        self.waiting_keys -= keys
        self._under_way += keys
        return request

    def answered(self, number: int, keys: int, left_s: float, now_s: float) -> None:
        """Count keys of a wave as answered, which had left at `left_s`."""
        took_s = now_s - left_s
        weight = min(keys / limits.server.BATCH_LATENCY_WINDOW_KEYS, 1.0)
        self._typical_s += (took_s - self._typical_s) * weight
        if number != self._number:
            return
        self._expected = max(self._expected, self._under_way + self.waiting_keys)
        self._under_way -= keys
        if not self._under_way:
            share = 1 / limits.server.BATCH_LINGER_DIVISOR
            if self._costly:  # the more requests, the longer until all of them are back
                share = max(share, min(self._expected / limits.server.BATCH_TARGET_KEYS, 1.0))
            # In whole milliseconds, as timers are: a node that answers quickly does not linger.
            linger_ms = int(self._typical_s * 1000 * share)
            self._hold_until_s = min(self._hold_until_s, now_s + linger_ms / 1000)
