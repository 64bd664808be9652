"""The machine's clocks in whole milliseconds.

`core` and `node` never read a clock. They receive the time from the server or the simulator.
"""

import time


def wall_ms() -> int:
    """Return the Unix time in milliseconds. It can jump in both directions."""
    return time.time_ns() // 1_000_000


def mono_ms() -> int:
    """Return the monotonic clock in milliseconds. Only differences between values matter."""
    return time.monotonic_ns() // 1_000_000
