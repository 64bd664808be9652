"""Tests of the comparison benchmark's options, statistics and report."""

import json
from array import array
from collections import Counter
from itertools import pairwise
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import pytest

from loadtest.benchmarks import compare
from loadtest.harness import systems
from loadtest.harness.raw_load import RawLoadResult, SecondResult
from loadtest.harness.systems import System, Usage
from loadtest.report import bar_chart, markdown, results
from loadtest.report.bar_chart import Panel
from loadtest.report.results import medians, recovery_time_s, throughput_ratios

# --- the command line ------------------------------------------------------------------------


def test_all_sections_and_systems_are_selected_by_default() -> None:
    options = compare.build_parser().parse_args([])
    assert options.only == ("compare", "open", "grow")
    assert options.grow == ("nodes", "keys", "groups")
    assert options.systems == ("dynakv", "raft", "redis", "etcd")
    assert (options.rate, options.others, options.scenarios) == (5_000, [], None)


def test_scenarios_vary_value_size_connections_depth_and_distribution() -> None:
    workloads = compare.SCENARIOS.values()
    assert {workload.value_bytes for workload in workloads} == {100, 1 << 10, 64 << 10, 1 << 20}
    assert {workload.connections for workload in workloads} >= {1, 50, 200}
    assert {workload.pipeline for workload in workloads} == {1, 16}
    assert len({workload.distribution for workload in workloads}) == 2
    assert set(compare.QUICK_SCENARIOS) <= set(compare.SCENARIOS)


