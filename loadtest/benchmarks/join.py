"""What clients notice while a fourth node joins a cluster with data.

    python -m loadtest.benchmarks.join --megabytes 100 --value-bytes 1000

Starts three nodes, fills them, and reads and writes all the time: before, while a fourth node joins
and gets its share, and afterwards. Prints the requests per second of each time and of its worst
window, the latencies, and how long the move took.

A shared machine is not equally fast for minutes. But the client does the same for each request all
the time: the CPU that this takes tells how fast the machine is, and requests are compared at the
speed that it had before.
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

from dynakv.cli.common.connection import Connection
from dynakv.server.ports import HOST, free_ports
from dynakv.v1 import ring_pb2
from loadtest.harness.client_load import Generator, Load, Tally, connected, fill
from loadtest.harness.systems import cluster
from loadtest.harness.workload import Distribution, Sizes

WINDOW_S: Final = 2.0
JOINS_S: Final = 1_800.0  # at most


@dataclass
class Phase:
    """The windows of one time."""

    name: str
    total: Tally = field(default_factory=Tally)
    rates: list[float] = field(default_factory=list)  # requests a second, of each window

    def row(self) -> str:
        """Return it as a row of a table in Markdown."""
        put, get = (self.total.latencies[kind] for kind in ("put", "get"))
        figures = [f"{self.rate:,.0f}", f"{min(self.rates, default=0):,.0f}"]
        figures += [f"{some.ms(p):.1f}" for some in (put, get) for p in (50.0, 99.0)]
        seconds = f"{len(self.rates) * WINDOW_S:.0f}"
        failed = str(sum(self.total.failed.values()))
        return f"| {' | '.join([self.name, seconds, *figures, failed, f'{self.client_us:.0f}'])} |"

    @property
    def rate(self) -> float:
        """Requests a second."""
        return sum(self.rates) / max(len(self.rates), 1)

    @property
    def client_us(self) -> float:
        """Microseconds of CPU that the client took for a request."""
        return 1e6 * self.total.cpu_s / max(self.total.done, 1)

    def fewer(self, than: "Phase") -> str:
        """Say how many requests fewer there were than in another time."""
        slower = self.client_us / max(than.client_us, 1)
        shares = [1 - self.rate * speed / max(than.rate, 1) for speed in (1, slower)]
        raw, alike = (f"{100 * share:.0f} %" for share in shares)
        return f"{raw} fewer requests than {than.name}, {alike} on an equally fast machine"


async def measure(endpoints: list[str], load: Load, settle_s: float) -> list[str]:
    """Return the lines of the table."""
    await fill(load)
    channels, stubs = await connected(load)
    phases = [Phase("before"), Phase("while it joins"), Phase("afterwards")]

    async def until(over: Callable[[], bool], phase: Phase) -> None:
        while not over():
            seed = load.seed + len(phase.rates)
            tally = await Generator(replace(load, seed=seed)).run(stubs)
            phase.total.add(tally)
            phase.rates.append(tally.done / load.seconds)

    def after(seconds: float) -> Callable[[], bool]:
        end = time.monotonic() + seconds
        return lambda: time.monotonic() > end

    await until(after(settle_s), phases[0])
    state = await _ring(endpoints)
    client, peer = free_ports(2)
    with tempfile.TemporaryDirectory() as directory:
        words = ["--node-id", "n4", "--data-dir", f"{directory}/n4", "--auto"]
        words += ["--listen-client", f"{HOST}:{client}", "--listen-peer", f"{HOST}:{peer}"]
        command = [sys.executable, "-m", "dynakv", "start", *words]
        began = time.monotonic()
        node = subprocess.Popen(  # noqa: ASYNC220 - returns at once
            [*command, "--join", state.members[0].address], stderr=subprocess.DEVNULL
        )
        try:
            joined = asyncio.create_task(_joined(endpoints))
            await until(joined.done, phases[1])
            took_s = joined.result() - began
            await until(after(settle_s), phases[2])
        finally:
            node.terminate()
            node.wait()
    for channel in channels:
        await channel.close()
    head = ["time", "s", "requests/s", "worst window", "put p50 ms", "p99", "get p50 ms", "p99"]
    head += ["failed", "client us"]
    return [
        f"the fourth node had its share after {took_s:.1f} s",
        f"while it joined: {phases[1].fewer(phases[0])}",
        f"afterwards: {phases[2].fewer(phases[0])}",
        "",
        f"| {' | '.join(head)} |",
        "|" + " --- |" * len(head),
        *(phase.row() for phase in phases),
    ]


async def _ring(endpoints: list[str]) -> ring_pb2.GetRingStateResponse:
    async with Connection(endpoints) as connection:
        return await connection.ring_state()


async def _joined(endpoints: list[str]) -> float:
    """Return the moment at which a fourth node is a member and nothing moves any more."""
    end = time.monotonic() + JOINS_S
    while time.monotonic() < end:
        state = await _ring(endpoints)
        if len(state.members) == 4 and not state.HasField("change"):
            return time.monotonic()
        await asyncio.sleep(1.0)  # each answer costs the node that gives it
    raise SystemExit(f"the fourth node had not joined after {JOINS_S:.0f} s")


def main() -> None:
    """Run it."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0] if __doc__ else "")
    parser.add_argument("--megabytes", type=int, default=100, help="of values, before copies")
    parser.add_argument("--value-bytes", type=int, default=1_000)
    parser.add_argument("--workers", type=int, default=16)
    parser.add_argument("--settle", type=float, default=10.0, help="seconds before and after")
    chosen = parser.parse_args()
    with cluster(3) as endpoints:
        load = Load(
            endpoints=tuple(endpoints),
            connections=3,
            workers=chosen.workers,
            read_share=0.5,
            distribution=Distribution.UNIFORM,
            keys=chosen.megabytes * 1_000_000 // chosen.value_bytes,
            sizes=Sizes(chosen.value_bytes, chosen.value_bytes),
            batch=1,
            level=ring_pb2.LEVEL_QUORUM,
            seconds=WINDOW_S,
            warmup_s=0.0,
            seed=1,
        )
        print("\n".join(asyncio.run(measure(endpoints, load, chosen.settle))))


if __name__ == "__main__":
    main()
