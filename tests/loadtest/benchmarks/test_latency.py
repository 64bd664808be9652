"""Tests of the single-request latency benchmark."""

from collections.abc import Callable

import pytest

from loadtest.benchmarks.latency import SAMPLES_PER_ROUND, format_report, main, measure, summarize


class FakeClock:
    """A clock that advances only while a request runs."""

    def __init__(self) -> None:
        self.now = 0.0
        self.ran: list[str] = []

    def __call__(self) -> float:
        return self.now

    def request(self, kind: str, seconds: float) -> None:
        self.ran.append(kind)
        self.now += seconds


def test_operations_alternate_and_the_first_round_is_discarded() -> None:
    clock = FakeClock()
    requests: dict[str, Callable[[], object]] = {
        "get": lambda: clock.request("get", 9.0 if clock.now < 5 else 0.001),
        "put": lambda: clock.request("put", 0.002),
    }
    samples = measure(requests, 2, clock)
    assert clock.ran == (["get"] * SAMPLES_PER_ROUND + ["put"] * SAMPLES_PER_ROUND) * 3
    assert samples["get"] == pytest.approx([0.001] * 2 * SAMPLES_PER_ROUND)
    assert samples["put"] == pytest.approx([0.002] * 2 * SAMPLES_PER_ROUND)


def test_medians_are_compared_with_fsync_plus_round_trip() -> None:
    report = summarize(
        {
            "handshake": [0.0002, 0.0002, 9.0],
            "get": [0.0005, 0.0005, 9.0],
            "fsync": [0.0008, 0.0008, 9.0],
            "put": [0.0015, 0.0015, 9.0],
        }
    )
    assert report["baseline_us"] == 1000
    assert (report["get_to_baseline"], report["put_to_baseline"]) == (0.5, 1.5)
    assert any("p50 of a single put" in line and "1.50" in line for line in format_report(report))


@pytest.mark.slow
def test_measures_a_demo_cluster(capfd: pytest.CaptureFixture[str]) -> None:
    main(["--rounds", "2", "--keys", "10"])
    out = capfd.readouterr().out
    for title in ("fsync of 4 KiB", "empty gRPC round trip", "single get", "single put"):
        assert title in out
