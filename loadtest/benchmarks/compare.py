"""Compare DynaKV with redis-server and etcd, and measure how DynaKV scales.

The benchmark starts a three-node DynaKV cluster, a second one in Raft mode and, if they are
installed, one redis-server and three etcd members. All of them make writes durable before they
respond. DynaKV is driven through its Redis listener. There are three sections:

    open     latency at a fixed rate, with a stopped replica, and under overload
    compare  throughput of all systems, which alternate within each round
    grow     cost of a request as the number of nodes, keys or shard groups grows

The results are written to `--output` as JSON, SVG and Markdown. The generator is written in Python
and can be the bottleneck; read docs/performance.md before comparing systems.

    python -m loadtest.benchmarks.compare             # about 16 minutes
    python -m loadtest.benchmarks.compare --quick     # about 2 minutes
    python -m loadtest.benchmarks.compare --only compare --with other=127.0.0.1:7100
    python -m loadtest.benchmarks.compare --only grow --grow keys
"""

import argparse
import asyncio
import contextlib
import json
import os
import platform
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

from loadtest.harness import raw_clients, raw_load, systems
from loadtest.harness.raw_load import Workload
from loadtest.harness.systems import ProcessSet, System, SystemUnavailableError
from loadtest.harness.workload import Distribution
from loadtest.report import bar_chart, markdown, results

SECTIONS: Final = ("compare", "open", "grow")
SYSTEMS: Final = ("dynakv", "raft", "redis", "etcd")
SCALING_DIMENSIONS: Final = ("nodes", "keys", "groups")
DATASET_BYTES_MAX: Final = 64 << 20  # limit on the total size of the values in one scenario
RunningSystem = tuple[System, ProcessSet | None]

BASE: Final = Workload(0.0)
SCENARIOS: Final = {
    "base": BASE,
    "zipfian": replace(BASE, distribution=Distribution.ZIPFIAN),
    "1 KB": replace(BASE, value_bytes=1 << 10),
    "64 KB": replace(BASE, value_bytes=64 << 10),
    "1 MB": replace(BASE, value_bytes=1 << 20, connections=10),
    "1 conn": replace(BASE, connections=1),
    "200 conns": replace(BASE, connections=200),
    "16 deep": replace(BASE, pipeline=16),
    "200 x 16": replace(BASE, connections=200, pipeline=16),
    "node down": BASE,
}
QUICK_SCENARIOS: Final = ("base", "zipfian", "64 KB", "200 conns", "200 x 16", "node down")


@dataclass(frozen=True, slots=True)
class RunPlan:
    """The durations of the measurements, and the node, key and shard group counts to scale over."""

    rounds: int
    seconds: float
    warmup_s: float
    rate_seconds: int
    stop_seconds: int
    overload_seconds: int
    nodes: tuple[int, ...]
    keys: tuple[int, ...]
    groups: tuple[int, ...]


STANDARD_PLAN: Final = RunPlan(
    rounds=5,
    seconds=1.0,
    warmup_s=0.3,
    rate_seconds=5,
    stop_seconds=5,
    overload_seconds=4,
    nodes=(1, 3, 5),
    keys=(10_000, 100_000, 1_000_000),
    groups=(1, 16, 256),
)
QUICK_PLAN: Final = RunPlan(
    rounds=1,
    seconds=0.7,
    warmup_s=0.2,
    rate_seconds=3,
    stop_seconds=3,
    overload_seconds=2,
    nodes=(1, 3),
    keys=(10_000, 50_000),
    groups=(1, 256),
)

SCALING_WORKLOAD: Final = Workload(0.0, connections=200, pipeline=16)

OVERLOAD_FACTOR: Final = 3.0  # the overload rate, as a multiple of closed-loop throughput
LIGHT_LOAD_FACTOR: Final = 0.3  # the rate before and after the overload, as such a multiple
LIGHT_LOAD_S: Final = 3  # duration of the light load before the overload
# A system has recovered from overload when no request fails and p99 is below a bound. The bound is
# a multiple of the worst p99 before the overload, clamped to a range. The upper limit keeps a
# system that could not even serve the light load from counting as recovered.
RECOVERED_P99_FACTOR: Final = 2.0
RECOVERED_P99_MS_MIN: Final = 100.0
RECOVERED_P99_MS_MAX: Final = 1_000.0


