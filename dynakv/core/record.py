"""The record, which is the stored state of one key, and the rule that merges two records.

A record consists of a key and two last-writer-wins registers. The first register holds the value or
a tombstone, and the second holds the optional expiry. See Shapiro et al., "A comprehensive study of
CRDTs" (2011), section 3.2.1 (LWW-Register).

Each register carries the *stamp* of the write that set it. A stamp is the version of a write: an
HLC timestamp (see `core/hlc.py`) plus a writer ID, which is a random 64-bit number that identifies
the node or client that assigned the timestamp. Stamps are unique and totally ordered. A register
that was never written has the stamp 0.

Put and delete write both registers with the same stamp. Changing the expiry writes only the expiry
register, and a put that keeps the TTL writes only the value register. The registers are separate
because extending a TTL must neither rewrite the value nor replace a newer value with an older one.

A *row* is the result of looking up a key in storage: a record, or None if the key is absent.
"""

from collections.abc import Iterable
from struct import Struct as BinaryFormat
from typing import Final, TypeVar

from msgspec import Struct
from xxhash import xxh3_64_intdigest

NO_EXPIRY: Final = 0

_pack_header = BinaryFormat("<QQQQQIB").pack


class Record(Struct, frozen=True, gc=False):
    """The state of one key on one replica: its value or tombstone, and its expiry.

    The value and the expiry each have their own version, called a stamp: an HLC timestamp and a
    writer ID. Records with equal stamps have equal content.
    """

    key: bytes
    value: bytes | None  # None is a tombstone.
    value_time: int  # HLC timestamp (uint64), or 0 if the register was never written
    value_writer: int  # uint64
    expiry_ms: int  # Unix time in milliseconds, or 0 if the key does not expire
    expiry_time: int  # HLC timestamp (uint64), or 0 if the register was never written
    expiry_writer: int  # uint64
    checksum: int  # uint64, xxh3_64 over all of the above


def compute_checksum(
    key: bytes,
    value: bytes | None,
    value_time: int,
    value_writer: int,
    expiry_ms: int,
    expiry_time: int,
    expiry_writer: int,
) -> int:
    """Return the xxh3_64 hash of a record's fields.

    The hash also covers the length of the key and a tombstone flag, so that it distinguishes a
    tombstone from an empty value and detects a shifted boundary between key and value.
    """
    if value is None:
        header = _pack_header(
            value_time, value_writer, expiry_ms, expiry_time, expiry_writer, len(key), 0
        )
        return xxh3_64_intdigest(header + key)
    header = _pack_header(
        value_time, value_writer, expiry_ms, expiry_time, expiry_writer, len(key), 1
    )
    return xxh3_64_intdigest(header + key + value)


def make_record(
    key: bytes, value: bytes | None, expiry_ms: int, timestamp: int, writer: int
) -> Record:
    """Return the record of a put or a delete, which sets value and expiry at one timestamp."""
    checksum = compute_checksum(key, value, timestamp, writer, expiry_ms, timestamp, writer)
    return Record(key, value, timestamp, writer, expiry_ms, timestamp, writer, checksum)


def make_value_record(key: bytes, value: bytes | None, timestamp: int, writer: int) -> Record:
    """Return the record of a put that keeps the TTL. Merging it changes only the value."""
    checksum = compute_checksum(key, value, timestamp, writer, 0, 0, 0)
    return Record(key, value, timestamp, writer, 0, 0, 0, checksum)


def make_expiry_record(key: bytes, expiry_ms: int, timestamp: int, writer: int) -> Record:
    """Return the record of an expire or persist request. Merging it changes only the expiry."""
    checksum = compute_checksum(key, None, 0, 0, expiry_ms, timestamp, writer)
    return Record(key, None, 0, 0, expiry_ms, timestamp, writer, checksum)


def is_intact(record: Record) -> bool:
    """Return True if the record's checksum matches its content.

    Nodes check this whenever they receive a record or read one from disk.
    """
    return record.checksum == compute_checksum(
        record.key,
        record.value,
        record.value_time,
        record.value_writer,
        record.expiry_ms,
        record.expiry_time,
        record.expiry_writer,
    )


def make_digest(record: Record) -> Record:
    """Return a small record that identifies `record`, for use in a digest read.

    The digest has the same key, timestamps, writer IDs and expiry, but its value is the checksum of
    the original. It has a valid checksum of its own, so it can be verified like any other record.
    """
    value = record.checksum.to_bytes(8, "little")
    value_stamp = record.value_time, record.value_writer
    expiry = record.expiry_ms, record.expiry_time, record.expiry_writer
    checksum = compute_checksum(record.key, value, *value_stamp, *expiry)
    return Record(record.key, value, *value_stamp, *expiry, checksum)


