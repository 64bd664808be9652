"""`python -m loadtest.benchmarks.redis`: DynaKV beside redis-server, as redis-benchmark sees them.

That generator is written in C and asks one node alone; `loadtest.benchmarks.compare` has one in Python that
asks all. Three nodes, three more in Raft mode and one redis-server that syncs every write take
turns in each round, with 10,000 keys of 100 bytes. Prints Markdown; takes about four minutes.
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
from loadtest.harness.systems import NotThereError, System
from loadtest.report import results

SHAPES: Final = ((1, 1), (50, 1), (200, 1), (50, 16))  # connections, and how deep their pipelines
KEYS: Final = 10_000
RUN_S_MAX: Final = 120


class Run(NamedTuple):
    """What redis-benchmark found."""

    per_second: float
    p50_ms: float
    p99_ms: float


def run(system: System, command: str, shape: tuple[int, int], requests: int) -> Run:
    """Send so many SETs or GETs to the first node. Raises NotThereError where one fails."""
    host, _, port = system.addresses[0].rpartition(":")
    words = f"-h {host} -p {port} -t {command} -c {shape[0]} -P {shape[1]} -n {requests} -r {KEYS}"
    line = [systems.installed("redis-benchmark"), *words.split(), "-d", "100", "--csv"]
    done = subprocess.run(line, capture_output=True, text=True, check=False, timeout=RUN_S_MAX)
    if done.returncode:
        raise NotThereError(f"redis-benchmark failed at {system.name}: {done.stderr.strip()}")
    (row,) = csv.DictReader(done.stdout.splitlines())
    return Run(float(row["rps"]), float(row["p50_latency_ms"]), float(row["p99_latency_ms"]))


def summary(first: Sequence[Run], runs: Sequence[Run]) -> list[float | str]:
    """Return the medians of `runs`, and what the first system did in their terms, by rounds."""
    ratios = [a.per_second / b.per_second for a, b in zip(first, runs, strict=True)]
    spread = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
    return [*map(statistics.median, zip(*runs, strict=True)), "" if runs is first else spread]


def _rows(running: Sequence[System], rounds: int, seconds: float) -> Iterator[list[float | str]]:
    for system in running:
        run(system, "SET", SHAPES[-1], 8 * KEYS)  # at random: all but a few keys
    for shape, command in product(SHAPES, ("SET", "GET")):
        trial = 100 * shape[0] + 500  # tells how many requests take the time
        counts = [int(run(one, command, shape, trial).per_second * seconds) + 1 for one in running]
        runs: list[list[Run]] = [[] for _ in running]
        for _, (place, system) in product(range(rounds), enumerate(running)):
            runs[place].append(run(system, command, shape, counts[place]))
        for system, own in zip(running, runs, strict=True):
            yield [f"{command}, {shape[0]} x {shape[1]}", system.name, *summary(runs[0], own)]


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure and print; exit 1 with a sentence where that cannot be done."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.redis", description=__doc__
    )
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1.0, help="of each measurement")
    parser.add_argument(
        "--with",
        dest="others",
        type=systems.external,
        nargs="+",
        default=[],
        metavar="NAME=HOST:PORT",
        help="other RESP servers, which run already",
    )
    options = parser.parse_args(arguments)
    titles = ("connections x depth", "system", "requests/s", "p50 ms", "p99 ms", "DynaKV / system")
    try:
        with contextlib.ExitStack() as stack:
            starts = systems.dynakv(), systems.dynakv(raft=True), systems.redis()
            running = [stack.enter_context(start)[0] for start in starts] + options.others
            for line in results.table(titles, _rows(running, options.rounds, options.seconds)):
                print(line, flush=True)
    except NotThereError as error:
        raise SystemExit(f"error: {error}") from None
    print(f"\nMedians of {options.rounds} rounds; load average {os.getloadavg()[0]:.1f}.")


if __name__ == "__main__":
    main()