def build_parser() -> argparse.ArgumentParser:
    """Build the command-line parser."""
    parser = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.compare",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--quick", action="store_true", help="run fewer and shorter measurements")
    add(
        "--only",
        type=_choice_list_parser(SECTIONS),
        default=SECTIONS,
        metavar="SECTION,...",
        help=f"sections to run (default: {','.join(SECTIONS)})",
    )
    add(
        "--systems",
        type=_choice_list_parser(SYSTEMS),
        default=SYSTEMS,
        metavar="NAME,...",
        help=f"systems to start (default: {','.join(SYSTEMS)})",
    )
    add(
        "--with",
        dest="others",
        type=_parse_external,
        action="append",
        default=[],
        metavar="NAME=HOST:PORT,...[@PID,...]",
        help="also measure a RESP server that is already running",
    )
    add(
        "--scenarios",
        type=_choice_list_parser(tuple(SCENARIOS)),
        metavar="NAME,...",
        help=f"scenarios of the comparison (default: {', '.join(SCENARIOS)})",
    )
    add(
        "--grow",
        type=_choice_list_parser(SCALING_DIMENSIONS),
        default=SCALING_DIMENSIONS,
        metavar="nodes|keys|groups,...",
        help=(
            "numbers to increase in the `grow` section: of nodes, keys or shard groups (default: "
            "all)"
        ),
    )
    add(
        "--rate",
        type=float,
        default=5_000.0,
        help="requests per second in the fixed-rate measurements of the `open` section",
    )
    add("--rounds", type=int, help="number of rounds of the comparison")
    add("--seconds", type=float, help="duration of each closed-loop measurement")
    add("--output", type=Path, default=Path("build/compare"), help="directory for the result files")
    add(
        "--docs",
        type=Path,
        help=(
            "Markdown file whose `<!-- compare -->` section is replaced by the report, if "
            "nothing failed"
        ),
    )
    return parser


def main(arguments: Sequence[str] | None = None, plan: RunPlan | None = None) -> None:
    """Run the selected sections and write the report. Exit with status 1 if any of them failed."""
    options = build_parser().parse_args(arguments)
    plan = plan or (QUICK_PLAN if options.quick else STANDARD_PLAN)
    plan = replace(
        plan, rounds=options.rounds or plan.rounds, seconds=options.seconds or plan.seconds
    )
    result: dict[str, Any] = {
        "command": " ".join(
            ["python -m loadtest.benchmarks.compare", *(arguments or sys.argv[1:])]
        ),
        "date": datetime.now(UTC).isoformat(timespec="minutes"),
        "cpus": os.cpu_count(),
        "python": platform.python_version(),
        "load_before": os.getloadavg()[0],
    }
    failures: list[str] = []
    with record_errors(failures):
        _run_comparison_sections(result, options, plan, failures)
    with record_errors(failures):
        _run_scaling_section(result, options, plan)
    if not {"open", "measurements", "growth"} & set(result):
        raise SystemExit(f"error: {'; '.join(failures)}")
    result["failures"] = failures
    result["load_after"] = os.getloadavg()[0]
    write_report(result, options.output, None if failures else options.docs)
    if failures:
        raise SystemExit(1)


@contextlib.contextmanager
def record_errors(failures: list[str]) -> Iterator[None]:
    """Record an expected error and continue, so that earlier measurements are not lost."""
    try:
        yield
    except (SystemUnavailableError, ValueError, OSError) as error:
        failures.append(str(error))
        print_progress(f"error: {error}")


def _run_comparison_sections(
    result: dict[str, Any], options: argparse.Namespace, plan: RunPlan, failures: list[str]
) -> None:
    if not {"compare", "open"} & set(options.only):
        return
    with contextlib.ExitStack() as stack:
        running = list(_start_systems(options, stack))
        if not running:
            raise SystemUnavailableError(
                f"none of {', '.join(options.systems)} can be started here"
            )
        result["systems"] = {system.name: system.version for system, _ in running}
        if "open" in options.only:
            with record_errors(failures):
                result["open"] = _run_open_loops(running[0][0], options, plan)
        if "compare" in options.only:
            rows = result["measurements"] = []
            rows.extend(_run_scenarios(running, options, plan))


