"""A smoke test of the benchmark that measures the cost of security."""

import pytest

from loadtest.benchmarks import security


@pytest.mark.nightly
def test_every_api_is_measured_with_security_on(capsys: pytest.CaptureFixture[str]) -> None:
    options = "--configurations all --clients 4 --rounds 1 --seconds 0.2 --keys 50"
    security.main(options.split())
    output = capsys.readouterr().out
    assert all(f"{api} get, 4 clients" in output for api in security.APIS.values())
    assert "Geometric mean" in output
