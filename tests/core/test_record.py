"""Tests of record merging, checksums, expiry and purging.

The merge axioms are those of a state-based CRDT: Shapiro et al. (2011), section 2.3.2.
"""

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple, replace

from dynakv.core.record import (
    Record,
    Row,
    compute_checksum,
    covers,
    is_expired,
    is_intact,
    is_live,
    is_purgeable,
    keep_above,
    make_expiry_record,
    make_record,
    make_value_record,
    merge,
    take_rows,
)

KEY = b"k"


def record(
    value: bytes | None, value_stamp: tuple[int, int], expiry_ms: int, expiry_stamp: tuple[int, int]
) -> Record:
    checksum = compute_checksum(KEY, value, *value_stamp, expiry_ms, *expiry_stamp)
    return Record(KEY, value, *value_stamp, expiry_ms, *expiry_stamp, checksum)


# Use few timestamps and writers, so that equal stamps with different content are common.
stamps = st.tuples(st.integers(0, 3), st.integers(0, 2))
values = st.sampled_from([None, b"", b"a", b"b"])
records = st.builds(record, values, stamps, st.integers(0, 3), stamps)


@given(records, records)
def test_merge_is_commutative(a: Record, b: Record) -> None:
    assert merge(a, b) == merge(b, a)


@given(records, records, records)
def test_merge_is_associative(a: Record, b: Record, c: Record) -> None:
    assert merge(merge(a, b), c) == merge(a, merge(b, c))


@given(records, records)
def test_merge_is_idempotent(a: Record, b: Record) -> None:
    assert merge(a, a) == a
    assert merge(merge(a, b), b) == merge(a, b)


@given(records, records)
def test_a_merged_record_is_intact_and_covers_both(a: Record, b: Record) -> None:
    merged = merge(a, b)
    assert is_intact(merged)
    assert covers(merged, a)
    assert covers(merged, b)


@given(records, records)
def test_each_register_is_chosen_by_its_own_stamp(a: Record, b: Record) -> None:
    merged = merge(a, b)
    if (a.value_time, a.value_writer) > (b.value_time, b.value_writer):
        assert (merged.value, merged.value_time) == (a.value, a.value_time)
    if (a.expiry_time, a.expiry_writer) < (b.expiry_time, b.expiry_writer):
        assert (merged.expiry_ms, merged.expiry_time) == (b.expiry_ms, b.expiry_time)


@given(records, records)
def test_merge_returns_the_same_object_if_an_argument_equals_the_result(
    a: Record, b: Record
) -> None:
    # Storage operations use object identity to detect that there is nothing to write.
    merged = merge(a, b)
    assert merged is a or merged is b or (merged not in (a, b))
    if merged == a != b:
        assert merged is a


def test_greater_writer_wins_on_equal_time() -> None:
    low = make_record(KEY, b"low", 0, timestamp=5, writer=1)
    high = make_record(KEY, b"high", 0, timestamp=5, writer=2)
    assert merge(low, high).value == b"high"


def test_on_equal_stamps_a_value_beats_a_tombstone_and_the_greater_value_wins() -> None:
    tombstone = make_record(KEY, None, 0, 5, 1)
    empty = make_record(KEY, b"", 0, 5, 1)
    non_empty = make_record(KEY, b"x", 0, 5, 1)
    assert merge(tombstone, empty).value == b""
    assert merge(non_empty, empty).value == b"x"


def test_extending_the_expiry_does_not_restore_an_older_value() -> None:
    old = make_record(KEY, b"old", 1000, timestamp=1, writer=1)
    new = make_record(KEY, b"new", 0, timestamp=2, writer=1)
    extended = merge(old, make_expiry_record(KEY, 9000, timestamp=3, writer=1))
    merged = merge(extended, new)
    assert (merged.value, merged.expiry_ms) == (b"new", 9000)


def test_a_put_that_keeps_the_ttl_leaves_the_expiry_register_alone() -> None:
    old = make_record(KEY, b"old", 1000, timestamp=1, writer=1)
    merged = merge(old, make_value_record(KEY, b"new", timestamp=2, writer=1))
    assert (merged.value, merged.expiry_ms, merged.expiry_time) == (b"new", 1000, 1)


def flipped(original: Record) -> Iterator[Record]:
    """Yield the record with each single bit of each field flipped."""
    for name in Record.__struct_fields__:
        field = getattr(original, name)
        if isinstance(field, int):
            for bit in range(64):
                yield replace(original, **{name: field ^ 1 << bit})
        elif field is not None:
            for bit in range(8 * len(field)):
                raw = bytearray(field)
                raw[bit >> 3] ^= 1 << (bit & 7)
                yield replace(original, **{name: bytes(raw)})


@pytest.mark.parametrize(
    "original",
    [
        record(b"value", (2**64 - 1, 7), 12_345, (9, 2**63)),
        record(b"", (1 << 16, 1), 0, (0, 0)),
        record(None, (1 << 16, 1), 0, (1 << 16, 1)),
    ],
)
def test_the_checksum_detects_every_single_flipped_bit(original: Record) -> None:
    assert is_intact(original)
    assert not any(is_intact(corrupt) for corrupt in flipped(original))


@given(st.binary(max_size=8), st.binary(max_size=8))
def test_the_checksum_covers_the_tombstone_flag_and_the_key_length(
    key: bytes, value: bytes
) -> None:
    assert make_record(key, None, 0, 1, 1).checksum != make_record(key, b"", 0, 1, 1).checksum
    if value:
        shifted = make_record(key + value[:1], value[1:], 0, 1, 1)
        assert make_record(key, value, 0, 1, 1).checksum != shifted.checksum


