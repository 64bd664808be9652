"""Measure how clients are affected while a fourth node joins a cluster that holds data.

The benchmark starts three nodes and fills them. It then sends 50 % gets and 50 % puts over gRPC:
before, while and after a fourth node joins and receives its data. It prints one JSON object for
each of these phases, with its duration, the mean throughput, the throughput of the worst two-second
window and the latencies.

The load generator does the same work for every request. If its CPU time per request differs much
between the phases, the speed of the machine has changed, and the phases are not comparable.
"""

import argparse
import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from dynakv.cli.common.connection import AdminConnection
from loadtest.benchmarks.raft import print_json
from loadtest.harness import systems
from loadtest.harness.connections import Target
from loadtest.harness.generator import (
    Result,
    Workload,
    is_bottleneck,
    measure,
    percentile_ms,
    write_keys,
)
from loadtest.harness.workload import ValueSizes

WINDOW_S: Final = 2.0
JOIN_TIMEOUT_S: Final = 1_800.0


def _print_phase(name: str, windows: Sequence[Result]) -> None:
    latencies_us = [latency for window in windows for latency in window.latencies_us]
    seconds, cpu_s = sum(w.seconds for w in windows), sum(w.cpu_s for w in windows)
    print_json(
        measured=name,
        s=round(seconds, 1),
        per_second=round(len(latencies_us) / seconds),
        worst_window_per_second=round(min(window.per_second for window in windows)),
        p50_ms=round(percentile_ms(latencies_us, 50), 1),
        p99_ms=round(percentile_ms(latencies_us, 99), 1),
        failures=sum((window.failures for window in windows), Counter[str]()),
        generator_us_per_request=round(1e6 * cpu_s / max(len(latencies_us), 1)),
        generator_is_bottleneck=is_bottleneck(cpu_s / seconds, windows[0].clients),
    )


async def _has_joined(target: Target) -> bool:
    """Return True if the fourth node is a member and rebalancing has finished."""
    async with AdminConnection(list(target.addresses)) as connection:
        state = await connection.ring_state()
    return len(state.members) == 4 and not state.HasField("change")


def _measure_until_joined(target: Target, measure_window: Callable[[], Result]) -> list[Result]:
    deadline = time.monotonic() + JOIN_TIMEOUT_S
    windows = [measure_window()]
    while not asyncio.run(_has_joined(target)):
        if time.monotonic() > deadline:
            raise SystemExit(f"the fourth node had not joined after {JOIN_TIMEOUT_S:.0f} s")
        windows.append(measure_window())
    return windows


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.join",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--megabytes", type=int, default=100, help="total size of the values, before replication"
    )
    parser.add_argument("--value-bytes", type=int, default=1_000, help="size of each value")
    parser.add_argument("--clients", type=int, default=16, help="number of requests in flight")
    parser.add_argument(
        "--settle", type=float, default=10.0, help="seconds to measure before and after the join"
    )
    options = parser.parse_args(arguments)
    sizes = ValueSizes(options.value_bytes, options.value_bytes)
    workload = Workload(options.megabytes * 1_000_000 // options.value_bytes, sizes)
    settle_windows = range(max(round(options.settle / WINDOW_S), 1))
    with systems.run_dynakv() as cluster:

        def measure_window() -> Result:
            return measure(
                cluster.grpc, workload, clients=options.clients, seconds=WINDOW_S, read_share=0.5
            )

        write_keys(cluster.grpc, workload)
        _print_phase("before the join", [measure_window() for _ in settle_windows])
        client, peer = systems.free_addresses(2)
        listeners = ["--listen-client", client, "--listen-peer", peer]
        cluster.start_node("n3", "--auto", "--join", cluster.peer_addresses[0], *listeners)
        _print_phase("during the join", _measure_until_joined(cluster.grpc, measure_window))
        _print_phase("after the join", [measure_window() for _ in settle_windows])


if __name__ == "__main__":
    main()
