"""The client's hybrid logical clock (HLC), which stamps writes with the cluster's time.

The client never reads the local wall clock. Each handshake gives the offset between a node's wall
clock and the local monotonic clock. The client uses the median of these offsets, so one wrong clock
among three has no effect. A node whose clock is out of sync counts only while no other node has
responded. The HLC also advances past the timestamp in every response, so a write gets a higher
stamp than everything that the client has seen.

An offset is measured against the midpoint of the handshake's round trip, so its error is at most
half of the round trip (Cristian, "Probabilistic clock synchronization", 1989).
"""

import time
from statistics import median_low
from typing import Final

from dynakv.core.hlc import COUNTER_BITS, HybridClock

# A writer ID is never reused after a restart, so the client's HLC needs no persisted upper bound.
_NO_UPPER_BOUND_MS: Final = 1 << (64 - COUNTER_BITS)


class ClientClock:
    """A hybrid logical clock that follows the nodes' time. It needs a handshake before use."""

    def __init__(self, writer: int) -> None:
        """Create a clock for `writer`, a random 64-bit ID that is unique to this client."""
        self.writer = writer
        self._clock = HybridClock(0)
        self._clock.raise_upper_bound(_NO_UPPER_BOUND_MS)
        # By endpoint: the node's wall clock minus the local monotonic clock.
        self._offsets_ms: dict[str, int] = {}
        self._offset_ms: int | None = None
        self.is_confirmed = False  # True once the time comes from a node whose clock is in sync.

    @property
    def is_set(self) -> bool:
        """True once a handshake has provided the time."""
        return self._offset_ms is not None

    def record_handshake(
        self,
        endpoint: str,
        wall_ms: int,
        hlc: int,
        sent_ms: int,
        received_ms: int,
        *,
        in_sync: bool = True,
    ) -> None:
        """Update the estimate of the cluster's time from a node's handshake response.

        `wall_ms` and `hlc` are the node's wall clock and HLC. `sent_ms` and `received_ms` are the
        local monotonic times at which the handshake started and ended. `in_sync` is True if a
        majority of the cluster agrees with the node's clock.
        """
        if self.is_confirmed and not in_sync:
            self.remove_endpoint(endpoint)
            return
        if in_sync and not self.is_confirmed:
            self.is_confirmed = True
            self._offsets_ms.clear()
            if not self._clock.within_max_offset(wall_ms):
                self._clock.last = 0  # The cluster has accepted no stamp from the wrong time.
        self._offsets_ms[endpoint] = wall_ms - (sent_ms + received_ms) // 2
        self._offset_ms = median_low(self._offsets_ms.values())
        self.observe(hlc, received_ms)

    def remove_endpoint(self, endpoint: str) -> None:
        """Discard the clock offset of an endpoint, unless it is the only one known."""
        if len(self._offsets_ms) > 1 and self._offsets_ms.pop(endpoint, None) is not None:
            self._offset_ms = median_low(self._offsets_ms.values())

    def observe(self, hlc: int, mono_ms: int) -> bool:
        """Advance the clock past the HLC timestamp of a response.

        Return False, without advancing, if the time is unknown or the timestamp is more than the
        maximum clock offset ahead. The caller should then resynchronize with a handshake.
        """
        if self._offset_ms is None:
            return False
        return self._clock.observe(hlc, mono_ms + self._offset_ms)

    def wall_ms(self, mono_ms: int) -> int:
        """Return the estimated cluster time in Unix milliseconds, or 0 if it is unknown."""
        return 0 if self._offset_ms is None else mono_ms + self._offset_ms

    def issue(self, mono_ms: int) -> int | None:
        """Return a new HLC timestamp that is higher than all issued or observed before.

        Return None if the time is unknown, or if the timestamp would be so far ahead of the
        cluster's time that nodes would reject it.
        """
        if self._offset_ms is None:
            return None
        return self._clock.issue(mono_ms + self._offset_ms, 1)


# CLOCK_BOOTTIME keeps running during suspend. Otherwise stamps would be too old after a resume.
_CLOCK_ID: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def mono_ms() -> int:
    """Return the local monotonic clock in milliseconds."""
    return time.clock_gettime_ns(_CLOCK_ID) // 1_000_000
