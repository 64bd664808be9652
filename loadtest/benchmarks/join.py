"""Measure how clients are affected while a fourth node joins a cluster that holds data.

    python -m loadtest.benchmarks.join --megabytes 100 --value-bytes 1000

The benchmark starts three nodes and fills them. It then reads and writes continuously: before,
while and after a fourth node joins and receives its data. For each phase it prints the mean
throughput, the throughput of the worst two-second window and the latencies. It also prints how long
the rebalancing took.

The speed of a shared machine changes over minutes. The client does the same work for every request,
so its CPU time per request is a measure of that speed. The benchmark uses it to also report
throughput corrected to the speed of the first phase.
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Final

from dynakv.cli.common.connection import AdminConnection
from dynakv.server.ports import HOST, free_ports
from dynakv.v1 import ring_pb2
from loadtest.harness.client_load import LoadGenerator, LoadResult, LoadSpec, connect, preload_keys
from loadtest.harness.systems import demo_cluster
from loadtest.harness.workload import Distribution, ValueSizes

WINDOW_S: Final = 2.0
JOIN_TIMEOUT_S: Final = 1_800.0


@dataclass
class Phase:
    """The measurements before, during or after the join, taken in windows of WINDOW_S seconds."""

    name: str
    total: LoadResult = field(default_factory=LoadResult)
    rates: list[float] = field(default_factory=list)  # requests per second in each window

    def format_row(self) -> str:
        """Format the phase as a row of a Markdown table."""
        put, get = (self.total.latencies[kind] for kind in ("put", "get"))
        cells = [f"{self.rate:,.0f}", f"{min(self.rates, default=0):,.0f}"]
        cells += [
            f"{histogram.percentile_ms(p):.1f}" for histogram in (put, get) for p in (50.0, 99.0)
        ]
        seconds = f"{len(self.rates) * WINDOW_S:.0f}"
        failed = str(sum(self.total.failed.values()))
        return f"| {' | '.join([self.name, seconds, *cells, failed, f'{self.client_us:.0f}'])} |"

    @property
    def rate(self) -> float:
        """The mean number of requests per second."""
        return sum(self.rates) / max(len(self.rates), 1)

    @property
    def client_us(self) -> float:
        """The client's CPU time per request, in microseconds."""
        return 1e6 * self.total.cpu_s / max(self.total.done, 1)

    def describe_slowdown(self, baseline: "Phase") -> str:
        """Describe the loss of throughput relative to `baseline`.

        The loss is given both as measured and corrected for changes in the machine's speed.
        """
        slowdown = self.client_us / max(baseline.client_us, 1)
        losses = [1 - self.rate * speed / max(baseline.rate, 1) for speed in (1, slowdown)]
        raw, corrected = (f"{100 * loss:.0f} %" for loss in losses)
        return (
            f"{raw} fewer requests than {baseline.name}, {corrected} after correcting for machine "
            "speed"
        )


async def measure(endpoints: list[str], load: LoadSpec, phase_s: float) -> list[str]:
    """Measure the load before, during and after a node's join, and return the report's lines."""
    await preload_keys(load)
    channels, stubs = await connect(load)
    phases = [Phase("before"), Phase("during the join"), Phase("afterwards")]

    async def run_until(finished: Callable[[], bool], phase: Phase) -> None:
        while not finished():
            seed = load.seed + len(phase.rates)
            result = await LoadGenerator(replace(load, seed=seed)).run(stubs)
            phase.total.merge(result)
            phase.rates.append(result.done / load.seconds)

    def timer(seconds: float) -> Callable[[], bool]:
        end = time.monotonic() + seconds
        return lambda: time.monotonic() > end

    await run_until(timer(phase_s), phases[0])
    state = await _get_ring_state(endpoints)
    client, peer = free_ports(2)
    with tempfile.TemporaryDirectory() as directory:
        args = ["--node-id", "n4", "--data-dir", f"{directory}/n4", "--auto"]
        args += ["--listen-client", f"{HOST}:{client}", "--listen-peer", f"{HOST}:{peer}"]
        command = [sys.executable, "-m", "dynakv", "start", *args]
        started = time.monotonic()
        node = subprocess.Popen(  # noqa: ASYNC220 - returns at once
            [*command, "--join", state.members[0].address], stderr=subprocess.DEVNULL
        )
        try:
            joined = asyncio.create_task(_wait_until_joined(endpoints))
            await run_until(joined.done, phases[1])
            duration_s = joined.result() - started
            await run_until(timer(phase_s), phases[2])
        finally:
            node.terminate()
            node.wait()
    for channel in channels:
        await channel.close()
    header = ["phase", "s", "requests/s", "worst window", "put p50 ms", "p99", "get p50 ms", "p99"]
    header += ["failed", "client us"]
    return [
        f"the fourth node had received its data after {duration_s:.1f} s",
        f"during the join: {phases[1].describe_slowdown(phases[0])}",
        f"afterwards: {phases[2].describe_slowdown(phases[0])}",
        "",
        f"| {' | '.join(header)} |",
        "|" + " --- |" * len(header),
        *(phase.format_row() for phase in phases),
    ]


async def _get_ring_state(endpoints: list[str]) -> ring_pb2.GetRingStateResponse:
    async with AdminConnection(endpoints) as connection:
        return await connection.ring_state()


async def _wait_until_joined(endpoints: list[str]) -> float:
    """Wait until the fourth node is a member and rebalancing has finished; return that time."""
    deadline = time.monotonic() + JOIN_TIMEOUT_S
    while time.monotonic() < deadline:
        state = await _get_ring_state(endpoints)
        if len(state.members) == 4 and not state.HasField("change"):
            return time.monotonic()
        await asyncio.sleep(1.0)  # poll rarely, because each request adds load to a node
    raise SystemExit(f"the fourth node had not joined after {JOIN_TIMEOUT_S:.0f} s")


def main() -> None:
    """Run the benchmark and print the report."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.join",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--megabytes", type=int, default=100, help="total size of the values, before replication"
    )
    parser.add_argument("--value-bytes", type=int, default=1_000, help="size of each value")
    parser.add_argument("--workers", type=int, default=16, help="number of requests in flight")
    parser.add_argument(
        "--settle", type=float, default=10.0, help="seconds to measure before and after the join"
    )
    options = parser.parse_args()
    with demo_cluster(3) as endpoints:
        load = LoadSpec(
            endpoints=tuple(endpoints),
            connections=3,
            workers=options.workers,
            read_share=0.5,
            distribution=Distribution.UNIFORM,
            keys=options.megabytes * 1_000_000 // options.value_bytes,
            sizes=ValueSizes(options.value_bytes, options.value_bytes),
            batch=1,
            level=ring_pb2.LEVEL_QUORUM,
            seconds=WINDOW_S,
            warmup_s=0.0,
            seed=1,
        )
        print("\n".join(asyncio.run(measure(endpoints, load, options.settle))))


if __name__ == "__main__":
    main()
