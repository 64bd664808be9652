"""Measure the cost of TLS with authentication, and of encryption at rest.

The benchmark starts one cluster of three nodes for each configuration. They take turns within every
round, so a change in the machine's speed affects all of them. With authentication, the audit log is
on, and the load comes from a user who has a password and a grant for one key prefix.

It prints a Markdown table with the medians of the rounds. A ratio compares a configuration's
throughput with that of the configuration `off` in the same round.
"""

import argparse
import contextlib
import itertools
import signal
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from statistics import geometric_mean, median
from typing import Final

from loadtest.harness import systems
from loadtest.harness.connections import Target
from loadtest.harness.generator import LoadError, Workload, measure, write_keys
from loadtest.harness.security import SecurityOptions
from loadtest.harness.systems import DynaKVCluster
from loadtest.harness.workload import ValueSizes
from loadtest.report import tables

PROGRAM: Final = "python -m loadtest.benchmarks.security"
BASELINE: Final = "off"
CONFIGURATIONS: Final = {
    BASELINE: SecurityOptions(),
    "tls-auth": SecurityOptions(tls_and_auth=True),
    "encryption": SecurityOptions(encryption=True),
    "all": SecurityOptions(tls_and_auth=True, encryption=True),
}
APIS: Final = {"grpc": "gRPC", "resp": "Redis API", "raft": "Raft"}
KEYSPACES: Final = ({"name": "default"}, {"name": "raft", "mode": "raft", "groups": 1})
READ_SHARES: Final = {"put": 0.0, "get": 1.0}


def _target_of(cluster: DynaKVCluster, api: str) -> Target:
    if api == "resp":
        return cluster.resp
    return replace(cluster.grpc, keyspace="raft" if api == "raft" else "")


def _measure_load(
    targets: Mapping[str, Target],
    workload: Workload,
    options: argparse.Namespace,
    clients: int,
    read_share: float,
) -> dict[str, list[float]]:
    """Return the requests per second of each round, by configuration.

    Raises:
        LoadError: A request failed, which would make a configuration appear slower than it is.
    """
    rates: dict[str, list[float]] = {name: [] for name in targets}
    for number in range(options.rounds):
        # A cluster's background work slows down the next one, so the order alternates.
        for name in reversed(list(targets)) if number % 2 else targets:
            result = measure(
                targets[name],
                workload,
                clients=clients,
                seconds=options.seconds,
                read_share=read_share,
            )
            if result.failures:
                raise LoadError(f"requests to the cluster {name!r} failed: {dict(result.failures)}")
            rates[name].append(result.per_second)
    return rates


def measure_all(clusters: Mapping[str, DynaKVCluster], options: argparse.Namespace) -> str:
    """Measure every load on every cluster, and return the table. Print the progress to stderr."""
    workload = Workload(options.keys, options.value_bytes)
    others = [name for name in clusters if name != BASELINE]
    lines = [["Load", f"Requests/s, {BASELINE}", *(f"Ratio, {name}" for name in others)]]
    ratios: dict[str, list[float]] = defaultdict(list)
    for api in options.apis:
        targets = {name: _target_of(cluster, api) for name, cluster in clusters.items()}
        for target in targets.values():
            write_keys(target, workload)
        for operation, clients in itertools.product(READ_SHARES, options.clients):
            load = f"{APIS[api]} {tables.name_load(operation, clients)}"
            print(f"Measuring {load}.", file=sys.stderr)
            rates = _measure_load(targets, workload, options, clients, READ_SHARES[operation])
            for name in others:
                pairs = zip(rates[name], rates[BASELINE], strict=True)
                ratios[name].append(median(ours / theirs for ours, theirs in pairs))
            latest = (f"{ratios[name][-1]:.2f}" for name in others)
            lines.append([load, f"{median(rates[BASELINE]):,.0f}", *latest])
    lines.append(["Geometric mean", "", *(f"{geometric_mean(ratios[n]):.2f}" for n in others)])
    return tables.format_table(lines, text_columns=1)


def _parse_options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=PROGRAM, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, others = parser.add_argument, [name for name in CONFIGURATIONS if name != BASELINE]
    add("--configurations", nargs="+", choices=others, default=others, help="default: all three")
    add("--apis", nargs="+", choices=[*APIS], default=[*APIS], help="default: all three")
    add("--clients", type=int, nargs="+", default=[50], help="numbers of clients (default: 50)")
    add("--rounds", type=int, default=5, help="rounds of each load (default: 5)")
    add("--seconds", type=float, default=1.0, help="duration of one measurement (default: 1)")
    add("--keys", type=int, default=10_000, help="number of distinct keys (default: 10000)")
    add("--value-bytes", type=ValueSizes.parse, default="100", help="value size (default: 100)")
    options = parser.parse_args(arguments)
    if min(*options.clients, options.rounds, options.seconds, options.keys) <= 0:
        parser.error("--clients, --rounds, --seconds and --keys must be greater than 0")
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark and print the table."""
    arguments = sys.argv[1:] if arguments is None else arguments
    options = _parse_options(arguments)
    try:
        with contextlib.ExitStack() as stack:
            clusters = {
                name: stack.enter_context(systems.run_dynakv(KEYSPACES, security=security))
                for name, security in CONFIGURATIONS.items()
                if name == BASELINE or name in options.configurations
            }
            table = measure_all(clusters, options)
    except (LoadError, OSError) as error:
        sys.exit(f"The benchmark failed: {error}")
    command = " ".join([PROGRAM, *arguments])
    print(f"Measured on {datetime.now(UTC):%Y-%m-%d} with `{command}`.\n\n{table}")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The servers are then stopped.
    main()
