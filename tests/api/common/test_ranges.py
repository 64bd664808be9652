"""Key ranges and cursors of listings."""

import pytest

from dynakv.api.common.ranges import decode_cursor, encode_cursor, key_range
from dynakv.errors import UsageError


@pytest.mark.parametrize(("prefix", "end"), [(b"a", b"b"), (b"a\xff", b"b"), (b"\xff", None)])
def test_a_prefix_ends_before_the_first_key_without_it(prefix: bytes, end: bytes | None) -> None:
    assert key_range(prefix, b"", b"") == (prefix, end)


def test_a_prefix_cannot_be_combined_with_a_range() -> None:
    with pytest.raises(UsageError):
        key_range(b"a", b"b", b"")


@pytest.mark.parametrize("after", [None, b"", b"key"])
def test_a_cursor_round_trips(after: bytes | None) -> None:
    assert decode_cursor(encode_cursor(after)) == after
