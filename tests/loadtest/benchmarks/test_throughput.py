"""Tests of the throughput benchmark's options and table. The slow tests run against real nodes."""

import json
from collections import Counter
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from loadtest.benchmarks import throughput
from loadtest.benchmarks.throughput import (
    build_load,
    build_parser,
    format_ratios,
    format_rows,
    summarize,
)
from loadtest.harness.client_load import LoadResult, LoadSpec
from loadtest.harness.workload import Distribution


def load_from_args(*args: str, rate: float = 0.0, read_share: float = 0.0) -> LoadSpec:
    options = build_parser().parse_args(args)
    return build_load(options, ["a:1", "b:2", "c:3"], read_share, Distribution.UNIFORM, rate)


def test_default_load_has_64_workers_and_64_requests_per_message() -> None:
    spec = load_from_args()
    assert (spec.workers, spec.batch, spec.keys, spec.connections) == (64, 64, 10_000, 3)
    assert str(spec.sizes) == "100"
    assert spec.interval_s == 0


def test_workers_and_rate_are_divided_among_processes() -> None:
    spec = load_from_args("--processes", "4", "--workers", "100", "--batch", "10", rate=2_000.0)
    assert spec.workers == 25
    assert spec.interval_s * 2_000 == pytest.approx(4 * 10)  # each sends 50 messages a second


def test_open_loop_has_more_workers_than_closed_loop() -> None:
    assert load_from_args(rate=100.0).workers > load_from_args().workers


@pytest.mark.parametrize(
    "args",
    [
        ("--read-share", "1.5"),
        ("--rate", "0"),
        ("--rate", "100,-1"),
        ("--batch", "0"),
        ("--value-bytes", "9m"),
        ("--distribution", "normal"),
    ],
)
def test_invalid_options_are_usage_errors(args: tuple[str, str]) -> None:
    with pytest.raises(SystemExit) as caught:
        build_parser().parse_args(args)
    assert caught.value.code == 2


def test_summary_has_throughput_percentiles_and_failures() -> None:
    result = LoadResult(done=5_000, missing=3, failed=Counter({("put", "refused UNAVAILABLE"): 64}))
    for ms in range(1, 101):
        result.latencies["put"].record(ms / 1000)
    summary = summarize(load_from_args(), None, result)
    assert summary["per_second"] == 1_000
    assert summary["latency_ms"]["put"]["p50"] == pytest.approx(50, rel=0.01)
    assert "get" not in summary["latency_ms"]
    row, *notes = format_rows(summary)
    assert row.split()[:4] == ["put", "uniform", "closed", "1,000"]
    assert row.split()[-1] == "64"
    assert any("64 requests failed: put: refused UNAVAILABLE" in note for note in notes)
    assert any("3 gets did not find their key" in note for note in notes)


def test_measurement_with_only_failures_still_has_a_row() -> None:
    result = LoadResult(failed=Counter({("put", "unknown UNAVAILABLE (transport)"): 640}))
    row, _ = format_rows(summarize(load_from_args(), None, result))
    assert row.split() == ["put", "uniform", "closed", "0", *"-----", "640"]


def test_warns_if_the_offered_rate_was_not_reached() -> None:
    result = LoadResult(unsent=128)
    result.send_delay.record(3.0)
    notes = list(format_rows(summarize(load_from_args(rate=1e6), 1e6, result)))[1:]
    assert any("128 scheduled requests were never sent" in note for note in notes)
    assert any("requests were sent 3" in note for note in notes)


def test_zipfian_to_uniform_ratio_uses_medians_of_all_rounds() -> None:
    measurements = [
        {"load": "get", "offered_per_second": None, "distribution": d, "per_second": rate}
        for d, rates in (("uniform", (90, 100, 500)), ("zipfian", (10, 95, 96)))
        for rate in rates
    ]
    assert list(format_ratios(measurements)) == ["get: Zipfian / uniform = 0.95"]
    assert not list(format_ratios(measurements[:3]))


@pytest.mark.slow
def test_measures_a_demo_cluster_from_two_processes(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    args = ["--seconds", "1", "--warmup", "0.2", "--keys", "500", "--batch", "5"]
    args += ["--processes", "2", "--workers", "4", "--distribution", "both"]
    throughput.main([*args, "--read-share", "0.5", "--rate", "500", "--output", str(tmp_path)])
    (written,) = tmp_path.glob("*.json")
    report = json.loads(written.read_text())
    assert [m["distribution"] for m in report["measurements"]] == ["uniform", "zipfian"]
    for summary in report["measurements"]:
        assert summary["failed"] == {}
        assert summary["missing"] == 0
        assert 200 < summary["per_second"] < 600
        messages = sum(ms["messages"] for ms in summary["latency_ms"].values())
        assert messages == pytest.approx(100, abs=4)
    assert "Zipfian / uniform" in capfd.readouterr().out
    ET.fromstring(next(tmp_path.glob("*.svg")).read_text())


@pytest.mark.slow
def test_unreachable_cluster_exits_with_an_error_message(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match=r"127\.0\.0\.1:1"):
        throughput.main(["--endpoints", "127.0.0.1:1", "--output", str(tmp_path)])
