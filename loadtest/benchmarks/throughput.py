"""Measure the throughput and latency of a DynaKV cluster over gRPC.

By default the benchmark starts a three-node demo cluster on free ports and writes 10,000 keys with
100-byte values. Then 64 workers send messages (gRPC calls) of 64 single-key requests each in a
closed loop: 5 s of puts, followed by 5 s of gets.

It prints a table, and writes the results as JSON and as a plot of latency by percentile. Throughput
is counted in requests, and latency is measured per message. The generator shares the machine with
the demo cluster, so the results include the cost of both.
"""

import argparse
import asyncio
import contextlib
import json
import os
import platform
import statistics
import sys
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from itertools import product
from pathlib import Path
from typing import Any

from dynakv.client.settings import endpoints as endpoints_of
from dynakv.errors import RefusedError, UsageError
from dynakv.v1 import ring_pb2
from loadtest.harness import client_load
from loadtest.harness.client_load import LoadResult, LoadSpec, preload_keys
from loadtest.harness.histogram import PERCENTILES
from loadtest.harness.systems import demo_cluster
from loadtest.harness.workload import Distribution, ValueSizes
from loadtest.report import latency_chart

LEVELS = {
    "default": ring_pb2.LEVEL_UNSPECIFIED,
    "one": ring_pb2.LEVEL_ONE,
    "quorum": ring_pb2.LEVEL_QUORUM,
    "all": ring_pb2.LEVEL_ALL,
}
WORKERS_CLOSED, WORKERS_OPEN = 64, 1_000
HEADER = ("load", "keys", "offered/s", "done/s", "p50", "p90", "p99", "p99.9", "max", "failed")
WIDTHS = (12, 8, 10, 10, 9, 9, 9, 9, 9, 8)


