"""A smoke test of the listing benchmark, which also lists and counts keys on real nodes."""

import json

import pytest

from loadtest.benchmarks import listing


@pytest.mark.slow
@pytest.mark.parametrize("mode", listing.MODES)
def test_every_step_finds_exactly_the_live_keys(
    capsys: pytest.CaptureFixture[str], mode: str
) -> None:
    listing.main(["--keys", "1100", "--expired", "1300", "--mode", mode, "--shuffle"])
    steps = map(json.loads, capsys.readouterr().out.splitlines())
    assert [step["keys"] for step in steps] == [0] * 3 + [1_100] * 5
