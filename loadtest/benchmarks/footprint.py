"""`python -m loadtest.benchmarks.footprint`: what a million keys of 1 KB take of three nodes.

Fills them, lists all keys, kills one node and starts it again. Prints one JSON line for each: its
seconds, and the most memory that any node has had so far. Needs five minutes and 5 GB of disk.
"""

import argparse
import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import redis

from loadtest.benchmarks.raft import say
from loadtest.harness import raw_clients, raw_load, systems
from loadtest.harness.raw_load import Shape
from loadtest.harness.systems import System


@contextmanager
def _measured(system: System, what: str) -> Iterator[dict[str, object]]:
    """Print how long the block took, with what it notes."""
    began, noted = time.monotonic(), dict[str, object]()
    yield noted
    peak_mb = round(systems.resident_mb(system, "VmHWM"))
    say(measured=what, s=round(time.monotonic() - began, 1), peak_mb=peak_mb, **noted)


async def _fill(system: System, shape: Shape) -> None:
    async with raw_clients.connected(
        system.protocol, system.addresses, shape.connections
    ) as connected:
        await raw_load.fill(connected, shape)


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.footprint", description=__doc__
    )
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=1 << 10)
    options = parser.parse_args(arguments)
    shape = Shape(0.0, value_bytes=options.value_bytes, keys=options.keys)
    with systems.dynakv() as (system, processes):
        with _measured(system, "fill") as noted:
            asyncio.run(_fill(system, shape))
            noted["on_disk_mb"] = systems.usage(system).stored_bytes // len(system.pids) >> 20
        with redis.Redis.from_url(f"redis://{system.addresses[0]}") as client:
            client.delete(systems.PROBE_KEY)
            with _measured(system, "SCAN") as noted:
                noted["keys"] = sum(1 for _ in client.scan_iter(count=1_000))
        processes.stop(system.pids[0])
        with _measured(system, "start after kill -9, until all nodes take writes"):
            system.pids[0] = processes.start("n0-again", system.commands[0], system.environment)
            asyncio.run(systems.until_writable(system))


if __name__ == "__main__":
    main()
