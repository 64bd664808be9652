"""Admission control, which limits how many client keys a node accepts at a time.

An overloaded node that accepts every request fails all of them: they wait until their deadlines,
and the work spent on them is wasted. The node therefore rejects requests that would wait too long.
By Little's law, the wait is the number of unanswered keys divided by the throughput. The limit is
thus the throughput times `ADMISSION_WAIT_MS_MAX`, and the throughput is measured again every
`ADMISSION_WINDOW_MS`. As in CoDel (Nichols and Jacobson, "Controlling queue delay", 2012), the time
spent in the queue matters rather than its length. A queue that soon empties is a harmless burst, so
the limit applies only while the wait is long, and is raised again when the wait is short.

A request of any size is admitted while the backlog is below the limit, so the backlog can exceed
the limit by one request. Otherwise, under overload, single-key requests would take all capacity as
soon as it became free, and a large request would never be admitted. The weight of large values is
capped (`bytes_weight`), so that one large value cannot shut all small requests out of a slow node.
Memory use is limited separately, in `server/inbox.py`.

Throughput can be measured only while the node is busy, so a measurement is discarded if the backlog
became empty during it. Reads and writes have separate limits, because writes wait for disks and
reads usually do not.

This module reads no clock. The caller passes the monotonic time in milliseconds.
"""

from typing import Final

from dynakv import limits

_MS_PER_S: Final = 1_000
# Value bytes can raise the weight of a request to at most this many keys.
_WEIGHT_KEYS_MAX: Final = limits.server.ADMITTED_KEYS_MIN // 2


def bytes_weight(keys: int, size_in_keys: int) -> int:
    """Return how many additional keys a request counts as in admission control, for its values.

    The result is capped, so that one large value cannot shut out all small requests.

    Args:
        keys: Number of keys in the request.
        size_in_keys: Size of its values, in units of `BYTES_PER_KEY`.
    """
    return min(size_in_keys, max(_WEIGHT_KEYS_MAX - keys, 0))


class AdmissionController:
    """Admission control for either reads or writes. Large values count as additional keys.

    Invariants: `waiting` is the number of keys that were admitted but not yet answered, and
    ADMITTED_KEYS_MIN <= keys_max <= CLIENT_KEYS_MAX.
    """

    __slots__ = (
        "_answered_keys",
        "_keys_per_s",
        "_rejected",
        "_was_empty",
        "_window_start_ms",
        "keys_max",
        "waiting",
    )

    def __init__(self, now_ms: int) -> None:
        """Start with the highest limit, because the throughput is not known yet."""
        self.waiting = 0
        self.keys_max = limits.server.CLIENT_KEYS_MAX
        self._keys_per_s = 0  # Keys answered per second while busy; 0 if not measured yet.
        # State of the current measurement window:
        self._window_start_ms = now_ms
        self._answered_keys = 0
        self._rejected = False
        self._was_empty = True  # The backlog was empty at some point.

    def admit(self, keys: int, timeout_ms: int, now_ms: int) -> bool:
        """Add a request of `keys` keys to the backlog, or return False to reject it.

        `timeout_ms` is the client's timeout. An idle node admits a request of any size.
        """
        if now_ms - self._window_start_ms >= limits.server.ADMISSION_WINDOW_MS:
            self._end_window(now_ms)
        limit = self.keys_max
        # A request with a short timeout tolerates only a proportionally shorter queue.
        if timeout_ms < limits.defaults.REQUEST_TIMEOUT_MS:
            limit = limit * timeout_ms // limits.defaults.REQUEST_TIMEOUT_MS
        if self.waiting and self.waiting >= limit:
            self._rejected = True
            return False
        self.waiting += keys
        return True

    def release(self, keys: int) -> None:
        """Remove answered keys from the backlog."""
        self.waiting -= keys
        self._answered_keys += keys
        if not self.waiting:
            self._was_empty = True

    def _end_window(self, now_ms: int) -> None:
        """End a measurement period: update the throughput estimate and the limit on waiting keys.

        If requests were rejected or would wait too long, the limit becomes the number of keys that
        the node can answer within `ADMISSION_WAIT_MS_MAX`. Otherwise the limit doubles.
        """
        if not self._was_empty:
            rate = self._answered_keys * _MS_PER_S // (now_ms - self._window_start_ms)
            # Responses arrive in bursts, one per transaction, so samples are noisy. The estimate
            # rises faster than it falls, because a slightly long queue is better than an idle node.
            if not self._keys_per_s:
                self._keys_per_s = rate
            elif rate > self._keys_per_s:
                self._keys_per_s += (rate - self._keys_per_s) // 2
            else:
                # This never reaches 0, which would make a stalled node look unmeasured.
                self._keys_per_s -= (self._keys_per_s - rate) // 4
        bound = self._keys_per_s * limits.server.ADMISSION_WAIT_MS_MAX // _MS_PER_S
        if self._keys_per_s and (self._rejected or self.waiting > bound):
            self.keys_max = max(bound, limits.server.ADMITTED_KEYS_MIN)
        else:
            self.keys_max *= 2
        self.keys_max = min(self.keys_max, limits.server.CLIENT_KEYS_MAX)
        self._window_start_ms = now_ms
        self._answered_keys = 0
        self._rejected = False
        self._was_empty = not self.waiting
