"""A histogram of durations in plain integers, which is cheap enough for the request path."""

from bisect import bisect_left
from typing import Final

# The inclusive upper bounds of the buckets, from 100 µs to 10 s.
BOUNDS_US: Final = (
    *(100, 250, 500),
    *(1_000, 2_500, 5_000),
    *(10_000, 25_000, 50_000),
    *(100_000, 250_000, 500_000),
    *(1_000_000, 2_500_000, 5_000_000, 10_000_000),
)


class Histogram:
    """Counts of durations by bucket.

    Attributes:
        counts: One count for each bound in `BOUNDS_US`, and a last one for longer durations. The
            counts are not cumulative.
        total_us: The sum of all durations.
    """

    __slots__ = ("counts", "total_us")

    def __init__(self) -> None:
        """Start with empty buckets."""
        self.counts = [0] * (len(BOUNDS_US) + 1)
        self.total_us = 0

    def copy(self) -> "Histogram":
        """Return a histogram with the current counts, which later observations do not change."""
        other = Histogram()
        other.counts, other.total_us = self.counts.copy(), self.total_us
        return other

    def observe(self, duration_us: int, count: int = 1) -> None:
        """Record `count` events that each took `duration_us`."""
        self.counts[bisect_left(BOUNDS_US, duration_us)] += count
        self.total_us += duration_us * count

    def merge(self, other: "Histogram") -> None:
        """Add the observations of another histogram to this one."""
        self.counts = [own + added for own, added in zip(self.counts, other.counts, strict=True)]
        self.total_us += other.total_us

    def quantile_us(self, share: float) -> int:
        """Estimate the duration that `share` (0 to 1) of the events did not exceed.

        Like Prometheus, this interpolates within a bucket and never exceeds the largest bound. The
        result is 0 if the histogram is empty.
        """
        rank, lower_us = share * sum(self.counts), 0
        if not rank:
            return 0
        for count, upper_us in zip(self.counts, BOUNDS_US, strict=False):
            if rank <= count:
                return round(lower_us + (upper_us - lower_us) * rank / count)
            rank, lower_us = rank - count, upper_us
        return lower_us
