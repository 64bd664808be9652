"""The estimate of a keyspace's size from the first part of a count."""

import pytest

from dynakv.cli.admin.status.key_counts import KeyCount, extrapolate
from dynakv.node.request.count_progress import CountProgress
from dynakv.v1.kvstore_pb2 import CountResponse


@pytest.mark.parametrize(
    ("progress", "expected"),
    [
        (CountProgress(None), KeyCount(100, "exact")),
        (CountProgress(34, [3, 9]), KeyCount(800, "estimate")),
        (CountProgress(None, [3, 9], b"k"), KeyCount(100, "lower_bound")),
    ],
)
def test_only_completely_counted_groups_are_extrapolated(
    progress: CountProgress, expected: KeyCount
) -> None:
    cursor = b"" if progress.is_complete else b"more"
    first = CountResponse(count=100, next_cursor=cursor, groups_counted=progress.groups_counted)
    assert extrapolate(first, 256) == expected
