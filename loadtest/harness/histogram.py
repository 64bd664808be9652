"""A latency histogram from 1 microsecond to 10 minutes, accurate to three significant digits.

This is a thin wrapper around HdrHistogram (Gil Tene). Histograms of several processes can be merged
without losing accuracy, which is not possible with lists of percentiles.
"""

from typing import Final, Self

from hdrh.histogram import HdrHistogram  # type: ignore[import-untyped]

RANGE_US: Final = (1, 600_000_000)
DIGITS: Final = 3
PERCENTILES: Final = (50.0, 90.0, 99.0, 99.9)
# The percentiles at which a latency curve is sampled. Every four steps halve the remaining tail.
CURVE_PERCENTILES: Final = tuple(100.0 * (1 - 0.5 ** (step / 4)) for step in range(4 * 17))


class LatencyHistogram:
    """A histogram of request latencies."""

    def __init__(self) -> None:
        self._counts = HdrHistogram(*RANGE_US, DIGITS)

    def record(self, seconds: float) -> None:
        """Record one latency. A value outside `RANGE_US` is clamped to that range."""
        min_us, max_us = RANGE_US
        self._counts.record_value(min(max(round(seconds * 1e6), min_us), max_us))

    def merge(self, other: Self) -> None:
        """Add all samples of another histogram to this one."""
        self._counts.add(other._counts)

    @property
    def count(self) -> int:
        """The number of recorded samples."""
        return int(self._counts.get_total_count())

    def percentile_ms(self, percentile: float) -> float:
        """Return the latency at a percentile (0 to 100), or 0 if the histogram is empty."""
        return int(self._counts.get_value_at_percentile(percentile)) / 1000 if self.count else 0.0

    @property
    def mean_ms(self) -> float:
        """The mean latency, or 0 if the histogram is empty."""
        return float(self._counts.get_mean_value()) / 1000 if self.count else 0.0

    @property
    def max_ms(self) -> float:
        """The highest recorded latency."""
        return self.percentile_ms(100.0)

    def curve(self) -> list[tuple[float, float]]:
        """Return (percentile, ms) points, up to the highest percentile that has enough samples."""
        percentile_max = 100.0 * (1 - 1 / max(self.count, 1))
        return [(p, self.percentile_ms(p)) for p in CURVE_PERCENTILES if p <= percentile_max]

    def encode(self) -> bytes:
        """Serialize the histogram in HdrHistogram's standard format."""
        return bytes(self._counts.encode())

    @classmethod
    def decode(cls, raw: bytes) -> Self:
        """Rebuild a histogram from the output of `encode`."""
        histogram = cls()
        histogram._counts = HdrHistogram.decode(raw)
        return histogram
