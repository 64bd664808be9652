"""A smoke test of the footprint benchmark."""

import json

import pytest

from loadtest.benchmarks import footprint


@pytest.mark.slow
def test_reports_every_step_and_scans_every_key(capsys: pytest.CaptureFixture[str]) -> None:
    footprint.main(["--keys", "700"])
    fill, scan, start = map(json.loads, capsys.readouterr().out.splitlines())
    assert scan["keys"] == 700
    assert min(fill["peak_mb"], start["peak_mb"]) > 0
