"""Measurement of the time for which ready work waits for the event loop."""

import asyncio
import time

from dynakv import limits
from dynakv.observability.histogram import Histogram


async def measure_loop_lag(histogram: Histogram) -> None:
    """Record how late a periodic timer fires, until cancelled."""
    interval_ms = limits.server.LOOP_LAG_INTERVAL_MS
    while True:
        due_ns = time.monotonic_ns() + interval_ms * 1_000_000
        await asyncio.sleep(interval_ms / 1000)
        histogram.observe(max(time.monotonic_ns() - due_ns, 0) // 1000)
