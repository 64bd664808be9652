"""Measure the memory, disk space and time that three nodes need for a million 1 KB values.

The benchmark writes the keys, lists them with SCAN, and then kills and restarts one node. For each
step it prints one JSON object with the duration and the highest peak memory of any node so far. It
needs about five minutes and 5 GB of disk space.
"""

import argparse
import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import redis

from loadtest.benchmarks.raft import print_json
from loadtest.harness import raw_clients, raw_load, systems
from loadtest.harness.raw_load import Workload
from loadtest.harness.systems import System


@contextmanager
def _timed_step(system: System, step: str) -> Iterator[dict[str, object]]:
    """Time the block, and print its duration with any fields that it adds to the yielded dict."""
    started, fields = time.monotonic(), dict[str, object]()
    yield fields
    peak_mb = round(systems.resident_mb(system, "VmHWM"))
    print_json(measured=step, s=round(time.monotonic() - started, 1), peak_mb=peak_mb, **fields)


async def _preload(system: System, workload: Workload) -> None:
    async with raw_clients.open_clients(
        system.protocol, system.addresses, workload.connections
    ) as clients:
        await raw_load.preload_keys(clients, workload)


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.footprint",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys")
    parser.add_argument("--value-bytes", type=int, default=1 << 10, help="size of each value")
    options = parser.parse_args(arguments)
    workload = Workload(0.0, value_bytes=options.value_bytes, keys=options.keys)
    with systems.run_dynakv() as (system, processes):
        with _timed_step(system, "fill") as fields:
            asyncio.run(_preload(system, workload))
            fields["on_disk_mb"] = systems.read_usage(system).stored_bytes // len(system.pids) >> 20
        with redis.Redis.from_url(f"redis://{system.addresses[0]}") as client:
            client.delete(systems.PROBE_KEY)
            with _timed_step(system, "SCAN") as fields:
                fields["keys"] = sum(1 for _ in client.scan_iter(count=1_000))
        processes.kill(system.pids[0])
        with _timed_step(system, "restart after kill -9, until all nodes accept writes"):
            system.pids[0] = processes.start("n0-again", system.commands[0], system.environment)
            asyncio.run(systems.wait_until_writable(system))


if __name__ == "__main__":
    main()
