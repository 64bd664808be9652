"""Render the result of `loadtest/benchmarks/compare.py` as Markdown and as bar charts."""

from collections.abc import Iterator, Sequence
from typing import Any

from loadtest.report.bar_chart import Panel
from loadtest.report.results import (
    COLUMNS,
    chart_panels,
    comparison_tables,
    markdown_table,
    throughput_ratios,
)

Result = dict[str, Any]


def render_report(result: Result) -> Iterator[str]:
    """Yield the lines of the Markdown report."""
    yield f"`{result['command']}`, {result['date'].replace('T', ' ').removesuffix('+00:00')} UTC,"
    yield (
        f"{result['cpus']} CPUs shared by all servers and the generator, Python"
        f" {result['python']}, load average {result['load_before']:.1f} before and"
        f" {result['load_after']:.1f} after."
    )
    if "systems" in result:
        yield "Systems: " + ", ".join(f"{n} ({v})" for n, v in result["systems"].items()) + "."
    if "measurements" in result:
        yield from _render_comparison(result["measurements"], list(result["systems"]))
    if "open" in result:
        yield from _render_open_loops(result["open"])
    if "growth" in result:
        yield from _render_scaling(result["growth"])
    for error in result.get("failures", ()):
        yield from ("", f"**Not measured** because of an error: {error}")


def _render_comparison(rows: Sequence[dict[str, Any]], names: Sequence[str]) -> Iterator[str]:
    yield from comparison_tables(rows)
    for other in names[1:]:
        yield from (
            "",
            (
                f"**Throughput of {names[0]} relative to {other}** (median, minimum and maximum "
                "of the rounds)"
            ),
        )
        yield ""
        ratio_rows = throughput_ratios(rows, names[0], other)
        yield from markdown_table(
            ("load", "kind", "ratio", "min", "max"),
            ([r["scenario"], r["kind"], r["ratio"], r["min"], r["max"]] for r in ratio_rows),
        )
    generator_cpus = max((row["generator_cpus"] for row in rows), default=0.0)
    yield from ("", f"The generator used at most {generator_cpus:.2f} of one CPU.")


def _render_open_loops(results: dict[str, Any]) -> Iterator[str]:
    yield from ("", "**Open loop** (latency in ms, measured from the scheduled send time)", "")
    yield from markdown_table(
        ("kind", "offered/s", "done/s", "p50", "p99", "p99.9", "failed", "send delay p99"),
        (
            [
                r["kind"],
                r["offered"],
                r["per_second"],
                r["p50_ms"],
                r["p99_ms"],
                r["p99.9_ms"],
                sum(r["errors"].values()),
                r["sent_late_p99_ms"],
            ]
            for r in results["rate"]
        ),
    )
    if "stopped" in results:
        stopped = results["stopped"]
        yield ""
        yield (
            f"**One replica stopped** (SIGSTOP) from second {stopped['stopped_from']} to"
            f" {stopped['stopped_to']}, at {stopped['offered']:,.0f} requests per second"
        )
        yield ""
        yield from markdown_table(
            ("second", "put p99 ms", "puts failed", "get p99 ms", "gets failed"),
            (
                [
                    p["second"],
                    p["p99_ms"],
                    sum(p["errors"].values()),
                    g["p99_ms"],
                    sum(g["errors"].values()),
                ]
                for p, g in zip(stopped["put"], stopped["get"], strict=True)
            ),
        )
    overload = results["overload"]
    recovery_s = overload["recovered_s"]
    yield ""
    yield "**Overload**"
    yield ""
    yield (
        f"* Offered: {overload['offered']:,.0f} puts per second for "
        f"{overload['seconds_of_overload']} s, {overload['offered_of_capacity']:g} times the "
        "throughput of a closed loop."
    )
    yield f"* Send delay of the generator (p99): {overload['sent_late_p99_ms']:,.0f} ms."
    yield f"* Completed during the overload: {overload['done_per_second']:,.0f} per second."
    yield f"* Failed during the overload: {_format_errors(overload['shed'])}."
    yield f"* Failed under the light load afterwards: {_format_errors(overload['failed_after'])}."
    yield f"* Recovered (no failures, p99 below {overload['recovered_p99_ms_max']:.0f} ms): " + (
        f"{recovery_s} s after the overload." if recovery_s is not None else "not within the run."
    )


def _format_errors(errors: dict[str, int]) -> str:
    return ", ".join(f"{count:,} {code}" for code, count in errors.items()) or "none"


def _render_scaling(rows: Sequence[dict[str, Any]]) -> Iterator[str]:
    for dimension in dict.fromkeys(row["grows"] for row in rows):
        yield from (
            "",
            f"**Scaling with the number of {dimension}** (200 connections, pipeline depth 16)",
            "",
        )
        yield from markdown_table(
            (dimension, "kind", *(title for _, title in COLUMNS), "MiB of the largest node"),
            (
                [r["size"], r["kind"], *(r[name] for name, _ in COLUMNS), r.get("resident_mb")]
                for r in rows
                if r["grows"] == dimension
            ),
        )


def charts(result: Result) -> Iterator[tuple[str, tuple[str, list[Panel]]]]:
    """Yield each chart's file name (without suffix) and its arguments for `render_svg`."""
    date = result["date"]
    for kind in ("put", "get"):
        rows = [row for row in result.get("measurements", ()) if row["kind"] == kind]
        if rows:
            yield f"{kind}s", (f"{kind}s, {date}", chart_panels(rows))
    growth = result.get("growth", ())
    for dimension in dict.fromkeys(row["grows"] for row in growth):
        rows_of_dimension = [row for row in growth if row["grows"] == dimension]
        yield (
            f"grow-{dimension}",
            (f"DynaKV by {dimension}, {date}", chart_panels(rows_of_dimension, "size", "kind")),
        )
    if "open" in result:
        yield (
            "open",
            (f"DynaKV, open loop, p99 of each second, {date}", _per_second_panels(result["open"])),
        )


def _per_second_panels(results: dict[str, Any]) -> list[Panel]:
    panels = []
    if "stopped" in results:
        put, get = results["stopped"]["put"], results["stopped"]["get"]
        rows = [[p["p99_ms"], g["p99_ms"]] for p, g in zip(put, get, strict=True)]
        names = [str(row["second"]) for row in put]
        title = "p99 in ms; one replica is stopped during the middle third"
        panels.append(Panel(title, names, ("put", "get"), rows))
    seconds = results["overload"]["seconds"]
    title = "p99 in ms; three seconds of light load, then overload, then light load"
    names = [str(row["second"]) for row in seconds]
    panels.append(Panel(title, names, ("put",), [[row["p99_ms"]] for row in seconds]))
    return panels
