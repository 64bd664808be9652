"""Measure DynaKV's gRPC API, next to its Redis API, its Raft keyspaces, etcd and redis-server.

The benchmark starts three DynaKV nodes. If the programs are on PATH, it also starts three etcd
members and one redis-server. It measures puts and gets for each number of clients, and the systems
take turns within every round. With the defaults, this takes about four minutes.

It prints the medians of the rounds as a Markdown table, and writes a chart as SVG. The exit code is
1 if any request failed.
"""

import argparse
import contextlib
import os
import platform
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from dynakv import Credentials
from dynakv.client.settings import endpoints
from dynakv.errors import UsageError
from loadtest.harness import systems
from loadtest.harness.connections import Target
from loadtest.harness.generator import LoadError, Result, Workload, measure, write_keys
from loadtest.harness.workload import KEYS_MAX, Distribution, ValueSizes
from loadtest.report import bar_chart, tables
from loadtest.report.tables import Row

PROGRAM: Final = "python -m loadtest"
ROOT: Final = Path(__file__).resolve().parents[2]
# The keys are the names for --systems, and the values are the labels in the report.
LABELS: Final = {
    "grpc": "gRPC",
    "resp": "Redis API",
    "raft1": "Raft, 1 group",
    "raft16": "Raft, 16 groups",
    "etcd": tables.BASELINE,
    "redis-server": "redis-server",
}
RAFT_GROUPS: Final = {"raft1": 1, "raft16": 16}
OTHER_PROGRAMS: Final = {"etcd": systems.run_etcd, "redis-server": systems.run_redis}
READ_SHARES: Final = {"put": 0.0, "get": 1.0}


@contextlib.contextmanager
def run_systems(names: Sequence[str]) -> Iterator[dict[str, Target]]:
    """Start the named systems, and yield their targets by label. DynaKV's share one cluster."""
    with contextlib.ExitStack() as stack:
        targets: dict[str, Target] = {}
        if set(names) - set(OTHER_PROGRAMS):
            raft = [name for name in names if name in RAFT_GROUPS]
            keyspaces = [{"name": n, "mode": "raft", "groups": RAFT_GROUPS[n]} for n in raft]
            cluster = stack.enter_context(systems.run_dynakv([{"name": "default"}, *keyspaces]))
            targets = {name: replace(cluster.grpc, keyspace=name) for name in raft}
            targets |= {"grpc": cluster.grpc, "resp": cluster.resp}
        for name, run in OTHER_PROGRAMS.items():
            if name in names:
                targets[name] = stack.enter_context(run())
        yield {LABELS[name]: targets[name] for name in names}


def measure_all(targets: Mapping[str, Target], options: argparse.Namespace) -> list[Row]:
    """Write the keys, and measure every load on every target. Print the progress to stderr."""
    workload = Workload(options.keys, options.value_bytes, Distribution(options.distribution))
    for target in targets.values():
        write_keys(target, workload)
    rows: list[Row] = []
    labels = list(targets)
    for operation, read_share in READ_SHARES.items():
        for clients in options.clients:
            print(f"Measuring {tables.name_load(operation, clients)}.", file=sys.stderr)
            rounds: dict[str, list[Result]] = {label: [] for label in labels}
            for number in range(options.rounds):
                # A system's background work slows down the next one, so the order alternates.
                for label in reversed(labels) if number % 2 else labels:
                    result = measure(
                        targets[label],
                        workload,
                        clients=clients,
                        seconds=options.seconds,
                        read_share=read_share,
                    )
                    rounds[label].append(result)
            rows += tables.summarize(operation, rounds)
    return rows


def describe_run(options: argparse.Namespace, arguments: Sequence[str]) -> str:
    """Return sentences that state the command, the date, the machine and the workload."""
    git = ["git", "-C", str(ROOT), "describe", "--always", "--dirty"]
    revision = ""
    with contextlib.suppress(OSError):
        revision = subprocess.run(git, capture_output=True, text=True, check=False).stdout.strip()
    versions = [f"DynaKV {revision}".strip(), f"Python {platform.python_version()}"]
    versions += [f"{n} {systems.read_version(n)}" for n in options.systems if n in OTHER_PROGRAMS]
    command = shlex.join([*PROGRAM.split(), *arguments])
    cpus, load = os.cpu_count() or 1, os.getloadavg()[0]
    warning = " **The machine was busy, so the figures are too low.**" if load >= cpus else ""
    return (
        f"Measured on {datetime.now(UTC):%Y-%m-%d} with `{command}` "
        f"({', '.join(versions)}). The machine has {cpus} CPUs, and its load average was "
        f"{load:.1f} before the run. The figures are medians of {options.rounds} "
        f"rounds of {options.seconds:g} s, with {options.keys:,} keys ({options.distribution}) and "
        f"values of {options.value_bytes} bytes.{warning}"
    )


