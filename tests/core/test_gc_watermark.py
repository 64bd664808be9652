"""Tests of how GC watermarks affect absent keys and old read results."""

from hypothesis import given
from hypothesis import strategies as st

from dynakv.core.gc_watermark import merge_with_watermarks, replica_covers
from dynakv.core.hlc import make_timestamp
from dynakv.core.record import (
    Record,
    covers,
    make_expiry_record,
    make_record,
    make_value_record,
    merge,
)

K = b"k"


def at(ms: int) -> int:
    return make_timestamp(ms)


def put(ms: int, value: bytes | None = b"v", expiry_ms: int = 0) -> Record:
    return make_record(K, value, expiry_ms, at(ms), 1)


def test_an_absent_key_covers_tombstones_up_to_the_watermark() -> None:
    assert replica_covers(None, at(10), put(10, None))
    assert not replica_covers(None, at(9), put(10, None))


def test_an_absent_key_never_covers_a_live_value() -> None:
    assert not replica_covers(None, at(1000), put(10))


def test_an_absent_key_covers_only_values_that_expired_by_the_watermark() -> None:
    assert replica_covers(None, at(20), put(10, b"v", 20))
    assert not replica_covers(None, at(19), put(10, b"v", 20))


def test_an_absent_key_does_not_cover_an_expiry_written_after_the_watermark() -> None:
    both = merge(put(10, None), make_expiry_record(K, 99, at(30), 2))
    assert not replica_covers(None, at(20), both)


def test_an_old_value_is_obsolete_if_a_replica_with_a_higher_watermark_lacks_it() -> None:
    assert merge_with_watermarks(put(10), 0, None, at(20)) == (None, at(20))
    assert merge_with_watermarks(None, at(20), put(10), 0) == (None, at(20))


def test_a_value_above_the_watermark_is_not_obsolete() -> None:
    assert merge_with_watermarks(put(30), 0, None, at(20)) == (put(30), at(20))


def test_a_value_written_after_a_purge_loses_only_the_purged_expiry() -> None:
    old = make_record(K, b"old", 15, at(10), 1)
    new = make_value_record(K, b"new", at(30), 1)
    assert merge_with_watermarks(merge(old, new), 0, new, at(20)) == (new, at(20))


def test_nothing_is_obsolete_with_equal_watermarks() -> None:
    assert merge_with_watermarks(put(10), at(20), None, at(20)) == (put(10), at(20))


def test_the_record_of_the_replica_with_the_higher_watermark_is_kept() -> None:
    assert merge_with_watermarks(put(10), at(20), put(5), 0) == (put(10), at(20))


stamps = st.integers(1, 6)
records = st.builds(
    lambda v, e, value, expiry: merge(
        make_value_record(K, b"%d" % v if value else None, at(v), 1),
        make_expiry_record(K, e + 1 if expiry else 0, at(e), 1),
    ),
    stamps,
    stamps,
    st.booleans(),
    st.booleans(),
)
read_results = st.tuples(st.none() | records, st.integers(0, 6).map(at))


@given(read_results, read_results)
def test_the_order_of_two_read_results_does_not_matter(
    a: tuple[Record | None, int], b: tuple[Record | None, int]
) -> None:
    assert merge_with_watermarks(*a, *b) == merge_with_watermarks(*b, *a)


@given(read_results, read_results)
def test_no_register_above_the_higher_watermark_is_lost(
    a: tuple[Record | None, int], b: tuple[Record | None, int]
) -> None:
    merged, watermark = merge_with_watermarks(*a, *b)
    assert watermark == max(a[1], b[1])
    for record in (a[0], b[0]):
        if record is not None and record.value_time > watermark:
            assert merged is not None
            assert merged.value_time >= record.value_time
        if record is not None and record.expiry_time > watermark:
            assert merged is not None
            assert merged.expiry_time >= record.expiry_time


@given(records, records, st.integers(0, 6).map(at))
def test_the_watermark_is_irrelevant_if_the_replica_has_a_record(
    a: Record, b: Record, watermark: int
) -> None:
    assert replica_covers(a, watermark, b) == covers(a, b)
