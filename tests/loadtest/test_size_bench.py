"""`loadtest.size_bench` runs, and finds the keys that it wrote."""

import json

import pytest

from loadtest import size_bench


@pytest.mark.slow
def test_every_step_is_told_and_every_key_listed(capsys: pytest.CaptureFixture[str]) -> None:
    size_bench.main(["--keys", "700"])
    fill, scan, start = map(json.loads, capsys.readouterr().out.splitlines())
    assert scan["keys"] == 700
    assert min(fill["peak_mb"], start["peak_mb"]) > 0