def update_docs(root: Path, description: str, rows: Sequence[Row]) -> None:
    """Replace the results in the README, on the performance page and in that page's chart."""
    for page, table in (
        (root / "README.md", tables.format_throughput(rows)),
        (root / "docs/concepts/performance.md", tables.format_details(rows)),
    ):
        page.write_text(tables.replace_results(page.read_text(), f"{description}\n\n{table}"))
    (root / "docs/concepts/performance.svg").write_text(bar_chart.render_svg(rows))


def _parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=PROGRAM, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    installed = [name for name in LABELS if name not in OTHER_PROGRAMS or shutil.which(name)]
    source = parser.add_mutually_exclusive_group()
    source.add_argument(
        "--systems",
        nargs="+",
        choices=installed,
        default=installed,
        metavar="NAME",
        help=f"systems to start and measure (default: {' '.join(installed)})",
    )
    source.add_argument(
        "--endpoints",
        metavar="HOST:PORT,...",
        help="measure only the gRPC API of this running cluster; this overwrites the keys load:*",
    )
    add(
        "--clients",
        type=int,
        nargs="+",
        default=[1, 50, 200],
        metavar="N",
        help="numbers of clients, each with one request in flight (default: 1 50 200)",
    )
    add("--rounds", type=int, default=5, help="rounds of each load (default: 5)")
    add("--seconds", type=float, default=1.0, help="duration of one measurement (default: 1)")
    add("--keys", type=int, default=10_000, help="number of distinct keys (default: 10000)")
    add(
        "--value-bytes",
        type=ValueSizes.parse,
        default="100",
        help="value size, or a range such as 1k-1m (default: 100)",
    )
    add(
        "--distribution",
        choices=[d.value for d in Distribution],
        default="uniform",
        metavar="NAME",
        help="key popularity: uniform (the default) or zipfian",
    )
    add(
        "--chart",
        type=Path,
        default=Path("build/performance.svg"),
        metavar="FILE",
        help="file for the chart (default: build/performance.svg)",
    )
    add(
        "--update-docs",
        action="store_true",
        help="put the results into README.md and docs/concepts/performance.md",
    )
    options = parser.parse_args(arguments)
    for name in ("clients", "rounds", "seconds", "keys"):
        value = min(options.clients) if name == "clients" else getattr(options, name)
        if value <= 0:
            parser.error(f"--{name} {value}: must be greater than 0")
    if options.keys > KEYS_MAX:
        parser.error(f"--keys {options.keys}: must be at most {KEYS_MAX}")
    if options.endpoints:
        try:
            options.endpoints, options.systems = tuple(endpoints(options.endpoints)), []
        except UsageError as error:
            parser.error(str(error))
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark, print the table and write the chart."""
    arguments = sys.argv[1:] if arguments is None else arguments
    options = _parse_options(arguments)
    description = tables.wrap(describe_run(options, arguments))
    try:
        with run_systems(options.systems) as targets:
            if options.endpoints:
                targets[LABELS["grpc"]] = Target(
                    "grpc", options.endpoints, credentials=Credentials()
                )
            rows = measure_all(targets, options)
    except (LoadError, OSError, UsageError) as error:
        sys.exit(f"The benchmark failed: {error}")
    print(f"{description}\n\n{tables.format_details(rows)}")
    options.chart.parent.mkdir(parents=True, exist_ok=True)
    options.chart.write_text(bar_chart.render_svg(rows))
    print(f"The chart is in {options.chart}.", file=sys.stderr)
    if options.update_docs:
        update_docs(ROOT, description, rows)
    if any(row.failures for row in rows):
        sys.exit("Some requests failed. The table counts them.")
