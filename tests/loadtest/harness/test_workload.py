"""Tests of key popularity and value sizes in generated workloads."""

from collections import Counter
from itertools import pairwise
from random import Random

import pytest

from loadtest.harness.workload import (
    THETA,
    Distribution,
    KeyGenerator,
    ValueGenerator,
    ValueSizes,
    key_name,
    zipfian_cdf,
)

DRAWS = 100_000


def count_draws(distribution: Distribution, count: int, seed: int = 1) -> Counter[bytes]:
    keys = KeyGenerator(distribution, count, seed)
    return Counter(keys.next() for _ in range(DRAWS))


def test_zipfian_cdf_matches_the_formula() -> None:
    weights = [1 / rank**THETA for rank in range(1, 1001)]
    cumulative, total = 0.0, sum(weights)
    for weight, share in zip(weights, zipfian_cdf(1000), strict=True):
        cumulative += weight
        assert share == pytest.approx(cumulative / total)


def test_zipfian_cdf_ends_at_exactly_one() -> None:
    assert all(zipfian_cdf(count)[-1] == 1.0 for count in (1, 2, 3, 10, 100_003))


def test_zipfian_draws_follow_the_cdf() -> None:
    counts = [count for _, count in count_draws(Distribution.ZIPFIAN, 1000).most_common()]
    expected = zipfian_cdf(1000)
    for ranks in (1, 10, 100):
        assert sum(counts[:ranks]) / DRAWS == pytest.approx(expected[ranks - 1], rel=0.03)


def test_popular_keys_are_not_adjacent() -> None:
    popular = [int(key[5:]) for key, _ in count_draws(Distribution.ZIPFIAN, 1000).most_common(20)]
    gaps = [abs(a - b) for a, b in pairwise(popular)]
    assert sum(gap > 10 for gap in gaps) >= 15


def test_popular_keys_are_the_same_for_every_seed() -> None:
    one, other = (dict(count_draws(Distribution.ZIPFIAN, 1000, s).most_common(3)) for s in (1, 2))
    assert one.keys() == other.keys()


def test_uniform_draws_cover_all_keys_evenly() -> None:
    counts = count_draws(Distribution.UNIFORM, 100)
    assert set(counts) == {key_name(i) for i in range(100)}
    assert max(counts.values()) < 1.2 * DRAWS / 100


@pytest.mark.parametrize("distribution", Distribution)
def test_seed_determines_the_sequence(distribution: Distribution) -> None:
    assert count_draws(distribution, 50, 3) == count_draws(distribution, 50, 3)
    assert count_draws(distribution, 50, 3) != count_draws(distribution, 50, 4)


@pytest.mark.parametrize("count", [0, -1, 10**9])
def test_key_count_out_of_range_is_rejected(count: int) -> None:
    with pytest.raises(ValueError, match=str(count)):
        KeyGenerator(Distribution.UNIFORM, count, 1)


@pytest.mark.parametrize(
    ("text", "min_bytes", "max_bytes"),
    [
        ("100", 100, 100),
        ("1k", 1024, 1024),
        ("1KB-1MB", 1024, 1 << 20),
        ("0-10", 0, 10),
        ("8m", 8 << 20, 8 << 20),
    ],
)
def test_sizes_with_units_and_ranges_are_parsed(text: str, min_bytes: int, max_bytes: int) -> None:
    sizes = ValueSizes.parse(text)
    assert (sizes.min_bytes, sizes.max_bytes) == (min_bytes, max_bytes)
    again = ValueSizes.parse(str(sizes))
    assert (again.min_bytes, again.max_bytes) == (min_bytes, max_bytes)


@pytest.mark.parametrize("text", ["", "x", "-1", "1g", "10-5", "9m", "1k-", "1.5k"])
def test_invalid_sizes_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="value bytes"):
        ValueSizes.parse(text)


def test_sizes_are_log_uniform() -> None:
    sizes, random = ValueSizes(1024, 1 << 20), Random(1)
    counts = Counter(sizes.draw(random).bit_length() for _ in range(20_000))
    assert set(counts) - {21} == set(range(11, 21))
    assert all(counts[bits] == pytest.approx(2_000, rel=0.15) for bits in range(11, 21))


def test_size_range_includes_both_ends() -> None:
    random = Random(1)
    assert {ValueSizes(0, 3).draw(random) for _ in range(1000)} == {0, 1, 2, 3}


def test_values_have_the_requested_size_and_differ() -> None:
    values = ValueGenerator(ValueSizes(1000, 1000), 1)
    sample = [values.next() for _ in range(100)]
    assert {len(value) for value in sample} == {1000}
    assert len(set(sample)) > 90
