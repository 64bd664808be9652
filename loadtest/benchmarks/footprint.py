"""Measure the memory, disk space and time that three nodes need for a million 1 KB values.

The benchmark writes the keys over gRPC, lists them with SCAN, and then kills and restarts one node.
For each step it prints one JSON object with the duration and the highest peak memory of any node so
far. It needs several minutes and 5 GB of disk space.
"""

import argparse
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import redis

from loadtest.benchmarks.raft import print_json
from loadtest.harness import systems
from loadtest.harness.generator import Workload, write_keys
from loadtest.harness.systems import System
from loadtest.harness.workload import ValueSizes


@contextmanager
def _timed_step(system: System, step: str) -> Iterator[dict[str, object]]:
    """Time the block, and print its duration with any fields that it adds to the yielded dict."""
    started, fields = time.monotonic(), dict[str, object]()
    yield fields
    peak_mb = system.resident_mb(peak=True)
    print_json(measured=step, s=round(time.monotonic() - started, 1), peak_mb=peak_mb, **fields)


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
    workload = Workload(options.keys, ValueSizes(options.value_bytes, options.value_bytes))
    with systems.run_dynakv() as cluster:
        with _timed_step(cluster, "fill") as fields:
            write_keys(cluster.grpc, workload)
            fields["on_disk_mb"] = cluster.stored_mb()
        with redis.Redis.from_url(f"redis://{cluster.resp.addresses[0]}") as client:
            client.delete(systems.PROBE_KEY)
            with _timed_step(cluster, "SCAN") as fields:
                fields["keys"] = sum(1 for _ in client.scan_iter(count=1_000))
        cluster.kill("n0")
        with _timed_step(cluster, "restart after kill -9, until all nodes accept writes"):
            cluster.restart("n0")
            cluster.wait_until_writable(cluster.grpc)


if __name__ == "__main__":
    main()
