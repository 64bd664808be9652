"""A smoke test that the node benchmark works with the current node code."""

import pytest

from loadtest.benchmarks.node import PARTS, measure


@pytest.mark.parametrize("kind", ["put", "get"])
def test_every_part_of_an_operation_is_timed(kind: str) -> None:
    found = measure(kind, callers=2, keys=3, keys_total=6)
    assert set(found) == set(PARTS)
    assert found["coordinator"] > 0
