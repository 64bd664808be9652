"""Turn raw benchmark results into summary rows, medians, ratios and Markdown tables.

A row is a dict that can be written as JSON. `COLUMNS` lists its main metrics.
"""

import statistics
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from loadtest.harness.raw_load import RawLoadResult, SecondResult, percentile_ms
from loadtest.harness.systems import Usage
from loadtest.report.bar_chart import Panel

Row = dict[str, Any]
COLUMNS: Final = (
    ("per_second", "requests/s"),
    ("p50_ms", "p50 ms"),
    ("p99_ms", "p99 ms"),
    ("p999_ms", "p99.9 ms"),
    ("cpu_s_per_million", "CPU s per million"),
    ("written_bytes_per_op", "bytes written per op"),
    ("stored_bytes_per_op", "file growth, bytes per op"),
)


def summarize(result: RawLoadResult, before: Usage, after: Usage, *, has_usage: bool = True) -> Row:
    """Summarize one measurement as a row.

    Args:
        result: The results of the load generator.
        before: Resource usage of the servers at the start of the measurement window.
        after: The same at the end of the window.
        has_usage: False if the servers' process IDs are unknown. The usage metrics are then None.
    """
    done = result.done
    row: Row = {
        "per_second": round(done / result.seconds, 1),
        "p50_ms": percentile_ms(result.latencies, 50),
        "p99_ms": percentile_ms(result.latencies, 99),
        "p999_ms": percentile_ms(result.latencies, 99.9),
        "cpu_s_per_million": None,
        "written_bytes_per_op": None,
        "stored_bytes_per_op": None,
        "missing": result.missing,
        "errors": dict(result.errors),
        "unanswered": result.unanswered,
        "generator_cpus": round(result.generator_cpus, 2),
    }
    if done and has_usage:
        row["cpu_s_per_million"] = round((after.cpu_s - before.cpu_s) / done * 1e6, 1)
        written = after.written_bytes - before.written_bytes
        row["written_bytes_per_op"] = round(written / done, 1)
        row["stored_bytes_per_op"] = round((after.stored_bytes - before.stored_bytes) / done, 1)
    return row


def medians(rows: Iterable[Row], by: Sequence[str]) -> list[Row]:
    """Group the rows by the fields in `by`, and return each group's median of every metric."""
    groups: dict[tuple[Any, ...], list[Row]] = {}
    for row in rows:
        groups.setdefault(tuple(row[name] for name in by), []).append(row)
    summaries = []
    for group_key, group_rows in groups.items():
        row = dict(zip(by, group_key, strict=True))
        for name, _ in COLUMNS:
            values = [member[name] for member in group_rows if member[name] is not None]
            row[name] = statistics.median(values) if values else None
        row["rounds"] = len(group_rows)
        row["failed"] = sum(count_failures(member) for member in group_rows)
        summaries.append(row)
    return summaries


def count_failures(row: Row) -> int:
    """Count a measurement's requests that failed, did not find their key or got no response."""
    return int(sum(row["errors"].values()) + row["missing"] + row["unanswered"])


def throughput_ratios(rows: Sequence[Row], of: str, to: str) -> list[Row]:
    """Return the throughput of system `of` relative to system `to`, per scenario and operation.

    The ratio is computed within each round, and the median, minimum and maximum are reported. Both
    systems are measured within minutes of each other in a round, so changes in the speed of the
    machine mostly cancel out.
    """
    throughput: dict[tuple[str, str], dict[int, dict[str, float]]] = {}
    for row in rows:
        rounds = throughput.setdefault((row["scenario"], row["kind"]), {})
        rounds.setdefault(row["round"], {})[row["system"]] = row["per_second"]
    summaries = []
    for (scenario, kind), rounds in throughput.items():
        round_ratios = [r[of] / r[to] for r in rounds.values() if of in r and r.get(to)]
        if round_ratios:
            summaries.append(
                {
                    "scenario": scenario,
                    "kind": kind,
                    "of": of,
                    "to": to,
                    "ratio": round(statistics.median(round_ratios), 3),
                    "min": round(min(round_ratios), 3),
                    "max": round(max(round_ratios), 3),
                }
            )
    return summaries


