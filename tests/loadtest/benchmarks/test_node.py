"""Claims about `loadtest.benchmarks.node`: it runs with the node as it is."""

import pytest

from loadtest.benchmarks.node import PARTS, measure


@pytest.mark.parametrize("kind", ["put", "get"])
def test_every_part_of_an_operation_is_measured(kind: str) -> None:
    found = measure(kind, callers=2, keys=3, keys_total=6)
    assert set(found) == set(PARTS)
    assert found["coordinator"] > 0
