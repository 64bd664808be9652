"""Measure how much throughput clients lose to frequent anti-entropy repair.

Three DynaKV nodes serve a closed loop of puts. Each round has one window with repair paused (as by
`dynakv-admin repair --pause`), and one in which every node repairs against both peers every
`--every` seconds. By default, nodes do that only every 10 minutes and with half of their peers.
Writes in flight make the replicas differ at any moment, so repair always has keys to list and send.

The order of the two windows alternates between rounds, so that other load on the machine affects
both equally. The benchmark prints the throughput of each window, the medians and their ratio.
"""

import argparse
import asyncio
import contextlib
import json
import os
import statistics
import sys
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Final

from dynakv.cli.common.connection import AdminConnection
from dynakv.v1 import tasks_pb2 as pb
from loadtest.harness import raw_clients, raw_load, systems
from loadtest.harness.raw_load import Workload
from loadtest.harness.systems import System

POLL_INTERVAL_S: Final = 0.5  # interval between checks whether a node's repair has finished
MODES: Final = ("paused", "comparing")


async def set_repair_paused(system: System, *, paused: bool) -> None:
    """Pause or resume scheduled repair on all nodes."""
    for address in system.grpc_addresses:
        async with AdminConnection([address]) as connection:
            await connection.pause_repair(paused=paused)


async def repair_repeatedly(address: str, every_s: float, tasks: list[pb.Task]) -> None:
    """Start a repair on one node every `every_s` seconds, and collect the finished `tasks`."""
    async with AdminConnection([address]) as connection:
        while True:
            due = raw_clients.clock() + every_s
            task_ids = set((await connection.start_repair("", None)).task_ids)
            while True:
                await asyncio.sleep(POLL_INTERVAL_S)
                response = await connection.tasks()
                started_tasks = [task for task in response.tasks if task.task_id in task_ids]
                if not any(task.state == pb.TASK_STATE_RUNNING for task in started_tasks):
                    tasks += started_tasks
                    break
            await asyncio.sleep(max(0.0, due - raw_clients.clock()))


async def measure_window(
    system: System, workload: Workload, mode: str, seconds: float, every_s: float
) -> dict[str, Any]:
    """Measure client throughput for `seconds`, and return a summary.

    In the mode "paused", repair is paused. In the mode "comparing", every node starts a repair
    every `every_s` seconds.
    """
    await set_repair_paused(system, paused=mode == "paused")
    tasks: list[pb.Task] = []
    repair_loops = []
    if mode == "comparing":
        repair_loops = [
            asyncio.create_task(repair_repeatedly(a, every_s, tasks)) for a in system.grpc_addresses
        ]
    async with raw_clients.open_clients(
        system.protocol, system.addresses, workload.connections
    ) as clients:
        result, (before, after) = await raw_load.run_closed_loop(
            clients, workload, seconds, min(1.0, seconds / 5), lambda: systems.read_usage(system)
        )
    for task in repair_loops:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
    return {
        "mode": mode,
        "per_second": round(result.done / seconds),
        "p99_ms": round(raw_load.percentile_ms(result.latencies, 99), 1),
        "errors": dict(result.errors),
        "comparisons": len(tasks),
        "shipped_bytes": sum(task.bytes for task in tasks),
        "node_cpus": round((after.cpu_s - before.cpu_s) / seconds, 2),
    }


def measure(
    rounds: int, seconds: float, every_s: float, workload: Workload
) -> list[dict[str, Any]]:
    """Measure each round once with and once without repair, and return the summaries in order."""
    rows: list[dict[str, Any]] = []
    with systems.run_dynakv() as (system, _):

        async def preload() -> None:
            async with raw_clients.open_clients(system.protocol, system.addresses, 16) as clients:
                await raw_load.preload_keys(clients, workload)

        asyncio.run(preload())
        for number in range(rounds):
            for mode in MODES if number % 2 == 0 else MODES[::-1]:
                load = replace(workload, seed=number)
                row = asyncio.run(measure_window(system, load, mode, seconds, every_s))
                row["round"] = number
                print(json.dumps(row), file=sys.stderr, flush=True)
                rows.append(row)
    return rows


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the results."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.repair_impact",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rounds", type=int, default=7, help="number of rounds")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each measurement")
    parser.add_argument(
        "--every", type=float, default=1.0, help="seconds between repairs; 0 repairs continuously"
    )
    parser.add_argument("--connections", type=int, default=50, help="number of connections")
    parser.add_argument("--pipeline", type=int, default=1, help="requests in flight per connection")
    parser.add_argument("--read-share", type=float, default=0.0, help="fraction of gets, 0 to 1")
    parser.add_argument("--keys", type=int, default=10_000, help="number of distinct keys")
    options = parser.parse_args(arguments)
    workload = Workload(
        options.read_share,
        keys=options.keys,
        connections=options.connections,
        pipeline=options.pipeline,
    )
    rows = measure(options.rounds, options.seconds, options.every, workload)
    medians = {
        mode: statistics.median(row["per_second"] for row in rows if row["mode"] == mode)
        for mode in MODES
    }
    ratios = [
        comparing["per_second"] / paused["per_second"]
        for number in range(options.rounds)
        for paused in rows
        for comparing in rows
        if (paused["round"], paused["mode"]) == (number, "paused")
        and (comparing["round"], comparing["mode"]) == (number, "comparing")
    ]
    print(
        f"{datetime.now(UTC):%Y-%m-%d %H:%M} load {os.getloadavg()[0]:.1f}:"
        f" paused {medians['paused']:,.0f}/s, comparing {medians['comparing']:,.0f}/s,"
        f" ratio of medians {medians['comparing'] / medians['paused']:.2f},"
        f" median of the rounds' ratios {statistics.median(ratios):.2f}"
        f" ({min(ratios):.2f} to {max(ratios):.2f})"
    )


if __name__ == "__main__":
    main()