def done_per_second(seconds: Sequence[SecondResult]) -> float:
    """Return the mean number of successful responses that arrived in each of these seconds."""
    return sum(second.done for second in seconds) / len(seconds)


def per_second_rows(seconds: Sequence[SecondResult]) -> list[Row]:
    """Return one row per second of an open loop, for the requests scheduled in that second."""
    return [
        {
            "second": number,
            "offered": second.sent,
            "done": len(second.latencies),
            "p50_ms": percentile_ms(second.latencies, 50),
            "p99_ms": percentile_ms(second.latencies, 99),
            "errors": dict(second.errors),
        }
        for number, second in enumerate(seconds)
    ]


def recovery_time_s(rows: Sequence[Row], overload_end: int, p99_ms_max: float) -> int | None:
    """Return the seconds from `overload_end` until the system stayed healthy, or None.

    A second is healthy if it has successful requests, no errors, and a p99 of at most `p99_ms_max`.
    None means that the last second was not healthy.
    """
    healthy_since = None
    for row in rows[overload_end:]:
        healthy = not row["errors"] and row["done"] and row["p99_ms"] <= p99_ms_max
        if not healthy:
            healthy_since = None
        elif healthy_since is None:
            healthy_since = row["second"]
    return None if healthy_since is None else healthy_since - overload_end


# --- tables ----------------------------------------------------------------------------------


def markdown_table(header: Sequence[str], rows: Iterable[Sequence[Any]]) -> Iterator[str]:
    """Yield the lines of a Markdown table."""
    yield "| " + " | ".join(header) + " |"
    yield "|" + "---|" * len(header)
    for row in rows:
        yield "| " + " | ".join(format_cell(value) for value in row) + " |"


def format_cell(value: Any) -> str:
    """Format a table cell, without insignificant digits."""
    if value is None:
        return "-"
    if isinstance(value, float):
        return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.2f}" if value else "0"
    return f"{value:,}" if isinstance(value, int) else str(value)


def comparison_tables(rows: Sequence[Row]) -> Iterator[str]:
    """Yield the lines of one table for puts and one for gets."""
    for kind in dict.fromkeys(row["kind"] for row in rows):
        yield from ("", f"**{kind}s**", "")
        median_rows = medians([r for r in rows if r["kind"] == kind], ("scenario", "system"))
        header = ["load", "system", *(title for _, title in COLUMNS), "failed"]
        yield from markdown_table(
            header,
            (
                [r["scenario"], r["system"], *(r[name] for name, _ in COLUMNS), r["failed"]]
                for r in median_rows
            ),
        )


def chart_panels(
    rows: Sequence[Row], group: str = "scenario", series: str = "system"
) -> list[Panel]:
    """Return one bar chart panel per metric, with the medians of the rows as bars.

    `group` and `series` name the row fields that select a bar's group and its colour.
    """
    median_rows = medians(rows, (group, series))
    groups = list(dict.fromkeys(str(row[group]) for row in median_rows))
    names = list(dict.fromkeys(str(row[series]) for row in median_rows))
    values = {(str(row[group]), str(row[series])): row for row in median_rows}
    return [
        Panel(
            title,
            groups,
            names,
            [[values.get((g, name), {}).get(column) for name in names] for g in groups],
        )
        for column, title in COLUMNS
    ]


def replace_marked_section(path: Path, marker: str, lines: Iterable[str]) -> None:
    """Replace the text between `<!-- MARKER -->` and `<!-- /MARKER -->` in a Markdown file.

    Raises:
        ValueError: The file does not contain each marker exactly once, in this order.
    """
    text = path.read_text(encoding="utf-8")
    begin, end = f"<!-- {marker} -->", f"<!-- /{marker} -->"
    if text.count(begin) != 1 or text.count(end) != 1 or text.index(begin) > text.index(end):
        raise ValueError(f"{path} must contain {begin} followed by {end}, each once")
    before, _, rest = text.partition(begin)
    after = rest.partition(end)[2]
    body = "\n".join(lines).strip("\n")
    path.write_text(f"{before}{begin}\n{body}\n{end}{after}", encoding="utf-8")
