"""`loadtest.benchmarks.footprint` runs, and finds the keys that it wrote."""

import json

import pytest

from loadtest.benchmarks import footprint


@pytest.mark.slow
def test_every_step_is_told_and_every_key_listed(capsys: pytest.CaptureFixture[str]) -> None:
    footprint.main(["--keys", "700"])
    fill, scan, start = map(json.loads, capsys.readouterr().out.splitlines())
    assert scan["keys"] == 700
    assert min(fill["peak_mb"], start["peak_mb"]) > 0
