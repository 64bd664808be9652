"""A smoke test of the join benchmark."""

import json

import pytest

from loadtest.benchmarks import join


@pytest.mark.nightly
def test_reports_every_phase(capsys: pytest.CaptureFixture[str]) -> None:
    join.main(["--megabytes", "1", "--settle", "2"])
    phases = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [phase["measured"].split()[0] for phase in phases] == ["before", "during", "after"]
    assert all(phase["per_second"] > 0 for phase in phases)