def _run_scaling_section(
    result: dict[str, Any], options: argparse.Namespace, plan: RunPlan
) -> None:
    if "grow" in options.only:
        sizes = {dimension: getattr(plan, dimension) for dimension in options.grow}
        rows = result["growth"] = []
        rows.extend(measure_scaling(sizes, plan.seconds, print_progress))


def write_report(result: dict[str, Any], output: Path, docs: Path | None) -> None:
    """Write the JSON, SVG and Markdown files, print the report, and update `docs` if given."""
    output.mkdir(parents=True, exist_ok=True)
    (output / "compare.json").write_text(json.dumps(result, indent=1) + "\n")
    for name, chart in markdown.charts(result):
        (output / f"{name}.svg").write_text(bar_chart.render_svg(*chart))
    lines = list(markdown.render_report(result))
    (output / "compare.md").write_text("\n".join(lines) + "\n")
    print("\n".join(lines))
    if docs is not None:
        results.replace_marked_section(docs, "compare", lines)
    print_progress(f"wrote compare.json, compare.md and the SVG charts to {output}")


def print_progress(text: str) -> None:
    """Print a progress message to stderr."""
    print(text, file=sys.stderr, flush=True)


def _start_systems(
    options: argparse.Namespace, stack: contextlib.ExitStack
) -> Iterator[RunningSystem]:
    starts: dict[str, Any] = {
        "dynakv": systems.run_dynakv,
        "raft": partial(systems.run_dynakv, raft=True),
        "redis": systems.run_redis,
        "etcd": systems.run_etcd,
    }
    for name in options.systems:
        try:
            yield stack.enter_context(starts[name]())
        except SystemUnavailableError as error:
            if name in {"dynakv", "raft"}:
                raise
            print_progress(f"skipped: {error}")
    for other in options.others:
        asyncio.run(systems.wait_until_writable(other))
        yield other, None