def build_parser() -> argparse.ArgumentParser:
    """Build the command-line parser."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.throughput",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--endpoints", help="host:port,... of a running cluster (default: start a demo cluster)")
    add("--nodes", type=_parse_positive, default=3, help="number of nodes in the demo cluster")
    add("--cache-bytes", type=int, help="storage.cache_bytes_max of the demo cluster's nodes")
    add(
        "--distribution",
        choices=[*Distribution, "both"],
        default="uniform",
        help="key popularity; `both` alternates the two and prints their throughput ratio",
    )
    add(
        "--read-share",
        type=_parse_fraction,
        help="fraction of gets in a mixed load, 0 to 1 (default: only puts, then only gets)",
    )
    add(
        "--value-bytes",
        type=_parse_sizes,
        default=ValueSizes(100, 100),
        metavar="SIZE|FROM-TO",
        help="value size, or a range such as 1k-1m",
    )
    add("--keys", type=_parse_positive, default=10_000, help="number of distinct keys")
    add(
        "--batch",
        type=_parse_positive,
        default=64,
        help="keys per gRPC call, up to 1000; 1 uses the Put and Get RPCs instead of Pipeline",
    )
    add(
        "--workers",
        type=_parse_positive,
        help=(
            f"maximum gRPC calls in flight (default: {WORKERS_CLOSED}, or {WORKERS_OPEN} with "
            "--rate)"
        ),
    )
    add(
        "--connections",
        type=_parse_positive,
        help="connections per process (default: one per endpoint)",
    )
    add("--processes", type=_parse_positive, default=1, help="number of generator processes")
    add(
        "--rate",
        type=_parse_rates,
        default=(0.0,),
        metavar="N,...",
        help=(
            "run an open loop at each of these rates, in requests per second; latency is then "
            "measured from the scheduled send time"
        ),
    )
    add("--level", choices=LEVELS, default="default", help="consistency level")
    add("--seconds", type=float, default=5.0, help="duration of each measurement")
    add(
        "--warmup",
        type=float,
        default=1.0,
        help="seconds of unrecorded load before each measurement",
    )
    add("--rounds", type=_parse_positive, default=1, help="number of times to run all measurements")
    add("--seed", type=int, default=1, help="random seed for keys and values")
    add(
        "--no-load",
        action="store_true",
        help="do not write the keys first, because they already exist",
    )
    add(
        "--output",
        type=Path,
        default=Path("build/bench"),
        help="directory for the JSON and SVG files",
    )
    return parser


def main(arguments: Sequence[str] | None = None) -> None:
    """Run the benchmark. Exit with status 1 and a message if it cannot run."""
    options = build_parser().parse_args(arguments)
    try:
        run_benchmark(options, list(arguments or sys.argv[1:]))
    except (RefusedError, UsageError) as error:
        raise SystemExit(f"error: {error}") from None


def run_benchmark(options: argparse.Namespace, arguments: Sequence[str]) -> None:
    """Preload the keys, run all measurements, print the table and write the result files.

    Raises:
        RefusedError: The cluster is unreachable, or a generator process failed.
        UsageError: The endpoints are invalid.
    """
    report: dict[str, Any] = {
        "command": ["python", "-m", "loadtest.benchmarks.throughput", *arguments],
        "date": datetime.now(UTC).isoformat(timespec="seconds"),
        "cpus": os.cpu_count(),
        "python": platform.python_version(),
        "load_average_before": os.getloadavg(),
        "measurements": [],
    }
    with _endpoints(options) as endpoints:
        if not options.no_load:
            print(f"loading {options.keys:,} keys of {options.value_bytes} bytes", file=sys.stderr)
            asyncio.run(
                preload_keys(build_load(options, endpoints, 0.0, Distribution.UNIFORM, 0.0))
            )
        print(_format_row(HEADER), flush=True)
        for load, offered in _loads(options, endpoints):
            result = client_load.run_in_processes(load, options.processes)
            summary = summarize(load, offered, result)
            report["measurements"].append(summary)
            print("\n".join(format_rows(summary)), flush=True)
    for line in format_ratios(report["measurements"]):
        print(line)
    _write_report(options.output, report)


@contextlib.contextmanager
def _endpoints(options: argparse.Namespace) -> Iterator[list[str]]:
    if options.endpoints:
        yield endpoints_of(options.endpoints)
        return
    environment = {}
    if options.cache_bytes is not None:
        environment["DYNAKV__STORAGE__CACHE_BYTES_MAX"] = str(options.cache_bytes)
    with demo_cluster(options.nodes, environment) as endpoints:
        yield endpoints


def _loads(
    options: argparse.Namespace, endpoints: Sequence[str]
) -> Iterator[tuple[LoadSpec, float | None]]:
    """Yield each load to measure, with its offered rate (None for a closed loop).

    The distributions alternate, so that a change in the machine's speed affects both equally.
    """
    read_shares = (0.0, 1.0) if options.read_share is None else (options.read_share,)
    both = options.distribution == "both"
    distributions = list(Distribution) if both else [Distribution(options.distribution)]
    for _ in range(options.rounds):
        for rate, read_share, distribution in product(options.rate, read_shares, distributions):
            yield build_load(options, endpoints, read_share, distribution, rate), rate or None


def build_load(
    options: argparse.Namespace,
    endpoints: Sequence[str],
    read_share: float,
    distribution: Distribution,
    rate: float,
) -> LoadSpec:
    """Return the load of one generator process, which gets its part of the workers and the rate."""
    workers = options.workers or (WORKERS_OPEN if rate else WORKERS_CLOSED)
    return LoadSpec(
        endpoints=tuple(endpoints),
        connections=options.connections or len(endpoints),
        workers=max(workers // options.processes, 1),
        read_share=read_share,
        distribution=distribution,
        keys=options.keys,
        sizes=options.value_bytes,
        batch=options.batch,
        level=LEVELS[options.level],
        seconds=options.seconds,
        warmup_s=options.warmup,
        seed=options.seed,
        interval_s=options.batch * options.processes / rate if rate else 0.0,
    )


def summarize(load: LoadSpec, offered: float | None, result: LoadResult) -> dict[str, Any]:
    """Summarize one measurement as a dict for the JSON report."""
    names = {0.0: "put", 1.0: "get"}
    return {
        "load": names.get(load.read_share, f"{load.read_share:.0%} get"),
        "distribution": load.distribution.value,
        "loop": "closed" if offered is None else "open",
        "offered_per_second": offered,
        "per_second": round(result.done / load.seconds, 1),
        "failed": {
            f"{kind}: {category}": n for (kind, category), n in sorted(result.failed.items())
        },
        "missing": result.missing,
        "unsent": result.unsent,
        "latency_ms": {
            kind: {
                "messages": latencies.count,
                **{f"p{p:g}": latencies.percentile_ms(p) for p in PERCENTILES},
                "max": latencies.max_ms,
                "mean": round(latencies.mean_ms, 3),
                "curve": latencies.curve(),
            }
            for kind, latencies in result.latencies.items()
            if latencies.count
        },
        "late_p99_ms": result.send_delay.percentile_ms(99.0),
        "generator_cpus": round(result.cpu_s / (load.seconds + load.warmup_s), 2),
        "workers": load.workers,
        "connections": load.connections,
        "batch": load.batch,
        "keys": load.keys,
        "value_bytes": str(load.sizes),
    }


def format_rows(summary: dict[str, Any]) -> Iterator[str]:
    """Yield one table row per operation in a measurement, followed by any warnings."""
    failed = sum(summary["failed"].values())
    offered = summary["offered_per_second"]
    for kind, ms in (summary["latency_ms"] or {summary["load"]: {}}).items():
        times = [f"{ms[p]:.2f}" if ms else "-" for p in ("p50", "p90", "p99", "p99.9", "max")]
        title = kind if summary["load"] in ("put", "get") else f"{summary['load']}: {kind}"
        rate = f"{offered:,.0f}" if offered else "closed"
        done = f"{summary['per_second']:,.0f}"
        yield _format_row((title, summary["distribution"], rate, done, *times, f"{failed:,}"))
    for category, count in summary["failed"].items():
        yield f"    {count:,} requests failed: {category}"
    if summary["missing"]:
        yield f"    {summary['missing']:,} gets did not find their key"
    if summary["unsent"]:
        yield (
            f"    {summary['unsent']:,} scheduled requests were never sent because the rate is "
            "too high"
        )
    if summary["late_p99_ms"] > 10:
        yield (
            f"    requests were sent {summary['late_p99_ms']:.0f} ms late (p99) and the generator "
            f"used {summary['generator_cpus']} CPUs. Either all workers were busy, or the "
            "generator is the bottleneck (raise --processes)."
        )


def format_ratios(measurements: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Yield the ratio of median Zipfian to median uniform throughput for each load."""
    throughput: dict[tuple[str, float | None], dict[str, list[float]]] = {}
    for m in measurements:
        by_distribution = throughput.setdefault((m["load"], m["offered_per_second"]), {})
        by_distribution.setdefault(m["distribution"], []).append(m["per_second"])
    for (title, _), rates in throughput.items():
        if len(rates) == 2:
            zipfian, uniform = (statistics.median(rates[d]) for d in ("zipfian", "uniform"))
            if uniform:
                yield f"{title}: Zipfian / uniform = {zipfian / uniform:.2f}"


