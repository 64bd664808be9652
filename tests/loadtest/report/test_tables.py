"""Tests of the summaries, the tables and the chart of the main benchmark."""

from collections import Counter
from xml.etree import ElementTree as ET

import pytest

from loadtest.harness.generator import Result
from loadtest.report import bar_chart, tables


def result(responses: int, *, clients: int = 50, cpu_s: float = 0.1, failed: int = 0) -> Result:
    return Result(clients, 1.0, cpu_s, [2_000.0] * responses, Counter(["UNAVAILABLE"] * failed))


def cells(table: str) -> list[list[str]]:
    lines = [line for line in table.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines[2:]]


def test_the_ratio_to_etcd_is_the_median_of_the_rounds_ratios() -> None:
    rounds = {"gRPC": [*map(result, (10, 20, 90))], "etcd": [*map(result, (5, 40, 30))]}
    assert cells(tables.format_details(tables.summarize("put", rounds))) == [
        ["put, 50 clients", "gRPC", "20", "2.00", "2.00", "2.00", "10 %", "0"],
        ["", "etcd", "30", "1.00", "2.00", "2.00", "10 %", "0"],
    ]


def test_a_failure_in_one_round_is_reported() -> None:
    rows = tables.summarize("get", {"gRPC": [result(9), result(9, failed=3), result(9)]})
    assert cells(tables.format_details(rows))[0][-1] == "3 UNAVAILABLE"
    assert "Failed requests: 3." in tables.format_throughput(rows)


def test_a_system_that_only_fails_has_no_throughput_and_no_latency() -> None:
    rows = tables.summarize("get", {"etcd": [result(0, failed=7)]})
    assert cells(tables.format_details(rows))[0][2:6] == ["0", "-", "-", "-"]
    assert 'width="0"' in bar_chart.render_svg(rows)


@pytest.mark.parametrize(
    ("clients", "cpu_s", "marked"),
    [(50, 0.7, False), (50, 0.9, True), (1, 0.4, False), (1, 0.6, True)],
)
def test_every_output_says_when_the_generator_was_the_bottleneck(
    clients: int, cpu_s: float, marked: bool
) -> None:
    rows = tables.summarize("get", {"gRPC": [result(7, clients=clients, cpu_s=cpu_s)]})
    for render in (tables.format_details, tables.format_throughput, bar_chart.render_svg):
        assert ("7 †" in render(rows)) is marked
        assert (tables.BOTTLENECK_NOTE in render(rows)) is marked


def test_the_bars_of_a_load_are_proportional_to_the_throughput() -> None:
    rows = tables.summarize("put", {"gRPC": [result(100)], "etcd": [result(50)]})
    _page, ours, theirs = ET.fromstring(bar_chart.render_svg(rows)).findall("{*}rect")
    assert int(ours.attrib["width"]) == 2 * int(theirs.attrib["width"]) > 0
