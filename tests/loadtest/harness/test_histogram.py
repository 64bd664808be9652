"""Tests of the latency histogram, with a sorted list as the reference."""

import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from loadtest.harness.histogram import RANGE_US, LatencyHistogram

times_us = st.lists(st.integers(1, 100_000_000), min_size=1, max_size=200)


def histogram_of(microseconds: list[int]) -> LatencyHistogram:
    latencies = LatencyHistogram()
    for us in microseconds:
        latencies.record(us / 1e6)
    return latencies


@given(times_us, st.sampled_from([0.1, 50.0, 90.0, 99.0, 99.9, 100.0]))
@pytest.mark.slow
def test_percentiles_match_a_sorted_list_to_three_digits(
    microseconds: list[int], percentile: float
) -> None:
    rank = max(math.floor(percentile / 100 * len(microseconds) + 0.5), 1)
    expected = sorted(microseconds)[rank - 1]
    assert histogram_of(microseconds).percentile_ms(percentile) == pytest.approx(
        expected / 1000, rel=2e-3
    )


@settings(max_examples=20)
@given(times_us, times_us)
@pytest.mark.slow
def test_merged_histogram_equals_histogram_of_all_samples(one: list[int], other: list[int]) -> None:
    total = histogram_of(one)
    total.merge(histogram_of(other))
    assert total.count == len(one) + len(other)
    assert total.curve() == histogram_of(one + other).curve()


@settings(max_examples=20)
@given(times_us)
def test_encode_and_decode_round_trip(microseconds: list[int]) -> None:
    original = histogram_of(microseconds)
    decoded_copy = LatencyHistogram.decode(original.encode())
    assert (decoded_copy.count, decoded_copy.curve(), decoded_copy.max_ms) == (
        original.count,
        original.curve(),
        original.max_ms,
    )


def test_samples_outside_the_range_are_clamped() -> None:
    latencies = LatencyHistogram()
    latencies.record(0.0)
    latencies.record(1e6)
    assert latencies.count == 2
    assert latencies.percentile_ms(1) == RANGE_US[0] / 1000
    assert latencies.max_ms == pytest.approx(RANGE_US[1] / 1000, rel=2e-3)


def test_empty_histogram_reports_zeros() -> None:
    empty = LatencyHistogram()
    assert (empty.count, empty.percentile_ms(50), empty.mean_ms, empty.max_ms) == (0, 0, 0, 0)


def test_curve_ends_at_the_highest_percentile_with_enough_samples() -> None:
    assert max(p for p, _ in histogram_of([1] * 100).curve()) <= 99
    assert max(p for p, _ in histogram_of([1] * 100_000).curve()) > 99.99
