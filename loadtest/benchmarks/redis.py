"""Compare DynaKV with redis-server, using redis-benchmark as the load generator.

redis-benchmark is written in C and sends all requests to one node, whereas the generator of
`loadtest.benchmarks.compare` is written in Python and uses all nodes. Each round measures a
three-node cluster, a second one in Raft mode, and one redis-server that fsyncs every write, with
10,000 keys and 100-byte values. The benchmark takes about four minutes and prints a Markdown table.
"""

import argparse
import contextlib
import csv
import os
import statistics
import subprocess
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final, NamedTuple

from loadtest.harness import systems
from loadtest.harness.systems import System, SystemUnavailableError
from loadtest.report import results

CONCURRENCY_LEVELS: Final = ((1, 1), (50, 1), (200, 1), (50, 16))  # (connections, pipeline depth)
KEYS: Final = 10_000
RUN_TIMEOUT_S: Final = 120


class RunResult(NamedTuple):
    """The result of one redis-benchmark run."""

    per_second: float
    p50_ms: float
    p99_ms: float


def run_redis_benchmark(
    system: System, command: str, concurrency: tuple[int, int], requests: int
) -> RunResult:
    """Run redis-benchmark with one command against the system's first node.

    Raises:
        SystemUnavailableError: redis-benchmark is not installed, or a request failed.
    """
    host, _, port = system.addresses[0].rpartition(":")
    args = (
        f"-h {host} -p {port} -t {command} -c {concurrency[0]} -P {concurrency[1]} -n {requests} "
        f"-r {KEYS}"
    )
    command_line = [systems.find_program("redis-benchmark"), *args.split(), "-d", "100", "--csv"]
    completed = subprocess.run(
        command_line, capture_output=True, text=True, check=False, timeout=RUN_TIMEOUT_S
    )
    if completed.returncode:
        raise SystemUnavailableError(
            f"redis-benchmark failed against {system.name}: {completed.stderr.strip()}"
        )
    (row,) = csv.DictReader(completed.stdout.splitlines())
    return RunResult(float(row["rps"]), float(row["p50_latency_ms"]), float(row["p99_latency_ms"]))


def summarize(reference: Sequence[RunResult], runs: Sequence[RunResult]) -> list[float | str]:
    """Return the medians of `runs`, and the throughput of `reference` relative to them.

    The ratio is computed per round, and formatted as "median (minimum to maximum)".
    """
    ratios = [a.per_second / b.per_second for a, b in zip(reference, runs, strict=True)]
    spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    return [*map(statistics.median, zip(*runs, strict=True)), "" if runs is reference else spread]


def _measure_rows(
    running: Sequence[System], rounds: int, seconds: float
) -> Iterator[list[float | str]]:
    for system in running:
        # keys are random, so this writes almost all of them
        run_redis_benchmark(system, "SET", CONCURRENCY_LEVELS[-1], 8 * KEYS)
    for concurrency, command in product(CONCURRENCY_LEVELS, ("SET", "GET")):
        # a short trial run estimates how many requests fill `seconds`
        trial = 100 * concurrency[0] + 500
        counts = [
            int(run_redis_benchmark(one, command, concurrency, trial).per_second * seconds) + 1
            for one in running
        ]
        runs: list[list[RunResult]] = [[] for _ in running]
        for _, (index, system) in product(range(rounds), enumerate(running)):
            runs[index].append(run_redis_benchmark(system, command, concurrency, counts[index]))
        for system, system_runs in zip(running, runs, strict=True):
            yield [
                f"{command}, {concurrency[0]} x {concurrency[1]}",
                system.name,
                *summarize(runs[0], system_runs),
            ]


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark. Exit with status 1 and a message if it cannot run."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.redis",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--rounds", type=int, default=7, help="number of rounds")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each measurement")
    parser.add_argument(
        "--with",
        dest="others",
        type=systems.parse_external,
        nargs="+",
        default=[],
        metavar="NAME=HOST:PORT",
        help="also measure RESP servers that are already running",
    )
    options = parser.parse_args(arguments)
    titles = ("connections x depth", "system", "requests/s", "p50 ms", "p99 ms", "DynaKV / system")
    try:
        with contextlib.ExitStack() as stack:
            starts = systems.run_dynakv(), systems.run_dynakv(raft=True), systems.run_redis()
            running = [stack.enter_context(start)[0] for start in starts] + options.others
            for line in results.markdown_table(
                titles, _measure_rows(running, options.rounds, options.seconds)
            ):
                print(line, flush=True)
    except SystemUnavailableError as error:
        raise SystemExit(f"error: {error}") from None
    print(f"\nMedians of {options.rounds} rounds; load average {os.getloadavg()[0]:.1f}.")


if __name__ == "__main__":
    main()
