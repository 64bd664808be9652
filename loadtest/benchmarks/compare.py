"""How the cost of DynaKV grows with its nodes, its keys and its shard groups.

Each size is a fresh cluster (keys: one cluster that is filled further), the load is the same: 200
connections, 16 requests deep, values of 100 bytes.

Open loops: latency at a given rate, with a replica that stands still, and under overload.

Requests are due at a fixed rate and their latency counts from then. Nodes 1 and 2 are asked in the
run with the stopped replica, which is node 3: what is measured is how a quorum fares without it,
and not that a stopped node does not answer its own clients.

`python -m loadtest.benchmarks.compare`: DynaKV beside redis-server and etcd, in one go.

Starts three DynaKV nodes, three more whose keyspace is in Raft mode, and where they are installed
one redis-server and three etcd members, all with durable writes, and measures one after the other
in each round, so that a machine that others use as well slows all alike. Then open loops at a given
rate, a replica that stands still, overload, and how the cost of DynaKV grows with nodes, keys and
shard groups. Writes JSON, SVG and Markdown to `--output`; `--docs FILE` puts the tables into a
page, between its `<!-- compare -->` marks, if nothing failed.

    python -m loadtest.benchmarks.compare                        about 16 minutes
    python -m loadtest.benchmarks.compare --quick                about 2
    python -m loadtest.benchmarks.compare --only compare --scenarios base,16 --with other=127.0.0.1:7100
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
from loadtest.harness.raw_load import Shape
from loadtest.harness.systems import NotThereError, Processes, System
from loadtest.harness.workload import Distribution
from loadtest.report import bar_chart, markdown, results

SECTIONS: Final = ("compare", "open", "grow")
SYSTEMS: Final = ("dynakv", "raft", "redis", "etcd")
GROWS: Final = ("nodes", "keys", "groups")
KEYS_BYTES_MAX: Final = 64 << 20  # values of all keys of one load
Running = tuple[System, Processes | None]

BASE: Final = Shape(0.0)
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
QUICK: Final = ("base", "zipfian", "64 KB", "200 conns", "200 x 16", "node down")


@dataclass(frozen=True, slots=True)
class Plan:
    """How long everything takes."""

    rounds: int
    seconds: float
    warmup_s: float
    rate_seconds: int
    stop_seconds: int
    overload_seconds: int
    nodes: tuple[int, ...]
    keys: tuple[int, ...]
    groups: tuple[int, ...]


STANDARD: Final = Plan(5, 1.0, 0.3, 5, 5, 4, (1, 3, 5), (10_000, 100_000, 1_000_000), (1, 16, 256))
SHORT: Final = Plan(1, 0.7, 0.2, 3, 3, 2, (1, 3), (10_000, 50_000), (1, 256))

LOAD: Final = Shape(0.0, connections=200, pipeline=16)

OVERLOAD: Final = 3.0  # of what a closed loop reaches
CALM: Final = 0.3
BEFORE_S: Final = 3  # seconds of the calm load before the overload
CALM_MS: Final = 100.0  # recovered: nothing fails, and p99 is below this ...
CALM_TIMES: Final = 2.0  # ... or below so many times the worst of the seconds before ...
CALM_MS_MAX: Final = 1_000.0  # ... which must not itself be a failure to serve the calm load


def parser() -> argparse.ArgumentParser:
    """Return the command line."""
    made = argparse.ArgumentParser(
        prog="python -m loadtest.benchmarks.compare",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = made.add_argument
    add("--quick", action="store_true")
    add("--only", type=_among(SECTIONS), default=SECTIONS, metavar="SECTION,...")
    add("--systems", type=_among(SYSTEMS), default=SYSTEMS, metavar="NAME,...")
    add(
        "--with",
        dest="others",
        type=_other,
        action="append",
        default=[],
        metavar="NAME=HOST:PORT,...[@PID,...]",
        help="another RESP server, which runs already",
    )
    add("--scenarios", type=_among(tuple(SCENARIOS)), metavar="NAME,...", help="default: all")
    add("--grow", type=_among(GROWS), default=GROWS, metavar="nodes|keys|groups,...")
    add("--rate", type=float, default=5_000.0, help="of the open loops, requests a second")
    add("--rounds", type=int)
    add("--seconds", type=float, help="of each measurement of the comparison")
    add("--output", type=Path, default=Path("build/compare"), help="folder for what is written")
    add("--docs", type=Path, help="a page whose tables are to be replaced")
    return made


def main(arguments: Sequence[str] | None = None, plan: Plan | None = None) -> None:
    """Measure, print and write; exit 1 with a sentence where that cannot be done."""
    options = parser().parse_args(arguments)
    plan = plan or (SHORT if options.quick else STANDARD)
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
    with noted(failures):
        _beside_others(result, options, plan, failures)
    with noted(failures):
        _growing(result, options, plan)
    if not {"open", "measurements", "growth"} & set(result):
        raise SystemExit(f"error: {'; '.join(failures)}")
    result["failures"] = failures
    result["load_after"] = os.getloadavg()[0]
    write(result, options.output, None if failures else options.docs)
    if failures:
        raise SystemExit(1)


@contextlib.contextmanager
def noted(failures: list[str]) -> Iterator[None]:
    """Go on after an error, and note it: what was measured before took minutes."""
    try:
        yield
    except (NotThereError, ValueError, OSError) as error:
        failures.append(str(error))
        say(f"error: {error}")


def _beside_others(
    result: dict[str, Any], options: argparse.Namespace, plan: Plan, failures: list[str]
) -> None:
    if not {"compare", "open"} & set(options.only):
        return
    with contextlib.ExitStack() as stack:
        running = list(_started(options, stack))
        if not running:
            raise NotThereError(f"none of {', '.join(options.systems)} can be started here")
        result["systems"] = {system.name: system.version for system, _ in running}
        if "open" in options.only:
            with noted(failures):
                result["open"] = _open_loops(running[0][0], options, plan)
        if "compare" in options.only:
            rows = result["measurements"] = []
            rows.extend(_compared(running, options, plan))


def _growing(result: dict[str, Any], options: argparse.Namespace, plan: Plan) -> None:
    if "grow" in options.only:
        sizes = {which: getattr(plan, which) for which in options.grow}
        rows = result["growth"] = []
        rows.extend(measure(sizes, plan.seconds, say))


def write(result: dict[str, Any], output: Path, docs: Path | None) -> None:
    """Write JSON, SVG and Markdown, and print the Markdown."""
    output.mkdir(parents=True, exist_ok=True)
    (output / "compare.json").write_text(json.dumps(result, indent=1) + "\n")
    for name, picture in markdown.pictures(result):
        (output / f"{name}.svg").write_text(bar_chart.svg(*picture))
    lines = list(markdown.markdown(result))
    (output / "compare.md").write_text("\n".join(lines) + "\n")
    print("\n".join(lines))
    if docs is not None:
        results.replaced(docs, "compare", lines)
    say(f"written: {output}/compare.json, compare.md, *.svg")


def say(text: str) -> None:
    """Tell how far it is."""
    print(text, file=sys.stderr, flush=True)


def _started(options: argparse.Namespace, stack: contextlib.ExitStack) -> Iterator[Running]:
    starts: dict[str, Any] = {
        "dynakv": systems.dynakv,
        "raft": partial(systems.dynakv, raft=True),
        "redis": systems.redis,
        "etcd": systems.etcd,
    }
    for name in options.systems:
        try:
            yield stack.enter_context(starts[name]())
        except NotThereError as error:
            if name in {"dynakv", "raft"}:
                raise
            say(f"left out: {error}")
    for other in options.others:
        asyncio.run(systems.until_writable(other))
        yield other, None


def _compared(
    running: Sequence[Running], options: argparse.Namespace, plan: Plan
) -> Iterator[dict[str, Any]]:
    chosen = options.scenarios or (QUICK if options.quick else tuple(SCENARIOS))
    # The one that ends nodes comes last: nobody starts them again.
    for scenario in sorted(chosen, key=lambda name: name == "node down"):
        shape = SCENARIOS[scenario]
        shape = replace(shape, keys=min(shape.keys, KEYS_BYTES_MAX // shape.value_bytes))
        judged = list(running)
        if scenario == "node down":
            judged = [(s, p) for s, p in running if p is not None and len(s.pids) > 1]
            for system, processes in judged:
                assert processes is not None
                systems.take_down(system, processes)
        for number in range(plan.rounds):
            turn = number % max(len(judged), 1)
            for system, _ in judged[turn:] + judged[:turn]:
                for row in asyncio.run(_both_kinds(system, shape, plan)):
                    row.update(scenario=scenario, system=system.name, round=number)
                    say(
                        f"{scenario:10} {system.name:11} {row['kind']}:"
                        f" {row['per_second']:10,.0f}/s, p99 {row['p99_ms']:.1f} ms"
                    )
                    yield row


async def _both_kinds(system: System, shape: Shape, plan: Plan) -> list[dict[str, Any]]:
    rows = []
    for kind in ("put", "get"):
        load = replace(shape, read_share=float(kind == "get"))
        async with raw_clients.connected(
            system.protocol, system.serving, shape.connections
        ) as connected:
            if kind == "put":
                await raw_load.fill(connected, load)
            tally, (before, after) = await raw_load.closed(
                connected, load, plan.seconds, plan.warmup_s, lambda: systems.usage(system)
            )
        row = results.figures(tally, before, after, measured=bool(system.pids))
        rows.append({"kind": kind, **row, "load_average": os.getloadavg()[0]})
    return rows


def _open_loops(system: System, options: argparse.Namespace, plan: Plan) -> dict[str, Any]:
    async def run() -> dict[str, Any]:
        async with raw_clients.connected(system.protocol, system.addresses, 16) as connected:
            await raw_load.fill(connected, BASE)
        made: dict[str, Any] = {"rate": []}
        for kind in ("put", "get"):
            say(f"open loop: {kind}s at {options.rate:,.0f}/s")
            row = await at_rate(system, kind, options.rate, plan.rate_seconds)
            made["rate"].append(row)
        say("open loop: a replica stands still")
        if len(system.pids) > 2:
            made["stopped"] = await stopped(system, options.rate, plan.stop_seconds)
        say("open loop: overload")
        made["overload"] = await overload(system, plan.overload_seconds, 12)
        return made

    return asyncio.run(run())


def _among(names: Sequence[str]) -> Any:
    def parse(text: str) -> tuple[str, ...]:
        chosen = tuple(part.strip() for part in text.split(","))
        for name in chosen:
            if name not in names:
                raise argparse.ArgumentTypeError(f"{name!r} is none of {', '.join(names)}")
        return chosen

    return parse


def _other(text: str) -> System:
    try:
        return systems.external(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


# --- open loops ---


async def at_rate(system: System, kind: str, rate: float, seconds: int) -> dict[str, Any]:
    """Return latency at `rate` requests a second; the first second does not count."""
    shape = Shape(read_share=float(kind == "get"), connections=50)
    counted, late_ms = await _run(system, shape, [rate] * (seconds + 1))
    kept = raw_load.Tally(seconds=float(seconds))
    for second in counted[1:]:
        kept.latencies.extend(second.latencies)
        kept.errors.update(second.errors)
    return {
        "kind": kind,
        "offered": rate,
        "per_second": results.done_per_second(counted[1:]),
        **{f"p{p:g}_ms": raw_load.percentile_ms(kept.latencies, p) for p in (50, 99, 99.9)},
        "errors": dict(kept.errors),
        "sent_late_p99_ms": late_ms,
    }


async def stopped(system: System, rate: float, seconds: int) -> dict[str, Any]:
    """Return each second of a run of three parts: whole, one replica stopped, running again."""
    replica = system.pids[-1]

    def at_second(second: int) -> None:
        if second == seconds:
            os.kill(replica, signal.SIGSTOP)
        elif second == 2 * seconds:
            os.kill(replica, signal.SIGCONT)

    result: dict[str, Any] = {"offered": rate, "stopped_from": seconds, "stopped_to": 2 * seconds}
    asked = System(system.name, system.protocol, system.addresses[:-1])
    try:
        for kind in ("put", "get"):
            shape = Shape(read_share=float(kind == "get"), connections=50)
            counted, late_ms = await _run(asked, shape, [rate] * (3 * seconds), at_second)
            result[kind] = results.seconds_rows(counted)
            result[f"{kind}_sent_late_p99_ms"] = late_ms
    finally:
        os.kill(replica, signal.SIGCONT)
    return result


async def overload(system: System, seconds: int, calm_seconds: int) -> dict[str, Any]:
    """Return what became of three times the load that the system can do, and the time after it.

    What it can do is measured as it is asked afterwards, one request at a time on each connection:
    of requests that come sixteen at once it does several times as many.
    """
    shape = Shape(read_share=0.0, connections=200)
    async with raw_clients.connected(
        system.protocol, system.addresses, shape.connections
    ) as connected:
        most, _ = await raw_load.closed(connected, shape, 2.0, 0.5)
    capacity = most.done / most.seconds
    calm = capacity * CALM
    rates = [calm] * BEFORE_S + [capacity * OVERLOAD] * seconds + [calm] * calm_seconds
    counted, late_ms = await _run(system, shape, rates)
    rows = results.seconds_rows(counted)
    over = BEFORE_S + seconds
    heavy, after = rows[BEFORE_S:over], rows[over:]
    # The first second holds the connections' beginning.
    before_ms = max(row["p99_ms"] for row in rows[1:BEFORE_S])
    bound_ms = min(max(CALM_MS, CALM_TIMES * before_ms), CALM_MS_MAX)
    return {
        "capacity": capacity,
        "offered": capacity * OVERLOAD,
        "offered_of_capacity": OVERLOAD,
        "seconds_of_overload": seconds,
        "done_per_second": results.done_per_second(counted[BEFORE_S:over]),
        "shed": _errors(heavy),
        "failed_after": _errors(after),
        "calm_p99_ms_max": bound_ms,
        "recovered_s": results.recovered_s(rows, over, bound_ms),
        "seconds": rows,
        "sent_late_p99_ms": late_ms,
    }


def _errors(rows: Sequence[dict[str, Any]]) -> dict[str, int]:
    total: Counter[str] = Counter()
    for row in rows:
        total.update(row["errors"])
    return dict(total)


async def _run(
    system: System, shape: Shape, rates: Sequence[float], at_second: Any = raw_load.nothing
) -> tuple[list[raw_load.Second], float]:
    async with raw_clients.connected(
        system.protocol, system.serving, shape.connections
    ) as connected:
        return await raw_load.opened(connected, shape, rates, at_second)


# --- scaling ---


def measure(
    sizes: Mapping[str, Sequence[int]], seconds: float, say: Callable[[str], None]
) -> Iterator[dict[str, Any]]:
    """Yield a row for each size and kind. Raises NotThereError, ValueError."""
    for which, some in sizes.items():
        if which == "keys":
            with systems.dynakv() as (system, _):
                for size in some:
                    say(f"growth: {size:,} keys")
                    shape = replace(LOAD, keys=size)
                    yield from asyncio.run(_measured(system, shape, seconds, which, size))
            continue
        for size in some:
            say(f"growth: {size} {which}")
            cluster = systems.dynakv(size) if which == "nodes" else systems.dynakv(groups=size)
            with cluster as (system, _):
                yield from asyncio.run(_measured(system, LOAD, seconds, which, size))


async def _measured(
    system: System, shape: Shape, seconds: float, which: str, size: int
) -> list[dict[str, Any]]:
    rows = []
    for kind in ("put", "get"):
        opened = raw_clients.connected(system.protocol, system.addresses, shape.connections)
        async with opened as connected:
            if kind == "put":
                await raw_load.fill(connected, shape)
            tally, (before, after) = await raw_load.closed(
                connected,
                replace(shape, read_share=float(kind == "get")),
                seconds,
                0.5,
                lambda: systems.usage(system),
            )
        row = results.figures(tally, before, after)
        row["resident_mb"] = systems.resident_mb(system)
        rows.append({"grows": which, "size": size, "kind": kind, "round": 0, **row})
    return rows


if __name__ == "__main__":
    main()