def _format_row(cells: Sequence[str]) -> str:
    aligned = [str.ljust] * 2 + [str.rjust] * (len(WIDTHS) - 2)
    return " ".join(a(c, w) for a, c, w in zip(aligned, cells, WIDTHS, strict=True)).rstrip()


def _write_report(directory: Path, report: dict[str, Any]) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    stem = directory / report["date"].replace(":", "").replace("+0000", "Z")
    stem.with_suffix(".json").write_text(json.dumps(report, indent=1) + "\n")
    curves = [
        (
            f"{_curve_label(m, kind)}, {m['per_second']:,.0f}/s",
            [(p, ms) for p, ms in values["curve"]],
        )
        for m in report["measurements"]
        for kind, values in m["latency_ms"].items()
    ]
    title = f"DynaKV, latency of a message by percentile, {report['date']}"
    stem.with_suffix(".svg").write_text(latency_chart.render_svg(title, curves))
    print(f"wrote {stem}.json and {stem}.svg", file=sys.stderr)


def _curve_label(summary: dict[str, Any], kind: str) -> str:
    offered = summary["offered_per_second"]
    return f"{kind} {summary['distribution']}" + (f" at {offered:,.0f}/s" if offered else "")


def _parse_positive(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{text}: must be at least 1")
    return number


def _parse_fraction(text: str) -> float:
    share = float(text)
    if not 0 <= share <= 1:
        raise argparse.ArgumentTypeError(f"{text}: must be between 0 and 1")
    return share


def _parse_rates(text: str) -> tuple[float, ...]:
    rates = tuple(float(part) for part in text.split(","))
    if any(rate <= 0 for rate in rates):
        raise argparse.ArgumentTypeError(f"{text}: must be above 0")
    return rates


def _parse_sizes(text: str) -> ValueSizes:
    try:
        return ValueSizes.parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


if __name__ == "__main__":
    main()
