"""A smoke test of the backup benchmark, which also compares the restored data."""

import pytest

from loadtest.benchmarks import backup


@pytest.mark.nightly
def test_every_step_is_measured_in_both_modes(capsys: pytest.CaptureFixture[str]) -> None:
    backup.main(["--megabytes", "2", "--client"])
    table = capsys.readouterr().out
    for step in ("create", "verify", "restore"):
        assert table.count(f"| backup {step} ") == len(backup.MODES)
