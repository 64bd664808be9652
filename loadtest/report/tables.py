"""Summarize the rounds of the main benchmark, and format the summaries as Markdown tables."""

import math
import textwrap
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Final

from loadtest.harness.generator import Result, is_bottleneck, percentile_ms

BASELINE: Final = "etcd"
RESULTS_START: Final = "<!-- `python -m loadtest --update-docs` writes these results. -->"
RESULTS_END: Final = "<!-- End of the results. -->"
BOTTLENECK_MARK: Final = "†"
BOTTLENECK_NOTE: Final = (
    f"{BOTTLENECK_MARK} The load generator was the bottleneck, so the server can do more than this."
)
LINE_CHARS: Final = 100


@dataclass(frozen=True, slots=True)
class Row:
    """The results of one system under one load."""

    operation: str  # "put" or "get".
    clients: int
    system: str
    per_second: float  # The median of the rounds.
    p50_ms: float  # Percentiles cover the successful requests of all rounds. NaN if there are none.
    p99_ms: float
    of_baseline: float  # The median of the rounds' throughput ratios to BASELINE, or NaN.
    generator_cpu_share: float  # The median of the rounds.
    failures: Counter[str]  # The sum of all rounds, by error code.

    @property
    def load(self) -> str:
        """The name of the load, such as "put, 50 clients"."""
        return name_load(self.operation, self.clients)

    @property
    def generator_is_bottleneck(self) -> bool:
        """True if the generator limited this result."""
        return is_bottleneck(self.generator_cpu_share, self.clients)

    @property
    def throughput(self) -> str:
        """The requests per second as text, with a mark if the generator was the bottleneck."""
        mark = f" {BOTTLENECK_MARK}" if self.generator_is_bottleneck else ""
        return f"{self.per_second:,.0f}{mark}"


def name_load(operation: str, clients: int) -> str:
    """Return a name such as "put, 50 clients"."""
    return f"{operation}, {clients} client{'' if clients == 1 else 's'}"


def summarize(operation: str, rounds: Mapping[str, Sequence[Result]]) -> list[Row]:
    """Return one row per system, given each system's results of one load in round order."""
    rows = []
    for system, results in rounds.items():
        latencies_us = [latency for result in results for latency in result.latencies_us]
        pairs = zip(results, rounds.get(BASELINE, ()), strict=False)
        ratios = [
            ours.per_second / theirs.per_second for ours, theirs in pairs if theirs.per_second
        ]
        rows.append(
            Row(
                operation=operation,
                clients=results[0].clients,
                system=system,
                per_second=median(result.per_second for result in results),
                p50_ms=percentile_ms(latencies_us, 50),
                p99_ms=percentile_ms(latencies_us, 99),
                of_baseline=median(ratios) if ratios else math.nan,
                generator_cpu_share=median(result.cpu_share for result in results),
                failures=sum((result.failures for result in results), Counter[str]()),
            )
        )
    return rows


def format_details(rows: Sequence[Row]) -> str:
    """Return a table with one line for each load and system."""
    header = ["Load", "System", "Requests/s", f"Ratio to {BASELINE}", "p50 ms", "p99 ms"]
    lines = [[*header, "Generator CPU", "Failed"]]
    for previous, row in zip([None, *rows], rows, strict=False):
        load = "" if previous and previous.load == row.load else row.load
        numbers = [_format_number(n) for n in (row.of_baseline, row.p50_ms, row.p99_ms)]
        failed = ", ".join(f"{count:,} {code}" for code, count in row.failures.items()) or "0"
        cpu = f"{100 * row.generator_cpu_share:.0f} %"
        lines.append([load, row.system, row.throughput, *numbers, cpu, failed])
    return format_table(lines, text_columns=2) + _format_notes(rows)


def format_throughput(rows: Sequence[Row]) -> str:
    """Return a table of requests per second, with a line per load and a column per system."""
    header = ["Requests/s", *unique(row.system for row in rows)]
    loads = unique(row.load for row in rows)
    lines = [[load, *(row.throughput for row in rows if row.load == load)] for load in loads]
    return format_table([header, *lines], text_columns=1) + _format_notes(rows)


def replace_results(page: str, results: str) -> str:
    """Return a page with `results` between its markers. Raises ValueError if it has none."""
    start, end = page.index(RESULTS_START) + len(RESULTS_START), page.index(RESULTS_END)
    return f"{page[:start]}\n\n{results}\n\n{page[end:]}"


def wrap(paragraph: str) -> str:
    """Break a paragraph into lines, as in the documentation."""
    return textwrap.fill(paragraph, LINE_CHARS, break_long_words=False, break_on_hyphens=False)


def unique(names: Iterable[str]) -> list[str]:
    """Return the distinct names in the order of their first occurrence."""
    return list(dict.fromkeys(names))


def _format_number(number: float) -> str:
    return "-" if math.isnan(number) else f"{number:.{2 if number < 10 else 1}f}"


def format_table(lines: Sequence[Sequence[str]], text_columns: int) -> str:
    """Pad the cells so that the table is readable in a terminal. Numbers are aligned right."""
    columns = []
    for index, cells in enumerate(zip(*lines, strict=True)):
        width, is_text = max(3, *map(len, cells)), index < text_columns
        header, *body = (cell.ljust(width) if is_text else cell.rjust(width) for cell in cells)
        columns.append([header, "-" * (width - 1) + ("-" if is_text else ":"), *body])
    return "\n".join(f"| {' | '.join(line)} |" for line in zip(*columns, strict=True))


def _format_notes(rows: Sequence[Row]) -> str:
    notes = ""
    if any(row.generator_is_bottleneck for row in rows):
        notes += f"\n\n{BOTTLENECK_NOTE}"
    if failed := sum(row.failures.total() for row in rows):
        notes += (
            f"\n\nFailed requests: {failed:,}. They count towards neither throughput nor latency."
        )
    return notes