@given(records)
def test_the_constructors_set_only_their_registers(a: Record) -> None:
    both = make_record(KEY, a.value, a.expiry_ms, a.value_time, a.value_writer)
    value = make_value_record(KEY, a.value, a.value_time, a.value_writer)
    expiry = make_expiry_record(KEY, a.expiry_ms, a.value_time, a.value_writer)
    assert is_intact(both)
    assert is_intact(value)
    assert is_intact(expiry)
    assert astuple(value)[4:7] == (0, 0, 0)
    assert astuple(expiry)[1:4] == (None, 0, 0)
    if a.value_time:
        assert merge(value, expiry) == both


def at(wall_ms: int) -> int:
    """Return the HLC timestamp for a wall-clock time."""
    return wall_ms << 16


YEAR_2038_MS = 2**31 * 1000  # where 32-bit signed seconds end
YEAR_2106_MS = 2**32 * 1000  # where 32-bit unsigned seconds end


@pytest.mark.parametrize("expiry_ms", [100, YEAR_2038_MS, YEAR_2106_MS, (1 << 47) - 1])
def test_a_value_expires_exactly_at_its_expiry_time(expiry_ms: int) -> None:
    value = make_record(KEY, b"v", expiry_ms, at(expiry_ms - 1), 1)
    assert not is_expired(value, expiry_ms - 1)
    assert is_live(value, expiry_ms - 1)
    assert is_expired(value, expiry_ms)
    assert not is_live(value, expiry_ms)


def test_a_value_without_an_expiry_never_expires() -> None:
    assert not is_expired(make_record(KEY, b"v", 0, at(5), 1), YEAR_2106_MS)


@pytest.mark.parametrize("value_ms", [1000, 1001])
def test_an_expiry_does_not_apply_to_a_value_written_at_or_after_it(value_ms: int) -> None:
    old = make_record(KEY, b"old", 1000, at(10), 1)
    kept = merge(old, make_value_record(KEY, b"new", at(value_ms), 1))
    assert kept.expiry_ms == 1000
    assert not is_expired(kept, 5000)
    assert is_live(kept, 5000)


def test_a_value_written_just_before_the_expiry_with_a_full_counter_still_expires() -> None:
    value = merge(
        make_record(KEY, b"old", 1000, at(10), 1),
        make_value_record(KEY, b"new", at(999) | 0xFFFF, 1),
    )
    assert is_expired(value, 1000)


def test_extending_or_removing_the_expiry_makes_an_expired_value_live_again() -> None:
    value = make_record(KEY, b"v", 1000, at(10), 1)
    assert not is_live(value, 1500)
    assert is_live(merge(value, make_expiry_record(KEY, 2000, at(900), 1)), 1500)
    assert is_live(merge(value, make_expiry_record(KEY, 0, at(900), 1)), YEAR_2106_MS)


def test_absent_deleted_and_never_written_values_are_not_live() -> None:
    assert not is_live(None, 0)
    assert not is_live(make_record(KEY, None, 0, at(5), 1), 0)
    assert not is_live(make_expiry_record(KEY, 5000, at(5), 1), 0)
    assert is_live(make_record(KEY, b"", 0, at(5), 1), 0)


def test_keep_above_removes_registers_at_or_below_the_fence() -> None:
    record = merge(make_value_record(b"k", b"v", 5, 1), make_expiry_record(b"k", 900, 9, 1))
    assert keep_above(record, 4) is record
    assert keep_above(record, 5) == make_expiry_record(b"k", 900, 9, 1)
    assert keep_above(record, 9) is None
    assert keep_above(make_value_record(b"k", b"v", 5, 1), 4) == make_value_record(b"k", b"v", 5, 1)
    assert keep_above(
        merge(make_value_record(b"k", b"v", 9, 1), make_expiry_record(b"k", 900, 5, 1)), 5
    ) == (make_value_record(b"k", b"v", 9, 1))


def test_only_tombstones_and_expired_values_below_the_watermark_are_purgeable() -> None:
    second = 1000 << 16
    tombstone = make_record(b"k", None, 0, second, 1)
    assert is_purgeable(tombstone, second)
    assert not is_purgeable(tombstone, second - 1)
    assert not is_purgeable(make_record(b"k", b"v", 0, second, 1), 1 << 62)
    expiring = make_record(b"k", b"v", 1500, second, 1)
    assert not is_purgeable(expiring, (1500 << 16) - 1)
    assert is_purgeable(expiring, 1500 << 16)
    assert not is_purgeable(merge(expiring, make_expiry_record(b"k", 0, second * 2, 1)), 1 << 62)
    assert not is_purgeable(merge(tombstone, make_expiry_record(b"k", 9000, second * 2, 1)), second)


def test_nothing_is_purgeable_without_a_watermark() -> None:
    nothing = make_value_record(b"k", None, 0, 0)
    assert not is_purgeable(nothing, 0)
    assert is_purgeable(nothing, 1)


def test_take_rows_stops_at_the_byte_limit_but_returns_at_least_one_row() -> None:
    rows: list[Row] = [make_record(b"%d" % n, b"four", 0, 1, 1) for n in range(4)]
    rows[1:1] = [None, None]
    read: list[Row] = []

    def reading() -> Iterator[Row]:
        for row in rows:
            read.append(row)
            yield row

    assert take_rows(reading(), 8) == rows[:4]
    assert read == rows[:5]
    assert take_rows(rows, 1) == rows[:1]
    assert take_rows(rows, 16) == rows
