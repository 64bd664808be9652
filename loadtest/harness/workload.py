"""Generate the keys and values of a benchmark workload.

Keys are uniformly or Zipfian distributed. The Zipfian distribution follows Gray et al., "Quickly
Generating Billion-Record Synthetic Databases" (SIGMOD 1994), and YCSB (Cooper et al., 2010): the
key of rank k is drawn with a probability proportional to 1 / k^theta. numpy's own `zipf` only
supports theta > 1, so this module looks up a uniform random number in a table of cumulative
probabilities. That is exact, and costs 8 bytes per key and O(log keys) per draw. As in YCSB, ranks
are mapped to keys by a permutation, so that popular keys are not adjacent on disk.

The same seed always produces the same sequence. The output is not suitable for cryptography.
"""

import math
import re
from enum import StrEnum
from random import Random
from typing import Final

import numpy as np

THETA: Final = 0.99  # YCSB's default
KEYS_MAX: Final = 100_000_000  # the lookup tables need 16 bytes per key
VALUE_BYTES_MAX: Final = 8 << 20  # the largest value that a node can be configured to accept
# keys drawn per numpy call, since each call has about 5 us of overhead
_DRAWS_PER_BLOCK: Final = 8_192
_PERMUTATION_SEED: Final = 7  # fixed, so that all processes have the same popular keys
_UNITS: Final = {"": 1, "k": 1 << 10, "m": 1 << 20}


class Distribution(StrEnum):
    """The distribution of key popularity."""

    UNIFORM = "uniform"
    ZIPFIAN = "zipfian"


def key_name(index: int) -> bytes:
    """Return the 17-byte key with this index. All benchmarks use the same key names."""
    return b"load:%012d" % index


class KeyGenerator:
    """An endless random sequence of keys, drawn from `count` distinct keys."""

    def __init__(self, distribution: Distribution, count: int, seed: int) -> None:
        """Build the lookup tables in O(count). Raises ValueError if `count` is out of range."""
        if not 1 <= count <= KEYS_MAX:
            raise ValueError(f"keys = {count}: must be between 1 and {KEYS_MAX}")
        self._count = count
        self._generator = np.random.default_rng(seed)
        self._cdf = zipfian_cdf(count) if distribution is Distribution.ZIPFIAN else None
        self._index_by_rank = np.random.default_rng(_PERMUTATION_SEED).permutation(count)
        self._pending: list[int] = []

    def next(self) -> bytes:
        """Return the next key."""
        if not self._pending:
            self._pending = self._draw_block()
        return key_name(self._pending.pop())

    def _draw_block(self) -> list[int]:
        if self._cdf is None:
            indices = self._generator.integers(self._count, size=_DRAWS_PER_BLOCK)
        else:
            ranks = np.searchsorted(
                self._cdf, self._generator.random(_DRAWS_PER_BLOCK), side="right"
            )
            indices = self._index_by_rank[ranks]
        return [int(index) for index in indices]


def zipfian_cdf(count: int, theta: float = THETA) -> "np.ndarray[tuple[int], np.dtype[np.float64]]":
    """Return, for each rank, the probability of drawing that rank or a more popular one."""
    cumulative = np.cumsum(1.0 / np.arange(1, count + 1) ** theta)
    cumulative /= cumulative[-1]
    cumulative[-1] = 1.0  # despite rounding, every draw in [0, 1) must map to a rank
    return cumulative


class ValueSizes:
    """An inclusive range of value sizes in bytes.

    Sizes are drawn log-uniformly, so there are as many values between 1 and 2 KiB as between 512
    KiB and 1 MiB. With a uniform distribution, values of 1 KiB to 1 MiB would average half a
    megabyte, and small values would hardly occur.
    """

    def __init__(self, min_bytes: int, max_bytes: int) -> None:
        """Raise ValueError unless 0 <= min_bytes <= max_bytes <= VALUE_BYTES_MAX."""
        if not 0 <= min_bytes <= max_bytes <= VALUE_BYTES_MAX:
            raise ValueError(
                f"value bytes {min_bytes}-{max_bytes}: the range must be ascending and end at "
                f"{VALUE_BYTES_MAX} or below"
            )
        self.min_bytes = min_bytes
        self.max_bytes = max_bytes

    @classmethod
    def parse(cls, text: str) -> "ValueSizes":
        """Parse a size such as `100` or `1k`, or a range such as `1k-1m` (k is KiB, m is MiB).

        Raises:
            ValueError: The text is malformed, or a size is out of range.
        """
        match = re.fullmatch(r"(\d+)([km]?)b?(?:-(\d+)([km]?)b?)?", text.strip().lower())
        if match is None:
            raise ValueError(
                f"value bytes {text!r}: expected a size such as 100 or 1k, or a range such as 1k-1m"
            )
        min_bytes = int(match[1]) * _UNITS[match[2]]
        max_bytes = min_bytes if match[3] is None else int(match[3]) * _UNITS[match[4]]
        return cls(min_bytes, max_bytes)

    def __str__(self) -> str:
        """Format the range so that `parse` can read it back."""
        return (
            f"{self.min_bytes}"
            if self.min_bytes == self.max_bytes
            else f"{self.min_bytes}-{self.max_bytes}"
        )

    def draw(self, random: Random) -> int:
        """Return a random size from the range."""
        if self.min_bytes == self.max_bytes:
            return self.min_bytes
        low, high = math.log(self.min_bytes + 1), math.log(self.max_bytes + 2)
        size = int(math.exp(random.uniform(low, high))) - 1
        return min(max(size, self.min_bytes), self.max_bytes)


class ValueGenerator:
    """An endless sequence of incompressible values, sliced from one block of random bytes."""

    def __init__(self, sizes: ValueSizes, seed: int) -> None:
        """Generate the random block, which is a little larger than the largest value."""
        self._sizes = sizes
        self._random = Random(seed)
        self._slack = 1 << 16
        self._block = self._random.randbytes(sizes.max_bytes + self._slack)

    def next(self) -> bytes:
        """Return the next value."""
        start = self._random.randrange(self._slack)
        return self._block[start : start + self._sizes.draw(self._random)]