@pytest.mark.parametrize(
    "args",
    [
        ["--only", "nothing"],
        ["--grow", "trees"],
        ["--scenarios", "fast"],
        ["--systems", "mysql"],
        ["--with", "other"],
        ["--with", "other=127.0.0.1"],
        ["--with", "=127.0.0.1:1"],
    ],
)
def test_invalid_option_is_rejected(args: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        compare.build_parser().parse_args(args)
    assert repr(args[1]) in capsys.readouterr().err


def test_external_server_is_parsed_with_addresses_and_pids() -> None:
    (other,) = compare.build_parser().parse_args(["--with", "x=127.0.0.1:1,127.0.0.1:2@7,8"]).others
    assert other.name == "x"
    assert other.addresses == ["127.0.0.1:1", "127.0.0.1:2"]
    assert other.pids == [7, 8]
    assert systems.parse_external("x=127.0.0.1:1").pids == []


# --- /proc -----------------------------------------------------------------------------------


def test_cpu_ticks_sums_user_and_system_time_for_any_process_name() -> None:
    fields = ["S", *map(str, range(4, 53))]  # fields from 3 on; 14 and 15 are the CPU times
    assert systems.cpu_ticks(f"42 (a (b) c) {' '.join(fields)}") == 14 + 15


def test_resident_memory_defaults_to_the_current_value() -> None:
    assert systems.resident_kib("VmHWM:\t  900 kB\nVmRSS:\t  512 kB\nRssAnon:\t 1 kB\n") == 512


def test_written_bytes_counts_block_device_writes() -> None:
    assert (
        systems.written_bytes("rchar: 1\nwchar: 2\nwrite_bytes: 30\ncancelled_write_bytes: 4") == 30
    )


def test_stored_bytes_sums_all_files_of_a_directory(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "b").write_bytes(bytes(10_000))
    assert systems.stored_bytes(tmp_path) >= 10_000
    assert systems.stored_bytes(None) == 0


def test_exited_process_has_no_usage_and_killed_node_is_not_live() -> None:
    system = System("x", "resp", ["a:1", "b:2"], [2**22 + 1], killed_index=1)
    assert systems.read_usage(system) == Usage(0.0, 0, 0)
    assert system.live_addresses == ["a:1"]


# --- results ---------------------------------------------------------------------------------


def load_result(done: int, seconds: float = 2.0) -> RawLoadResult:
    return RawLoadResult(seconds, array("I", [1_000] * done), generator_cpus=0.5)


def test_summary_is_normalized_per_second_and_per_request() -> None:
    row = results.summarize(load_result(1_000), Usage(1.0, 100, 50), Usage(1.5, 2_100, 550))
    assert row["per_second"] == 500
    assert row["p99_ms"] == 1
    assert row["cpu_s_per_million"] == 500
    assert row["written_bytes_per_op"] == 2
    assert row["stored_bytes_per_op"] == 0.5


def test_usage_is_none_without_requests_or_process_ids() -> None:
    assert results.summarize(load_result(0), Usage(), Usage(1.0, 1, 1))["cpu_s_per_million"] is None
    row = results.summarize(load_result(5), Usage(), Usage(), has_usage=False)
    assert row["written_bytes_per_op"] is None


def row(system: str, number: int, per_second: float, **more: Any) -> dict[str, Any]:
    summary = results.summarize(load_result(1), Usage(), Usage())
    summary.update(scenario="base", kind="put", system=system, round=number)
    summary.update(per_second=per_second, **more)
    return summary


def test_ratio_is_the_median_of_the_per_round_ratios() -> None:
    rows = [row("a", 0, 10.0), row("b", 0, 10.0), row("a", 1, 90.0), row("b", 1, 30.0)]
    rows += [row("a", 2, 8.0), row("b", 2, 4.0), row("a", 3, 1.0)]
    (found,) = throughput_ratios(rows, "a", "b")
    assert (found["ratio"], found["min"], found["max"]) == (2.0, 1.0, 3.0)
    assert throughput_ratios(rows, "a", "absent") == []


def test_medians_skip_missing_values_and_sum_failures() -> None:
    rows = [row("a", i, v, errors={"X": 1}, missing=1) for i, v in enumerate((1.0, 5.0, 2.0))]
    rows[0]["cpu_s_per_million"] = None
    rows[1]["cpu_s_per_million"] = rows[2]["cpu_s_per_million"] = 7.0
    (median,) = medians(rows, ("scenario", "system"))
    assert (median["per_second"], median["cpu_s_per_million"], median["failed"]) == (
        2.0,
        7.0,
        6,
    )


def second(p99_us: int, errors: int = 0) -> SecondResult:
    return SecondResult(array("I", [p99_us]), Counter({"X": errors} if errors else {}), 1 + errors)


def test_recovery_time_ends_when_all_later_seconds_are_healthy() -> None:
    healthy, slow, failing = second(1_000), second(900_000), second(1_000, errors=1)
    rows = results.per_second_rows([slow, slow, failing, healthy, slow, healthy, healthy])
    assert recovery_time_s(rows, 2, 100.0) == 3
    assert recovery_time_s(rows[:5], 2, 100.0) is None
    assert recovery_time_s(results.per_second_rows([slow, healthy]), 1, 100.0) == 0
    assert recovery_time_s(results.per_second_rows([slow, SecondResult()]), 1, 100.0) is None


@pytest.mark.parametrize(
    ("value", "text"),
    [(None, "-"), (1234.5, "1,234"), (0.256, "0.26"), (0.0, "0"), (1_000, "1,000"), ("x", "x")],
)
def test_cells_omit_insignificant_digits(value: object, text: str) -> None:
    assert results.format_cell(value) == text


# --- the report ------------------------------------------------------------------------------


def result() -> dict[str, Any]:
    rows = [row(s, i, 5.0) for s in ("DynaKV", "etcd <3>") for i in (0, 1)]
    seconds = results.per_second_rows([second(1_000), second(2_000, errors=3)])
    rate = {"kind": "put", "offered": 5.0, "per_second": 5.0, "errors": {}, "sent_late_p99_ms": 1.0}
    rate.update({"p50_ms": 1.0, "p99_ms": 2.0, "p99.9_ms": 3.0})
    overload = {
        "offered": 9.0,
        "offered_of_capacity": 3.0,
        "done_per_second": 3.0,
        "seconds": seconds,
    }
    overload.update(seconds_of_overload=1, shed={"OVERLOADED": 6}, failed_after={})
    overload.update(recovered_s=2, recovered_p99_ms_max=100.0, sent_late_p99_ms=1_234.5)
    stopped = {"offered": 5.0, "stopped_from": 1, "stopped_to": 2, "put": seconds, "get": seconds}
    grown = [{**row("x", 0, 5.0), "grows": "keys", "size": size} for size in (10, 100)]
    return {
        "command": "python -m loadtest.benchmarks.compare",
        "date": "2026-01-01T00:00+00:00",
        "cpus": 2,
        "python": "3",
        "load_before": 1.0,
        "load_after": 2.0,
        "systems": {"DynaKV": "this revision", "etcd <3>": "3"},
        "measurements": rows,
        "open": {"rate": [rate], "stopped": stopped, "overload": overload},
        "growth": grown,
    }


def test_report_has_well_formed_tables_and_overload_results(tmp_path: Path) -> None:
    lines = list(markdown.render_report(result()))
    tables = [line for line in lines if line.startswith("|")]
    assert tables
    for before, line in pairwise(lines):
        if before.startswith("|") and line.startswith("|"):
            assert before.count("|") == line.count("|"), line
    text = "\n".join(lines)
    assert "6 OVERLOADED" in text
    assert "generator (p99): 1,234 ms.\n* Completed during the overload: 3 per second." in text
    assert "2 s after the overload" in text
    assert "| base | put | 1.00 | 1.00 | 1.00 |" in text


def test_report_lists_errors_next_to_completed_measurements() -> None:
    failures: list[str] = []
    with compare.record_errors(failures):
        raise ValueError("keys could not be written")
    with pytest.raises(ZeroDivisionError), compare.record_errors(failures):
        raise ZeroDivisionError
    lines = list(markdown.render_report({**result(), "failures": failures}))
    assert lines[-1] == "**Not measured** because of an error: keys could not be written"
    assert "**Scaling with the number of keys** (200 connections, pipeline depth 16)" in lines


@pytest.mark.parametrize("section", ["open", "compare"])
def test_no_report_is_written_if_no_system_can_start(
    section: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    page = tmp_path / "page.md"
    page.write_text("<!-- compare -->\nold\n<!-- /compare -->\n")
    args = ["--systems", "redis,etcd", "--only", section, "--output", str(tmp_path / "out")]
    with pytest.raises(SystemExit, match="error: none of redis, etcd can be started here"):
        compare.main([*args, "--docs", str(page)])
    assert "skipped: etcd is not installed" in capsys.readouterr().err
    assert "old" in page.read_text()


def test_write_report_creates_charts_and_json_and_updates_the_page(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# Page\n<!-- compare -->\nold\n<!-- /compare -->\nend\n")
    compare.write_report(result(), tmp_path, page)
    names = sorted(path.name for path in tmp_path.glob("*.svg"))
    assert names == ["grow-keys.svg", "open.svg", "puts.svg"]
    for name in names:
        root = ET.fromstring((tmp_path / name).read_text())
        assert root.tag.endswith("svg")
    text = page.read_text()
    assert text.startswith("# Page\n<!-- compare -->\n`python")
    assert text.endswith("<!-- /compare -->\nend\n")
    assert "old" not in text
    assert json.loads((tmp_path / "compare.json").read_text())["cpus"] == 2
    with pytest.raises(ValueError, match="each once"):
        results.replace_marked_section(page, "nothing", [])


def test_bars_share_a_baseline_and_larger_values_are_taller() -> None:
    panel = Panel("title <&>", ["g1", "g2"], ["a", "b"], [[1.0, 1_000.0], [None, 0.0]])
    root = ET.fromstring(bar_chart.render_svg("all", [panel]))
    namespace = "{http://www.w3.org/2000/svg}"
    rects = [r for r in root.iter(f"{namespace}rect") if r.get("height") not in ("12", None)][1:]
    small, large = (float(r.get("height", 0)) for r in rects)
    assert 0 < small < large
    bottoms = {round(float(r.get("y", 0)) + float(r.get("height", 0))) for r in rects}
    assert len(bottoms) == 1
    assert ET.fromstring(bar_chart.render_svg("empty", [Panel("t", [], [], [])])).tag.endswith(
        "svg"
    )


@pytest.mark.slow
@pytest.mark.nightly
def test_smallest_comparison_runs_every_section(
    tmp_path: Path,
) -> None:
    tiny = compare.RunPlan(1, 0.3, 0.1, 1, 1, 1, (1,), (500,), (4,))
    args = ["--scenarios", "base,node down", "--rate", "100"]
    compare.main([*args, "--output", str(tmp_path)], tiny)
    summary = json.loads((tmp_path / "compare.json").read_text())
    dynakv_rows = [r for r in summary["measurements"] if r["system"] == "DynaKV"]
    assert [(r["scenario"], r["kind"]) for r in dynakv_rows] == [
        ("base", "put"),
        ("base", "get"),
        ("node down", "put"),
        ("node down", "get"),
    ]
    for r in summary["measurements"]:
        assert r["per_second"] > 0, r
        assert results.count_failures(r) == 0, r
        assert r["cpu_s_per_million"] > 0, r
    assert [r["errors"] for r in summary["open"]["rate"]] == [{}, {}]
    assert len(summary["open"]["stopped"]["put"]) == 3
    assert {(r["grows"], r["kind"]) for r in summary["growth"]} == {
        (grows, kind) for grows in ("nodes", "keys", "groups") for kind in ("put", "get")
    }