def merge(a: Record, b: Record) -> Record:
    """Merge two records of the same key, taking the newer value and the newer expiry.

    Value and expiry are compared separately, each by its stamp (HLC timestamp, then writer ID).

    The merge is commutative, associative and idempotent. If the result equals one of the arguments,
    that same object is returned.

    Stamps are unique, so equal stamps with different content can only result from a bug in a
    writer. In that case the greater content wins, so that the replicas still converge.
    """
    a_value = (a.value_time, a.value_writer)
    b_value = (b.value_time, b.value_writer)
    a_expiry = (a.expiry_time, a.expiry_writer)
    b_expiry = (b.expiry_time, b.expiry_writer)
    value_from_a = a_value > b_value or (a_value == b_value and _value_order(a) >= _value_order(b))
    expiry_from_a = a_expiry > b_expiry or (a_expiry == b_expiry and a.expiry_ms >= b.expiry_ms)
    if value_from_a == expiry_from_a:
        return a if value_from_a else b
    value, expiry = (a, b) if value_from_a else (b, a)
    if a_expiry == b_expiry and a.expiry_ms == b.expiry_ms:
        return value
    if a_value == b_value and a.value == b.value:
        return expiry
    checksum = compute_checksum(
        value.key,
        value.value,
        value.value_time,
        value.value_writer,
        expiry.expiry_ms,
        expiry.expiry_time,
        expiry.expiry_writer,
    )
    return Record(
        value.key,
        value.value,
        value.value_time,
        value.value_writer,
        expiry.expiry_ms,
        expiry.expiry_time,
        expiry.expiry_writer,
        checksum,
    )


def covers(a: Record, b: Record) -> bool:
    """Return True if both the value and the expiry of `a` are at least as new as those of `b`."""
    return (a.value_time, a.value_writer) >= (b.value_time, b.value_writer) and (
        a.expiry_time,
        a.expiry_writer,
    ) >= (b.expiry_time, b.expiry_writer)


def keep_above(record: Record, fence: int) -> Record | None:
    """Return the record without its value or expiry if that was written at or before `fence`.

    Args:
        record: The record to filter.
        fence: An HLC timestamp, usually the one up to which tombstones may have been purged.

    Returns:
        The same object if nothing had to be removed, and None if nothing is left.
    """
    value_above, expiry_above = record.value_time > fence, record.expiry_time > fence
    if (value_above or not record.value_time) and (expiry_above or not record.expiry_time):
        return record
    if value_above:
        return make_value_record(record.key, record.value, record.value_time, record.value_writer)
    if expiry_above:
        return make_expiry_record(
            record.key, record.expiry_ms, record.expiry_time, record.expiry_writer
        )
    return None


def is_purgeable(record: Record, watermark: int) -> bool:
    """Return True if tombstone GC may remove the record.

    `watermark` is the HLC timestamp up to which all replicas are known to be equal. The record's
    value and expiry must both have been written at or before it. The record must also be a
    tombstone, or have expired by the wall-clock time of the watermark. The result does not depend
    on the current time, so it is the same on all replicas.
    """
    if not watermark or record.value_time > watermark or record.expiry_time > watermark:
        # Without a watermark, even a record with stamp 0 is kept, because replicas compare their
        # rows.
        return False
    return record.value is None or is_expired(record, watermark >> 16)


def is_expired(record: Record, now_ms: int) -> bool:
    """Return True if the record's expiry time has passed.

    An expiry does not apply to a value that was written at or after the expiry time. `now_ms` is
    the Unix time in milliseconds; the caller must take it from a clock that is in sync.
    """
    expiry_ms = record.expiry_ms
    return expiry_ms != NO_EXPIRY and record.value_time >> 16 < expiry_ms <= now_ms


def effective_expiry_ms(record: Record) -> int:
    """Return the Unix time in ms at which a live record expires, or 0 if it never expires.

    A stored expiry does not apply to a value that was written after that time (see `is_expired`).
    """
    expiry_ms = record.expiry_ms
    return expiry_ms if expiry_ms > record.value_time >> 16 else NO_EXPIRY


def is_live(record: Record | None, now_ms: int) -> bool:
    """Return True if the record exists, is not a tombstone, and has not expired."""
    return record is not None and record.value is not None and not is_expired(record, now_ms)


def _value_order(record: Record) -> tuple[bool, bytes]:
    return (record.value is not None, record.value or b"")


RowKey = tuple[int, int, bytes]  # keyspace id, group, key


Row = Record | None
_RowT = TypeVar("_RowT", bound=Row)


def take_rows(rows: Iterable[_RowT], bytes_max: int) -> list[_RowT]:
    """Return the leading rows whose values total at most `bytes_max`, but at least one row.

    This consumes at most one more item of `rows` than it returns, because producing an item may
    require a disk read.
    """
    taken: list[_RowT] = []
    for row in rows:
        bytes_max -= 0 if row is None else len(row.value or b"")
        if taken and bytes_max < 0:
            break
        taken.append(row)
    return taken
