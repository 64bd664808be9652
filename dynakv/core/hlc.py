"""The hybrid logical clock (HLC) that assigns timestamps to writes.

An HLC timestamp is a uint64 with wall-clock milliseconds in the upper 48 bits and a counter in the
lower 16. The clock follows the wall clock. It increments the counter instead when the wall clock
has not advanced or is behind a timestamp received from another node, so a new timestamp is always
greater than every timestamp seen before. See Kulkarni et al., "Logical Physical Clocks" (2014);
section 6.2 describes the packed format.

DynaKV adds two rules:

* A received timestamp that is ahead of the wall clock by more than the maximum clock offset is
  rejected. One node with a wrong clock therefore cannot advance the clocks of all others.
* The clock issues timestamps only below an upper bound that the caller has persisted. After a crash
  it resumes above that bound, so it never issues a timestamp twice, even if the wall clock was set
  back in the meantime.
"""

from dynakv import limits

COUNTER_BITS = 16
COUNTER_MAX = (1 << COUNTER_BITS) - 1


def make_timestamp(wall_ms: int, counter: int = 0) -> int:
    """Return the HLC timestamp for a Unix time in milliseconds and a counter."""
    return wall_ms << COUNTER_BITS | counter


def wall_ms_of(timestamp: int) -> int:
    """Return the wall-clock part of an HLC timestamp, as Unix time in milliseconds."""
    return timestamp >> COUNTER_BITS


class HybridClock:
    """A source of strictly increasing HLC timestamps.

    Invariant: every issued timestamp is below `make_timestamp(upper_bound_ms)`.
    """

    __slots__ = ("last", "offset_ms_max", "upper_bound_ms")

    def __init__(
        self, upper_bound_ms: int, offset_ms_max: int = limits.defaults.CLOCK_OFFSET_MS_MAX
    ) -> None:
        """Start the clock above all timestamps that the node issued before it restarted.

        Args:
            upper_bound_ms: The upper bound that the node last persisted, as Unix time.
            offset_ms_max: The maximum clock offset between nodes.
        """
        self.last = make_timestamp(upper_bound_ms)  # Earlier runs issued only smaller timestamps.
        self.upper_bound_ms = upper_bound_ms
        self.offset_ms_max = offset_ms_max

    def issue(self, wall_ms: int, count: int) -> int | None:
        """Issue `count` consecutive timestamps and return the first one.

        Returns None and issues nothing in two cases. If the timestamps would reach the upper bound,
        the caller must persist `next_upper_bound_ms` and call `raise_upper_bound`. If they would be
        ahead of `wall_ms` by more than the maximum clock offset, the caller must wait for the wall
        clock to catch up.
        """
        first = max(self.last + 1, wall_ms << COUNTER_BITS)
        last = first + count - 1
        if last >= self.upper_bound_ms << COUNTER_BITS or last > self.latest_accepted(wall_ms):
            return None
        self.last = last
        return first

    def observe(self, timestamp: int, wall_ms: int) -> bool:
        """Advance the clock to a timestamp received from another node or a client.

        Returns False and leaves the clock unchanged if the timestamp is ahead of `wall_ms` by more
        than the maximum clock offset.
        """
        if timestamp > self.latest_accepted(wall_ms):
            return False
        self.last = max(self.last, timestamp)
        return True

    def latest_accepted(self, wall_ms: int) -> int:
        """Return the greatest timestamp that a node accepts when its wall clock is `wall_ms`."""
        return (wall_ms + self.offset_ms_max) << COUNTER_BITS | COUNTER_MAX

    def within_max_offset(self, wall_ms: int) -> bool:
        """Return True if a node whose wall clock is `wall_ms` would accept the next timestamp."""
        return self.last < self.latest_accepted(wall_ms)

    def next_upper_bound_ms(self, wall_ms: int) -> int:
        """Return the next Unix time to persist as the upper bound of all issued timestamps.

        After a restart the clock resumes above the persisted bound, so no timestamp is issued
        twice.
        """
        return max(wall_ms, wall_ms_of(self.last) + 1) + limits.clock.UPPER_BOUND_LEAD_MS

    def raise_upper_bound(self, upper_bound_ms: int) -> None:
        """Allow timestamps below `upper_bound_ms`, which the caller must already have persisted."""
        self.upper_bound_ms = max(self.upper_bound_ms, upper_bound_ms)
