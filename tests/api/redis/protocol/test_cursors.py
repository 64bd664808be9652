"""Tests of SCAN cursors and their cache."""

from dynakv.api.redis.protocol.cursors import CursorCache, cursor_matches, cursor_of


def test_a_position_has_the_same_cursor_on_every_node() -> None:
    assert CursorCache().issue("a", b"k") == CursorCache().issue("a", b"k") == cursor_of("a", b"k")
    assert cursor_of("a", b"k") != cursor_of("b", b"k")


def test_the_cache_keeps_the_most_recently_issued_cursors() -> None:
    cursors = CursorCache(2)
    first, second = cursors.issue("a", b"1"), cursors.issue("a", b"2")
    cursors.issue("a", b"1")
    third = cursors.issue("a", b"3")
    assert cursors.find(first) == b"1"
    assert cursors.find(second) is None
    assert cursors.find(third) == b"3"


def test_the_cursor_of_a_deleted_key_matches_the_preceding_live_key() -> None:
    cursors = CursorCache()
    last = cursor_of("a", b"k")
    far, further = cursors.issue("a", b"l", last), cursors.issue("a", b"m", last)
    assert (cursors.find(far), cursors.find(further)) == (b"l", b"m")
    for cursor in (last, far, further):
        assert cursor_matches(cursor, "a", b"k")
        assert not cursor_matches(cursor, "a", b"l")
        assert not cursor_matches(cursor, "b", b"k")
    assert cursors.issue("a", b"k", last) == last