def _run_scenarios(
    running: Sequence[RunningSystem], options: argparse.Namespace, plan: RunPlan
) -> Iterator[dict[str, Any]]:
    chosen = options.scenarios or (QUICK_SCENARIOS if options.quick else tuple(SCENARIOS))
    # "node down" runs last, because the nodes that it kills are not restarted.
    for scenario in sorted(chosen, key=lambda name: name == "node down"):
        workload = SCENARIOS[scenario]
        workload = replace(
            workload, keys=min(workload.keys, DATASET_BYTES_MAX // workload.value_bytes)
        )
        measured_systems = list(running)
        if scenario == "node down":
            measured_systems = [(s, p) for s, p in running if p is not None and len(s.pids) > 1]
            for system, processes in measured_systems:
                assert processes is not None
                systems.kill_last_node(system, processes)
        for number in range(plan.rounds):
            rotation = number % max(len(measured_systems), 1)
            for system, _ in measured_systems[rotation:] + measured_systems[:rotation]:
                for row in asyncio.run(_measure_puts_and_gets(system, workload, plan)):
                    row.update(scenario=scenario, system=system.name, round=number)
                    print_progress(
                        f"{scenario:10} {system.name:11} {row['kind']}:"
                        f" {row['per_second']:10,.0f}/s, p99 {row['p99_ms']:.1f} ms"
                    )
                    yield row


async def _measure_puts_and_gets(
    system: System, workload: Workload, plan: RunPlan
) -> list[dict[str, Any]]:
    rows = []
    for kind in ("put", "get"):
        load = replace(workload, read_share=float(kind == "get"))
        async with raw_clients.open_clients(
            system.protocol, system.live_addresses, workload.connections
        ) as clients:
            if kind == "put":
                await raw_load.preload_keys(clients, load)
            result, (before, after) = await raw_load.run_closed_loop(
                clients, load, plan.seconds, plan.warmup_s, lambda: systems.read_usage(system)
            )
        row = results.summarize(result, before, after, has_usage=bool(system.pids))
        rows.append({"kind": kind, **row, "load_average": os.getloadavg()[0]})
    return rows


def _run_open_loops(system: System, options: argparse.Namespace, plan: RunPlan) -> dict[str, Any]:
    async def run() -> dict[str, Any]:
        async with raw_clients.open_clients(system.protocol, system.addresses, 16) as clients:
            await raw_load.preload_keys(clients, BASE)
        sections: dict[str, Any] = {"rate": []}
        for kind in ("put", "get"):
            print_progress(f"open loop: {kind}s at {options.rate:,.0f}/s")
            row = await measure_fixed_rate(system, kind, options.rate, plan.rate_seconds)
            sections["rate"].append(row)
        print_progress("open loop: one replica stopped")
        if len(system.pids) > 2:
            sections["stopped"] = await measure_stopped_replica(
                system, options.rate, plan.stop_seconds
            )
        print_progress("open loop: overload")
        sections["overload"] = await measure_overload(system, plan.overload_seconds, 12)
        return sections

    return asyncio.run(run())


def _choice_list_parser(names: Sequence[str]) -> Any:
    def parse(text: str) -> tuple[str, ...]:
        chosen = tuple(part.strip() for part in text.split(","))
        for name in chosen:
            if name not in names:
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {', '.join(names)}")
        return chosen

    return parse


def _parse_external(text: str) -> System:
    try:
        return systems.parse_external(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


# --- open loops ----------------------------------------------------------------------------------


async def measure_fixed_rate(
    system: System, kind: str, rate: float, seconds: int
) -> dict[str, Any]:
    """Measure latency at `rate` requests per second, after one second of warm-up."""
    workload = Workload(read_share=float(kind == "get"), connections=50)
    second_results, send_delay_ms = await _run_open_loop(system, workload, [rate] * (seconds + 1))
    total = raw_load.RawLoadResult(seconds=float(seconds))
    for second in second_results[1:]:
        total.latencies.extend(second.latencies)
        total.errors.update(second.errors)
    return {
        "kind": kind,
        "offered": rate,
        "per_second": results.done_per_second(second_results[1:]),
        **{f"p{p:g}_ms": raw_load.percentile_ms(total.latencies, p) for p in (50, 99, 99.9)},
        "errors": dict(total.errors),
        "sent_late_p99_ms": send_delay_ms,
    }


async def measure_stopped_replica(system: System, rate: float, seconds: int) -> dict[str, Any]:
    """Measure latency per second before, while and after the last node is stopped with SIGSTOP.

    Each of the three phases lasts `seconds`. Requests go only to the other nodes, because the aim
    is to see how a quorum performs without one replica.
    """
    replica = system.pids[-1]

    def on_second(second: int) -> None:
        if second == seconds:
            os.kill(replica, signal.SIGSTOP)
        elif second == 2 * seconds:
            os.kill(replica, signal.SIGCONT)

    result: dict[str, Any] = {"offered": rate, "stopped_from": seconds, "stopped_to": 2 * seconds}
    other_nodes = System(system.name, system.protocol, system.addresses[:-1])
    try:
        for kind in ("put", "get"):
            workload = Workload(read_share=float(kind == "get"), connections=50)
            second_results, send_delay_ms = await _run_open_loop(
                other_nodes, workload, [rate] * (3 * seconds), on_second
            )
            result[kind] = results.per_second_rows(second_results)
            result[f"{kind}_sent_late_p99_ms"] = send_delay_ms
    finally:
        os.kill(replica, signal.SIGCONT)
    return result


async def measure_overload(system: System, seconds: int, recovery_seconds: int) -> dict[str, Any]:
    """Offer three times the system's capacity for `seconds`, and measure how it recovers.

    Capacity is measured first, by a closed loop without pipelining, because the open loop does not
    pipeline either. With pipelining, the capacity would be several times higher.
    """
    workload = Workload(read_share=0.0, connections=200)
    async with raw_clients.open_clients(
        system.protocol, system.addresses, workload.connections
    ) as clients:
        closed_loop, _ = await raw_load.run_closed_loop(clients, workload, 2.0, 0.5)
    capacity = closed_loop.done / closed_loop.seconds
    light_rate = capacity * LIGHT_LOAD_FACTOR
    rates = (
        [light_rate] * LIGHT_LOAD_S
        + [capacity * OVERLOAD_FACTOR] * seconds
        + [light_rate] * recovery_seconds
    )
    second_results, send_delay_ms = await _run_open_loop(system, workload, rates)
    rows = results.per_second_rows(second_results)
    overload_end = LIGHT_LOAD_S + seconds
    during, after = rows[LIGHT_LOAD_S:overload_end], rows[overload_end:]
    # Skip the first second, which includes connection setup.
    before_ms = max(row["p99_ms"] for row in rows[1:LIGHT_LOAD_S])
    bound_ms = min(
        max(RECOVERED_P99_MS_MIN, RECOVERED_P99_FACTOR * before_ms), RECOVERED_P99_MS_MAX
    )
    return {
        "capacity": capacity,
        "offered": capacity * OVERLOAD_FACTOR,
        "offered_of_capacity": OVERLOAD_FACTOR,
        "seconds_of_overload": seconds,
        "done_per_second": results.done_per_second(second_results[LIGHT_LOAD_S:overload_end]),
        "shed": _sum_errors(during),
        "failed_after": _sum_errors(after),
        "recovered_p99_ms_max": bound_ms,
        "recovered_s": results.recovery_time_s(rows, overload_end, bound_ms),
        "seconds": rows,
        "sent_late_p99_ms": send_delay_ms,
    }


def _sum_errors(rows: Sequence[dict[str, Any]]) -> dict[str, int]:
    total: Counter[str] = Counter()
    for row in rows:
        total.update(row["errors"])
    return dict(total)


async def _run_open_loop(
    system: System,
    workload: Workload,
    rates: Sequence[float],
    on_second: Any = raw_load.ignore_second,
) -> tuple[list[raw_load.SecondResult], float]:
    async with raw_clients.open_clients(
        system.protocol, system.live_addresses, workload.connections
    ) as clients:
        return await raw_load.run_open_loop(clients, workload, rates, on_second)


# --- scaling -------------------------------------------------------------------------------------


def measure_scaling(
    sizes: Mapping[str, Sequence[int]], seconds: float, report_progress: Callable[[str], None]
) -> Iterator[dict[str, Any]]:
    """Measure how puts and gets scale with the number of nodes, keys or shard groups.

    `sizes` maps each of "nodes", "keys" and "groups" to the numbers to try. One result row is
    yielded per number and operation. Every number of nodes or shard groups (token ranges) gets a
    new cluster. For keys, one cluster is filled further and further. The load is always
    SCALING_WORKLOAD.

    Raises:
        SystemUnavailableError: A cluster did not start.
        ValueError: The keys could not be written.
    """
    for dimension, dimension_sizes in sizes.items():
        if dimension == "keys":
            with systems.run_dynakv() as (system, _):
                for size in dimension_sizes:
                    report_progress(f"scaling: {size:,} keys")
                    workload = replace(SCALING_WORKLOAD, keys=size)
                    yield from asyncio.run(
                        _measure_size(system, workload, seconds, dimension, size)
                    )
            continue
        for size in dimension_sizes:
            report_progress(f"scaling: {size} {dimension}")
            cluster = (
                systems.run_dynakv(size)
                if dimension == "nodes"
                else systems.run_dynakv(groups=size)
            )
            with cluster as (system, _):
                yield from asyncio.run(
                    _measure_size(system, SCALING_WORKLOAD, seconds, dimension, size)
                )


async def _measure_size(
    system: System, workload: Workload, seconds: float, dimension: str, size: int
) -> list[dict[str, Any]]:
    rows = []
    for kind in ("put", "get"):
        opened = raw_clients.open_clients(system.protocol, system.addresses, workload.connections)
        async with opened as clients:
            if kind == "put":
                await raw_load.preload_keys(clients, workload)
            result, (before, after) = await raw_load.run_closed_loop(
                clients,
                replace(workload, read_share=float(kind == "get")),
                seconds,
                0.5,
                lambda: systems.read_usage(system),
            )
        row = results.summarize(result, before, after)
        row["resident_mb"] = systems.resident_mb(system)
        rows.append({"grows": dimension, "size": size, "kind": kind, "round": 0, **row})
    return rows


if __name__ == "__main__":
    main()
